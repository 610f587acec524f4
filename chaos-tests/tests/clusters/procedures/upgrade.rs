//! Upgrades to PostgreSQL 18.

use super::{VERSION, builder, has_rows, refused, runs_version, writer};
use anyhow::{Context, ensure};
use chaos_tests::pgbench::Pgbench;
use chaos_tests::pgbouncer::{self, PgBouncer};
use chaos_tests::procedures::{Layout, UPGRADE, amcheck, upgradable, upgradable_from, whole};
use chaos_tests::{checker, cluster_test};
use serde_json::json;

#[test]
fn clients_see_no_error_and_the_new_paths_survive_a_restart() {
    cluster_test("upgrade_held", async {
        let cluster = upgradable(builder()?, Layout::Debian).await?;
        let bouncer = PgBouncer::start(&cluster, 0).await?;
        pgbouncer::register(&cluster, &[&bouncer]).await?;
        let (leader, writer) = (whole(&cluster).await?, writer(&cluster).await?);
        leader
            .sql("CREATE UNLOGGED TABLE cache AS SELECT 7")
            .await?;
        leader.sql("ALTER SYSTEM SET work_mem = '7MB'").await?;
        let (printed, noticed) = Pgbench::new(&cluster, bouncer.port)
            .await?
            .during(cluster.ctl_ok(&UPGRADE))
            .await?;
        println!("{printed}{noticed:?}");
        ensure!(noticed.errors.is_empty(), "{noticed:?}");
        has_rows(&cluster, writer.stop().await).await?;
        ensure!(
            leader.sql("TABLE cache").await? == "7" && leader.sql("SHOW work_mem").await? == "7MB"
        );
        ensure!(cluster.dynamic().await?["synchronous_mode_strict"] != true);
        amcheck(&cluster).await?;
        ensure!(leader.dir.join("15/main.before").exists());
        let printed = cluster.ctl_ok(&["upgrade", "--finish", "--force"]).await?;
        ensure!(
            printed.contains("set postgresql.data_dir to")
                && !leader.dir.join("15/main.before").exists(),
            "{printed}"
        );
        leader.lose()?;
        leader.start()?;
        whole(&cluster).await?;
        runs_version(&cluster, "18").await
    });
}

#[test]
fn obstacles_are_named_before_anything_stops_and_a_late_failure_goes_back() {
    cluster_test("upgrade_refused", async {
        let cluster = upgradable(builder()?.members(2), Layout::Packaged).await?;
        let (leader, writer) = (whole(&cluster).await?, writer(&cluster).await?);
        let server = leader.postmaster();
        refused(
            &cluster,
            &["upgrade", "--to", "18"],
            "--wait-for-standby or",
        )
        .await?;
        refused(
            &cluster,
            &["upgrade", "--to", "17", "--check"],
            "install PostgreSQL 17",
        )
        .await?;
        for (cause, remedy, text) in [
            (
                "CREATE VIEW old AS SELECT buffers_backend FROM pg_stat_bgwriter",
                "DROP VIEW old",
                "buffers_backend",
            ),
            (
                "CREATE EXTENSION adminpack",
                "DROP EXTENSION adminpack",
                "adminpack",
            ),
            (
                "ALTER SYSTEM SET vacuum_defer_cleanup_age = 1",
                "ALTER SYSTEM RESET ALL",
                "vacuum_defer_cleanup_age",
            ),
        ] {
            leader.sql(cause).await?;
            println!("{}", refused(&cluster, &UPGRADE, text).await?);
            leader.sql(remedy).await?;
        }
        ensure!(leader.postmaster() == server && cluster.key("procedure").await?.is_none());
        leader
            .reconfigure(&json!({"garden": {"new_archive": "test $PG_VERSION = 15"}}))
            .await?;
        println!(
            "{}",
            refused(&cluster, &UPGRADE, "garden.new_archive has failed").await?
        );
        has_rows(&cluster, writer.stop().await).await?;
        ensure!(cluster.key("procedure").await?.is_none());
        for log in cluster.members().iter().map(|member| member.log_since(0)) {
            ensure!(
                !log.contains("slots: drop"),
                "the temporary nofailover has dropped a slot"
            );
            ensure!(
                !log.contains("waiting to be removed"),
                "a standby has waited for its parked leader"
            );
        }
        runs_version(&cluster, "15").await
    });
}

