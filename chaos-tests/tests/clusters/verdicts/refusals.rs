//! A PostgreSQL that runs, and refuses its clients.

use super::{parameters, prepared, prints, shell, start};
use crate::doctor::reports;
use anyhow::{Context, ensure};
use chaos_tests::{cluster_test, process};
use serde_json::json;
use std::process::Command;

/// Moves the counter past its limit while a slot holds old rows, and then follows the advice.
#[test]
fn transaction_ids_run_out() {
    cluster_test("verdict_xids", async {
        let cluster = prepared(1, json!({"wal_level": "logical"}))?;
        start(&cluster).await?;
        let member = cluster.member(0)?;
        reports(&cluster, 0, &[("OK", "enough transaction IDs")]).await?;
        let slot = json!({"type": "logical", "database": "postgres", "plugin": "test_decoding"});
        cluster.patch(json!({"slots": {"forgotten": slot}})).await?;
        let slots =
            "SELECT count(*) FROM pg_replication_slots WHERE confirmed_flush_lsn IS NOT NULL";
        member.sql_until(slots, "1").await?;
        member.stop_agent()?;
        // The file 07FD has the status of that ID. The single-user run records `wal_level` again.
        let script = format!(
            "{bin}/pg_resetwal -x 2144500000 .; head -c 262144 /dev/zero >pg_xact/07FD; \
             {bin}/postgres --single -D . postgres </dev/null",
            bin = cluster.binaries().postgres.display()
        );
        shell(&member.data_dir(), &script)?;
        member.start()?;
        let fact = "PostgreSQL refuses all writes, because its transaction IDs have run out";
        let findings = [
            ("FAIL", fact),
            ("FAIL", "The slot forgotten holds VACUUM back"),
        ];
        let said = reports(&cluster, 1, &findings).await?;
        println!("{said}");
        ensure!(member.sql("CREATE TABLE t ()").await.is_err());
        prints(&cluster, &["list"], fact).await?;
        prints(&cluster, &["explain"], fact).await?;
        member.logs(fact).await?;

        let command = said
            .split('`')
            .find(|part| part.contains("slots.forgotten"));
        let words = command.context("a command")?.split(' ').skip(1);
        cluster
            .ctl_ok(&Vec::from_iter(words.chain(["--force"])))
            .await?;
        member.sql_until(slots, "0").await?;
        reports(&cluster, 0, &[("OK", "enough transaction IDs")]).await?;
        member.sql("CREATE TABLE t ()").await.map(drop)
    });
}

#[test]
fn old_multixacts_are_a_warning_and_a_young_transaction_is_not_blamed() {
    cluster_test("verdict_multixacts", async {
        let cluster = prepared(
            1,
            json!({"autovacuum": "off", "max_prepared_transactions": 2}),
        )?;
        start(&cluster).await?;
        let member = cluster.member(0)?;
        member
            .sql("BEGIN; CREATE TABLE t (); PREPARE TRANSACTION 'young'")
            .await?;
        // This is 1.5 billion before the first multixact.
        member
            .sql("UPDATE pg_database SET datminmxid = '2794967296' WHERE datname = 'template1'")
            .await?;
        let findings = [
            ("WARN", "more multixact IDs"),
            ("WARN", "first in template1"),
        ];
        let said = reports(&cluster, 0, &findings).await?;
        ensure!(!said.contains("young"), "{said}");
        Ok(())
    });
}

/// Logins still work, and the first query of each new session fails.
#[test]
fn the_error_of_a_removed_library_is_quoted() {
    cluster_test("verdict_library", async {
        let cluster = prepared(1, json!({}))?;
        start(&cluster).await?;
        let member = cluster.member(0)?;
        let libdir = member
            .sql("SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'")
            .await?;
        let (loader, install) = (
            cluster.dir().join("loader.so"),
            format!("cp {libdir}/tcn.so ext-1.so"),
        );
        shell(&member.dir, &install)?;
        let mut compile = Command::new("cc");
        compile
            .arg(format!("-DMODEL=\"{libdir}/tcn.so\""))
            .arg(format!("-DVERSIONED=\"{}/ext-1.so\"", member.dir.display()))
            .args(["-shared", "-fPIC", "-xc", "-", "-o"])
            .arg(&loader);
        process::tool(compile, include_str!("loader.c"))?;
        member
            .reconfigure(&parameters(json!({"session_preload_libraries": loader})))
            .await?;
        member
            .sql_until(
                "SELECT current_setting('session_preload_libraries') <> ''",
                "t",
            )
            .await?;
        reports(&cluster, 0, &[("OK", "prerequisites")]).await?;

        shell(&member.dir, "rm ext-1.so")?;
        let error = "ext-1.so\": No such file or directory";
        for restarts in [false, true] {
            if restarts {
                member.stop_agent()?;
                member.start()?;
            }
            let said = reports(&cluster, 1, &[("FAIL", error)]).await?;
            let listed = prints(&cluster, &["list"], error).await?;
            let explained = prints(&cluster, &["explain"], error).await?;
            let all = [said, listed, explained].join("\n");
            println!("{all}");
            for wrong in ["an older agent", "still starting up", "restore a backup"] {
                ensure!(!all.contains(wrong), "{wrong}");
            }
        }
        shell(&member.dir, &install)?;
        member.sql_until("SELECT pg_is_in_recovery()", "f").await?;
        reports(&cluster, 0, &[("OK", "prerequisites")])
            .await
            .map(drop)
    });
}

#[test]
fn a_database_that_refuses_sessions_is_named_with_its_error() {
    cluster_test("verdict_database", async {
        let cluster = prepared(1, json!({}))?;
        start(&cluster).await?;
        let member = cluster.member(0)?;
        member.sql("CREATE DATABASE shop").await?;
        member
            .sql("ALTER DATABASE shop SET session_preload_libraries = absent")
            .await?;
        let text = "sessions in database shop fail: could not access file \"absent\"";
        reports(&cluster, 1, &[("FAIL", text)]).await.map(drop)
    });
}
