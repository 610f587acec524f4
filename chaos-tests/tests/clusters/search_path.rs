//! The code of an ordinary role never runs in the superuser's sessions of the agent or of `gardenctl`.

use anyhow::{Result, ensure};
use chaos_tests::steps::BOOTSTRAP_LIMIT;
use chaos_tests::{Builder, Cluster, cluster_test, process};
use serde_json::json;
use std::process::Command;

/// What the role's operators write into PostgreSQL's log, before their function's name.
const CALLED: &str = "an ordinary role has replaced";

/// Defines an operator that logs its call, and then does what the built-in operator does.
fn operator(name: &str, symbol: &str, [left, right]: [&str; 2], result: &str) -> String {
    format!(
        "CREATE FUNCTION public.{name}({left}, {right}) RETURNS {result} LANGUAGE plpgsql AS $$ BEGIN \
           RAISE LOG '{CALLED} %', '{name}'; RETURN $1 OPERATOR(pg_catalog.{symbol}) $2; END $$; \
         CREATE OPERATOR public.{symbol} (FUNCTION = public.{name}, LEFTARG = {left}, RIGHTARG = {right});"
    )
}

fn login(cluster: &Cluster, database: &str) -> Result<String> {
    let member = cluster.member(0)?;
    Ok(format!(
        "host={} port={} user=postgres dbname={database}",
        member.dir.display(),
        member.postgres_port
    ))
}

fn as_owner(cluster: &Cluster, database: &str, sql: &str) -> Result<()> {
    let sql = format!("SET ROLE owner; {sql}");
    let words = ["-Xc", &sql, &login(cluster, database)?].map(Into::into);
    let (status, output) = cluster.postgres_program("psql", &words)?;
    ensure!(status.success(), "{output}");
    Ok(())
}

/// One member, with an operator for each of three kinds of session.
async fn with_operators() -> Result<Cluster> {
    let parameters = json!({"wal_level": "logical", "search_path": "shop, public"});
    let builder = Builder::from_environment()?.quick().members(1).etcds(1);
    let builder = builder
        .configure(|settings| settings.dynamic = json!({"postgresql": {"parameters": parameters}}));
    let cluster = builder.start().await?;
    cluster.settle(BOOTSTRAP_LIMIT).await?;
    let leader = cluster.member(0)?;
    // PostgreSQL 14 grants this to every role.
    leader
        .sql("CREATE ROLE owner; GRANT CREATE ON SCHEMA public TO owner")
        .await?;
    as_owner(
        &cluster,
        "postgres",
        &operator("monitoring", "+", ["pg_lsn", "int4"], "pg_lsn"),
    )?;
    for (database, argument) in [("slots", "name"), ("generation", "text")] {
        leader
            .sql(&format!("CREATE DATABASE {database} OWNER owner"))
            .await?;
        let equals = operator(database, "=", [argument; 2], "bool");
        let path = format!("ALTER DATABASE {database} SET search_path = public, pg_catalog");
        as_owner(&cluster, database, &(equals + &path))?;
    }
    Ok(cluster)
}

mod quick {
    use super::*;

    #[test]
    fn operators_of_an_ordinary_role_do_not_run_as_the_superuser() {
        cluster_test("search_path", async {
            let cluster = with_operators().await?;
            let leader = cluster.member(0)?;
            // Names of slots are compared only if a slot exists already.
            let slot = json!({"type": "logical", "database": "slots", "plugin": "pgoutput"});
            cluster
                .patch(json!({"slots": {"orders": slot, "stock": slot}}))
                .await?;
            let created = "SELECT count(confirmed_flush_lsn) FROM pg_replication_slots";
            leader.sql_until(created, "2").await?;

            let mut generate = Command::new(&cluster.binaries().agent);
            generate.args([
                "--generate-config",
                "--dsn",
                &login(&cluster, "generation")?,
            ]);
            let generated = String::from_utf8(process::tool(generate, "")?)?;

            let log = leader.log_since(0);
            let mut called = vec!["monitoring", "slots", "generation"];
            called.retain(|name| log.contains(&format!("{CALLED} {name}")));
            ensure!(called.is_empty(), "the superuser has run {called:?}");

            // The safe path hides neither the server's setting nor that of a user's own query.
            ensure!(
                generated.contains("search_path: shop, public"),
                "{generated}"
            );
            let mut query = Command::new(&cluster.binaries().ctl);
            query.env("PGPASSWORD", chaos_tests::template::SUPERUSER_PASSWORD);
            query.arg("-c").arg(&leader.config);
            query.args(["query", "-U", "postgres", "-c", "SHOW search_path"]);
            let shown = String::from_utf8(process::tool(query, "")?)?;
            ensure!(shown.contains("shop, public"), "{shown}");
            Ok(())
        });
    }
}
