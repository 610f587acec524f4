//! Injects faults into a real cluster under load: one at a time, several at once, or in a random schedule that a seed
//! reproduces.
//!
//! ```text
//!   session ── chapter ── load starts ── episode ── at rest, fault(s), end, at rest ── episode … ── load
//!              stops, every acknowledged row is verified, histories are checked ── chapter … ── all is
//!              stopped, and what is on disk is checked
//! ```
//!
//! A run proves something only if there was load and the fault had an effect. Otherwise it is inconclusive, which does
//! not count as a success. Read [`faults`](all), [`inject`](Trouble), `episode`, `load` and `chapter` first, then
//! [`report`].

mod busy;
mod chapter;
mod episode;
mod faults;
mod forecast;
mod inject;
mod load;
mod options;
mod plan;
mod plot;
mod record;
pub mod report;
mod resources;
mod verdicts;
mod watch;

pub use faults::{Expect, Hold, Mode, Row, all};
pub use forecast::{Forecast, Said};
pub use inject::Trouble;
pub use options::{ETCDS, Options};
pub use plot::html;
pub use record::{Chapter, Run, Session};

use crate::cluster::Cluster;
use crate::exclusivity::Delivery;
use crate::netns::{HUB, Network, SUBNET};
use crate::ports::Ports;
use crate::steps::{self, BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use crate::{Builder, Member, clients, post_mortem, workload};
use anyhow::{Context, Result};
use chapter::Closing;
use episode::{Episode, Stage};
use inject::Held;
use load::Load;
use plan::Plan;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use watch::LeaseWatch;

/// The prefix of the names of the clusters' directories.
const PREFIX: &str = "garden-row-";
/// The length of a chapter (a period of continuous load) in a random session. It is long enough for several faults, and
/// short enough to read all its rows at the end.
const CHAPTER: Duration = Duration::from_secs(300);

/// One execution of the `chaos` program: its cluster, and the results so far.
pub struct Chaos {
    options: Options,
    cluster: Cluster,
    network: Option<Network>,
    lease: LeaseWatch,
    number: i32,
    /// Whether nothing was written to this cluster yet, so that there is nothing to compare.
    untouched: bool,
    begun: Instant,
    session: Session,
    save: Option<PathBuf>,
}

impl Chaos {
    /// Starts the cluster, in the network if there is one. After every period of continuous load, the results so far
    /// are written to the file `save`.
    ///
    /// # Errors
    /// When the cluster does not start.
    pub async fn start(
        options: Options,
        network: Option<Network>,
        seed: u64,
        save: Option<PathBuf>,
    ) -> Result<Self> {
        let cluster = build(&options, network.as_ref()).await?;
        let etcds = cluster.etcds().iter().map(|etcd| etcd.client_port);
        let key = format!("/service/{}/record", crate::template::SCOPE);
        let lease = LeaseWatch::start(etcds.collect(), key);
        let agent = if options.binaries.is_patroni() {
            "patroni"
        } else {
            "garden-agent"
        };
        let session = Session {
            agent: agent.to_owned(),
            postgres: version(&options.binaries.postgres.join("postgres"))?,
            etcd: version(&options.binaries.etcd)?,
            mode: options.mode.name().to_owned(),
            nodes: Some(options.nodes),
            long_faults: options.long_faults,
            seed,
            ..Session::default()
        };
        Ok(Self {
            options,
            cluster,
            network,
            lease,
            number: 1,
            untouched: true,
            begun: Instant::now(),
            session,
            save,
        })
    }

    /// Ports of the cluster that these options make.
    pub fn ports(options: &Options) -> Ports {
        Ports::block(options.ports)
    }

    /// Runs one fault several times under one continuous load.
    ///
    /// # Errors
    /// When the cluster has become unusable, and its replacement fails too.
    pub async fn row(&mut self, row: &Row, runs: usize) -> Result<()> {
        let episode = Episode {
            rows: vec![(Duration::ZERO, *row)],
            hold: row.hold,
            at_least: match self.options.long_faults && row.trouble.lasts() {
                true => self.options.ttl() * 2,
                false => Duration::ZERO,
            },
            random: false,
        };
        let mut left = runs;
        while left > 0 {
            let mut next = || {
                left = left.checked_sub(1)?;
                Some(episode.clone())
            };
            self.chapter(&mut next).await?;
        }
        Ok(())
    }

    /// Runs random faults for this time. Prints the use of resources at first, and after each chapter.
    ///
    /// # Errors
    /// When the cluster has become unusable, and its replacement fails too.
    pub async fn random(&mut self, rows: &[Row], time: Duration) -> Result<()> {
        // The time of fencing is measured only for single faults.
        self.lease.stop();
        let outlast = self.options.long_faults.then(|| self.options.ttl());
        let mut plan = Plan::new(self.session.seed, rows, outlast);
        if self.options.busy {
            plan.favour_power_cuts();
        }
        let end = Instant::now() + time;
        println!("{}", resources::describe(&self.cluster).await);
        while Instant::now() < end {
            let chapter_end = end.min(Instant::now() + CHAPTER);
            let mut next = || (Instant::now() < chapter_end).then(|| plan.next())?;
            self.chapter(&mut next).await?;
            println!("{}", resources::describe(&self.cluster).await);
        }
        Ok(())
    }

    /// Stops everything and checks what is on the disks.
    ///
    /// # Errors
    /// When the results cannot be written.
    pub async fn finish(mut self) -> Result<Session> {
        if !self.untouched {
            match post_mortem::examine(&self.cluster).await {
                Ok(findings) => {
                    self.session.post_mortem = findings.looked_at;
                    self.session.post_mortem_wrong = findings.wrong;
                }
                Err(error) => self.session.post_mortem_wrong.push(format!("{error:#}")),
            }
        }
        self.save()?;
        Ok(self.session)
    }

    /// Starts the load and injects the faults that `next` returns, until there are no more or the cluster does not
    /// recover.
    async fn chapter(&mut self, next: &mut dyn FnMut() -> Option<Episode>) -> Result<()> {
        self.clear().await?;
        let load = Load::start(&self.cluster, self.number);
        self.untouched = false;
        self.number += load::NUMBERS;
        let mut held = Held::default();
        let mut runs = Vec::new();
        let mut done = load.warm_up().await;
        let jobs = self.options.busy.then(|| busy::Jobs::start(&self.cluster));
        if let Some(jobs) = &jobs {
            done = done.and(jobs.warm_up().await);
        }
        let (mut late, mut by_hand) = (false, false);
        while done.is_ok()
            && let Some(episode) = next()
        {
            late |= episode
                .rows
                .iter()
                .any(|(_, row)| row.trouble.needs_network());
            by_hand |= episode.rows.iter().any(|(_, row)| row.by_hand);
            done = self.episode(&episode, &load, &mut held, &mut runs).await;
        }
        let done = done.and(jobs.map_or(Ok(()), busy::Jobs::finish));
        let begun = load.begun;
        let seen = load.stop().await;
        let after = match done {
            Ok(()) => self.cluster.settle(SETTLE_LIMIT).await,
            Err(error) => Err(error),
        };
        let closed = match after {
            Ok(after) => {
                let delivery = if late {
                    Delivery::Late
                } else {
                    Delivery::Prompt
                };
                let closing = Closing {
                    cluster: &self.cluster,
                    after: &after,
                    seen,
                    begun,
                    session: self.begun,
                    is_async: self.options.mode == Mode::Async,
                    by_hand,
                    delivery,
                    lease: self.options.longest_lease(),
                };
                closing.judge(&mut runs).await
            }
            Err(error) => Err(error),
        };
        self.close(closed, runs, held).await
    }

    /// Records a chapter (a period of continuous load). If `closed` is an error, the cluster is replaced.
    async fn close(
        &mut self,
        closed: Result<Chapter>,
        runs: Vec<Run>,
        mut held: Held,
    ) -> Result<()> {
        let beyond_use = closed.is_err();
        let chapter = closed.unwrap_or_else(|error| Chapter {
            wrong: vec![format!("{error:#}")],
            ..Chapter::default()
        });
        for wrong in &chapter.wrong {
            println!("  WRONG: {wrong}");
        }
        let marks = runs.iter().any(|run| !run.wrong.is_empty());
        if marks || !chapter.wrong.is_empty() {
            self.keep_logs();
        }
        println!(
            "  chapter {}: {} rows, {} transactions, {} calls, {} stale, {} wrong",
            self.session.chapters.len() + 1,
            chapter.acked,
            chapter.transactions,
            chapter.calls,
            chapter.stale,
            chapter.wrong.len()
        );
        self.session.runs.extend(runs);
        self.session.chapters.push(chapter);
        self.save()?;
        if beyond_use {
            // The cluster is removed, so it does not matter if something cannot be repaired.
            let _ = inject::heal(&self.cluster, self.network.as_ref(), &mut held).await;
            crate::process::sweep(self.cluster.dir());
            self.cluster = build(&self.options, self.network.as_ref()).await?;
            self.untouched = true;
        }
        Ok(())
    }

    async fn episode(
        &self,
        episode: &Episode,
        load: &Load,
        held: &mut Held,
        runs: &mut Vec<Run>,
    ) -> Result<()> {
        if self.options.rested {
            steps::usual_lease(&self.cluster).await?;
        }
        let stage = Stage {
            cluster: &self.cluster,
            network: self.network.as_ref(),
            lease: &self.lease,
            lease_length: self.options.longest_lease(),
            load,
            unaided_limit: self.options.unaided_limit(),
            begun: self.begun,
            is_async: self.options.mode == Mode::Async,
        };
        let run = episode.run(&stage, held).await;
        let run = run.with_context(|| episode.name())?;
        println!("  {}: {}", run.row, report::describe(&run));
        let leader = self.cluster.look().await.ok().map(|now| now.leader);
        if let Some(leader) = leader {
            let port = self.cluster.member(leader)?.postgres_port;
            let missing = load.missing(port).await.unwrap_or(0);
            if missing > 0 {
                println!("    {missing} acknowledged rows are missing");
            }
        }
        runs.push(run);
        Ok(())
    }

    /// Empties the tables.
    async fn clear(&self) -> Result<()> {
        workload::create_table(self.cluster.ports().writes).await?;
        let settled = self.cluster.settle(SETTLE_LIMIT).await?;
        let port = self.cluster.member(settled.leader)?.postgres_port;
        clients::create_tables(port).await?;
        clients::empty_tables(port).await
    }

    fn save(&mut self) -> Result<()> {
        self.session.seconds = self.begun.elapsed().as_secs_f64();
        let Some(file) = &self.save else {
            return Ok(());
        };
        let text = serde_json::to_string(&self.session).context("write the results")?;
        std::fs::write(file, text).with_context(|| format!("write {}", file.display()))
    }

    fn keep_logs(&self) {
        let Some(into) = &self.options.logs else {
            return;
        };
        let into = into.join(format!("chapter-{}", self.session.chapters.len() + 1));
        let copied = std::fs::create_dir_all(&into).and_then(|()| {
            for member in self.cluster.members() {
                std::fs::copy(member.log(), into.join(format!("{}.log", member.name)))?;
            }
            for etcd in self.cluster.etcds() {
                std::fs::copy(etcd.log(), into.join(format!("{}.log", etcd.name)))?;
            }
            Ok(())
        });
        if let Err(error) = copied {
            eprintln!("keep the logs in {}: {error}", into.display());
        }
    }
}

/// The version that a program prints.
fn version(program: &Path) -> Result<String> {
    let mut command = std::process::Command::new(program);
    command.arg("--version");
    let output = crate::process::tool(command, "")?;
    let text = String::from_utf8_lossy(&output);
    let numbers = text.split_whitespace();
    let number = numbers.filter(|word| word.starts_with(|c: char| c.is_ascii_digit()));
    Ok(number.take(1).collect())
}

async fn build(options: &Options, network: Option<&Network>) -> Result<Cluster> {
    let hba = |subnet: &str| {
        json!([
            "local all all trust",
            format!("host replication replicator {subnet} scram-sha-256"),
            // The clients log in many times a second, and hashing their passwords is expensive.
            format!("host all all {HUB}/32 trust"),
            format!("host all all {subnet} scram-sha-256"),
        ])
    };
    let subnet = network.map_or("127.0.0.1/32", |_| SUBNET);
    let builder = Builder::new(options.binaries.clone())
        .members(options.nodes)
        .etcds(ETCDS)
        .ports(Chaos::ports(options))
        .networks(network.map(Network::namespaces).unwrap_or_default())
        .etcd_networks(network.map(Network::etcd_namespaces).unwrap_or_default())
        .disks(options.disks)
        .etcd_disks(options.disks)
        .slow_disks(options.busy)
        .prefix(PREFIX)
        .configure(|settings| {
            settings.synchronous_mode = options.mode.setting();
            settings.ttl = options.ttl().as_secs();
            // The agents demand `loop_wait + 2 * retry_timeout <= ttl`.
            settings.retry_timeout = (settings.ttl - settings.loop_wait) / 2;
            if options.soak {
                let after = format!("{}s", options::REINIT_AFTER.as_secs());
                settings.dynamic =
                    json!({ "garden": { "auto_reinit": true, "auto_reinit_after": after } });
            }
            // Callbacks hang while a certain file exists beside the member's directory.
            let hang = inject::HANG;
            let script = format!("sh -c 'while [ -e ../{hang} ]; do sleep 1; done' callback");
            let callbacks = json!({ "on_role_change": script });
            settings.local = json!({
                "postgresql": { "pg_hba": hba(subnet), "callbacks": callbacks },
            });
        })
        // A page that always warns could never be wrongly green.
        .without_backups();
    let cluster = builder.prepare()?;
    if options.busy {
        busy::configure(&cluster)?;
        crate::session::reconnect_slowly();
    }
    cluster.start_etcd().await?;
    cluster.members().iter().try_for_each(Member::start)?;
    cluster.settle(BOOTSTRAP_LIMIT).await?;
    Ok(cluster)
}
