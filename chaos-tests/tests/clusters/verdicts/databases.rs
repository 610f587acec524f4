//! Many databases, unusual names, and parameters that `pg_settings` omits.

use super::{parameters, prepared, shell, start};
use crate::doctor::reports;
use anyhow::{Result, ensure};
use chaos_tests::template::SUPERUSER_PASSWORD;
use chaos_tests::{Cluster, cluster_test};
use serde_json::json;

/// Runs SQL in a database of node1. Both texts are formats for `printf`, so that they can have any encoding.
fn psql(cluster: &Cluster, database: &str, sql: &str) -> Result<()> {
    let leader = cluster.member(0)?;
    let program = cluster.binaries().postgres.join("psql");
    let script = format!(
        "printf \"{sql}\" | PGPASSWORD={SUPERUSER_PASSWORD} {} -v ON_ERROR_STOP=1 -h 127.0.0.1 -p {} -U postgres $(printf '{database}')",
        program.display(),
        leader.postgres_port
    );
    shell(&leader.dir, &script)
}

#[test]
fn search_path_and_custom_parameters_are_compared() {
    cluster_test("next_custom", async {
        let cluster = prepared(2, json!({"app.shared": "same"}))?;
        start(&cluster).await?;
        let sql = "SET app.jwt_secret = ''; ALTER SYSTEM SET app.jwt_secret = 'hidden'; \
            ALTER SYSTEM SET search_path = app, public; SELECT pg_reload_conf()";
        psql(&cluster, "postgres", sql)?;
        let said = reports(
            &cluster,
            0,
            &[("WARN", "would change: app.jwt_secret, search_path.")],
        )
        .await?;
        ensure!(!said.contains("hidden"), "{said}");
        Ok(())
    });
}

#[test]
fn a_switchover_examines_the_leaders_databases_only_if_the_candidate_has_a_defect() {
    cluster_test("next_databases", async {
        let cluster = prepared(2, json!({"log_connections": "on"}))?;
        start(&cluster).await?;
        let (first, second) = (cluster.member(0)?, cluster.member(1)?);
        first.sql("CREATE DATABASE shop").await?;
        psql(&cluster, "shop", "CREATE UNLOGGED TABLE cache ()")?;
        first.sql("CREATE TABLE replayed AS SELECT 1").await?;
        second.sql_until("TABLE replayed", "1").await?;
        let visit = "database=shop application_name=garden-agent checks";
        let switchover = |name| ["switchover", "--force", "--candidate", name];

        let said = cluster.ctl_ok(&switchover("node2")).await?;
        ensure!(said.contains("new leader: shop.public.cache"), "{said}");
        ensure!(second.log_since(0).contains(visit), "no visit is logged");
        ensure!(
            !first.log_since(0).contains(visit),
            "the leader was visited"
        );

        // Both members lack this library, so it is no difference.
        let function = "CREATE FUNCTION f() RETURNS trigger LANGUAGE c AS 'tcn', 'triggered_change_notification'; \
            UPDATE pg_proc SET probin = 'absent' WHERE proname = 'f'";
        second.sql(function).await?;
        cluster.led_by(1).await?;
        let library = "SELECT probin FROM pg_proc WHERE proname = 'f'";
        first.sql_until(library, "absent").await?;
        let profile = first.ask("GET", "/garden/profile", None).await?.body;
        ensure!(profile.contains("the library absent"), "{profile}");
        let said = cluster.ctl_ok(&switchover("node1")).await?;
        ensure!(!said.contains("if node1 led"), "{said}");
        Ok(())
    });
}

fn with_a_name_in_latin1(encoding: &str) {
    cluster_test("latin1", async {
        let cluster = prepared(2, json!({"wal_level": "logical"}))?;
        let leader = cluster.member(0)?;
        leader
            .edit(&json!({"bootstrap": {"initdb": [{"encoding": encoding}, {"locale": "C"}]}}))?;
        start(&cluster).await?;
        leader
            .sql("CREATE DATABASE old ENCODING LATIN1 TEMPLATE template0")
            .await?;
        psql(&cluster, "old", r"CREATE DATABASE b\374ro")?;
        psql(
            &cluster,
            r"b\374ro",
            "SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')",
        )?;
        ensure!(leader.ask("POST", "/garden/analyze", None).await?.status == 200);
        let findings = [
            ("WARN", "cdc on node1"),
            ("SKIP", "node1: 1 of the databases"),
            ("OK", "certificates"),
        ];
        reports(&cluster, 1, &findings).await?;
        cluster
            .ctl_ok(&["switchover", "--force", "--drop-logical-slots"])
            .await
            .map(drop)
    });
}

