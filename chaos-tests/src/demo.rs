//! The demo: starts a cluster and a writer, changes a parameter under load, breaks the cluster in four ways, and prints a table.

use crate::builder::Builder;
use crate::checker;
use crate::cluster::{Cluster, Settled};
use crate::pgbench::Pgbench;
use crate::pgbouncer::{self, PgBouncer};
use crate::report::{Line, Report};
use crate::steps::{self, BOOTSTRAP_LIMIT, Measured};
use crate::workload::Writer;
use anyhow::{Result, ensure};
use serde_json::json;
use std::future::Future;
use std::time::{Duration, Instant};

/// The beginning of the names of the demo's directories.
pub const PREFIX: &str = "garden-demo-";
/// How often the demo prints progress while it waits.
const STILL: Duration = Duration::from_secs(5);
/// How many lines of `gardenctl timeline` are shown for an event.
const PHASE_LINES_MAX: usize = 14;

/// Prints what happens, with the time since the beginning.
#[derive(Clone, Copy, Debug)]
pub struct Progress(Instant);

impl Default for Progress {
    fn default() -> Self {
        Self(Instant::now())
    }
}

impl Progress {
    /// Prints one line with the elapsed time.
    pub fn say(self, text: &str) {
        println!("[{:6.1} s] {text}", self.0.elapsed().as_secs_f64());
    }

    /// Waits for something, and prints every few seconds what the cluster still lacks.
    pub async fn during<T>(self, cluster: &Cluster, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                result = &mut work => return result,
                () = tokio::time::sleep(STILL) => {
                    let missing = cluster.look().await.err().unwrap_or("the cluster is healthy; waiting for this step to finish".to_owned());
                    self.say(&format!("  ... {missing}"));
                }
            }
        }
    }
}

/// The running demo.
#[derive(Debug)]
pub struct Demo {
    cluster: Cluster,
    writer: Writer,
    settled: Settled,
    progress: Progress,
    report: Report,
}

/// The result.
#[derive(Debug)]
pub struct Outcome {
    /// The cluster, still running.
    pub cluster: Cluster,
    /// Whether no acknowledged row is missing.
    pub clean: bool,
}

/// Runs the whole demo on the cluster that the builder describes.
///
/// # Errors
/// When the cluster does not start or does not recover after an event, or a client gets an error during the roll.
pub async fn run(builder: Builder) -> Result<Outcome> {
    let mut demo = Demo::start(pgbouncer::configure(builder)).await?;
    if !demo.cluster.binaries().is_patroni() {
        demo.roll().await?;
    }
    demo.switchover().await?;
    demo.kill_postmaster().await?;
    let lost = demo.lose_leader().await?;
    demo.return_node(lost).await?;
    demo.finish().await
}

impl Demo {
    async fn start(builder: Builder) -> Result<Self> {
        let progress = Progress::default();
        let cluster = builder.prepare()?;
        progress.say(&format!("cluster directory: {}", cluster.dir().display()));
        progress.say("starting three etcd servers, HAProxy and three nodes");
        cluster.start_etcd().await?;
        for member in cluster.members() {
            member.start()?;
        }
        let settled = progress
            .during(&cluster, cluster.settle(BOOTSTRAP_LIMIT))
            .await?;
        progress.say(&format!(
            "node{} leads, the others stream from it",
            settled.leader + 1
        ));
        if !cluster.binaries().is_patroni() {
            let port = cluster.member(settled.leader)?.rest_port;
            progress.say(&format!("status page: http://127.0.0.1:{port}/garden/ui"));
        }
        let writer = Writer::through_haproxy(&cluster).await?;
        progress.say("a writer inserts rows through HAProxy");
        let report = Report::default();
        let demo = Self {
            cluster,
            writer,
            settled,
            progress,
            report,
        };
        demo.routed().await?;
        Ok(demo)
    }

    /// Changes a parameter that needs a restart, while pgbench writes through PgBouncer.
    async fn roll(&mut self) -> Result<()> {
        self.breathe().await?;
        let what = "gardenctl roll of max_connections".to_owned();
        self.progress
            .say(&format!("{what}, with 8 clients behind PgBouncer"));
        let cluster = &self.cluster;
        let bouncer = PgBouncer::start(cluster, 0).await?;
        pgbouncer::register(cluster, &[&bouncer]).await?;
        let clients = Pgbench::new(cluster, bouncer.port).await?;
        let change = json!({"postgresql": {"parameters": {"max_connections": 60}}});
        cluster.patch(change).await?;
        let from = Instant::now();
        let roll = clients.during(cluster.ctl_ok(&["roll", "--force", "--drain", "1"]));
        let (output, noticed) = self.progress.during(cluster, roll).await?;
        cluster.patch(json!({"garden": {"poolers": null}})).await?;
        output
            .lines()
            .for_each(|line| self.progress.say(&format!("  {line}")));
        ensure!(
            noticed.errors.is_empty(),
            "clients behind PgBouncer got errors during the rolling restart:\n{}",
            noticed.errors.join("\n")
        );
        let note = format!(
            "{} client errors behind PgBouncer, longest pause {} ms",
            noticed.errors.len(),
            noticed.pause.as_millis()
        );
        self.writer
            .wait_ack_after(Instant::now(), steps::SETTLE_LIMIT)
            .await?;
        let measured = Measured {
            from,
            gap: self.writer.ledger().gap(from, Instant::now()),
            settled: cluster.settle(steps::SETTLE_LIMIT).await?,
        };
        self.done(what, measured, vec![note]).await
    }

