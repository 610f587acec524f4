//! The lowest layer of the driver: [`PgContext`] holds the current configuration and runs PostgreSQL's programs.
//!
//! The submodules hold state that several layers, or the REST API, share: caches, backoffs, progress and last errors.

pub(crate) mod archive_wait;
pub mod archiving;
pub(crate) mod backoff;
pub(crate) mod clashes;
pub(crate) mod commit_proof;
pub mod control_cache;
pub mod damage;
mod disk_end;
pub mod disk_proof;
pub mod lost_records;
pub(crate) mod monitor_connection;
pub(crate) mod progress;
pub(crate) mod reload_retry;
pub(crate) mod stream;
pub(crate) mod vitals;

pub(crate) use archiving::Archiving;
use backoff::Backoff;
use clashes::Clashes;
use commit_proof::CommitProof;
use control_cache::Known;
use disk_end::DiskEnd;
use disk_proof::DiskProof;
use garden_config::{AgentConfig, programs};
use lost_records::Lost;
use monitor_connection::MonitorConnection;
use progress::Meter;
pub(crate) use proto::causes::chain;
use proto::config::ClusterConfig;
use proto::core::reason::{Cause, Diagnosis};
use proto::core::seen::{Job, JobEnd};
use reload_retry::Reloads;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::process::Command;
use tokio::sync::watch;

/// The timeout for a program that only prints information, such as `postgres --version` or `pg_controldata`.
pub const SHORT_PROGRAM_LIMIT: Duration = Duration::from_secs(5);

/// The same for work that no failover waits for, and that may run at a low priority on a busy machine.
const PATIENT_PROGRAM_LIMIT: Duration = Duration::from_secs(600);

/// The same during a bootstrap. The control file is read under a lock, so this stays well below the limit above.
const BOOTSTRAP_PROGRAM_LIMIT: Duration = Duration::from_secs(120);

tokio::task_local! {
    /// No program that this task runs has a shorter timeout.
    static LEAST_LIMIT: Duration;
}

/// Runs a bootstrap. No failover waits for it, and a timeout would set its data aside and stop the agent.
pub(super) async fn without_haste<T>(bootstrap: impl Future<Output = T>) -> T {
    LEAST_LIMIT.scope(BOOTSTRAP_PROGRAM_LIMIT, bootstrap).await
}

/// Why a short-running program failed.
#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    /// The program could not be started.
    #[error("could not run {program}")]
    Spawn {
        /// The program's path.
        program: String,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The program timed out and was killed.
    #[error("{program} did not finish within {}", proto::time::human(*.limit))]
    Timeout {
        /// The program's path.
        program: String,
        /// The timeout.
        limit: Duration,
    },
    /// The program exited with a nonzero status.
    #[error("{program} failed ({status}): {stderr}")]
    Status {
        /// The program's path.
        program: String,
        /// The exit status.
        status: std::process::ExitStatus,
        /// The beginning of its standard error.
        stderr: String,
    },
    /// The program's output could not be parsed.
    #[error("could not parse the output of {program}: {text}")]
    Answer {
        /// The program's path.
        program: String,
        /// The beginning of the output.
        text: String,
    },
}

