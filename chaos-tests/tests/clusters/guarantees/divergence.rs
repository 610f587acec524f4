//! Members and archives that have WAL which the leader lacks.

use crate::networked::{Fixture, scene};
use anyhow::{Result, ensure};
use chaos_tests::{Fault, session, steps, wait};
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;
use tokio::time::sleep;

const UNACKNOWLEDGED: &str =
    "SET synchronous_commit = local; CREATE TABLE doomed AS SELECT generate_series(1, 9999)";

#[test]
fn a_member_that_has_diverged_is_not_elected() {
    let dynamic = json!({ "garden": { "rewind_needs_approval": true } });
    scene(2, dynamic, async |scene| {
        let (old, new) = (scene.member(0)?, scene.member(1)?);
        steps::diverge(&scene.cluster, 0).await?;
        old.lose()?;
        scene.writes_on(&[1]).await?;
        old.start()?;
        old.logs("waiting for approval").await?;
        new.stop_agent()?;
        scene.does_not_lead(0, Duration::from_secs(10)).await?;
        new.start()?;
        scene.writes_on(&[1]).await
    });
}

#[test]
fn a_switchover_waits_for_a_slow_rewind() {
    scene(3, json!({ "synchronous_mode": "quorum" }), async |scene| {
        scene.lists("node2,node3").await?;
        let old = scene.member(0)?;
        let (script, done) = (old.dir.join("slow_rewind"), old.dir.join("rewound"));
        let text = format!(
            "#!/bin/sh\n[ \"$1\" = --help ] && exit\nsleep 15\n{}/pg_rewind \"$@\" && touch {}\n",
            scene.cluster.binaries().postgres.display(),
            done.display()
        );
        std::fs::write(&script, text)?;
        std::fs::set_permissions(&script, PermissionsExt::from_mode(0o755))?;
        old.edit(&json!({"postgresql": {"bin_name": {"pg_rewind": script}}}))?;
        steps::diverge(&scene.cluster, 0).await?;
        old.lose()?;
        scene.writes_on(&[1, 2]).await?;
        old.start()?;
        old.logs("saving diverged WAL").await?;
        scene.cluster.ctl_ok(&["switchover", "--force"]).await?;
        ensure!(done.exists(), "the leader has stopped during the rewind");
        scene.recovers_without_loss().await
    });
}

pub(super) fn with_archive() -> Value {
    // The history file is late, as with a remote archive.
    let archive = "$HOME/../node1/archive";
    let store = format!(
        "case %f in *.history) sleep 5; esac; mkdir -p {archive} && cp %p ../copy && mv ../copy {archive}/%f"
    );
    json!({
        "synchronous_mode": "quorum",
        "postgresql": {
            "parameters": { "archive_mode": "on", "archive_command": store },
            "recovery_conf": { "restore_command": format!("cp {archive}/%f %p") },
        },
    })
}

/// The old primary accepts no connection because of the subtransactions, and its archive offers the new timeline.
#[test]
fn a_primary_that_diverged_during_a_batch_job_rejoins_despite_its_archive() {
    scene(2, with_archive(), async |scene| {
        let (old, new) = (scene.member(0)?, scene.member(1)?);
        let batch = session::client(old.postgres_port).await?;
        let steps = "SAVEPOINT s; INSERT INTO batch VALUES (0);".repeat(100);
        batch
            .batch_execute(&format!(
                "BEGIN; CREATE TABLE batch (n int); {steps} CHECKPOINT"
            ))
            .await?;
        steps::diverge(&scene.cluster, 0).await?;
        old.lose()?;
        scene.writes_on(&[1]).await?;
        new.sql("CREATE TABLE bulk AS SELECT generate_series(1, 50000)")
            .await?;
        let segment = new.sql("SELECT pg_walfile_name(pg_switch_wal())").await?;
        new.sql_until("SELECT last_archived_wal FROM pg_stat_archiver", &segment)
            .await?;
        old.start()?;
        scene.recovers_without_loss().await
    });
}

/// node1 archives WAL that no standby has received.
async fn archives_alone_and_is_lost(scene: &Fixture) -> Result<()> {
    let leader = scene.member(0)?;
    scene.cut_off(0)?;
    leader.sql(UNACKNOWLEDGED).await?;
    let segment = leader
        .sql("SELECT pg_walfile_name(pg_switch_wal())")
        .await?;
    leader
        .sql_until("SELECT last_archived_wal FROM pg_stat_archiver", &segment)
        .await?;
    leader.lose()?;
    Ok(())
}