    async fn switchover(&mut self) -> Result<()> {
        self.breathe().await?;
        let candidate = self
            .settled
            .synchronous
            .first()
            .or(self.settled.replicas.first())
            .copied();
        let to = candidate.map_or("anybody".to_owned(), |index| format!("node{}", index + 1));
        let what = format!(
            "planned switchover, node{} to {to}",
            self.settled.leader + 1
        );
        self.progress.say(&what);
        let work = steps::switchover(&self.cluster, &self.writer, &self.settled, candidate);
        let measured = self.progress.during(&self.cluster, work).await?;
        self.done(what, measured, Vec::new()).await
    }

    async fn kill_postmaster(&mut self) -> Result<()> {
        self.breathe().await?;
        let what = format!("SIGKILL of node{}'s postmaster", self.settled.leader + 1);
        self.progress.say(&what);
        let work = steps::kill_postmaster(&self.cluster, &self.writer, &self.settled);
        let measured = self.progress.during(&self.cluster, work).await?;
        let leader = measured.settled.leader;
        let how = if leader == self.settled.leader {
            "recovered in place"
        } else {
            "failed over"
        };
        self.done(what, measured, vec![how.to_owned()]).await
    }

    async fn lose_leader(&mut self) -> Result<usize> {
        self.breathe().await?;
        let lost = self.settled.leader;
        let what = format!("SIGKILL of node{}'s agent and PostgreSQL", lost + 1);
        self.progress.say(&what);
        let work = steps::lose_leader(&self.cluster, &self.writer, &self.settled);
        let measured = self.progress.during(&self.cluster, work).await?;
        self.done(what, measured, Vec::new()).await?;
        Ok(lost)
    }

    async fn return_node(&mut self, lost: usize) -> Result<()> {
        self.breathe().await?;
        let what = format!("return of node{}", lost + 1);
        self.progress.say(&what);
        let work = steps::return_node(&self.cluster, &self.writer, lost);
        let (measured, rejoin) = self.progress.during(&self.cluster, work).await?;
        self.done(what, measured, vec![rejoin.describe().to_owned()])
            .await
    }

    /// Lets the writer write some rows, and waits until the cluster is ready for the next event.
    async fn breathe(&mut self) -> Result<()> {
        let steady = self.cluster.steady(steps::REST, steps::SETTLE_LIMIT);
        self.settled = self.progress.during(&self.cluster, steady).await?;
        Ok(())
    }

    /// Adds an event to the table, after HAProxy has found the new leader.
    async fn done(&mut self, what: String, done: Measured, mut notes: Vec<String>) -> Result<()> {
        let changed = done.settled.leader != self.settled.leader;
        self.settled = done.settled;
        let gap = done.gap.as_millis();
        self.progress.say(&format!(
            "  node{} leads, gap {gap} ms",
            self.settled.leader + 1
        ));
        for note in &notes {
            self.progress.say(&format!("  {note}"));
        }
        self.routed().await?;
        let ledger = self.writer.ledger();
        let acked = ledger.acked_between(done.from, Instant::now());
        let port = self.cluster.member(self.settled.leader)?.postgres_port;
        let lost = checker::missing(port, &[ledger]).await?;
        if changed {
            notes.extend(self.phases().await);
        }
        self.report.lines.push(Line {
            what,
            gap: done.gap,
            acked,
            lost,
            notes,
        });
        Ok(())
    }

    async fn routed(&self) -> Result<()> {
        let view = self.cluster.routed(&self.settled).await?;
        self.progress.say(&format!("  HAProxy {view}"));
        Ok(())
    }

    /// The output of `gardenctl timeline` for the last change of the leader. It is empty if the command fails, for
    /// example because the agents are Patroni's, which has no such command.
    async fn phases(&self) -> Vec<String> {
        if self.cluster.binaries().is_patroni() {
            return Vec::new();
        }
        match self.cluster.ctl(&["timeline"]).await {
            Ok((status, output)) if status.success() => {
                let lines = output
                    .lines()
                    .map(str::trim_end)
                    .filter(|line| !line.is_empty());
                lines.take(PHASE_LINES_MAX).map(str::to_owned).collect()
            }
            _ => Vec::new(),
        }
    }

    async fn finish(self) -> Result<Outcome> {
        let Self {
            cluster,
            writer,
            settled,
            progress,
            report,
        } = self;
        let ledger = writer.stop().await;
        progress
            .say("the writer has stopped; comparing all three nodes with the acknowledged rows");
        let verdict = checker::check(&cluster, settled.leader, &[ledger]).await?;
        println!("\n{report}\n{verdict}\n");
        let (_, list) = cluster.ctl(&["list"]).await?;
        println!("{list}");
        let lost: usize = report.lines.iter().map(|line| line.lost).sum();
        Ok(Outcome {
            clean: verdict.clean() && lost == 0,
            cluster,
        })
    }
}
