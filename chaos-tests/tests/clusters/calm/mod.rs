//! A leader is replaced when it is dead or cannot work, and not when it or its standbys stall briefly. Neither a
//! replication client nor a query can hold up a switchover.

mod outages;
mod postmaster;
mod sessions;
mod sites;
mod stalls;
mod standbys;
mod switchovers;

use anyhow::{Context, Result, ensure};
use chaos_tests::operate::NOTICED;
use chaos_tests::steps::{BOOTSTRAP_LIMIT, REST};
use chaos_tests::{Builder, Cluster, Member, Settled, Writer};
use chaos_tests::{checker, cluster_test, process, session, wait};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use std::collections::BTreeSet;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_postgres::Client;

/// What a primary logs when it stops waiting for standbys.
const NO_STANDBY: &str = "there is no synchronous standby";

/// A healthy cluster of three members.
struct Fixture {
    cluster: Cluster,
    before: Settled,
    /// The size of the leader's log when the test began. A new cluster has no standby at first, and logs that.
    logged: usize,
}

/// Runs a test with this `synchronous_mode` and these changes to the default dynamic configuration.
fn scene(mode: Value, dynamic: Value, body: impl AsyncFnOnce(&Fixture) -> Result<()>) {
    cluster_test("calm", async {
        let builder = Builder::from_environment()?.etcds(1).configure(|settings| {
            settings.synchronous_mode = mode;
            settings.dynamic = dynamic;
        });
        let cluster = builder.start().await?;
        cluster.settle(BOOTSTRAP_LIMIT).await?;
        // Wait for a quiet lease record, which the leader rewrites only on demand. Until then a new cluster has a lease
        // of `ttl`, which would outlast any short fault.
        let quiet = |record: &Value| record["challenge_ms"].is_u64();
        cluster.key_until("record", "a quiet record", quiet).await?;
        let before = cluster.steady(REST, BOOTSTRAP_LIMIT).await?;
        let logged = cluster.member(before.leader)?.log_bytes();
        let scene = Fixture {
            cluster,
            before,
            logged,
        };
        body(&scene).await
    });
}

impl Fixture {
    /// The member that led when the test began.
    fn leader(&self) -> Result<&Member> {
        self.cluster.member(self.before.leader)
    }

    /// The standby for which commits waited when the test began.
    fn synchronous(&self) -> Result<usize> {
        let first = self.before.synchronous.first();
        first.copied().context("a synchronous standby")
    }

    /// What the original leader has logged since the test began.
    fn log(&self) -> Result<String> {
        Ok(self.leader()?.log_since(self.logged))
    }

    /// Waits until the original leader logs a warning with this text.
    async fn warns(&self, text: &str) -> Result<()> {
        let leader = self.leader()?;
        wait::until(&format!("the warning {text:?}"), NOTICED, || async {
            let log = leader.log_since(self.logged);
            let fits = |line: &str| line.contains("WARNING") && line.contains(text);
            log.lines().any(fits).then_some(()).ok_or(log)
        })
        .await
    }

    /// Checks that neither the leader nor the timeline has changed.
    fn same_leader(&self, after: &Settled) -> Result<()> {
        let before = &self.before;
        let same = (after.leader, after.timeline) == (before.leader, before.timeline);
        ensure!(same, "{before:?} became {after:?}");
        Ok(())
    }

    /// Stops the writer, and checks that every member has all acknowledged rows.
    async fn nothing_lost(&self, writer: Writer, after: &Settled) -> Result<()> {
        let ledger = writer.stop().await;
        let verdict = checker::check(&self.cluster, after.leader, &[ledger]).await?;
        ensure!(verdict.clean(), "{verdict}");
        Ok(())
    }
}

/// Sends SIGSTOP, and waits until it has taken effect.
fn stop(pid: i32) -> Result<()> {
    kill(Pid::from_raw(pid), Signal::SIGSTOP).with_context(|| format!("stop {pid}"))?;
    process::wait_stopped(pid)
}

fn resume(pid: i32) -> Result<()> {
    kill(Pid::from_raw(pid), Signal::SIGCONT).with_context(|| format!("continue {pid}"))
}

/// Waits until a metric of this member has this value.
async fn metric_until(member: &Member, name: &str, wanted: f64) -> Result<()> {
    wait::until(&format!("{name} = {wanted}"), NOTICED, || async {
        let page = member.ask("GET", "/metrics", None).await;
        let page = page.map_err(|error| format!("{error:#}"))?.body;
        let line = page.lines().find(|line| line.starts_with(name));
        let value = line.and_then(|line| line.rsplit(' ').next()?.parse().ok());
        let missing = format!("the line is {line:?}");
        (value == Some(wanted)).then_some(()).ok_or(missing)
    })
    .await
}

/// Runs a statement that is expected to wait, while the test continues.
fn in_background(client: Client, sql: &'static str) -> JoinHandle<Result<()>> {
    tokio::spawn(async move { client.batch_execute(sql).await.context(sql) })
}

/// Watches `synchronous_standby_names` of the leader.
struct StandbyNames {
    end: oneshot::Sender<()>,
    seen: JoinHandle<Result<BTreeSet<String>>>,
}

impl StandbyNames {
    async fn watch(scene: &Fixture) -> Result<Self> {
        let client = session::client(scene.leader()?.postgres_port).await?;
        let (end, mut ended) = oneshot::channel();
        let seen = tokio::spawn(async move {
            let mut seen = BTreeSet::new();
            loop {
                let row = client.query_one("SHOW synchronous_standby_names", &[]);
                seen.insert(row.await.context("watch the standby names")?.get(0));
                if tokio::time::timeout(wait::POLL, &mut ended).await.is_ok() {
                    return Ok(seen);
                }
            }
        });
        Ok(Self { end, seen })
    }

    /// The logs of the agent and of PostgreSQL also show a change that was undone between two queries.
    async fn were_never_empty(self, scene: &Fixture) -> Result<()> {
        drop(self.end);
        let seen = tokio::time::timeout(NOTICED, self.seen).await???;
        ensure!(!seen.contains(""), "commits had no standby: {seen:?}");
        let log = scene.log()?;
        for text in [
            NO_STANDBY,
            r#""synchronous_standby_names" changed to """#,
            r#""synchronous_standby_names" removed"#,
        ] {
            ensure!(!log.contains(text), "{log}");
        }
        Ok(())
    }
}
