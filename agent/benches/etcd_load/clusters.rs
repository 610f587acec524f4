//! Starts many [idle clusters](crate::members) on one etcd, and finds out whether etcd sustains the load.

use crate::load::{Counters, cores, move_to, run_on};
use crate::members::{NAMES, Report, lease};
use crate::share::{CLUSTERS_MAX, STEP, Share};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::time::{Duration, Instant};
use support::etcd::{Cluster, Server};
use tokio::time::{sleep, timeout};

const MEASURED: Duration = Duration::from_secs(60);

/// The run ends when no further cluster could be started, or the clusters have not stabilized, within this time.
const LIMIT: Duration = Duration::from_secs(180);

const ENDED: &str = "a process of members has ended, or hangs";

/// One benchmark run: an etcd cluster and the simulated members that use it.
struct Run {
    /// The worker processes. Declared before `cluster`, so that the members are stopped before etcd.
    shares: Vec<Share>,
    cluster: Cluster,
    began: Instant,
    /// How many clusters the workers were told to start, and how many are running.
    ordered: usize,
    running: usize,
    counters: Counters,
}

/// Prints the load while the clusters start, and then the average load over one minute.
///
/// # Errors
/// The reason why etcd cannot sustain `count` clusters.
pub async fn measure(count: usize, stall: Option<Duration>) -> Result<(), String> {
    let mut run = Run::start().await;
    eprintln!(" time  clusters  cores: etcd  members  requests/s  unextended  unconfirmed  losses");
    run.grow(count).await?;
    run.calm_down().await?;
    if let Some(stall) = stall {
        run.stall(stall).await?;
    }
    let (before, end, mut seen) = (run.counters, Instant::now() + MEASURED, Report::default());
    while Instant::now() < end {
        seen.add(run.step().await?);
    }
    let load = run.counters.since(&before);
    let members = NAMES.len() * count;
    println!("{count} clusters, {members} members, for {MEASURED:?}");
    if let Some([requests, writes]) = load.served {
        println!("etcd: {requests:.0} requests and {writes:.1} writes a second");
    }
    let (etcd, members) = (load.etcd_cores, load.member_cores);
    println!("busy cores: {etcd:.2} for etcd, {members:.2} for the members");
    let (unchecked, lease, unconfirmed) = (seen.unchecked, lease(), seen.unconfirmed);
    println!("longest time without an extension of a lease: {unchecked:.1?} of {lease:?}");
    println!("longest time without a confirmation of a watch: {unconfirmed:.1?}");
    println!("lost sessions, records and watches: {}", seen.losses);
    match seen.is_calm() {
        true => Ok(()),
        false => Err(String::from("a lease has ended, or something was lost")),
    }
}

impl Run {
    async fn start() -> Self {
        let (_, files) = getrlimit(Resource::RLIMIT_NOFILE).expect("read the limit of files");
        setrlimit(Resource::RLIMIT_NOFILE, files, files).expect("raise the limit of files");
        // The members get only half of the cores. Unlike real members they share etcd's machine, and their thousands of
        // threads would starve etcd whenever many wake at once.
        let cores = cores();
        let (for_etcd, for_members) = cores.split_at(cores.len() / 2);
        run_on(for_etcd);
        let mut cluster = Cluster::start(3).await;
        for server in &mut cluster.servers {
            server.restart_with_default_times();
        }
        cluster.ready(&cluster.config()).await;
        // etcd may use all cores: on one core, a server that collects its garbage holds up the other two.
        for server in &cluster.servers {
            move_to(server, &cores);
        }
        run_on(for_members);
        Self {
            counters: Counters::read(&cluster, &[]).await,
            shares: Vec::new(),
            cluster,
            began: Instant::now(),
            ordered: 0,
            running: 0,
        }
    }

    /// Adds clusters up to `count`. A start costs as much as a minute of idling, so starts slow down as CPU load rises,
    /// and pause while lease extensions are late.
    async fn grow(&mut self, count: usize) -> Result<(), String> {
        let (mut grown, mut late) = (Instant::now(), false);
        while self.running < count {
            if !late && self.ordered < count {
                let more = 110usize.saturating_sub(self.ordered / 21).max(15);
                self.order(more.min(count - self.ordered)).await?;
                grown = Instant::now();
            }
            if grown.elapsed() > LIMIT {
                return Err(format!("it is overloaded with {}", self.running));
            }
            late = self.step().await?.unchecked > lease() / 2;
        }
        Ok(())
    }

    /// Starts `count` clusters in the last worker process or in a new one.
    async fn order(&mut self, mut count: usize) -> Result<(), String> {
        while count > 0 {
            if self.ordered == self.shares.len() * CLUSTERS_MAX {
                let endpoints = self.cluster.config().endpoints;
                self.shares.push(Share::spawn(self.ordered, endpoints));
            }
            let more = count.min(self.shares.len() * CLUSTERS_MAX - self.ordered);
            let share = self.shares.last_mut().expect("one has room");
            share.start(more).await.ok_or(ENDED)?;
            (self.ordered, count) = (self.ordered + more, count - more);
        }
        Ok(())
    }

    /// Waits until the clusters are stable for two consecutive report intervals, and returns the start of the first.
    async fn calm_down(&mut self) -> Result<Instant, String> {
        let (began, mut calm_since) = (Instant::now(), None);
        while began.elapsed() < LIMIT {
            let now = Instant::now();
            calm_since = match (self.step().await?.is_calm(), calm_since) {
                (true, Some(since)) => return Ok(since),
                (true, None) => Some(now),
                (false, _) => None,
            };
        }
        Err(format!("they were not calm within {LIMIT:?}"))
    }

    async fn stall(&mut self, stall: Duration) -> Result<(), String> {
        self.cluster.servers.iter().for_each(Server::freeze);
        sleep(stall).await;
        self.cluster.servers.iter().for_each(Server::thaw);
        eprintln!("etcd stood still for {stall:?}");
        let thawed = Instant::now();
        let took = self.calm_down().await? - thawed;
        println!("calm again within {took:.0?} after a stall of {stall:?}");
        Ok(())
    }

    /// Waits for [`STEP`], and prints what has happened.
    async fn step(&mut self) -> Result<Report, String> {
        sleep(STEP).await;
        let mut seen = Report::default();
        for share in &mut self.shares {
            let report = timeout(LIMIT, share.report()).await.ok().flatten();
            seen.add(report.ok_or(ENDED)?);
        }
        self.running += seen.clusters;
        let counters = Counters::read(&self.cluster, &self.shares).await;
        let load = counters.since(&std::mem::replace(&mut self.counters, counters));
        let requests = load.served.map(|[requests, _]| format!("{requests:.0}"));
        eprintln!(
            "{:>4}s  {:>8}  {:>11.2}  {:>7.2}  {:>10}  {:>9.1}s  {:>10.1}s  {:>6}",
            self.began.elapsed().as_secs(),
            self.running,
            load.etcd_cores,
            load.member_cores,
            requests.as_deref().unwrap_or("?"),
            seen.unchecked.as_secs_f64(),
            seen.unconfirmed.as_secs_f64(),
            seen.losses
        );
        Ok(seen)
    }
}
