//! No data is removed before its clone is known to be possible, or before its last WAL is saved (S7).

use crate::networked::{Fixture, scene};
use crate::verdicts::shell;
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

impl Fixture {
    /// Gives node3 a file that no clone brings back.
    fn mark_the_data(&self) -> Result<PathBuf> {
        let token = self.member(2)?.data_dir().join("base/token");
        std::fs::write(&token, "")?;
        Ok(token)
    }

    /// Reinitializes node3, and returns the exit status and the output.
    async fn reinit_node3(&self, options: &[&str]) -> Result<(Option<i32>, String)> {
        let node3 = self.member(2)?.ask("GET", "/patroni", None).await?.body;
        let node3: Value = serde_json::from_str(&node3)?;
        let scope = node3["patroni"]["scope"].as_str().unwrap_or_default();
        let args = [&["reinit", scope, "node3", "--force"], options].concat();
        let (status, said) = self.cluster.ctl(&args).await?;
        Ok((status.code(), said))
    }
}

#[test]
fn a_standby_stays_if_its_source_has_a_damaged_page() {
    scene(3, json!({}), async |scene| {
        let (leader, standby) = (scene.member(0)?, scene.member(2)?);
        let create =
            "CREATE TABLE t WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 1000) n";
        leader.sql(create).await?;
        leader.sql("CHECKPOINT").await?;
        standby.sql_until("SELECT count(*) FROM t", "1000").await?;
        let file = leader.sql("SELECT pg_relation_filepath('t')").await?;
        let table = std::fs::File::options()
            .write(true)
            .open(leader.data_dir().join(&file))?;
        table.write_all_at(b"damage", 8000)?;
        let token = scene.mark_the_data()?;
        let started = standby.sql("SELECT pg_postmaster_start_time()").await?;

        let (code, said) = scene.reinit_node3(&[]).await?;
        ensure!(code == Some(1) && !said.contains("Success"), "{said}");
        ensure!(said.contains(&file) && token.exists(), "{said}");
        ensure!(standby.sql("SELECT pg_postmaster_start_time()").await? == started);
        standby.check_until("/replica", 200).await?;

        standby.edit(&json!({"postgresql": {"basebackup": ["no-verify-checksums"]}}))?;
        standby.stop_agent()?;
        standby.start()?;
        standby.check_until("/replica", 200).await?;
        ensure!(scene.reinit_node3(&[]).await?.0 == Some(1));
        let (code, said) = scene
            .reinit_node3(&["--skip-source-check", "--wait"])
            .await?;
        ensure!(code == Some(0) && !token.exists(), "{said}");
        Ok(())
    });
}

#[test]
fn without_a_free_slot_a_clone_relies_on_the_members_own() {
    scene(3, json!({}), async |scene| {
        let leader = scene.member(0)?;
        let slots = "SELECT count(*) FROM pg_replication_slots";
        leader.sql_until(slots, "2").await?;
        let fill = "SELECT count(pg_create_physical_replication_slot('other_' || n)) \
            FROM generate_series(3, current_setting('max_replication_slots')::int) n";
        leader.sql(fill).await?;
        let token = scene.mark_the_data()?;
        let (code, said) = scene.reinit_node3(&["--wait"]).await?;
        ensure!(code == Some(0) && !token.exists(), "{said}");
        scene.member(2)?.streams_from(leader.postgres_port).await?;
        let said = scene.cluster.ctl(&["doctor"]).await?.1;
        let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(said.contains("slots of node1 are in use"), "{said}");
        Ok(())
    });
}

#[test]
fn a_standby_serves_reads_during_the_check_and_ends_it_to_become_the_leader() {
    scene(3, json!({"synchronous_mode": "quorum"}), async |scene| {
        let standby = scene.member(2)?;
        standby.edit(&json!({"postgresql": {"basebackup": {"max-rate": "64k"}}}))?;
        standby.stop_agent()?;
        standby.start()?;
        standby.check_until("/replica", 200).await?;
        let token = scene.mark_the_data()?;
        let fault = async {
            let reads = |report: &Value| {
                let progress = &report["progress"];
                progress["kind"] == "check" && progress["done_bytes"].as_u64() > Some(0)
            };
            standby.shows("/garden", "the check", reads).await?;
            standby.check_until("/replica", 200).await?;
            let quorum = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'";
            scene.member(0)?.sql_until(quorum, "2").await?;
            let switchover = ["switchover", "--candidate", "node3", "--force"];
            scene.cluster.ctl_ok(&switchover).await?;
            scene.writes_on(&[2]).await
        };
        let ((code, said), _) = tokio::try_join!(scene.reinit_node3(&[]), fault)?;
        ensure!(code == Some(1) && token.exists(), "{said}");
        ensure!(said.contains("was cancelled"), "{said}");
        Ok(())
    });
}

/// node2 is promoted by hand where node1 later is, and returns when node1 has removed that WAL.
#[test]
fn an_automatic_reinit_saves_the_commits_of_a_lookalike_timeline() {
    let parameters = json!({"wal_keep_size": "48MB", "min_wal_size": "32MB"});
    let dynamic = json!({"garden": {"auto_reinit": true, "auto_reinit_after": 3},
        "postgresql": {"use_slots": false, "parameters": parameters}});
    scene(3, dynamic, async |scene| {
        let (leader, stray, third) = (scene.member(0)?, scene.member(1)?, scene.member(2)?);
        third.stop_agent()?;
        stray.edit(&json!({"tags": {"nofailover": true}}))?;
        stray.stop_agent()?;
        stray.start()?;
        stray.streams_from(leader.postgres_port).await?;
        leader.stop_agent()?;
        stray.stop_agent()?;
        let bin = scene.cluster.binaries().postgres.display();
        let promote = format!(
            "mv standby.signal recovery.signal; echo \"CREATE TABLE t AS SELECT 'only-' || 'here'\" | \
             {bin}/postgres --single -D . -c restore_command=false -c archive_mode=off postgres"
        );
        shell(&stray.data_dir(), &promote)?;
        leader.start()?;
        scene.writes_on(&[0]).await?;
        third.start()?;
        third.streams_from(leader.postgres_port).await?;
        let history = "pg_wal/00000002.history";
        let [ours, theirs] = [stray, leader].map(|member| member.data_dir().join(history));
        ensure!(std::fs::read(ours)? == std::fs::read(theirs)?);
        let switch = "SELECT pg_logical_emit_message(false, 'x', 'x'); SELECT pg_switch_wal()";
        for _ in 0..6 {
            leader.sql(switch).await?;
            let end = leader.sql("SELECT pg_current_wal_flush_lsn()").await?;
            let has_all = format!("SELECT pg_last_wal_receive_lsn() >= '{end}'");
            third.sql_until(&has_all, "t").await?;
        }
        leader.sql("CHECKPOINT").await?;
        stray.start()?;
        stray.logs("reinitializing automatically").await?;
        stray
            .sql_until("SELECT to_regclass('t') IS NULL", "t")
            .await?;
        shell(&stray.dir, "grep -rq only-here data.garden/lost")
    });
}
