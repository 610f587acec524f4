//! The faults and checks that these tests share.

use crate::networked::Fixture;
use anyhow::{Context, Result, ensure};
use chaos_tests::etcd::Etcd;
use chaos_tests::exclusivity::boot_time;
use chaos_tests::operate::NOTICED;
use chaos_tests::workload::TABLE;
use chaos_tests::{Fault, Member, checker, process, session, wait};
use nix::sys::signal::{Signal, kill};
use nix::sys::stat::Mode;
use nix::unistd::Pid;
use serde_json::Value;
use std::io::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use tokio_postgres::Client;

/// Sends SIGSTOP, and waits until it has taken effect.
pub fn suspend(pid: i32) -> Result<()> {
    kill(Pid::from_raw(pid), Signal::SIGSTOP)?;
    process::wait_stopped(pid)
}

/// Replaces a file that recovery reads by an empty FIFO.
pub struct BlockedRecovery {
    file: PathBuf,
    original: PathBuf,
    fifo: std::fs::File,
}

impl BlockedRecovery {
    pub fn new(member: &Member) -> Result<Self> {
        let file = member.data_dir().join("pg_logical/replorigin_checkpoint");
        let original = member.dir.join("original");
        std::fs::rename(&file, &original)?;
        nix::unistd::mkfifo(&file, Mode::from_bits_truncate(0o644))?;
        let fifo = std::fs::File::options()
            .read(true)
            .write(true)
            .open(&file)?;
        Ok(Self {
            file,
            original,
            fifo,
        })
    }

    pub fn release(mut self) -> Result<()> {
        let content = std::fs::read(&self.original)?;
        std::fs::rename(&self.original, &self.file)?;
        Ok(self.fifo.write_all(&content)?)
    }
}

impl Fixture {
    pub fn etcd(&self) -> Result<&Etcd> {
        self.cluster.etcds().first().context("there is no etcd")
    }

    /// Waits until `/sync` lists exactly these standbys.
    pub async fn lists(&self, names: &str) -> Result<()> {
        let listed = |sync: &Value| sync["sync_standby"] == names;
        self.cluster.key_until("sync", names, listed).await?;
        Ok(())
    }

    /// Suspends node1's WAL sender for this standby, which keeps its connection and falls behind.
    pub async fn withhold_wal_from(&self, standby: usize) -> Result<()> {
        let name = &self.member(standby)?.name;
        let query =
            format!("SELECT pid FROM pg_stat_replication WHERE application_name = '{name}'");
        suspend(self.member(0)?.sql(&query).await?.parse()?)
    }

    /// Suspends a member's checkpointer, as if it were in a long checkpoint, and returns it.
    pub async fn suspend_checkpointer(&self, member: usize) -> Result<Pid> {
        let query = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
        let pid = self.member(member)?.sql(query).await?.parse()?;
        suspend(pid)?;
        Ok(Pid::from_raw(pid))
    }

    /// Opens a transaction on node1 that blocks the writers.
    pub async fn block_writers(&self) -> Result<Client> {
        let client = session::client(self.member(0)?.postgres_port).await?;
        let lock = format!("BEGIN; LOCK {TABLE} IN SHARE MODE");
        client.batch_execute(&lock).await?;
        Ok(client)
    }

    /// Waits until this many standbys have all WAL that node1 has flushed.
    pub async fn caught_up(&self, standbys: usize) -> Result<()> {
        let query =
            "SELECT count(*) FROM pg_stat_replication WHERE flush_lsn = pg_current_wal_flush_lsn()";
        self.member(0)?
            .sql_until(query, &standbys.to_string())
            .await
    }

    /// Kills these nodes so that none of them can react to the loss of another.
    pub fn power_cut(&self, members: &[usize]) -> Result<()> {
        for fault in [Fault::StopAgent, Fault::LoseNode] {
            for member in members {
                fault(*member).inject(&self.cluster)?;
            }
        }
        Ok(())
    }

    /// Stalls node1's agent, which then requests its longest lease.
    pub async fn grow_lease(&self) -> Result<()> {
        Fault::StopAgent(0).inject(&self.cluster)?;
        sleep(Duration::from_secs(3)).await;
        Fault::ContinueAgent(0).inject(&self.cluster)?;
        self.has_long_lease().await
    }

    pub async fn has_long_lease(&self) -> Result<()> {
        let long = |record: &Value| record["l_ms"].as_u64() > Some(10_000);
        self.cluster
            .key_until("record", "a long lease", long)
            .await?;
        Ok(())
    }

    /// Checks for this time that the member does not become a primary.
    pub async fn does_not_lead(&self, index: usize, time: Duration) -> Result<()> {
        let (member, from) = (self.member(index)?, boot_time());
        while boot_time() < from + time {
            let leads = member.check("/primary").await == Some(200)
                || self.probes.acked_since(index, from) > 0;
            ensure!(!leads, "{} has become a primary", member.name);
            sleep(4 * wait::POLL).await;
        }
        Ok(())
    }

    /// Checks that node1 keeps its sessions during the fault and for this time after it, and then accepts writes.
    pub async fn primary_survives(
        &self,
        time: Duration,
        fault: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let client = session::client(self.member(0)?.postgres_port).await?;
        fault.await?;
        let end = Instant::now() + time;
        while Instant::now() < end {
            ensure!(!client.is_closed(), "the primary was stopped");
            sleep(wait::POLL).await;
        }
        self.writes_on(&[0]).await
    }

    /// Checks that this member is the first to take the lock from node1.
    pub async fn is_successor(&self, name: &str) -> Result<()> {
        let moved = |leader: &Value| leader.is_string() && leader != "node1";
        let leader = self
            .cluster
            .key_until("leader", "a new leader", moved)
            .await?;
        ensure!(leader == name, "{leader} was chosen instead of {name}");
        Ok(())
    }

    /// Waits until a member accepts writes, and returns it.
    pub async fn writable(&self) -> Result<usize> {
        let all: Vec<usize> = (0..self.cluster.members().len()).collect();
        self.writes_on(&all).await?;
        let last = self.probes.acks().into_iter().max_by_key(|ack| ack.at);
        Ok(last.context("no row was acknowledged")?.member)
    }

    /// Checks that a member accepts writes and has every acknowledged row, without repairing any fault.
    pub async fn continues_without_loss(self) -> Result<()> {
        let port = self.member(self.writable().await?)?.postgres_port;
        self.one_primary()?;
        let (acks, ledgers) = self.probes.stop().await;
        let lost = checker::missing(port, &ledgers).await?;
        ensure!(
            lost == 0,
            "{lost} of {} acknowledged rows are lost",
            acks.len()
        );
        Ok(())
    }

    /// Like [`Self::continues_without_loss`], and all running standbys must stream.
    pub async fn recovers_without_loss(self) -> Result<()> {
        self.writable().await?;
        self.cluster.settle(NOTICED).await?;
        self.continues_without_loss().await
    }
}
