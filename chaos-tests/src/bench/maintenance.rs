//! What the clients of a PgBouncer notice of switchovers and rolling restarts.

use super::Figures;
use crate::cluster::Cluster;
use crate::pgbench::{Noticed, Pgbench};
use crate::pgbouncer::{self, PgBouncer};
use crate::steps::SETTLE_LIMIT;
use crate::template::SCOPE;
use anyhow::{Context, Result};
use serde_json::json;
use std::time::Duration;

/// One rolling restart is measured for this many switchovers.
const SWITCHOVERS_PER_ROLL: usize = 10;

/// The names of three results for one kind of event: each interruption of commits, the longest one, and the error
/// count.
type Rows = [&'static str; 3];

const SWITCHOVER: Rows = [
    "switchover behind PgBouncer: pause, s",
    "switchover behind PgBouncer: longest pause, s",
    "switchover behind PgBouncer: client errors in all rounds",
];

const ROLL: Rows = [
    "roll behind PgBouncer: pause, s",
    "roll behind PgBouncer: longest pause, s",
    "roll behind PgBouncer: client errors in all rounds",
];

pub(super) async fn measure(cluster: &Cluster, rounds: usize, figures: &mut Figures) -> Result<()> {
    cluster.routed(&cluster.settle(SETTLE_LIMIT).await?).await?;
    let bouncer = PgBouncer::start(cluster, 0).await?;
    // Patroni cannot pause PgBouncer, and has no `roll` command.
    let ours = !cluster.binaries().is_patroni();
    if ours {
        pgbouncer::register(cluster, &[&bouncer]).await?;
    }
    let clients = Pgbench::new(cluster, bouncer.port).await?;
    let mut all = Vec::new();
    for _ in 0..rounds {
        let (_, noticed) = clients.during(switchover(cluster)).await?;
        all.push(note(figures, SWITCHOVER, noticed));
    }
    sum_up(figures, SWITCHOVER, &all);
    if !ours {
        return Ok(());
    }
    all.clear();
    for round in 0..rounds.div_ceil(SWITCHOVERS_PER_ROLL) {
        let (_, noticed) = clients.during(roll(cluster, round)).await?;
        all.push(note(figures, ROLL, noticed));
    }
    sum_up(figures, ROLL, &all);
    Ok(())
}

fn note(figures: &mut Figures, [pause, ..]: Rows, noticed: Noticed) -> Noticed {
    figures.note(pause, noticed.pause.as_secs_f64());
    if let Some(error) = noticed.errors.first() {
        let count = noticed.errors.len();
        figures.progress.say(&format!("{count} errors: {error}"));
    }
    noticed
}

fn sum_up(figures: &mut Figures, [_, longest, errors]: Rows, all: &[Noticed]) {
    let pause = all.iter().map(|noticed| noticed.pause).max();
    figures.note(longest, pause.unwrap_or_default().as_secs_f64());
    let count = all.iter().flat_map(|noticed| &noticed.errors).map(|_| 1.0);
    figures.note(errors, count.fold(0.0, |sum, one| sum + one));
}

async fn switchover(cluster: &Cluster) -> Result<()> {
    // A random delay, so that the switchover does not always meet HAProxy's checks in the same phase.
    tokio::time::sleep(Duration::from_millis(fastrand::u64(..350))).await;
    let before = cluster.settle(SETTLE_LIMIT).await?;
    let next = fastrand::choice(&before.replicas).context("a standby")?;
    let (leader, candidate) = (cluster.member(before.leader)?, cluster.member(*next)?);
    let names = ["--leader", &leader.name, "--candidate", &candidate.name];
    let args = [&["switchover", SCOPE, "--force"], names.as_slice()].concat();
    let printed = cluster.ctl_ok(&args).await?;
    cluster.led_by(*next).await.context(printed).map(drop)
}

async fn roll(cluster: &Cluster, round: usize) -> Result<()> {
    let files = format!("max_files_per_process={}", 900 + round);
    let edit = ["edit-config", SCOPE, "--force", "--pg", &files];
    cluster.ctl_ok(&edit).await?;
    for member in cluster.members() {
        let pending = |status: &serde_json::Value| status["pending_restart"] == json!(true);
        member
            .shows("/patroni", "a pending restart", pending)
            .await?;
    }
    cluster.ctl_ok(&["roll", "--force"]).await?;
    cluster.settle(SETTLE_LIMIT).await.map(drop)
}
