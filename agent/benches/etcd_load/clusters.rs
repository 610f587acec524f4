//! Idle clusters with the default times. Each member has its own connections, watch, session and key, and each leader
//! extends its lease as the agent does. Its heartbeats go through memory instead of TCP, and only those are sent that
//! have a question: the others concern no etcd.

use crate::common::{Cluster, Server, config};
use crate::keeper::{in_memory, member_key, record};
use garden_agent::clock;
use garden_agent::etcd::{Etcd, EtcdEvent, LeaseEvent};
use garden_agent::http::{HttpClient, HttpOptions};
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::unistd::Pid;
use proto::config::{NativeConfig, Timing};
use proto::core::decision::LeaseGoal;
use proto::core::seen::HeldRecord;
use proto::dcs::txn::TxnOutcome;
use proto::dcs::{Key, Keyspace, Op, Txn};
use proto::ids::Revision;
use std::ops::Range;
use std::process::Stdio;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// A member needs about eleven file descriptors, and one process may not have enough for all.
const CLUSTERS_A_PROCESS: usize = 250;
/// A process must have started its clusters within this time.
const START_LIMIT: Duration = Duration::from_secs(120);
const CALM_DOWN: Duration = Duration::from_secs(15);
const RECOVERY: Duration = Duration::from_secs(60);
const MEASURED: Duration = Duration::from_secs(60);
const NAMES: [&str; 3] = ["a", "b", "c"];

/// The worst that any member has seen.
#[derive(Clone, Copy, Default, serde::Serialize, serde::Deserialize)]
struct Worst {
    /// The longest time without a confirmation of the watch.
    unconfirmed: Duration,
    /// The longest time without an extension of the lease.
    unchecked: Duration,
    /// Lost sessions, records and watches.
    losses: u64,
}

impl Worst {
    fn add(&mut self, other: Self) {
        self.unconfirmed = self.unconfirmed.max(other.unconfirmed);
        self.unchecked = self.unchecked.max(other.unchecked);
        self.losses += other.losses;
    }
}

/// `None` before the measurement begins.
static WORST: Mutex<Option<Worst>> = Mutex::new(None);

pub async fn measure(count: usize, stall: Option<Duration>) {
    let (_, files) = getrlimit(Resource::RLIMIT_NOFILE).expect("read the limit of files");
    setrlimit(Resource::RLIMIT_NOFILE, files, files).expect("raise the limit of files");
    // Real members have machines of their own. Here their thousands of threads would leave etcd's few no CPU, whenever
    // many of them wake at once.
    let cores = cores();
    let (for_etcd, for_members) = cores.split_at(cores.len() / 2);
    run_on(for_etcd);
    let mut cluster = Cluster::start(3).await;
    for server in &mut cluster.servers {
        server.restart_with_default_times();
    }
    cluster.ready(&cluster.config()).await;
    run_on(for_members);
    let mut shares = Vec::new();
    for first in (0..count).step_by(CLUSTERS_A_PROCESS) {
        let share = CLUSTERS_A_PROCESS.min(count - first);
        let mut child = tokio::process::Command::new(std::env::current_exe().expect("our path"))
            .args(["share", &first.to_string(), &share.to_string()])
            .args(cluster.config().endpoints)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("start a process");
        let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        let ready = tokio::time::timeout(START_LIMIT, lines.next_line()).await;
        assert!(
            matches!(ready, Ok(Ok(Some(_)))),
            "etcd does not take more than {first} clusters"
        );
        eprintln!("{} clusters run", first + share);
        shares.push((child, lines));
    }
    calm_down(&cluster, stall).await;
    let before = counters(&cluster).await;
    for (child, _) in &mut shares {
        let input = child.stdin.as_mut().expect("piped");
        input.write_all(b"\n").await.expect("begin the measurement");
    }
    let mut worst = Worst::default();
    for (_, lines) in &mut shares {
        let line = lines.next_line().await.expect("read").expect("a result");
        worst.add(serde_json::from_str(&line).expect("JSON"));
    }
    let after = counters(&cluster).await;
    let [requests, cores, writes] =
        [0, 1, 2].map(|at| (after[at] - before[at]) / MEASURED.as_secs_f64());
    println!(
        "{count} clusters, {} members, for {MEASURED:?}",
        NAMES.len() * count
    );
    println!("etcd: {requests:.0} requests and {writes:.1} writes a second, {cores:.2} cores");
    println!(
        "longest time without an extension of a lease: {:.1?} of {:?}",
        worst.unchecked,
        lease()
    );
    println!(
        "longest time without a confirmation of a watch: {:.1?}",
        worst.unconfirmed
    );
    println!("lost sessions, records and watches: {}", worst.losses);
}

async fn calm_down(cluster: &Cluster, stall: Option<Duration>) {
    tokio::time::sleep(CALM_DOWN).await;
    if let Some(stall) = stall {
        cluster.servers.iter().for_each(Server::freeze);
        tokio::time::sleep(stall).await;
        cluster.servers.iter().for_each(Server::thaw);
        eprintln!("etcd stood still for {stall:?}");
        tokio::time::sleep(RECOVERY).await;
    }
}

/// The cores that this thread may use.
fn cores() -> Vec<usize> {
    let allowed = sched_getaffinity(Pid::from_raw(0)).expect("read the affinity");
    let cores = (0..CpuSet::count()).filter(|core| allowed.is_set(*core) == Ok(true));
    cores.collect()
}

/// Keeps this thread, and the processes that it starts from now on, on these cores.
fn run_on(cores: &[usize]) {
    let mut set = CpuSet::new();
    for core in cores {
        set.set(*core).expect("a core");
    }
    sched_setaffinity(Pid::from_raw(0), &set).expect("etcd and the members need a core each");
}