/// No standby can be cloned here, so the new version must acknowledge nothing, and `--back` then loses nothing.
#[test]
fn commits_wait_for_a_standby_and_the_way_back_needs_no_leader() {
    cluster_test("upgrade_back", async {
        let cluster = upgradable(builder()?, Layout::Plain).await?;
        let (leader, writer) = (whole(&cluster).await?, writer(&cluster).await?);
        for member in cluster.members() {
            member
                .reconfigure(&json!({"postgresql": {"bin_name": {"pg_basebackup": "missing"}}}))
                .await?;
        }
        refused(
            &cluster,
            &[&UPGRADE[..], &["--timeout", "10"]].concat(),
            "does not stream",
        )
        .await?;
        ensure!(leader.sql(VERSION).await? == "18");
        leader.lose()?;
        println!(
            "{}",
            cluster
                .ctl_ok(&["upgrade", "--back", "--force", "--without", &leader.name])
                .await?
        );
        let name = cluster.key("leader").await?;
        let next = cluster
            .members()
            .iter()
            .find(|member| Some(&member.name) == name.as_ref())
            .context("a leader")?;
        ensure!(next.sql(VERSION).await? == "15");
        ensure!(checker::missing(next.postgres_port, &[writer.stop().await]).await? == 0);
        ensure!(cluster.dynamic().await?["synchronous_mode_strict"] != true);
        Ok(())
    });
}

#[test]
fn a_change_of_leader_during_the_preparation_leaves_no_empty_cluster_behind() {
    cluster_test("upgrade_moved", async {
        let cluster = upgradable(builder()?.members(2), Layout::Plain).await?;
        let (first, ledger) = (whole(&cluster).await?, writer(&cluster).await?.stop().await);
        let (mut command, _) = chaos_tests::procedures::spawn_ctl(&cluster, &UPGRADE)?;
        chaos_tests::wait::until("initdb", chaos_tests::steps::SETTLE_LIMIT, || async {
            first
                .dir
                .join("data.staged")
                .exists()
                .then_some(())
                .ok_or_else(String::new)
        })
        .await?;
        command.signal(nix::sys::signal::Signal::SIGKILL)?;
        cluster.ctl_ok(&["switchover", "--force"]).await?;
        ensure!(whole(&cluster).await?.name != first.name);
        cluster
            .ctl_ok(&[&UPGRADE[..], &["--timeout", "30"]].concat())
            .await?;
        std::fs::remove_dir_all(first.dir.join("data.before"))?;
        refused(
            &cluster,
            &["upgrade", "--back", "--force"],
            "complete old data",
        )
        .await?;
        has_rows(&cluster, ledger).await
    });
}

#[test]
fn strict_mode_returns_with_the_first_standby_even_if_another_clone_fails() {
    cluster_test("upgrade_strict", async {
        let cluster = upgradable(builder()?, Layout::Plain).await?;
        cluster
            .patch(json!({"synchronous_mode_strict": true}))
            .await?;
        let leader = whole(&cluster).await?;
        let last = cluster
            .members()
            .iter()
            .rfind(|member| member.name != leader.name)
            .context("a standby")?;
        last.reconfigure(&json!({"postgresql": {"bin_name": {"pg_basebackup": "missing"}}}))
            .await?;
        let args = [
            "upgrade",
            "--to",
            "18",
            "--force",
            "--write-without-standby",
            "--timeout",
            "20",
        ];
        refused(&cluster, &args, &format!("{} does not stream", last.name)).await?;
        ensure!(cluster.dynamic().await?["synchronous_mode_strict"] == true);
        let before = cluster.key("procedure").await?;
        refused(&cluster, &["upgrade", "--back"], "Aborted").await?;
        ensure!(
            cluster.key("procedure").await? == before,
            "a declined --back has taken over"
        );
        Ok(())
    });
}

#[test]
fn from_version_17_a_logical_slot_is_kept_and_its_unread_changes_are_not_lost() {
    cluster_test("upgrade_slot", async {
        const READ: &str = "SELECT count(*) FROM pg_logical_slot_get_changes('cdc', NULL, NULL) WHERE data LIKE '%orders%'";
        let logical = builder()?.members(2).configure(|settings| {
            settings.dynamic = json!({"ignore_slots": [{"name": "cdc"}], "postgresql": {"parameters": {"wal_level": "logical"}}});
        });
        let cluster = upgradable_from(17, logical, Layout::Plain).await?;
        let leader = whole(&cluster).await?;
        leader
            .sql("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')")
            .await?;
        leader.sql("CREATE TABLE orders AS SELECT 7").await?;
        refused(&cluster, &UPGRADE, "has not consumed the WAL").await?;
        ensure!(whole(&cluster).await?.sql(READ).await? == "1");
        cluster.ctl_ok(&UPGRADE).await?;
        runs_version(&cluster, "18").await?;
        leader.sql("INSERT INTO orders VALUES (8)").await?;
        ensure!(leader.sql(READ).await? == "1");
        Ok(())
    });
}
