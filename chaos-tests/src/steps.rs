//! Events that are measured. The demo, the benchmark and the tests share them, so that a write gap means the same
//! everywhere.

use crate::cluster::{Cluster, Settled};
use crate::fault::Fault;
use crate::workload::Writer;
use crate::{store, wait};
use anyhow::{Context, Result, bail};
use std::time::{Duration, Instant};

/// Time limit for a new cluster to become healthy.
pub const BOOTSTRAP_LIMIT: Duration = Duration::from_secs(180);
/// Time limit for a cluster to become healthy again after a fault. That may take a lease of 30 s, an
/// election, and a rewind
/// or a reinitialization, on a busy machine.
pub const SETTLE_LIMIT: Duration = Duration::from_secs(180);

/// A cluster must have been unchanged for this long before the next event. Right after a crash recovery, for example,
/// no standby is synchronous yet, so nobody could take over if the primary was lost.
pub const REST: Duration = Duration::from_secs(2);

/// How long a standby waits before it takes the lock from a silent leader, with the default of `garden.patience`.
const USUAL_WAIT_MS: u64 = 6_600;

/// The consequences of an event for the writer.
#[derive(Clone, Debug)]
pub struct Measured {
    /// When the event began.
    pub from: Instant,
    /// The longest time without an acknowledgement.
    pub gap: Duration,
    /// The cluster afterwards.
    pub settled: Settled,
}

/// Makes `candidate` the leader with a switchover, or lets the agents choose.
///
/// # Errors
/// When the control tool fails, or the cluster does not become healthy with another leader.
pub async fn switchover(
    cluster: &Cluster,
    writer: &Writer,
    before: &Settled,
    candidate: Option<usize>,
) -> Result<Measured> {
    // A cluster counts as settled with its first voter, but the leader refuses a candidate that is none yet.
    let has_voters = cluster.synchronous() == "quorum" && !before.synchronous.is_empty();
    if let Some(index) = candidate.filter(|index| has_voters && !before.synchronous.contains(index))
    {
        wait::until("the candidate", SETTLE_LIMIT, || async {
            let votes = cluster.look().await?.synchronous.contains(&index);
            votes
                .then_some(())
                .ok_or(String::from("it is not synchronous"))
        })
        .await?;
    }
    let leader = cluster.member(before.leader)?.name.clone();
    let candidate = candidate.map(|index| cluster.member(index).map(|m| m.name.clone()));
    let candidate = candidate.transpose()?;
    let mut args = vec![
        "switchover",
        crate::template::SCOPE,
        "--leader",
        &leader,
        "--force",
    ];
    if let Some(candidate) = &candidate {
        args.extend(["--candidate", candidate]);
    }
    let from = Instant::now();
    cluster.ctl_ok(&args).await?;
    let changed = |now: &Settled| now.leader != before.leader;
    let measured = measure(cluster, writer, from, changed).await?;
    if let Some(candidate) = candidate
        && cluster.member(measured.settled.leader)?.name != candidate
    {
        bail!(
            "node{} leads instead of the candidate {candidate}",
            measured.settled.leader + 1
        );
    }
    Ok(measured)
}

/// Kills the leader's postmaster. The leader may restart it, or another member may take over.
///
/// # Errors
/// When neither happens.
pub async fn kill_postmaster(
    cluster: &Cluster,
    writer: &Writer,
    before: &Settled,
) -> Result<Measured> {
    let member = cluster.member(before.leader)?;
    let old = member
        .postmaster()
        .context("the leader has no postmaster")?;
    let from = Instant::now();
    Fault::KillPostmaster(before.leader).inject(cluster)?;
    let again = |now: &Settled| {
        let restarted = member.postmaster().is_some_and(|pid| pid != old);
        now.leader != before.leader || restarted
    };
    measure(cluster, writer, from, again).await
}

/// Kills all processes of the leader's node. Another member must take over.
///
/// # Errors
/// When no member takes over.
pub async fn lose_leader(cluster: &Cluster, writer: &Writer, before: &Settled) -> Result<Measured> {
    let from = Instant::now();
    Fault::LoseNode(before.leader).inject(cluster)?;
    measure(cluster, writer, from, |now: &Settled| {
        now.leader != before.leader
    })
    .await
}

