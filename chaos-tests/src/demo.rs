//! The demo: starts a cluster and a writer, changes a parameter under load, breaks the cluster in four ways, and prints one line for each event.

use crate::builder::Builder;
use crate::checker;
use crate::cluster::{Cluster, Settled};
use crate::pgbench::Pgbench;
use crate::pgbouncer::{self, PgBouncer};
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
/// The width of the output, in columns.
const WIDTH: usize = 100;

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

/// Prints text that may be wider than [`WIDTH`], broken at blanks.
fn print_wrapped(text: &str) {
    let mut line = String::new();
    for word in text.split(' ') {
        if line.chars().count() + word.chars().count() > WIDTH {
            println!("{}", std::mem::take(&mut line).trim_end());
        }
        line.extend([word, " "]);
    }
    println!("{}", line.trim_end());
}

/// Begins the line of an event, which [`Demo::done`] completes.
fn begin(what: &str) -> Result<()> {
    print!("{what:<44}");
    Ok(std::io::Write::flush(&mut std::io::stdout())?)
}

/// The running demo.
#[derive(Debug)]
pub struct Demo {
    cluster: Cluster,
    writer: Writer,
    settled: Settled,
    /// The most rows that were missing after any event.
    lost: usize,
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
        let cluster = builder.prepare()?;
        println!(
            "Starting three etcd servers, HAProxy and three nodes in {}",
            cluster.dir().display()
        );
        cluster.start_etcd().await?;
        for member in cluster.members() {
            member.start()?;
        }
        let settled = cluster.settle(BOOTSTRAP_LIMIT).await?;
        cluster.routed(&settled).await?;
        if !cluster.binaries().is_patroni() {
            println!(
                "Status page: http://127.0.0.1:{}/garden/ui",
                cluster.member(settled.leader)?.rest_port
            );
        }
        let writer = Writer::through_haproxy(&cluster).await?;
        println!(
            "node{} leads, and a client writes through HAProxy.\n",
            settled.leader + 1
        );
        begin("event")?;
        println!("   pause  rows lost  leader");
        Ok(Self {
            cluster,
            writer,
            settled,
            lost: 0,
        })
    }

    /// Changes a parameter that needs a restart, while pgbench writes through PgBouncer.
    async fn roll(&mut self) -> Result<()> {
        self.breathe().await?;
        begin("gardenctl roll of max_connections")?;
        let cluster = &self.cluster;
        let bouncer = PgBouncer::start(cluster, 0).await?;
        pgbouncer::register(cluster, &[&bouncer]).await?;
        let clients = Pgbench::new(cluster, bouncer.port).await?;
        let change = json!({"postgresql": {"parameters": {"max_connections": 120}}});
        cluster.patch(change).await?;
        let from = Instant::now();
        let roll = clients.during(cluster.ctl_ok(&["roll", "--force", "--drain", "1"]));
        let (_, noticed) = roll.await?;
        cluster.patch(json!({"garden": {"poolers": null}})).await?;
        ensure!(
            noticed.errors.is_empty(),
            "clients behind PgBouncer got errors during the rolling restart:\n{}",
            noticed.errors.join("\n")
        );
        let note = format!("{} errors behind PgBouncer", noticed.errors.len());
        self.writer
            .wait_ack_after(Instant::now(), steps::SETTLE_LIMIT)
            .await?;
        let measured = Measured {
            from,
            gap: self.writer.ledger().gap(from, Instant::now()),
            settled: cluster.settle(steps::SETTLE_LIMIT).await?,
        };
        self.done(measured, &note).await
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
        begin(&what)?;
        let work = steps::switchover(&self.cluster, &self.writer, &self.settled, candidate);
        let measured = work.await?;
        self.done(measured, "").await
    }

    async fn kill_postmaster(&mut self) -> Result<()> {
        self.breathe().await?;
        let what = format!("SIGKILL of node{}'s postmaster", self.settled.leader + 1);
        begin(&what)?;
        let work = steps::kill_postmaster(&self.cluster, &self.writer, &self.settled);
        let measured = work.await?;
        let leader = measured.settled.leader;
        let how = if leader == self.settled.leader {
            "recovered in place"
        } else {
            "failed over"
        };
        self.done(measured, how).await
    }

    async fn lose_leader(&mut self) -> Result<usize> {
        self.breathe().await?;
        let lost = self.settled.leader;
        let what = format!("SIGKILL of node{}'s agent and PostgreSQL", lost + 1);
        begin(&what)?;
        let work = steps::lose_leader(&self.cluster, &self.writer, &self.settled);
        let measured = work.await?;
        self.done(measured, "").await?;
        Ok(lost)
    }

    async fn return_node(&mut self, lost: usize) -> Result<()> {
        self.breathe().await?;
        let what = format!("return of node{}", lost + 1);
        begin(&what)?;
        let work = steps::return_node(&self.cluster, &self.writer, lost);
        let (measured, rejoin) = work.await?;
        self.done(measured, rejoin.describe()).await
    }

    /// Lets the writer write some rows, and waits until the cluster is ready for the next event.
    async fn breathe(&mut self) -> Result<()> {
        let steady = self.cluster.steady(steps::REST, steps::SETTLE_LIMIT);
        self.settled = steady.await?;
        Ok(())
    }

    /// Completes the line of an event, after HAProxy has found the new leader.
    async fn done(&mut self, done: Measured, note: &str) -> Result<()> {
        self.settled = done.settled;
        self.cluster.routed(&self.settled).await?;
        let leader = self.cluster.member(self.settled.leader)?;
        let lost = checker::missing(leader.postgres_port, &[self.writer.ledger()]).await?;
        self.lost = self.lost.max(lost);
        println!(
            "{}",
            format!(
                "{:6.2} s  {lost:9}  {:6}  {note}",
                done.gap.as_secs_f64(),
                leader.name
            )
            .trim_end()
        );
        Ok(())
    }

    /// Prints the last change of leader. The reasons are left out of its table, because they would not fit.
    async fn print_timeline(&self) -> Result<()> {
        println!("\n$ gardenctl timeline");
        let output = self.cluster.ctl_ok(&["timeline"]).await?;
        let rule = output
            .lines()
            .find(|line| line.starts_with('+'))
            .unwrap_or_default();
        let kept = rule.trim_end_matches('+').trim_end_matches('-').len();
        for line in output.lines() {
            match line.starts_with(['+', '|']) {
                true => println!("{}", line.get(..kept).unwrap_or(line)),
                false => print_wrapped(line),
            }
        }
        Ok(())
    }

    async fn finish(self) -> Result<Outcome> {
        if !self.cluster.binaries().is_patroni() {
            self.print_timeline().await?;
        }
        let Self {
            cluster,
            writer,
            settled,
            lost,
        } = self;
        let verdict = checker::check(&cluster, settled.leader, &[writer.stop().await]).await?;
        println!("\n$ gardenctl list\n{}", cluster.ctl(&["list"]).await?.1);
        verdict.to_string().lines().for_each(print_wrapped);
        Ok(Outcome {
            clean: verdict.clean() && lost == 0,
            cluster,
        })
    }
}
