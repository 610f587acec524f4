//! What makes a database busy: bulk loads, long transactions with savepoints, frequent checkpoints, and an archive.
//! The rates are low, because the disks are slow ([`crate::throttle`]).

use crate::binaries::server_account;
use crate::cluster::Cluster;
use crate::{builder, session};
use anyhow::{Result, ensure};
use serde_json::json;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The archive's name in the cluster's directory.
const ARCHIVE: &str = "archive";
/// How many files of WAL the archive keeps: 1 GB, or about ten minutes.
const SEGMENTS_KEPT: usize = 64;
/// After this time a job is abandoned, because its server may have vanished.
const JOB_LIMIT: Duration = Duration::from_secs(90);
const RETRY: Duration = Duration::from_secs(1);

/// The statements of one session. The job counts as done before its pause, because faults often end it there.
struct Job {
    statements: Vec<String>,
    pause: Duration,
}

/// Writes 25 MB of WAL in one transaction, far more than `maximum_lag_on_failover`.
fn bulk_load() -> Job {
    let statements = [
        "CREATE TABLE IF NOT EXISTS chaos_bulk (line text); TRUNCATE chaos_bulk",
        "INSERT INTO chaos_bulk SELECT repeat('x', 1800) FROM generate_series(1, 14000)",
    ];
    Job {
        statements: statements.map(String::from).into(),
        pause: Duration::from_secs(10),
    }
}

/// Keeps more than 64 subtransactions open across checkpoints. A standby that starts from such a checkpoint accepts no
/// connection until it gets WAL from a primary.
fn long_transaction() -> Job {
    let steps = "SAVEPOINT s; INSERT INTO chaos_batch VALUES (0);".repeat(100);
    Job {
        statements: vec![
            "CREATE TABLE IF NOT EXISTS chaos_batch (n int)".to_owned(),
            format!("BEGIN; {steps} CHECKPOINT"),
        ],
        pause: Duration::from_secs(65),
    }
}

/// Gives the members an archive and frequent checkpoints. They must not have been started yet.
pub(super) fn configure(cluster: &Cluster) -> Result<()> {
    let archive = builder::directory(cluster.dir(), ARCHIVE, server_account()?.as_ref())?;
    let file = format!("{}/%f", archive.display());
    let change = json!({ "postgresql": {
        "parameters": {
            "archive_mode": "on",
            // A killed command must not leave a part of a segment under its final name.
            "archive_command": format!("cp %p {file}.$$ && mv {file}.$$ {file}"),
            "checkpoint_timeout": "30s",
            "max_wal_size": "256MB",
        },
        "recovery_conf": { "restore_command": format!("test -e {file} && cp {file} %p") },
    } });
    cluster
        .members()
        .iter()
        .try_for_each(|member| member.edit(&change))
}

/// The running jobs. They stop when this value is dropped.
pub(super) struct Jobs {
    _tasks: JoinSet<()>,
    done: [Arc<AtomicUsize>; 2],
    archive: PathBuf,
}

impl Jobs {
    pub(super) fn start(cluster: &Cluster) -> Self {
        let mut tasks = JoinSet::new();
        let done = [bulk_load(), long_transaction()].map(|job| {
            let done = Arc::new(AtomicUsize::new(0));
            tasks.spawn(job.repeat(cluster.ports().writes, done.clone()));
            done
        });
        Self {
            _tasks: tasks,
            done,
            archive: cluster.dir().join(ARCHIVE),
        }
    }

    fn counts(&self) -> [usize; 2] {
        self.done
            .each_ref()
            .map(|done| done.load(Ordering::Relaxed))
    }

    /// Waits until each job has been done once, so that no fault hits an idle database.
    pub(super) async fn warm_up(&self) -> Result<()> {
        crate::wait::until("a bulk load and a long transaction", JOB_LIMIT, || async {
            let counts = self.counts();
            (!counts.contains(&0))
                .then_some(())
                .ok_or(format!("done: {counts:?}"))
        })
        .await
    }

    /// Stops the jobs, and removes the oldest WAL from the archive.
    pub(super) fn finish(self) -> Result<()> {
        let [loads, transactions] = self.counts();
        println!("  {loads} bulk loads, {transactions} long transactions");
        let files = std::fs::read_dir(&self.archive)?.flatten();
        let mut files: Vec<PathBuf> = files.map(|entry| entry.path()).collect();
        files.retain(|file| file.extension().is_none_or(|ending| ending != "history"));
        ensure!(!files.is_empty(), "no WAL was archived");
        files.sort();
        for file in files.iter().rev().skip(SEGMENTS_KEPT) {
            // A temporary file may have been renamed meanwhile.
            let _ = std::fs::remove_file(file);
        }
        Ok(())
    }
}

impl Job {
    async fn repeat(self, port: u16, done: Arc<AtomicUsize>) {
        loop {
            if !matches!(timeout(JOB_LIMIT, self.run(port, &done)).await, Ok(Ok(()))) {
                sleep(RETRY).await;
            }
        }
    }

    async fn run(&self, port: u16, done: &AtomicUsize) -> Result<()> {
        let client = session::client(port).await?;
        for statement in &self.statements {
            client.batch_execute(statement).await?;
        }
        done.fetch_add(1, Ordering::Relaxed);
        // The pause runs in the server, so that it ends with the session.
        let pause = format!("SELECT pg_sleep({})", self.pause.as_secs());
        Ok(client.batch_execute(&pause).await?)
    }
}
