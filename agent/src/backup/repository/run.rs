//! Runs pgBackRest, and passes its output on piece by piece, so that the memory does not grow with the repository.

use super::{Repository, blocking, conf, failure};
use crate::postgres::pgdata::children;
use crate::postgres::tool::{Tool, kill_group};
use anyhow::{Context, Result, anyhow, bail};
use garden_config::secret::Secret;
use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::Child;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// How long a request may be silent. pgBackRest's own limit is shorter, and names the cause.
pub(super) const REQUEST_LIMIT: Duration = Duration::from_secs(60);

/// How often a silent program's I/O is measured.
const SAMPLE: Duration = Duration::from_secs(10);

/// More bytes in one [`SAMPLE`] than pgBackRest's own keepalives and repeated requests move.
const WORK_BYTES: i64 = 64 << 10;

/// The most bytes of standard error that are kept.
const ERROR_BYTES: u64 = 64 << 10;

/// Receives the pieces of standard output.
pub(super) type Sink<'a> = &'a mut (dyn FnMut(&str) + Send);

/// An error that pgBackRest has reported, with its exit status.
#[derive(Debug, thiserror::Error)]
#[error("{1}")]
pub(super) struct Failed(pub Option<i32>, pub String);

/// One call of pgBackRest.
#[derive(Clone)]
pub(super) struct Call {
    pub tool: Tool,
    /// The byte that ends a piece of the output.
    pub separator: u8,
    /// How long the program may neither print nor copy.
    pub stall_limit: Duration,
    /// Set by the caller while the program waits for something that makes progress.
    pub is_busy: Arc<AtomicBool>,
    /// Masked in its error.
    pub secrets: Vec<Secret>,
}

/// pgBackRest with the file in `home`.
pub(super) fn program(home: &Path, stanza: &str) -> Tool {
    let mut config = OsString::from("--config=");
    config.push(home.join(conf::FILE));
    Tool::new("pgbackrest", [config]).arg(format!("--stanza={stanza}"))
}

/// The error of a pgBackRest that could not be started.
fn not_started(error: &io::Error) -> anyhow::Error {
    match error.kind() {
        io::ErrorKind::NotFound => {
            anyhow!("pgBackRest is not installed: install the package pgbackrest on each member")
        }
        _ => anyhow!("could not start pgbackrest: {error}"),
    }
}

impl Repository {
    /// Brings pgBackRest's file up to date, and prepares a call.
    pub(super) async fn call(&self, args: &[&str]) -> Result<Call> {
        let this = self.clone();
        let secrets = blocking(move || this.write_conf()).await?;
        Ok(Call {
            secrets,
            ..Call::new(program(&self.home, &self.stanza), args)
        })
    }

    /// [`Self::call`] for a small request. By default, pgBackRest would repeat a failed one for a minute.
    pub(super) async fn request(&self, args: &[&str]) -> Result<Call> {
        let mut call = self.call(args).await?;
        let mut options = self.settings.options.iter();
        if options.all(|(name, _)| name != "io-timeout") {
            call.tool = call.tool.arg("--io-timeout=10");
        }
        Ok(call)
    }
}

/// Kills a program that has not been awaited, with its workers.
struct Group(Child);

impl Drop for Group {
    fn drop(&mut self) {
        kill_group(&self.0);
    }
}

impl Call {
    pub fn new(mut tool: Tool, args: &[&str]) -> Self {
        tool.args.extend(args.iter().map(OsString::from));
        Self {
            tool: tool.arg("--log-level-stderr=error").dies_with_us(),
            separator: b'\n',
            stall_limit: REQUEST_LIMIT,
            is_busy: Arc::default(),
            secrets: Vec::new(),
        }
    }

    /// This call with further arguments.
    pub fn with(&self, args: &[&str]) -> Self {
        let mut call = self.clone();
        call.tool.args.extend(args.iter().map(OsString::from));
        call
    }

    /// The whole output; `None` if `--ignore-missing` has applied.
    pub async fn text(&self, cancel: &CancellationToken) -> Result<Option<String>> {
        let mut text = String::new();
        let found = self.run(&mut |piece| text.push_str(piece), cancel).await?;
        Ok(found.then_some(text))
    }

