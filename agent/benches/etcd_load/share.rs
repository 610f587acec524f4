//! A process with some of the clusters. It answers each line of input with a [`Report`], and ends with its input.

use crate::members::{Report, report, start};
use std::ops::Range;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

/// A member needs about eleven file descriptors, and one process may not have enough for all.
pub const CLUSTERS_MAX: usize = 250;

/// The process, as its parent sees it.
pub struct Share {
    child: Child,
    reports: Lines<BufReader<ChildStdout>>,
}

impl Share {
    /// Starts a process for these clusters.
    pub fn spawn(numbers: Range<usize>, endpoints: Vec<String>) -> Self {
        let mut child = Command::new(std::env::current_exe().expect("our path"))
            .arg("share")
            .args([numbers.start, numbers.len()].map(|number| number.to_string()))
            .args(endpoints)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("start a process");
        let reports = BufReader::new(child.stdout.take().expect("piped")).lines();
        Self { child, reports }
    }

    /// What its members have seen since the last call; `None` if it has ended.
    pub async fn report(&mut self) -> Option<Report> {
        self.child.stdin.as_mut()?.write_all(b"\n").await.ok()?;
        serde_json::from_str(&self.reports.next_line().await.ok()??).ok()
    }
}

/// The process itself.
pub async fn run(numbers: Range<usize>, endpoints: Vec<String>) {
    std::thread::spawn(|| {
        for _ in std::io::stdin().lines() {
            let taken = std::mem::take(&mut *report());
            println!("{}", serde_json::json!(taken));
        }
        std::process::exit(0);
    });
    for number in numbers {
        tokio::spawn(start(number, endpoints.clone()));
        tokio::time::sleep(start_pause(number)).await;
    }
    std::future::pending().await
}

/// A start costs as much as a minute of idling, so they come more slowly as the processors get busy.
fn start_pause(number: usize) -> Duration {
    Duration::from_millis((70 + number as u64 / 12).min(400))
}