/// What a short program printed.
#[derive(Clone, Debug)]
pub struct Printed {
    /// The exit status.
    pub status: std::process::ExitStatus,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

/// Shared by all parts of the PostgreSQL driver; a clone is cheap.
#[derive(Clone, Debug)]
pub struct PgContext {
    /// The effective configuration: local settings override dynamic ones.
    pub config: watch::Receiver<Arc<AgentConfig>>,
    /// The dynamic configuration as the rules read it: slots, standby cluster, synchronous mode.
    pub cluster: watch::Receiver<Arc<ClusterConfig>>,
    /// The bytes that a running clone has copied.
    pub copied: Copied,
    /// The progress of a clone or rewind, with its total and the time left.
    pub progress: Meter,
    /// Why the last job failed.
    pub failure: LastFailure,
    /// The WAL that this member has discarded.
    pub lost: Lost,
    /// Reloads that keep failing.
    pub reloads: Reloads,
    /// Whether WAL is archived.
    pub archiving: Archiving,
    /// The damaged pages, and the scans that look for them.
    pub damage: damage::Damage,
    /// How long PostgreSQL waits for `restore_command`.
    pub(crate) archive_wait: archive_wait::ArchiveWait,
    /// Whether the standby streams.
    pub(crate) stream: stream::Stream,
    /// Why the running server does not work for its clients.
    pub(crate) vitals: vitals::Vitals,
    /// See [`proto::core::judge::slots::synchronizes`].
    pub(crate) synchronizes_slots: Arc<AtomicBool>,
    /// Held while the WAL is advanced after a promotion.
    pub(super) advancing: Arc<tokio::sync::Mutex<()>>,
    /// The backoff for each database in which work on logical slots has failed.
    pub(super) patience: Backoff,
    /// The monitoring session with the local server.
    pub(crate) kept: MonitorConnection,
    /// The control file as it was read last.
    pub(super) control: Known,
    /// Whether `pg_wal` ends where the replay of a restarted standby has stalled.
    pub(super) disk_proof: DiskProof,
    pub(super) disk_end: DiskEnd,
    /// Whether commits wait for the synchronous standbys.
    pub(super) commit_proof: CommitProof,
    /// Other servers' timelines that have the number of a local one.
    pub(super) clashes: Clashes,
    cache: Arc<Mutex<Cache>>,
    /// No program has a shorter timeout.
    least_limit: Duration,
}

/// The size of the data directory in bytes during a clone, otherwise zero. The job updates it, so that REST requests
/// never wait for the disk.
#[derive(Clone, Debug, Default)]
pub struct Copied(Arc<AtomicU64>);

impl Copied {
    /// The bytes copied so far; `None` unless a clone is running.
    pub fn bytes(&self) -> Option<u64> {
        Some(self.0.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// Stores the current size in bytes.
    pub fn note(&self, bytes: u64) {
        self.0.store(bytes, Ordering::Relaxed);
    }
}

/// Why the last job failed, for operators. The next successful job clears it.
#[derive(Clone, Debug, Default)]
pub struct LastFailure(Arc<Mutex<Option<Diagnosis>>>);

impl LastFailure {
    /// The error message, as in the log.
    pub fn text(&self) -> Option<String> {
        self.diagnosis().map(|diagnosis| diagnosis.text)
    }

    /// The error message and its cause.
    pub fn diagnosis(&self) -> Option<Diagnosis> {
        self.0.lock().ok()?.clone()
    }

    /// Records the result of a job.
    pub(super) fn note(&self, job: &Job, end: &JobEnd, cause: Option<Cause>) {
        let text = match end {
            JobEnd::Failed(why) => Some(format!("{} failed: {why}", job.label())),
            JobEnd::Done | JobEnd::Stopped { .. } => None,
            JobEnd::StillStarting | JobEnd::Cancelled => return,
        };
        if let Ok(mut last) = self.0.lock() {
            *last = text.map(|text| Diagnosis { cause, text });
        }
    }
}

/// Cached results of PostgreSQL's programs.
#[derive(Debug, Default)]
struct Cache {
    /// Program and its major version.
    version: Option<(PathBuf, u32)>,
    /// The last settings that [`super::conf::guc::check`] was given, and PostgreSQL's verdict.
    judged: Option<(BTreeMap<String, String>, Checked)>,
}

/// The valid settings, and a warning for each invalid one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Checked {
    pub(super) settings: BTreeMap<String, String>,
    /// The warnings about unknown names.
    pub(super) warnings: Vec<String>,
    /// The parameters whose values were removed or clamped, each with its warning.
    pub(super) invalid: BTreeMap<String, String>,
}

impl PgContext {
    /// Creates the context from the effective and the dynamic configuration.
    pub fn new(
        config: watch::Receiver<Arc<AgentConfig>>,
        cluster: watch::Receiver<Arc<ClusterConfig>>,
    ) -> Self {
        Self {
            config,
            cluster,
            copied: Copied::default(),
            progress: Meter::default(),
            failure: LastFailure::default(),
            lost: Lost::default(),
            reloads: Reloads::default(),
            archiving: Archiving::default(),
            damage: Default::default(),
            archive_wait: Default::default(),
            stream: Default::default(),
            vitals: Default::default(),
            synchronizes_slots: Arc::default(),
            advancing: Arc::default(),
            patience: Backoff::default(),
            kept: MonitorConnection::default(),
            control: Known::default(),
            disk_proof: DiskProof::default(),
            disk_end: DiskEnd::default(),
            commit_proof: CommitProof::default(),
            clashes: Clashes::default(),
            cache: Arc::default(),
            least_limit: Duration::ZERO,
        }
    }

    /// Lets the programs take minutes. Not for a member's own context, whose control file is read under a lock.
    #[must_use]
    pub fn patient(self) -> Self {
        Self {
            least_limit: PATIENT_PROGRAM_LIMIT,
            ..self
        }
    }

    /// The configuration in force at this moment.
    pub fn config(&self) -> Arc<AgentConfig> {
        self.config.borrow().clone()
    }

    /// The dynamic configuration in force at this moment.
    pub fn cluster(&self) -> Arc<ClusterConfig> {
        self.cluster.borrow().clone()
    }

    /// PGDATA.
    pub fn data_dir(&self) -> PathBuf {
        self.config.borrow().postgresql.data_dir.clone()
    }

    /// The path of a PostgreSQL program, from `bin_name` and `bin_dir`. Without `bin_dir`, `PATH` is searched here,
    /// because the guardian does not search it. Returns the bare name if nothing is found.
    pub fn bin(&self, name: &str) -> PathBuf {
        let config = self.config.borrow();
        let program = config
            .postgresql
            .bin_name
            .get(name)
            .map_or(name, String::as_str);
        match &config.postgresql.bin_dir {
            Some(dir) if !dir.as_os_str().is_empty() => dir.join(program),
            Some(_) | None => programs::find(program).unwrap_or_else(|| program.into()),
        }
    }

