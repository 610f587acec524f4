//! How busy etcd and the members are. Each of the two has half of the cores.

use crate::common::Cluster;
use garden_agent::http::{HttpClient, HttpOptions};
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use std::time::{Duration, Instant};

/// An etcd that is overloaded does not show its metrics, either.
const METRICS_LIMIT: Duration = Duration::from_secs(3);

/// The cores that this process may use, in two halves.
pub struct Cores {
    pub etcd: Vec<usize>,
    pub members: Vec<usize>,
}

impl Cores {
    pub fn split() -> Self {
        let allowed = sched_getaffinity(Pid::from_raw(0)).expect("read the affinity");
        let cores = (0..CpuSet::count()).filter(|core| allowed.is_set(*core) == Ok(true));
        let mut etcd: Vec<usize> = cores.collect();
        let members = etcd.split_off(etcd.len() / 2);
        Self { etcd, members }
    }
}

/// Keeps this thread, and the processes that it starts from now on, on these cores.
pub fn run_on(cores: &[usize]) {
    let mut set = CpuSet::new();
    for core in cores {
        set.set(*core).expect("a core");
    }
    sched_setaffinity(Pid::from_raw(0), &set).expect("etcd and the members need a core each");
}

/// Counters at one moment.
#[derive(Clone, Copy)]
pub struct Counters {
    at: Instant,
    /// Seconds for which the cores of etcd, and those of the members, have been idle, and the number of each.
    idle: [(f64, f64); 2],
    /// Requests and writes of all servers.
    served: Option<[f64; 2]>,
}

/// The averages between two moments.
pub struct Load {
    pub etcd_cores: f64,
    pub member_cores: f64,
    /// Requests and writes a second; `None` if a server has not shown its metrics.
    pub served: Option<[f64; 2]>,
}

impl Counters {
    pub async fn read(cluster: &Cluster, cores: &Cores) -> Self {
        let served = served(cluster).await;
        let stat = std::fs::read_to_string("/proc/stat").expect("read /proc/stat");
        let idle = [&cores.etcd, &cores.members].map(|cores| {
            let seconds = cores.iter().map(|core| idle_seconds(&stat, *core));
            (seconds.sum(), cores.len() as f64)
        });
        let at = Instant::now();
        Self { at, idle, served }
    }

    pub fn since(&self, before: &Self) -> Load {
        let seconds = (self.at - before.at).as_secs_f64();
        let [etcd_cores, member_cores] = [0, 1].map(|half| {
            let ((idle, cores), (earlier, _)) = (self.idle[half], before.idle[half]);
            (cores - (idle - earlier) / seconds).max(0.0)
        });
        let both = self.served.zip(before.served);
        Load {
            etcd_cores,
            member_cores,
            served: both.map(|(now, then)| [0, 1].map(|at| (now[at] - then[at]) / seconds)),
        }
    }
}

/// `idle` and `iowait` of proc_stat(5), which counts in hundredths.
fn idle_seconds(stat: &str, core: usize) -> f64 {
    let name = format!("cpu{core} ");
    let line = stat.lines().find_map(|line| line.strip_prefix(&name));
    let columns = line.expect("a line for each core").split(' ');
    let idle = columns.skip(3).take(2).flat_map(str::parse::<f64>);
    idle.sum::<f64>() / 100.0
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
