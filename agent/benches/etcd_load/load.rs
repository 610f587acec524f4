//! Assigns etcd and the members to CPU cores, and measures their load.

use crate::share::Share;
use garden_client::http::{HttpClient, HttpOptions};
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::time::{ClockId, clock_getcpuclockid};
use nix::unistd::Pid;
use std::time::{Duration, Instant};
use support::etcd::{Cluster, Server};

/// Timeout of a metrics request, to which an overloaded etcd may not respond.
const METRICS_LIMIT: Duration = Duration::from_secs(3);

/// Priorities, as for nice(1). The few threads of etcd come before the thousands of the members, but do not starve them.
const ETCD_NICE: i32 = 12;
pub const MEMBERS_NICE: i32 = 19;

/// The cores that this process may use.
pub fn cores() -> Vec<usize> {
    let allowed = sched_getaffinity(Pid::from_raw(0)).expect("read the affinity");
    let cores = (0..CpuSet::count()).filter(|core| allowed.is_set(*core) == Ok(true));
    cores.collect()
}

fn set_of(cores: &[usize]) -> CpuSet {
    let mut set = CpuSet::new();
    for core in cores {
        set.set(*core).expect("a core");
    }
    set
}

/// Keeps this thread, and the processes that it starts from now on, on these cores.
pub fn run_on(cores: &[usize]) {
    sched_setaffinity(Pid::from_raw(0), &set_of(cores)).expect("two cores or more");
}

/// Lets a running etcd server share these cores with the members. Its parallelism stays at the number of cores that it
/// started with.
pub fn move_to(server: &Server, cores: &[usize]) {
    let threads = format!("/proc/{}/task", server.pid().expect("it runs"));
    for thread in std::fs::read_dir(threads)
        .expect("list its threads")
        .flatten()
    {
        let id = thread.file_name().to_string_lossy().parse().expect("an id");
        sched_setaffinity(Pid::from_raw(id), &set_of(cores)).expect("move a thread");
        let thread = rustix::process::Pid::from_raw(id);
        rustix::process::setpriority_process(thread, ETCD_NICE).expect("lower its priority");
    }
}

/// A snapshot of the CPU and request counters.
#[derive(Clone, Copy)]
pub struct Counters {
    at: Instant,
    /// CPU seconds of etcd's servers, and of the members' processes.
    cpu: [f64; 2],
    /// Requests and writes of all servers.
    served: Option<[f64; 2]>,
}

/// The average load between two snapshots of the counters.
pub struct Load {
    pub etcd_cores: f64,
    pub member_cores: f64,
    /// Requests and writes a second; `None` if a server has not shown its metrics.
    pub served: Option<[f64; 2]>,
}

impl Counters {
    pub async fn read(cluster: &Cluster, shares: &[Share]) -> Self {
        let served = served(cluster).await;
        let etcd = cluster.servers.iter().filter_map(Server::pid);
        let members = shares.iter().filter_map(Share::pid);
        Self {
            at: Instant::now(),
            cpu: [etcd.map(cpu_seconds).sum(), members.map(cpu_seconds).sum()],
            served,
        }
    }

    pub fn since(&self, before: &Self) -> Load {
        let seconds = (self.at - before.at).as_secs_f64();
        let rates = |now: [f64; 2], then: [f64; 2]| [0, 1].map(|at| (now[at] - then[at]) / seconds);
        let [etcd_cores, member_cores] = rates(self.cpu, before.cpu);
        let both = self.served.zip(before.served);
        Load {
            etcd_cores,
            member_cores,
            served: both.map(|(now, then)| rates(now, then)),
        }
    }
}

fn cpu_seconds(process: Pid) -> f64 {
    let spent = clock_getcpuclockid(process).and_then(ClockId::now);
    Duration::from(spent.expect("the process runs")).as_secs_f64()
}

async fn served(cluster: &Cluster) -> Option<[f64; 2]> {
    let client = HttpClient::new(&HttpOptions::default()).expect("a client");
    let mut pages = String::new();
    for server in &cluster.servers {
        let url = format!("{}/metrics", server.url());
        pages += &client.poll(&url, METRICS_LIMIT).await.ok()?.text();
    }
    let sum = |series: &str| {
        let lines = pages.lines().filter(|line| line.starts_with(series));
        let values = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        values.reduce(|a, b| a + b)
    };
    Some([
        sum("grpc_server_msg_received_total")?,
        sum("etcd_mvcc_put_total")?,
    ])
}