    /// The major version of the binaries, for example 15. The output of `postgres --version` is cached.
    pub async fn major_version(&self) -> Result<u32, ProgramError> {
        let program = self.bin("postgres");
        let known = self
            .cache
            .lock()
            .ok()
            .and_then(|cache| cache.version.clone());
        if let Some((_, version)) = known.filter(|(asked, _)| *asked == program) {
            return Ok(version);
        }
        let printed = self
            .run("postgres", &["--version"], SHORT_PROGRAM_LIMIT)
            .await?;
        let version = parse_version(&printed.stdout).ok_or_else(|| ProgramError::Answer {
            program: program.display().to_string(),
            text: printed.stdout.chars().take(80).collect(),
        })?;
        if let Ok(mut cache) = self.cache.lock() {
            cache.version = Some((program, version));
        }
        Ok(version)
    }

    /// The cached result of validating these settings.
    pub(super) fn judged(&self, given: &BTreeMap<String, String>) -> Option<Checked> {
        let cache = self.cache.lock().ok()?;
        cache
            .judged
            .as_ref()
            .filter(|(known, _)| known == given)
            .map(|(_, good)| good.clone())
    }

    /// The parameters that the last validation removed.
    pub(super) fn left_out(&self) -> Vec<String> {
        let cache = self.cache.lock().ok();
        let judged = cache.as_ref().and_then(|cache| cache.judged.as_ref());
        let removed = judged.map(|(given, good)| {
            let names = given
                .keys()
                .filter(|name| !good.settings.contains_key(*name));
            names.cloned().collect()
        });
        removed.unwrap_or_default()
    }

    /// The parameters whose values the last validation rejected.
    pub(super) fn invalid_values(&self) -> Vec<String> {
        let cache = self.cache.lock().ok();
        let judged = cache.as_ref().and_then(|cache| cache.judged.as_ref());
        let names = judged.into_iter().flat_map(|(_, good)| good.invalid.keys());
        names.cloned().collect()
    }

    /// Caches the result of a validation.
    pub(super) fn remember_judged(&self, given: BTreeMap<String, String>, good: Checked) {
        if let Ok(mut cache) = self.cache.lock() {
            cache.judged = Some((given, good));
        }
    }

    /// Runs a PostgreSQL program that only prints something; a status other than zero is an error.
    pub async fn run(
        &self,
        name: &str,
        args: &[&str],
        limit: Duration,
    ) -> Result<Printed, ProgramError> {
        let printed = self.run_any_status(name, args, limit).await?;
        if printed.status.success() {
            return Ok(printed);
        }
        Err(ProgramError::Status {
            program: self.bin(name).display().to_string(),
            status: printed.status,
            stderr: printed.stderr.trim().chars().take(500).collect(),
        })
    }

    /// Like [`Self::run`], but accepts any exit status: `pg_waldump` always fails at the end of the WAL.
    pub async fn run_any_status(
        &self,
        name: &str,
        args: &[&str],
        limit: Duration,
    ) -> Result<Printed, ProgramError> {
        self.run_with_input(name, args, Stdio::null(), limit).await
    }

    /// Like [`Self::run_any_status`], with `input` as standard input.
    pub async fn run_with_input(
        &self,
        name: &str,
        args: &[&str],
        input: Stdio,
        limit: Duration,
    ) -> Result<Printed, ProgramError> {
        let of_task = LEAST_LIMIT.try_with(|least| *least).unwrap_or_default();
        let (path, limit) = (self.bin(name), limit.max(self.least_limit).max(of_task));
        let program = path.display().to_string();
        let mut command = Command::new(&path);
        command
            .args(args)
            .env("LC_ALL", "C")
            .env("LANG", "C")
            .env_remove("NOTIFY_SOCKET")
            .stdin(input)
            .kill_on_drop(true);
        let output = tokio::time::timeout(limit, command.output())
            .await
            .map_err(|_| ProgramError::Timeout {
                program: program.clone(),
                limit,
            })?
            .map_err(|source| ProgramError::Spawn { program, source })?;
        Ok(Printed {
            status: output.status,
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        })
    }
}

/// The major version in `postgres (PostgreSQL) 15.18 (Debian …)`, also of `17beta1` and `18devel`.
pub(crate) fn parse_version(text: &str) -> Option<u32> {
    let after = text.split_once(')')?.1.trim_start();
    let digits = after
        .find(|c: char| !c.is_ascii_digit())
        .unwrap_or(after.len());
    after.get(..digits)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::parse_version;

    #[test]
    fn versions_are_read_from_releases_betas_and_packages() {
        for (text, version) in [
            (
                "postgres (PostgreSQL) 15.18 (Debian 15.18-1.pgdg12+1)\n",
                Some(15),
            ),
            ("postgres (PostgreSQL) 17beta1", Some(17)),
            ("postgres (PostgreSQL) 18devel", Some(18)),
            ("postgres", None),
            ("postgres (PostgreSQL) x", None),
        ] {
            assert_eq!(parse_version(text), version, "{text}");
        }
    }
}