#[test]
fn a_name_in_another_encoding_does_not_blind_the_agent() {
    with_a_name_in_latin1("UTF8");
}

#[test]
fn nor_does_it_in_a_cluster_without_an_encoding() {
    with_a_name_in_latin1("SQL_ASCII");
}

#[test]
#[ignore = "needs 3 GB"]
fn among_200_databases_a_missing_library_is_found_and_the_busy_one_is_prewarmed() {
    cluster_test("many_databases", async {
        let cluster = prepared(2, json!({"autovacuum": "off"}))?;
        let (leader, standby) = (cluster.member(0)?, cluster.member(1)?);
        let path = format!("$libdir:{}", leader.dir.display());
        leader.edit(&parameters(json!({"dynamic_library_path": path})))?;
        start(&cluster).await?;
        let libdir = leader
            .sql("SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'")
            .await?;
        shell(&leader.dir, &format!("cp {libdir}/tcn.so own.so"))?;
        for number in 0..198 {
            leader.sql(&format!("CREATE DATABASE d{number}")).await?;
        }
        psql(
            &cluster,
            "postgres",
            "CREATE DATABASE shop; CREATE DATABASE zoo",
        )?;
        psql(
            &cluster,
            "zoo",
            "CREATE FUNCTION f() RETURNS trigger LANGUAGE c AS 'own', 'triggered_change_notification'",
        )?;
        standby
            .sql_until("SELECT count(*) FROM pg_database", "203")
            .await?;
        let said = reports(&cluster, 1, &[("FAIL", "if node2 led, the library own")]).await?;
        ensure!(!said.contains("were not checked"), "{said}");

        let busy = "CREATE EXTENSION pg_prewarm; CREATE EXTENSION pg_buffercache; \
            CREATE TABLE orders (n int PRIMARY KEY); INSERT INTO orders SELECT generate_series(1, 300000)";
        psql(&cluster, "shop", busy)?;
        leader
            .reconfigure(&parameters(json!({"log_connections": "on"})))
            .await?;
        leader.sql_until("SHOW log_connections", "on").await?;
        let request = json!({"leader": "node1", "wait": true});
        leader.ask("POST", "/switchover", Some(&request)).await?;
        leader.logs("prewarmed").await?;
        let log = leader.log_since(0);
        let is_visit = |line: &&str| {
            line.contains("garden-agent upkeep") && !line.contains("database=postgres")
        };
        let first = log.lines().find(is_visit).unwrap_or_default();
        ensure!(
            first.contains("database=shop") && !log.contains("prewarmed 0 "),
            "{first}"
        );
        Ok(())
    });
}

/// The agent's safe `search_path` hides the function that the index needs.
#[test]
fn one_table_that_cannot_be_analyzed_does_not_leave_out_the_others() {
    cluster_test("analyze_tables", async {
        let cluster = prepared(1, json!({"autovacuum": "off"}))?;
        start(&cluster).await?;
        let leader = cluster.member(0)?;
        for name in ["a", "bad", "c", "d"] {
            let create = format!("CREATE TABLE {name} AS SELECT 'x'::text AS x");
            leader.sql(&create).await?;
        }
        let index = "CREATE FUNCTION f(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT $1'; \
            CREATE INDEX ON bad (f(x)); CREATE FUNCTION g(text) RETURNS text LANGUAGE sql AS 'SELECT $1'; \
            CREATE OR REPLACE FUNCTION f(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT g($1)'";
        leader.sql(index).await?;
        let response = leader.ask("POST", "/garden/analyze", None).await?;
        let analyzed = "SELECT count(*) FROM pg_stats WHERE schemaname = 'public'";
        let count = leader.sql(analyzed).await?;
        ensure!(count == "3", "{count} tables have statistics");
        let is_named = response.status == 503 && response.body.contains("public.bad");
        ensure!(is_named, "{}", response.body);
        Ok(())
    });
}
