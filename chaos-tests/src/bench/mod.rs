//! Measures one program for the benchmark: on a cluster with quorum commits, and on an asynchronous one.

mod backups;
pub mod commits;
mod costs;
mod features;
mod gaps;
mod large;
mod maintenance;
mod procedures;
mod reinit;
pub mod sites;

use crate::builder::Builder;
use crate::cluster::Cluster;
use crate::demo::Progress;
use crate::steps::BOOTSTRAP_LIMIT;
use anyhow::Result;
use serde_json::{Value, json};

/// A part of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Part {
    /// Write gaps with quorum commits: switchover, a killed postmaster, a lost node.
    Quorum,
    /// Write gaps with asynchronous commits: a lost node, an etcd outage.
    Asynchronous,
    /// Resource use of an idle asynchronous cluster: on its hosts, in PostgreSQL and in etcd.
    Costs,
    /// Each command and route, on a usual cluster and with ten times the databases, tables, slots, settings and events.
    Features,
    /// The commands that need backups, on the same two clusters.
    BackupCommands,
    /// `reinit` of 740 MB of ordinary and of random data, at 1 Gbit/s and without a limit, and commits meanwhile. Needs root.
    Reinit,
    /// Errors and pauses of pgbench behind PgBouncer: switchovers, and one `gardenctl roll` for every ten of them.
    Maintenance,
    /// Write gaps of a large, busy database on cloud disks, and of the same steps without an agent. Needs root, cgroup v1 and 25 GB.
    Large,
    /// Pauses and lost commits of `gardenctl switchover-site`, with the link cut in every second round.
    Sites,
    /// Errors and pauses of `gardenctl upgrade` from 15 to 18 behind PgBouncer. Needs `GARDEN_POSTGRES_15` and `GARDEN_POSTGRES_18`.
    Upgrade,
    /// What `gardenctl restore` adds to the time of pgBackRest and recovery.
    Restore,
    /// `gardenctl backup now --full` and `garden-agent recover` on 200 MB and 2 GB, beside pgBackRest and PostgreSQL alone.
    Backups,
    /// One `gardenctl upgrade` of the large database. Needs what the parts `large` and `upgrade` need.
    LargeUpgrade,
    /// One `gardenctl restore` of the large database.
    LargeRestore,
    /// The same, with an archive that takes a second more for each WAL file.
    LargeSlowRestore,
    /// One `gardenctl switchover-site` of the large database.
    LargeSites,
}

impl Part {
    /// Whether it uses the large database.
    pub fn is_large(self) -> bool {
        matches!(
            self,
            Self::Large
                | Self::LargeUpgrade
                | Self::LargeRestore
                | Self::LargeSlowRestore
                | Self::LargeSites
        )
    }
}

/// Everything that was measured.
#[derive(Clone, Debug, Default)]
pub struct Figures {
    /// What was measured, with its unit, and one value for each round.
    pub rows: Vec<(String, Vec<f64>)>,
    progress: Progress,
}

impl Figures {
    fn note(&mut self, name: &str, value: f64) {
        self.progress.say(&format!("{name}: {value:.2}"));
        match self.rows.iter_mut().find(|(known, _)| *known == name) {
            Some((_, values)) => values.push(value),
            None => self.rows.push((name.to_owned(), vec![value])),
        }
    }

    /// The values of the measurement with this name; empty if it was not measured.
    pub fn values(&self, name: &str) -> &[f64] {
        let row = self.rows.iter().find(|(known, _)| *known == name);
        row.map_or(&[], |(_, values)| values)
    }
}

/// Measures each part on a new cluster. `shrink` divides the size, the load and the disk speed of [`Part::Large`].
///
/// # Errors
/// When a cluster does not start or does not recover after an event.
pub async fn run(builder: Builder, parts: &[Part], rounds: usize, shrink: u64) -> Result<Figures> {
    let mut figures = Figures::default();
    for part in parts {
        let builder = match part.is_large() {
            true => large::configure(builder.clone(), shrink),
            false => builder.clone(),
        };
        let (progress, figures) = (figures.progress, &mut figures);
        let cluster = start(builder.clone(), *part, progress);
        match part {
            Part::Quorum => gaps::with_quorum(&cluster.await?, rounds, figures).await?,
            Part::Asynchronous => gaps::asynchronous(&cluster.await?, rounds, figures).await?,
            Part::Maintenance => maintenance::measure(&cluster.await?, rounds, figures).await?,
            Part::Large => large::measure(&cluster.await?, rounds, shrink, figures).await?,
            Part::LargeUpgrade => large::procedures::upgrade(builder, shrink, figures).await?,
            Part::LargeRestore | Part::LargeSlowRestore => {
                let is_slow = *part == Part::LargeSlowRestore;
                large::procedures::restore(builder, shrink, is_slow, figures).await?;
            }
            Part::LargeSites => large::procedures::swap(builder, shrink, figures).await?,
            Part::Features => features::measure(builder, rounds, figures).await?,
            Part::BackupCommands => features::with_backups(builder, rounds, figures).await?,
            Part::Reinit => reinit::measure(&cluster.await?, rounds, shrink, figures).await?,
            Part::Costs => costs::measure(&cluster.await?, figures).await?,
            Part::Upgrade => procedures::upgrade(builder, rounds, figures).await?,
            Part::Restore => procedures::restore(builder, rounds, figures).await?,
            Part::Backups => backups::measure(builder, rounds, shrink, figures).await?,
            Part::Sites => sites::measure(builder, rounds, figures).await?,
        }
    }
    Ok(figures)
}

async fn start(builder: Builder, part: Part, progress: Progress) -> Result<Cluster> {
    let builder = builder.configure(|settings| {
        settings.synchronous_mode = match part {
            Part::Asynchronous | Part::Costs => Value::Bool(false),
            _ => json!("quorum"),
        };
        if part == Part::Reinit {
            // Patroni would otherwise wait for a spread checkpoint.
            settings.local = json!({"postgresql": {"basebackup": {"checkpoint": "fast"}}});
        }
        if part == Part::Costs {
            // Autovacuum's transactions would be counted as the agent's.
            settings.local = json!({"postgresql": {"parameters": {"autovacuum": "off"}}});
        }
    });
    let builder = match part {
        Part::Maintenance => crate::pgbouncer::configure(builder),
        _ => builder,
    };
    let cluster = builder.prepare()?;
    cluster.start_etcd().await?;
    cluster.members().iter().try_for_each(start_as_a_unit)?;
    let agent = cluster.binaries().agent.display();
    progress.say(&format!("starting a cluster of {agent}"));
    let settled = cluster.settle(BOOTSTRAP_LIMIT);
    progress.during(&cluster, settled).await?;
    Ok(cluster)
}

/// Starts an agent that takes its time to stop, as under the shipped unit. Nothing needs to read its notifications.
fn start_as_a_unit(member: &crate::Member) -> Result<()> {
    let socket = member.dir.join("notify").display().to_string();
    member.start_with([("NOTIFY_SOCKET".to_owned(), socket)].into())
}
