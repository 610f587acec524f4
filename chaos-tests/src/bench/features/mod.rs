//! The time of each command and route, on a usual cluster and on one with ten times as much of everything.

mod lists;
mod stopwatch;

use super::{Figures, Part};
use crate::backups::backed_up_with;
use crate::builder::Builder;
use crate::cluster::Cluster;
use crate::member::Member;
use crate::report::median;
use crate::steps::{REST, SETTLE_LIMIT};
use crate::template::SCOPE;
use crate::{process, wait};
use anyhow::{Context, Result};
use serde_json::{Map, Value, json};
use stopwatch::Stopwatch;

/// What the usual cluster has.
const DATABASES: usize = 10;
const TABLES: usize = 100;
const SLOTS: usize = 4;
const SETTINGS: usize = 10;
const EVENTS: usize = 3;

/// The factor and the name of each size.
const SIZES: [(usize, &str); 2] = [(1, "usual"), (10, "tenfold")];

pub(super) async fn measure(builder: Builder, rounds: usize, figures: &mut Figures) -> Result<()> {
    let first = figures.rows.len();
    for (factor, size) in SIZES {
        let builder = builder.clone().configure(|it| {
            it.dynamic = config(factor);
            it.local = json!({"garden": {"notify": {"command": "true"}}});
        });
        let cluster = super::start(builder.without_backups(), Part::Features, figures.progress);
        let cluster = cluster.await?;
        fill(&cluster, factor).await?;
        for _ in 0..rounds {
            round(&cluster, size, figures).await?;
        }
        note_memory(&cluster, "an agent's peak", size, figures)?;
        let mut watch = Stopwatch::settled(&cluster, size, figures).await?;
        if !cluster.binaries().is_patroni() {
            watch.request(lists::SCAN).await?;
        }
        watch.ctl("remove garden", "garden\nYes I am aware\nLEADER\n")?;
    }
    note_growth(figures, first);
    Ok(())
}

/// The commands that need backups, on clusters of the same sizes.
pub(super) async fn with_backups(
    builder: Builder,
    rounds: usize,
    figures: &mut Figures,
) -> Result<()> {
    let first = figures.rows.len();
    for (factor, size) in SIZES {
        let builder = builder.clone().configure(|it| it.dynamic = config(factor));
        let cluster = backed_up_with(builder, &json!({"keep": 1})).await?;
        fill(&cluster, factor).await?;
        for _ in 0..rounds {
            let mut watch = Stopwatch::settled(&cluster, size, figures).await?;
            for line in lists::BACKUP_COMMANDS {
                watch.ctl(line, "")?;
            }
        }
        note_memory(&cluster, "an agent's peak with backups", size, figures)?;
    }
    note_growth(figures, first);
    Ok(())
}

async fn round(cluster: &Cluster, size: &str, figures: &mut Figures) -> Result<()> {
    let is_patroni = cluster.binaries().is_patroni();
    let mut watch = Stopwatch::settled(cluster, size, figures).await?;
    for line in lists::STANDBY_REQUESTS {
        watch.requests(watch.standby, line).await?;
    }
    for line in lists::REQUESTS.of(is_patroni) {
        watch.requests(watch.leader, line).await?;
    }
    let mut watch = Stopwatch::settled(cluster, size, figures).await?;
    for line in lists::AGENT_COMMANDS.of(is_patroni) {
        watch.agent(line)?;
    }
    for line in lists::COMMANDS.of(is_patroni) {
        watch.ctl(line, "")?;
    }
    for line in lists::CHANGING_REQUESTS {
        let mut watch = Stopwatch::settled(cluster, size, figures).await?;
        watch.request(line).await?;
    }
    for line in lists::OPERATIONS.of(is_patroni) {
        let mut watch = Stopwatch::settled(cluster, size, figures).await?;
        watch.ctl(line, "")?;
    }
    let mut watch = Stopwatch::settled(cluster, size, figures).await?;
    lists::STANDBY_CLUSTER
        .into_iter()
        .try_for_each(|line| watch.ctl(line, ""))
}

fn note_memory(cluster: &Cluster, name: &str, size: &str, figures: &mut Figures) -> Result<()> {
    let agents = cluster.members().iter().filter_map(Member::agent);
    let peak = agents.filter_map(process::peak_mib).reduce(f64::max);
    let name = format!("{name}, MiB: {size}");
    figures.note(&name, peak.context("no agent runs")?);
    Ok(())
}

fn config(factor: usize) -> Value {
    let slot = |n| (format!("slot_{n}"), json!({"type": "physical"}));
    let setting = |n| (format!("app.setting_{n}"), json!(n));
    let mut parameters: Map<_, _> = (0..SETTINGS * factor).map(setting).collect();
    parameters.insert("max_replication_slots".into(), json!(SLOTS * factor + 10));
    let slots: Map<_, _> = (0..SLOTS * factor).map(slot).collect();
    json!({"slots": slots, "postgresql": {"parameters": parameters}})
}

async fn fill(cluster: &Cluster, factor: usize) -> Result<()> {
    let leader = cluster.member(cluster.settle(SETTLE_LIMIT).await?.leader)?;
    for n in 0..DATABASES * factor {
        leader.sql(&format!("CREATE DATABASE app_{n}")).await?;
    }
    for n in 0..TABLES * factor {
        let sql = format!("CREATE TABLE table_{n} (id int PRIMARY KEY)");
        leader.sql(&sql).await?;
    }
    for n in 0..EVENTS * factor {
        let setting = format!("app.event={n}");
        let edit = ["edit-config", SCOPE, "--force", "--pg", &setting];
        cluster.ctl_ok(&edit).await?;
    }
    // One attempt has a time limit, which is too short for the files of a hundred databases on a slow disk.
    let checkpoint = || async {
        leader
            .sql("CHECKPOINT")
            .await
            .map_err(|err| err.to_string())
    };
    wait::until("a checkpoint", SETTLE_LIMIT, checkpoint).await?;
    cluster.steady(REST, SETTLE_LIMIT).await.map(drop)
}

/// Adds the ratio of the two sizes to the rows from `first` on, and sorts them.
fn note_growth(figures: &mut Figures, first: usize) {
    let [usual, tenfold] = SIZES.map(|(_, size)| format!(": {size}"));
    for (row, values) in figures.rows.clone().into_iter().skip(first) {
        let Some(name) = row.strip_suffix(&usual) else {
            continue;
        };
        let large = median(figures.values(&format!("{name}{tenfold}")));
        if let Some((large, small)) = large.zip(median(&values)) {
            figures.note(&format!("{name}{tenfold} / usual"), large / small);
        }
    }
    figures.rows[first..].sort_by(|(a, _), (b, _)| a.cmp(b));
}
