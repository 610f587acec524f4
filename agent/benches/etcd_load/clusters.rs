//! Starts many [idle clusters](crate::members) on one etcd, and finds out whether it carries them.

use crate::common::{Cluster, Server};
use crate::load::{Cores, Counters, run_on};
use crate::members::{NAMES, Report, lease};
use crate::share::{CLUSTERS_MAX, Share};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// The time between two lines of progress.
const STEP: Duration = Duration::from_secs(10);
const MEASURED: Duration = Duration::from_secs(60);

/// The run ends when a process has not started its clusters, or they have not been calm, within this time.
const LIMIT: Duration = Duration::from_secs(180);

/// One etcd and its members.
struct Run {
    /// Before the servers, so that the members end first.
    shares: Vec<Share>,
    cluster: Cluster,
    cores: Cores,
    began: Instant,
    /// How many clusters have started.
    running: usize,
    counters: Counters,
}

/// Prints the load while the clusters start, and then that of a minute.
///
/// # Errors
/// Why this etcd does not carry so many.
pub async fn measure(count: usize, stall: Option<Duration>) -> Result<(), String> {
    let mut run = Run::start().await;
    eprintln!(" time  clusters  cores: etcd  members  requests/s  unextended  unconfirmed  losses");
    while run.running < count {
        run.add(CLUSTERS_MAX.min(count - run.running)).await?;
    }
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
        // Real members have machines of their own. Here their thousands of threads would leave etcd's few no CPU,
        // whenever many of them wake at once.
        let cores = Cores::split();
        run_on(&cores.etcd);
        let mut cluster = Cluster::start(3).await;
        for server in &mut cluster.servers {
            server.restart_with_default_times();
        }
        cluster.ready(&cluster.config()).await;
        run_on(&cores.members);
        Self {
            counters: Counters::read(&cluster, &cores).await,
            shares: Vec::new(),
            cluster,
            cores,
            began: Instant::now(),
            running: 0,
        }
    }

    /// Starts so many more clusters.
    async fn add(&mut self, count: usize) -> Result<(), String> {
        let (wanted, end) = (self.running + count, Instant::now() + LIMIT);
        let endpoints = self.cluster.config().endpoints;
        self.shares
            .push(Share::spawn(self.running..wanted, endpoints));
        while self.running < wanted {
            if Instant::now() > end {
                return Err(format!("only {} have started", self.running));
            }
            self.step().await?;
        }
        Ok(())
    }

    /// Returns after the second calm step in a row, with the time at which the first began.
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
            seen.add(report.ok_or("a process of members does not answer")?);
        }
        self.running += seen.clusters;
        let counters = Counters::read(&self.cluster, &self.cores).await;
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
