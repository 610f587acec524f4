//! State changes that other programs depend on: scripts that move an IP address, clusters that follow by the archive,
//! and readers of a slot.

use super::{LEADERLESS, standbys};
use anyhow::{Context, Result, ensure};
use chaos_tests::operate::NOTICED;
use chaos_tests::patroni_parity::situation::{Seen, Situation};
use chaos_tests::patroni_parity::stage::{Stage, seconds};
use chaos_tests::{Fault, Member, Settled, wait};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

pub const SITUATIONS: &[Situation] = &[
    Situation {
        name: "the leader's server crashes and cannot be started",
        differs: "",
        always: false,
        course: |stage, before, seen| Box::pin(cannot_be_started(stage, before, seen)),
    },
    Situation {
        name: "the cluster is demoted, and others follow it by its archive alone",
        differs: "",
        always: false,
        course: |stage, before, seen| Box::pin(demoted(stage, before, seen)),
    },
    Situation {
        name: "failsafe_mode, etcd is away, and slots that nobody reads",
        differs: "",
        always: false,
        course: |stage, before, seen| Box::pin(slots_without_etcd(stage, before, seen)),
    },
];

async fn cannot_be_started(stage: &Stage, before: &Settled, seen: &mut Seen) -> Result<()> {
    let leader = stage.member(before.leader)?;
    let file = leader.data_dir().join("postgresql.auto.conf");
    let text = std::fs::read_to_string(&file).context("read the auto file")?;
    let called = stage.callbacks(before.leader).len();
    std::fs::write(
        &file,
        format!("{text}shared_preload_libraries = 'missing'\n"),
    )?;
    let from = Instant::now();
    Fault::KillPostmaster(before.leader).inject(&stage.cluster)?;
    let taken = stage.taken_over(before.leader, from, LEADERLESS).await;
    let after = taken.map_or("never".to_owned(), |taken| seconds(taken.after));
    seen.tell("another member leads after", after);
    seen.demand(
        taken.is_some(),
        "a server that cannot be started keeps the lock",
    );
    // The callback starts when the role changes, and writes its line a moment later.
    let told = wait::until("a callback", Duration::from_secs(10), || async {
        let all = stage.callbacks(before.leader);
        let new = all.get(called..).unwrap_or_default().join(", ");
        if new.contains("on_role_change") {
            Ok(new)
        } else {
            Err(new)
        }
    });
    let told = told.await.ok();
    seen.tell(
        "callbacks of the old leader",
        told.as_deref().unwrap_or("none"),
    );
    seen.demand(
        told.is_some(),
        "no callback tells that it leads no longer, so an address stays where it is",
    );
    std::fs::write(&file, text).context("mend the auto file")
}

/// The WAL file with the last checkpoint, and the state of the server.
fn checkpoint(stage: &Stage, member: &Member) -> Result<(String, String)> {
    let words = ["-D".into(), member.data_dir().into_os_string()];
    let (status, text) = stage.cluster.postgres_program("pg_controldata", &words)?;
    ensure!(status.success(), "{text}");
    let value = |name: &str| {
        let mut lines = text.lines();
        let line = lines.find_map(|line| line.strip_prefix(name));
        line.map(|rest| rest.trim().to_owned())
            .context("pg_controldata")
    };
    Ok((
        value("Latest checkpoint's REDO WAL file:")?,
        value("Database cluster state:")?,
    ))
}

async fn demoted(stage: &Stage, before: &Settled, seen: &mut Seen) -> Result<()> {
    let leader = stage.member(before.leader)?;
    stage
        .cluster
        .patch(json!({"standby_cluster": {"restore_command": "/bin/false"}}))
        .await?;
    let follows = |found: &Value| found.get("role") == Some(&json!("standby_leader"));
    leader
        .shows("/patroni", "a standby leader", follows)
        .await?;
    let (segment, state) = checkpoint(stage, leader)?;
    let archived = wait::until(
        "the last segment in the archive",
        Duration::from_secs(10),
        || async {
            let text = std::fs::read_to_string(leader.dir.join("archived")).unwrap_or_default();
            if text.lines().any(|line| line == segment) {
                Ok(())
            } else {
                Err(String::new())
            }
        },
    );
    let archived = archived.await.is_ok();
    let found = if archived { "yes" } else { "no" };
    seen.tell("its shutdown checkpoint is in the archive", found);
    seen.demand(
        archived,
        format!("who follows by the archive never gets the end of WAL ({segment}, {state})"),
    );
    stage
        .cluster
        .patch(json!({"standby_cluster": null}))
        .await?;
    let leads = |found: &Value| found.get("role") == Some(&json!("primary"));
    leader.shows("/patroni", "a primary again", leads).await?;
    Ok(())
}

/// A slot that a member keeps for another one must not hold back WAL, also while etcd does not respond.
async fn slots_without_etcd(stage: &Stage, before: &Settled, seen: &mut Seen) -> Result<()> {
    let (a, b) = standbys(before)?;
    let (leader, standby) = (stage.member(before.leader)?, stage.member(a)?);
    stage.cluster.patch(json!({"failsafe_mode": true})).await?;
    let all = |found: &Value| found.as_object().is_some_and(|members| members.len() == 3);
    stage
        .cluster
        .key_until("failsafe", "all members", all)
        .await?;
    let slot = super::name(b);
    let reached = async |position: &str, limit: Duration| {
        let sql = format!(
            "SELECT restart_lsn >= '{position}' FROM pg_replication_slots WHERE slot_name = '{slot}'"
        );
        wait::until("a slot on a standby", limit, || async {
            match standby.sql(&sql).await {
                Ok(found) if found == "t" => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await
    };
    reached("0/1", NOTICED).await?;
    Fault::FreezeEtcd.inject(&stage.cluster)?;
    // Wait until the lease has expired, so that the leader depends on failsafe mode.
    tokio::time::sleep(Duration::from_secs(22)).await;
    let written = leader.sql("SELECT pg_current_wal_lsn()").await?;
    let moved = reached(&written, Duration::from_secs(20)).await.is_ok();
    let shown = if moved { "moves on" } else { "stands still" };
    seen.tell("another member's slot on a standby", shown);
    seen.demand(
        moved,
        "a slot on a standby holds back WAL while etcd is away",
    );
    Fault::ThawEtcd.inject(&stage.cluster)
}