#[test]
fn an_archive_that_is_ahead_of_the_new_leader_makes_no_standby_diverge() {
    let mut dynamic = with_archive();
    dynamic["postgresql"]["use_pg_rewind"] = json!(false);
    scene(3, dynamic, async |scene| {
        scene.lists("node2,node3").await?;
        archives_alone_and_is_lost(&scene).await?;
        scene.recovers_without_loss().await
    });
}

/// A distant standby gets the history file some round trips before it streams on the new timeline.
#[test]
fn a_standby_that_has_only_the_new_history_file_does_not_replay_the_old_leaders_archive() {
    let mut dynamic = with_archive();
    dynamic["postgresql"]["use_pg_rewind"] = json!(false);
    scene(3, dynamic, async |scene| {
        scene.lists("node2,node3").await?;
        for (one, other) in [(1, 2), (2, 1)] {
            scene
                .network
                .block(one, scene.member(other)?.postgres_port)?;
        }
        archives_alone_and_is_lost(&scene).await?;
        let names = ["node2", "node3"];
        let is_new = |leader: &Value| names.iter().any(|name| leader == name);
        let name = scene
            .cluster
            .key_until("leader", "a new leader", is_new)
            .await?;
        let (leader, standby) = if name == "node2" { (1, 2) } else { (2, 1) };
        let (leader, standby) = (scene.member(leader)?, scene.member(standby)?);
        leader
            .sql_until("SELECT pg_is_in_recovery()::text", "false")
            .await?;
        let file = "pg_wal/00000002.history";
        std::fs::copy(leader.data_dir().join(file), standby.data_dir().join(file))?;
        std::fs::set_permissions(
            standby.data_dir().join(file),
            PermissionsExt::from_mode(0o666),
        )?;
        sleep(Duration::from_secs(8)).await;
        scene.network.heal()?;
        scene.recovers_without_loss().await
    });
}

/// node3 has more WAL than node2, and misses the failovers to node2 and back. Its WAL receiver then
/// reconnects to node1, and reports a position on the old timeline.
#[test]
fn a_diverged_standby_is_not_synchronous_when_its_old_leader_leads_again() {
    // node2 needs no vote, because commits wait for both standbys. node3's key outlives both changes of the leader.
    let dynamic = json!({
        "synchronous_mode": "quorum",
        "synchronous_mode_strict": true,
        "synchronous_node_count": 2,
        "ttl": 60,
    });
    scene(3, dynamic, async |scene| {
        let (cluster, first) = (&scene.cluster, scene.member(0)?);
        scene.lists("node2,node3").await?;
        let _blocked = scene.block_writers().await?;
        scene.withhold_wal_from(1).await?;
        first.sql(UNACKNOWLEDGED).await?;
        scene.caught_up(1).await?;
        Fault::StopAgent(2).inject(cluster)?;
        scene.cut_off(2)?;
        first.lose()?;
        scene.is_successor("node2").await?;
        // Without another candidate, strict mode keeps node3 in `/sync`.
        first.edit(&json!({ "tags": { "nosync": true } }))?;
        first.start()?;
        first.streams_from(scene.member(1)?.postgres_port).await?;
        let back = async {
            scene.member(1)?.lose()?;
            first.sql_until("SELECT pg_is_in_recovery()", "f").await?;
            scene.network.heal()?;
            sleep(Duration::from_secs(12)).await;
            scene.member(1)?.start()
        };
        tokio::select! {
            done = back => done?,
            failed = node3_is_never_named(&scene) => failed?,
        }
        Fault::ContinueAgent(2).inject(cluster)?;
        scene.recovers_without_loss().await
    });
}

/// Returns only if node1 is a primary whose commits node3 could confirm.
async fn node3_is_never_named(scene: &Fixture) -> Result<()> {
    let query = "SELECT current_setting('synchronous_standby_names') WHERE NOT pg_is_in_recovery()";
    let first = scene.member(0)?;
    let logged = first.log_bytes();
    loop {
        let mut names = first.sql(query).await.unwrap_or_default();
        // PostgreSQL's log also shows a value that was replaced between two queries.
        let log = first.log_since(logged);
        names.extend(
            log.lines()
                .filter(|line| line.contains(r#""synchronous_standby_names" changed"#)),
        );
        ensure!(
            !names.contains("node3") && !names.contains('*'),
            "synchronous_standby_names is {names}"
        );
        sleep(wait::POLL).await;
    }
}
