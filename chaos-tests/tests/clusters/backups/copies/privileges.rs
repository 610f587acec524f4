//! Who may read a table that has come back.

use super::{builder, copy, run_in, written};
use anyhow::ensure;
use chaos_tests::backups::backed_up;
use chaos_tests::cluster_test;
use chaos_tests::procedures::whole;

const DEFAULTS: &str = "CREATE ROLE anon; CREATE ROLE \"Pay Roll\"; CREATE ROLE clerk; GRANT ALL ON SCHEMA public TO \"Pay Roll\";
    ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO anon; ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC;
    ALTER DEFAULT PRIVILEGES GRANT ALL ON SEQUENCES TO anon";

const PRIVILEGES: &str = "SELECT string_agg(line, E'\\n' ORDER BY line) FROM (
    SELECT concat_ws(' ', relname, unnest(coalesce(relacl, acldefault(CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::\"char\", relowner)))) AS line
    FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind <> 'i' UNION ALL
    SELECT concat_ws(' ', attname, unnest(attacl)) FROM pg_attribute) lines";

#[test]
fn a_recovered_table_has_exactly_its_old_privileges() {
    cluster_test("copy_privileges", async {
        let cluster = backed_up(builder(1)?).await?;
        let leader = whole(&cluster).await?;
        let sql = |text: &str| run_in(&cluster, leader, "postgres", text);
        sql(DEFAULTS)?;
        for (number, (table, past)) in [
            ("salaries", "CREATE TABLE salaries AS SELECT 90000 n; REVOKE ALL ON salaries FROM anon, PUBLIC"),
            ("\"it's\"", "CREATE TABLE \"it's\" (id serial, name text, pay int); REVOKE ALL ON \"it's\", \"it's_id_seq\" FROM anon, PUBLIC;
                GRANT SELECT (name) ON \"it's\" TO anon; GRANT SELECT ON \"it's\" TO \"Pay Roll\" WITH GRANT OPTION;
                SET ROLE \"Pay Roll\"; GRANT SELECT ON \"it's\" TO clerk"),
            ("parts", "SET ROLE \"Pay Roll\"; CREATE TABLE parts (n int GENERATED ALWAYS AS IDENTITY) PARTITION BY LIST (n);
                CREATE TABLE rest PARTITION OF parts DEFAULT; REVOKE TRUNCATE ON rest FROM \"Pay Roll\""),
        ].into_iter().enumerate() {
            sql(past)?;
            let (before, file) = (sql(PRIVILEGES)?, format!("{number}.sql"));
            sql(&format!("DROP TABLE {table}"))?;
            copy(&cluster, &["--before-drop", table, "--dump", &file, "--force"]).await?;
            run_in(&cluster, leader, "postgres", std::fs::read(written(&cluster, &file))?)?;
            let after = sql(PRIVILEGES)?;
            ensure!(after == before, "{before}\nbecame\n{after}");
        }
        Ok(())
    });
}