/// Requests, CPU seconds and writes of all servers so far.
async fn counters(cluster: &Cluster) -> [f64; 3] {
    let client = HttpClient::new(&HttpOptions::default()).expect("a client");
    let mut pages = String::new();
    for server in &cluster.servers {
        let url = format!("{}/metrics", server.url());
        pages += &client.poll(&url, MEASURED).await.expect("metrics").text();
    }
    [
        "grpc_server_msg_received_total",
        "process_cpu_seconds_total",
        "etcd_mvcc_put_total",
    ]
    .map(|series| {
        let lines = pages.lines().filter(|line| line.starts_with(series));
        let values = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        values.reduce(|a, b| a + b).expect(series)
    })
}

/// Starts these clusters and prints a line. After a line of input it measures, and prints the result. It ends with its
/// input.
pub async fn share(numbers: Range<usize>, endpoints: Vec<String>) {
    let mut starts = JoinSet::new();
    for number in numbers {
        starts.spawn(start(number, endpoints.clone()));
        tokio::time::sleep(start_pause(number)).await;
    }
    starts.join_all().await;
    println!("ready");
    let line = || tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new()));
    line().await.expect("wait").expect("read");
    *WORST.lock().expect("no panic") = Some(Worst::default());
    tokio::time::sleep(MEASURED).await;
    println!("{}", serde_json::json!(*WORST.lock().expect("no panic")));
    line().await.expect("wait").expect("read");
}

/// A start costs as much as a minute of idling, so they come more slowly as the processors get busy.
fn start_pause(number: usize) -> Duration {
    Duration::from_millis((70 + number as u64 / 12).min(400))
}

fn lease() -> Duration {
    Duration::from_millis(NativeConfig::default().lease_ms)
}

async fn start(number: usize, mut endpoints: Vec<String>) {
    let mut members = Vec::new();
    for name in NAMES {
        fastrand::shuffle(&mut endpoints);
        let keyspace = Keyspace::new("service", &format!("cluster{number}"));
        let config = config(endpoints.clone());
        let started = tokio::task::spawn_blocking(move || {
            // The keeper's thread inherits this. Our main thread does the work of hundreds of others, and must not wait
            // in line with as many keepers.
            rustix::process::setpriority_process(None, 19).expect("lower the priority");
            Etcd::connect(&config, keyspace, Timing::default())
        });
        let (etcd, events) = started.await.expect("no panic").expect("start a member");
        write(
            &etcd,
            vec![Op::put_leased(Key::Member(name.into()), member_key(name))],
        )
        .await;
        members.push((etcd, events));
    }
    let (leader, record, sent_at) = (&members[0].0, record(lease()), clock::now());
    let others = [
        Key::Config,
        Key::Initialize,
        Key::Status,
        Key::History,
        Key::Failsafe,
    ];
    let mut keys = Vec::from(others.map(|key| Op::put(key, "x".repeat(200))));
    keys.push(Op::put(Key::Record, record.to_value()));
    let held = HeldRecord {
        epoch: record.epoch,
        sent_at,
        length: lease(),
        modified: write(leader, keys).await,
        seq: record.seq,
    };
    leader.keeper().set(LeaseGoal::Record {
        ttl: Timing::default().ttl(),
        epoch: record.epoch,
        length: lease(),
        wait: Duration::from_millis(record.w_ms),
        every: lease() / 4,
        members: NAMES.map(Into::into).into(),
        quiet: true,
        challenged: Revision(0),
        heartbeat: lease() / 4,
        vouched: Timing::default().loop_wait(),
    });
    let standbys = members[1..].iter().map(|(etcd, _)| etcd);
    let standbys = NAMES[1..].iter().copied().zip(standbys).collect::<Vec<_>>();
    leader.keeper().reach_members(in_memory(&standbys));
    leader.keeper().adopt_record(record, held);
    tokio::spawn(idle(members));
}

async fn write(etcd: &Etcd, keys: Vec<Op>) -> Revision {
    let txn = Txn::always(keys);
    for _ in 0..100 {
        tokio::time::sleep(Duration::from_millis(200)).await;
        if let TxnOutcome::Committed(revision) = etcd.commit(&txn, lease()).await {
            return revision;
        }
    }
    panic!("etcd takes no writes");
}

/// Does for one cluster what its member loops would do. The first member leads.
async fn idle(mut members: Vec<(Etcd, mpsc::Receiver<EtcdEvent>)>) {
    let (mut confirmed, mut checked) = ([Instant::now(); NAMES.len()], clock::now());
    loop {
        tokio::time::sleep(lease() / 4).await;
        let mut seen = Worst::default();
        for ((etcd, events), confirmed) in members.iter_mut().zip(&mut confirmed) {
            etcd.keeper().progress();
            seen.unconfirmed = seen.unconfirmed.max(confirmed.elapsed());
            while let Ok(event) = events.try_recv() {
                match event {
                    EtcdEvent::Alive => *confirmed = Instant::now(),
                    EtcdEvent::Lease(LeaseEvent::Record(held)) => {
                        seen.unchecked = seen.unchecked.max(held.sent_at.since(checked));
                        checked = held.sent_at;
                    }
                    EtcdEvent::Gap
                    | EtcdEvent::Lease(
                        LeaseEvent::SessionLost(_) | LeaseEvent::RecordLost { .. },
                    ) => seen.losses += 1,
                    _ => {}
                }
            }
        }
        seen.unchecked = seen.unchecked.max(clock::now().since(checked));
        if let Some(worst) = WORST.lock().expect("no panic").as_mut() {
            worst.add(seen);
        }
    }
}
