//! Runs pgbench during an event, and reports what its clients noticed.

use crate::cluster::Cluster;
use crate::process::{Launch, Process};
use crate::template::{SUPERUSER, SUPERUSER_PASSWORD};
use crate::{session, wait};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::time::Duration;

const SCRIPT: &str = "BEGIN;\nINSERT INTO pgbench_load VALUES (:client_id);\nCOMMIT;\n";

/// 8 clients with 100 transactions a second together. Each transaction is logged with its time.
const OPTIONS: &str = "-n -c 8 -R 100 -T 86400 -l -f script.sql -h 127.0.0.1";

/// How long it may take until pgbench commits.
const COMMIT_LIMIT: Duration = Duration::from_secs(90);

/// What the clients noticed.
#[derive(Clone, Debug)]
pub struct Noticed {
    /// One line for each client that was aborted by an error.
    pub errors: Vec<String>,
    /// The longest time without a commit.
    pub pause: Duration,
}

/// The clients of one port.
#[derive(Debug)]
pub struct Pgbench {
    program: PathBuf,
    dir: PathBuf,
    port: u16,
}

impl Pgbench {
    /// Creates the table through this port. The cluster must accept writes.
    ///
    /// # Errors
    /// When the table cannot be created.
    pub async fn new(cluster: &Cluster, port: u16) -> Result<Self> {
        let create = "CREATE TABLE IF NOT EXISTS pgbench_load (client integer)";
        session::client(port).await?.batch_execute(create).await?;
        Ok(Self {
            program: cluster.binaries().postgres.join("pgbench"),
            dir: cluster.dir().join(format!("pgbench{port}")),
            port,
        })
    }

    /// Runs the clients from before the event until they commit after it. pgbench does not reconnect, so it is started
    /// again when all its clients have been aborted.
    ///
    /// # Errors
    /// When the event fails, or the clients do not commit.
    pub async fn during<T>(&self, event: impl Future<Output = Result<T>>) -> Result<(T, Noticed)> {
        std::fs::create_dir(&self.dir).context("create pgbench's directory")?;
        std::fs::write(self.dir.join("script.sql"), SCRIPT).context("write the script")?;
        let mut process = self.spawn()?;
        let course = async {
            self.commits().await?;
            let value = event.await?;
            self.commits().await?;
            anyhow::Ok(value)
        };
        let value = tokio::select! {
            value = course => value?,
            error = self.keep_running(&mut process) => return Err(error),
        };
        // As at the end of `-T`: pgbench finishes its transactions, and flushes its log.
        process.signal(Signal::SIGALRM)?;
        ensure!(process.wait(COMMIT_LIMIT).is_some(), "pgbench does not end");
        let noticed = read(&self.dir)?;
        std::fs::remove_dir_all(&self.dir).context("remove pgbench's directory")?;
        Ok((value, noticed))
    }

    fn spawn(&self) -> Result<Process> {
        let line = format!("{OPTIONS} -p {} -U {SUPERUSER} postgres", self.port);
        Process::spawn(&Launch {
            program: &self.program,
            args: line.split(' ').map(Into::into).collect(),
            env: BTreeMap::from([("PGPASSWORD".into(), SUPERUSER_PASSWORD.into())]),
            cwd: &self.dir,
            log: &self.dir.join("output"),
            user: None,
            network: None,
        })
    }

    async fn keep_running(&self, process: &mut Process) -> anyhow::Error {
        loop {
            tokio::time::sleep(wait::POLL).await;
            if process.ended().is_some() {
                match self.spawn() {
                    Ok(again) => *process = again,
                    Err(error) => return error,
                }
            }
        }
    }

    /// Waits for ten more rows.
    async fn commits(&self) -> Result<()> {
        let first = std::sync::OnceLock::new();
        wait::until("pgbench commits", COMMIT_LIMIT, || async {
            let rows = self.rows().await.map_err(|err| format!("{err:#}"))?;
            let more = rows >= *first.get_or_init(|| rows) + 10;
            more.then_some(()).ok_or_else(|| format!("{rows} rows"))
        })
        .await
    }

    async fn rows(&self) -> Result<u64> {
        let client = session::client(self.port).await?;
        let query = client.simple_query("SELECT count(*) FROM pgbench_load");
        let messages = tokio::time::timeout(session::CONNECT_LIMIT, query).await??;
        let count = messages.iter().find_map(|message| match message {
            tokio_postgres::SimpleQueryMessage::Row(row) => row.get(0)?.parse().ok(),
            _ => None,
        });
        count.context("no count")
    }
}

fn read(dir: &Path) -> Result<Noticed> {
    let mut commits = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry
            .file_name()
            .to_string_lossy()
            .starts_with("pgbench_log")
        {
            commits.extend(
                std::fs::read_to_string(entry.path())?
                    .lines()
                    .filter_map(ended_at),
            );
        }
    }
    commits.sort_unstable();
    let gaps = commits.iter().zip(commits.iter().skip(1));
    let output = std::fs::read_to_string(dir.join("output"))?;
    let aborted = |line: &&str| line.contains("error: client ") && line.contains("abort");
    Ok(Noticed {
        errors: output.lines().filter(aborted).map(str::to_owned).collect(),
        pause: gaps
            .map(|(before, after)| after.saturating_sub(*before))
            .max()
            .with_context(|| format!("pgbench has logged no commits: {output}"))?,
    })
}

/// The fifth and sixth field of a log line are the seconds and microseconds at which the transaction ended.
fn ended_at(line: &str) -> Option<Duration> {
    let mut fields = line.split(' ').skip(4).map(str::parse::<u64>);
    let (seconds, micros) = (fields.next()?.ok()?, fields.next()?.ok()?);
    Some(Duration::from_secs(seconds) + Duration::from_micros(micros))
}