/// Suspends the leader's walsenders and writes some more WAL, which no standby gets. If the leader is lost then, its
/// data has certainly diverged. The rows go into a table of their own ([`DOOMED`]), because they are meant to be lost.
///
/// # Errors
/// When the leader does not respond.
pub async fn diverge(cluster: &Cluster, leader: usize) -> Result<()> {
    let member = cluster.member(leader)?;
    let client = crate::session::client(member.postgres_port).await?;
    let table = format!("CREATE TABLE IF NOT EXISTS {DOOMED} (n int)");
    client.batch_execute(&table).await?;
    let rows = client
        .query("SELECT pid FROM pg_stat_replication", &[])
        .await?;
    for row in rows {
        let pid = nix::unistd::Pid::from_raw(row.get(0));
        nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGSTOP)?;
    }
    let rows = format!(
        "SET synchronous_commit = local; INSERT INTO {DOOMED} SELECT generate_series(1, 9999)"
    );
    client
        .batch_execute(&rows)
        .await
        .context("write WAL that nobody else gets")
}

/// The table with rows that only the diverged leader has.
pub const DOOMED: &str = "doomed";

/// How a node that was lost rejoined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejoin {
    /// Its WAL had diverged and was rewound.
    Rewound,
    /// The node was reinitialized.
    Cloned,
    /// It had not diverged, and just follows the new leader.
    Followed,
}

impl Rejoin {
    /// Reads the method from the log of garden-agent or Patroni. A reinitialization may follow a failed rewind.
    fn read(log: &str) -> Self {
        let said = |phrase: &str| log.contains(phrase);
        if said("pg_basebackup done") || said("replica has been created using") {
            Self::Cloned
        } else if said("running pg_rewind") {
            Self::Rewound
        } else {
            Self::Followed
        }
    }

    /// A description for the report.
    pub fn describe(self) -> &'static str {
        match self {
            Self::Rewound => "streams after pg_rewind",
            Self::Cloned => "streams after a new clone",
            Self::Followed => "streams without a rewind",
        }
    }
}

/// Starts a lost node again and waits until all members stream.
///
/// # Errors
/// When it does not stream again.
pub async fn return_node(
    cluster: &Cluster,
    writer: &Writer,
    node: usize,
) -> Result<(Measured, Rejoin)> {
    let member = cluster.member(node)?;
    let logged = member.log_bytes();
    let from = Instant::now();
    Fault::ReturnNode(node).inject(cluster)?;
    let back = |now: &Settled| now.replicas.contains(&node);
    let measured = measure(cluster, writer, from, back).await?;
    let log = member.log_since(logged);
    Ok((measured, Rejoin::read(&log)))
}

/// Waits until the cluster is healthy, `done` holds, and a new row is acknowledged.
///
/// # Errors
/// When that does not happen.
pub async fn measure(
    cluster: &Cluster,
    writer: &Writer,
    from: Instant,
    done: impl Fn(&Settled) -> bool,
) -> Result<Measured> {
    let settled = wait::until("the cluster to settle", SETTLE_LIMIT, || async {
        let settled = cluster.look().await?;
        if done(&settled) {
            Ok(settled)
        } else {
            Err("the expected change has not happened".to_owned())
        }
    });
    let settled = settled.await?;
    let ack = writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
    Ok(Measured {
        from,
        gap: writer.ledger().gap(from, ack.at),
        settled,
    })
}

/// Waits until the leader has its usual lease. It has a longer one for a while after a failover or a stall, and in a
/// new cluster.
///
/// # Errors
/// When that takes longer than [`SETTLE_LIMIT`].
pub async fn usual_lease(cluster: &Cluster) -> Result<()> {
    let is_long = |record: serde_json::Value| {
        let wait = record["challenge_ms"].as_u64();
        wait.or(record["w_ms"].as_u64()) > Some(USUAL_WAIT_MS) || record["state"] == "compatible"
    };
    cluster.steady(REST, SETTLE_LIMIT).await?;
    wait::until("the usual lease", SETTLE_LIMIT, || async {
        match store::document(cluster, "record").await.is_ok_and(is_long) {
            true => Err(String::from("the lease is longer")),
            false => Ok(()),
        }
    })
    .await
}
