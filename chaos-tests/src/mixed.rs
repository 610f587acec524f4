//! Clusters in which some members run the released Patroni. A member's agent can be replaced by the other one, and we
//! count how often each PostgreSQL is restarted.

use crate::binaries::{self, Binaries};
use crate::builder::Builder;
use crate::cluster::{Cluster, Settled};
use crate::member::Member;
use crate::steps::{REST, SETTLE_LIMIT};
use crate::store::{self, Way};
use crate::template::SCOPE;
use crate::wait;
use crate::workload::Writer;
use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// Time limit for an agent to end.
const END_LIMIT: Duration = Duration::from_secs(60);
/// How often we look for postmasters. One that runs for a shorter time is not counted.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The released programs.
#[derive(Clone, Debug)]
pub struct Released {
    /// `patroni`.
    pub patroni: PathBuf,
    /// `patronictl`.
    pub patronictl: PathBuf,
}

/// The control tool that a test uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    /// `gardenctl`.
    Gardenctl,
    /// `patronictl`.
    Patronictl,
}

impl Released {
    /// Finds both programs.
    ///
    /// # Errors
    /// When a program is not installed.
    pub fn find() -> Result<Self> {
        let (patroni, patronictl) = (binaries::patroni()?, binaries::patronictl()?);
        Ok(Self {
            patroni,
            patronictl,
        })
    }

    /// A cluster of three members, of which these run Patroni, with the shortest lease that Patroni allows.
    ///
    /// # Errors
    /// When one of our programs is missing.
    pub fn beside_ours(&self, patroni: &[u16]) -> Result<Builder> {
        let binaries = Binaries::find()?.with_patroni(self.patroni.clone());
        Ok(Builder::new(binaries).quick().patroni(patroni))
    }

    /// Runs a control tool. If it fails, the error contains its output.
    ///
    /// # Errors
    /// When it cannot be run or ends with a status other than zero.
    pub async fn ctl(&self, cluster: &Cluster, tool: Tool, args: &[&str]) -> Result<String> {
        let program = match tool {
            Tool::Gardenctl => cluster.binaries().ctl.clone(),
            Tool::Patronictl => self.patronictl.clone(),
        };
        let (status, output) = cluster.control(&program, args).await?;
        let words = args.join(" ");
        ensure!(
            status.success(),
            "{tool:?} {words} ended with {status}:\n{output}"
        );
        Ok(output)
    }

    /// Makes `candidate` the leader with this tool, and waits until all others follow it and it acknowledges writes.
    ///
    /// # Errors
    /// When the switchover fails or times out.
    pub async fn switchover(
        &self,
        cluster: &Cluster,
        writer: &Writer,
        tool: Tool,
        candidate: usize,
    ) -> Result<Settled> {
        let before = wait::until("a candidate that may lead", SETTLE_LIMIT, || async {
            // A standby may be restarted at any time, for example for a copied slot, and is then not synchronous any
            // more.
            let rested = cluster.steady(REST, SETTLE_LIMIT).await;
            let now = rested.map_err(|error| format!("{error:#}"))?;
            match now.synchronous.is_empty() || now.synchronous.contains(&candidate) {
                true => Ok(now),
                false => Err(format!("node{} is not synchronous: {now:?}", candidate + 1)),
            }
        })
        .await?;
        let (old, new) = (cluster.member(before.leader)?, cluster.member(candidate)?);
        let (from, to) = (old.name.as_str(), new.name.as_str());
        let args = [
            "switchover",
            SCOPE,
            "--leader",
            from,
            "--candidate",
            to,
            "--force",
        ];
        let begin = Instant::now();
        let output = self.ctl(cluster, tool, &args).await?;
        // patronictl exits with 0 even if the leader has refused.
        ensure!(!output.contains("Switchover failed"), "{tool:?}: {output}");
        let measured =
            crate::steps::measure(cluster, writer, begin, |now| now.leader == candidate).await?;
        println!(
            "switchover {from} ({:?}) -> {to} ({:?}) by {tool:?}: write gap {:.2} s",
            old.software(),
            new.software(),
            measured.gap.as_secs_f64()
        );
        Ok(measured.settled)
    }
}

/// Waits until the leader lock is of the kind `way`: `/leader` or `/record`.
///
/// # Errors
/// When that does not happen within `limit`.
pub async fn held(cluster: &Cluster, way: Way, limit: Duration) -> Result<()> {
    wait::until("the expected kind of leader lock", limit, || async {
        match store::way(cluster).await {
            Ok(Some(now)) if now == way => Ok(()),
            Ok(now) => Err(format!("it is {now:?}, not {way:?}")),
            Err(error) => Err(format!("{error:#}")),
        }
    })
    .await
}

/// Stops the agent and waits until it has ended. PostgreSQL ends with it, except in pause.
///
/// # Errors
/// When the agent does not exit.
pub async fn end_agent(member: &Member) -> Result<()> {
    member.signal_agent(Signal::SIGTERM)?;
    wait::until("an agent to exit", END_LIMIT, || async {
        match member.agent() {
            None => Ok(()),
            Some(pid) => Err(format!("{} still runs as {pid}", member.name)),
        }
    })
    .await
}

/// A run of a postmaster: its pid and the time of its start, from `postmaster.pid`.
type Life = (i32, i64);

/// Counts how often each member's PostgreSQL is started.
#[derive(Debug)]
pub struct Lives {
    seen: Arc<Mutex<BTreeMap<String, BTreeSet<Life>>>>,
    task: JoinHandle<()>,
}

impl Lives {
    /// Starts to count.
    pub fn count(cluster: &Cluster) -> Self {
        let seen = Arc::new(Mutex::new(BTreeMap::new()));
        let files: Vec<(String, PathBuf)> = cluster
            .members()
            .iter()
            .map(|member| {
                (
                    member.name.clone(),
                    member.data_dir().join("postmaster.pid"),
                )
            })
            .collect();
        let shared = seen.clone();
        let task = tokio::spawn(async move {
            loop {
                for (name, file) in &files {
                    if let Some(life) = std::fs::read_to_string(file).ok().and_then(|t| life(&t)) {
                        let mut seen = shared.lock().unwrap_or_else(PoisonError::into_inner);
                        let lives: &mut BTreeSet<Life> = seen.entry(name.clone()).or_default();
                        lives.insert(life);
                    }
                }
                tokio::time::sleep(LOOK_EVERY).await;
            }
        });
        Self { seen, task }
    }

    /// How often this member's PostgreSQL was restarted since counting began.
    pub fn restarts(&self, member: &str) -> usize {
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.get(member)
            .map_or(0, |lives| lives.len().saturating_sub(1))
    }

    /// All restarts, in words.
    pub fn describe(&self) -> String {
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let count =
            |(name, lives): (&String, &BTreeSet<Life>)| format!("{name} {}", lives.len() - 1);
        seen.iter().map(count).collect::<Vec<_>>().join(", ")
    }
}

impl Drop for Lives {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Lines of `postmaster.pid`: pid, data directory, start time, …
fn life(text: &str) -> Option<Life> {
    let mut lines = text.lines();
    let pid = lines.next()?.trim().parse().ok()?;
    Some((pid, lines.nth(1)?.trim().parse().ok()?))
}