    /// Returns `false` if `--ignore-missing` has applied.
    pub async fn run(&self, sink: Sink<'_>, cancel: &CancellationToken) -> Result<bool> {
        let mut command = self.tool.command();
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut group = Group(command.spawn().map_err(|error| not_started(&error))?);
        let ended = cancel.run_until_cancelled(self.attend(&mut group.0, sink));
        let (status, said) = ended.await.context("pgBackRest was cancelled")??;
        let may_miss = self.tool.args.iter().any(|arg| arg == "--ignore-missing");
        match status.code() {
            Some(0) => Ok(true),
            Some(1) if may_miss && said.is_empty() => Ok(false),
            _ if said.is_empty() => bail!("pgBackRest has failed ({status})"),
            code => bail!(Failed(code, failure::explain(&said, &self.secrets))),
        }
    }

    async fn attend(&self, child: &mut Child, sink: Sink<'_>) -> Result<(ExitStatus, String)> {
        let pid = child.id().and_then(|id| i32::try_from(id).ok());
        let pipes = (child.stdout.take(), child.stderr.take());
        let (Some(pid), (Some(stdout), Some(stderr))) = (pid, pipes) else {
            bail!("pgBackRest has no pipes");
        };
        let (mut stdout, mut piece) = (BufReader::new(stdout), Vec::new());
        let ending = async move {
            let (mut stderr, mut said) = (stderr.take(ERROR_BYTES), Vec::new());
            stderr.read_to_end(&mut said).await?;
            tokio::io::copy(&mut stderr.into_inner(), &mut tokio::io::sink()).await?;
            io::Result::Ok((
                child.wait().await?,
                failure::after_option_warnings(&String::from_utf8_lossy(&said)).to_owned(),
            ))
        };
        tokio::pin!(ending);
        let mut samples = tokio::time::interval_at(Instant::now() + SAMPLE, SAMPLE);
        let (mut active, mut moved) = (Instant::now(), 0);
        let (mut is_open, mut ended) = (true, None);
        let is_log = self
            .tool
            .args
            .iter()
            .any(|arg| arg == "--log-level-console=detail");
        loop {
            if let Some(ended) = ended.take_if(|_| !is_open) {
                return Ok(ended);
            }
            // `read_until` keeps what it has read in `piece` when another branch wins.
            tokio::select! {
                read = stdout.read_until(self.separator, &mut piece), if is_open => {
                    is_open = read? > 0;
                    let text = String::from_utf8_lossy(&piece);
                    sink(if is_log { &text } else { failure::after_option_warnings(&text) });
                    piece.clear();
                    active = Instant::now();
                }
                result = &mut ending, if ended.is_none() => ended = Some(result?),
                _ = samples.tick() => {
                    let before = std::mem::replace(&mut moved, bytes_moved(pid));
                    if self.is_busy.swap(false, Ordering::Relaxed) || moved.saturating_sub(before) >= WORK_BYTES {
                        active = Instant::now();
                    }
                    if active.elapsed() >= self.stall_limit {
                        let limit = proto::time::human(self.stall_limit);
                        bail!("pgBackRest has made no progress for {limit}, and was stopped");
                    }
                }
            }
        }
    }
}

/// What a program and its workers have read and written so far.
fn bytes_moved(pid: i32) -> i64 {
    let workers = children::of(pid).into_iter().map(|worker| worker.pid);
    let counters = |pid| [children::io(pid, "rchar:"), children::io(pid, "wchar:")];
    workers.chain([pid]).flat_map(counters).flatten().sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Call {
        Call::new(Tool::new("/bin/sh", ["-c", script]), &["--ignore-missing"])
    }

    #[tokio::test]
    async fn only_a_silent_status_of_one_means_that_a_file_is_missing() {
        let cancel = CancellationToken::new();
        let text = async |script| shell(script).text(&cancel).await.ok();
        assert_eq!(text("printf 'a\\nb'").await, Some(Some("a\nb".into())));
        assert_eq!(text("exit 1").await, Some(None));
        assert_eq!(text("echo 'ERROR: no' >&2; exit 1").await, None);
        assert_eq!(text("exit 39").await, None);
    }

    #[tokio::test]
    async fn a_program_without_progress_is_stopped() {
        let call = Call {
            stall_limit: Duration::from_secs(1),
            ..shell("exec >&- 2>&-; sleep 600")
        };
        let error = call.text(&CancellationToken::new()).await;
        let error = error.expect_err("it stalls").to_string();
        assert!(error.contains("no progress"), "{error}");
    }
}
