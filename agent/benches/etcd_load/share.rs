//! A worker process that runs some of the clusters. A number on standard input starts that many clusters within the
//! next [`STEP`]. An empty line requests a [`Report`]. The process exits at the end of its input.

use crate::load::MEMBERS_NICE;
use crate::members::{Members, Report, lease, start};
use nix::unistd::Pid;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

/// The maximum number of clusters per worker process, because each member needs about eleven file descriptors.
pub const CLUSTERS_MAX: usize = 250;

/// The time between two reports.
pub const STEP: Duration = Duration::from_secs(10);

/// The parent's handle to a worker process.
pub struct Share {
    child: Child,
    reports: Lines<BufReader<ChildStdout>>,
}

impl Share {
    /// Starts a process whose first cluster will have this number.
    pub fn spawn(first: usize, endpoints: Vec<String>) -> Self {
        let mut child = Command::new(std::env::current_exe().expect("our path"))
            .args(["share", &first.to_string()])
            .args(endpoints)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("start a process");
        let reports = BufReader::new(child.stdout.take().expect("piped")).lines();
        Self { child, reports }
    }

    pub fn pid(&self) -> Option<Pid> {
        Some(Pid::from_raw(self.child.id()?.cast_signed()))
    }

    /// Starts `more` clusters; `None` if the worker process has exited.
    pub async fn start(&mut self, more: usize) -> Option<()> {
        self.send(&format!("{more}\n")).await
    }

    async fn send(&mut self, line: &str) -> Option<()> {
        let input = self.child.stdin.as_mut()?;
        input.write_all(line.as_bytes()).await.ok()
    }

    /// What the worker's members have observed since the last call; `None` if the worker has exited.
    pub async fn report(&mut self) -> Option<Report> {
        self.send("\n").await?;
        serde_json::from_str(&self.reports.next_line().await.ok()??).ok()
    }
}

#[derive(Default)]
struct Running {
    clusters: Vec<Members>,
    seen: Report,
}

/// The main function of the worker process.
pub async fn run(mut next: usize, endpoints: Vec<String>) {
    let running = Arc::<Mutex<Running>>::default();
    // This thread replaces the main loops of hundreds of members, so it keeps a higher priority than their lease
    // renewal threads.
    let loops = running.clone();
    std::thread::spawn(move || {
        loop {
            std::thread::sleep(lease() / 4);
            let Running { clusters, seen } = &mut *loops.lock().expect("no panic");
            clusters.iter_mut().for_each(|one| seen.add(one.look()));
        }
    });
    // The lease renewal threads inherit this priority. The watches on this thread must not have a higher one: when a
    // leader is late, they query etcd, which would delay that leader further.
    rustix::process::setpriority_process(None, MEMBERS_NICE).expect("lower the priority");
    let line = || tokio::task::spawn_blocking(|| std::io::stdin().lines().next());
    while let Some(line) = line().await.expect("no panic") {
        let Ok(more) = line.expect("read").parse::<u32>() else {
            let seen = std::mem::take(&mut running.lock().expect("no panic").seen);
            println!("{}", serde_json::json!(seen));
            continue;
        };
        for turn in 0..more {
            let (running, started) = (running.clone(), start(next, endpoints.clone()));
            next += 1;
            tokio::spawn(async move {
                tokio::time::sleep(STEP * turn / more).await;
                let members = started.await;
                let mut running = running.lock().expect("no panic");
                running.clusters.push(members);
                running.seen.clusters += 1;
            });
        }
    }
    std::process::exit(0);
}
