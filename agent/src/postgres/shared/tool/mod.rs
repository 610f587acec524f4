//! Runs external programs: `initdb`, `pg_basebackup`, `pg_rewind`, and the operator's scripts.
//!
//! Each program has its own process group, so that it can be killed with its children. Its output is captured up to a
//! limit, and the agent's own variables are removed from its environment ([`env::child_env`]).

mod configured;
mod output;

pub(crate) use configured::without_secrets;

use crate::postgres::context::progress::Meter;
use garden_config::env;
use garden_config::secret::Secret;
use output::{Teller, masked, secrets_in};
use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{Child, Command};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Bytes of each output stream that are kept. The end is kept, since that is where a program says why
/// it failed; `pg_controldata` and `postgres --describe-config` fit whole.
pub const OUTPUT_LIMIT: usize = 1 << 20;

/// How long output is still read after the program has exited. A background process of a script may keep the pipes open
/// indefinitely.
const DRAIN: Duration = Duration::from_millis(200);

/// How long to wait for a killed program, which cannot exit while its disk hangs.
const KILL_LIMIT: Duration = Duration::from_secs(2);

/// How many characters from the end of the output go into an error message.
const LAST_WORDS: usize = 1000;

/// A program to run.
#[derive(Clone, Debug, Default)]
pub struct Tool {
    /// Path, or a name to be looked up in `PATH`.
    pub program: OsString,
    /// The program's arguments.
    pub args: Vec<OsString>,
    /// Added to [`env::child_env`].
    pub env: Vec<(OsString, OsString)>,
    /// The timeout after which the program is killed. `None` if the duration depends on the amount of data; such a
    /// program can still be cancelled.
    pub limit: Option<Duration>,
    /// The working directory; by default the agent's.
    pub cwd: Option<PathBuf>,
    /// Kill the program when the agent dies ([`Tool::dies_with_us`]).
    pub dies_with_us: bool,
    /// Log the program's output line by line ([`Tool::told`]).
    pub told: bool,
    /// Log the progress lines, too ([`Tool::told_on_request`]).
    pub progress_told: bool,
    /// Receives the program's progress lines ([`Tool::measured`]).
    pub meter: Option<Meter>,
    /// Passwords to mask in the program's output.
    pub hidden: Vec<Secret>,
}

impl Tool {
    /// A program with its arguments and nothing else.
    pub fn new<A: Into<OsString>>(
        program: impl Into<OsString>,
        args: impl IntoIterator<Item = A>,
    ) -> Self {
        Self {
            program: program.into(),
            args: args.into_iter().map(Into::into).collect(),
            ..Self::default()
        }
    }

    /// Builds a tool from a program name followed by its arguments; `None` if `words` is empty.
    pub fn from_words(words: &[String]) -> Option<Self> {
        let (program, args) = words.split_first()?;
        Some(Self::new(program, args))
    }

    /// Adds an argument.
    #[must_use]
    pub fn arg(mut self, arg: impl Into<OsString>) -> Self {
        self.args.push(arg.into());
        self
    }

    /// Adds an environment variable.
    #[must_use]
    pub fn env(mut self, name: impl Into<OsString>, value: impl Into<OsString>) -> Self {
        self.env.push((name.into(), value.into()));
        self
    }

    /// Adds several environment variables.
    #[must_use]
    pub fn envs(mut self, env: impl IntoIterator<Item = (OsString, OsString)>) -> Self {
        self.env.extend(env);
        self
    }

    /// Logs the program's output line by line, so that an operator can follow a long restore.
    #[must_use]
    pub fn told(mut self) -> Self {
        self.told = true;
        self
    }

    /// Logs all output as it comes, including the progress lines, if the owner's `options` for the program ask for them.
    #[must_use]
    pub fn told_on_request(mut self, options: &[String]) -> Self {
        self.progress_told = options.iter().any(|option| option == "--progress");
        self.told |= self.progress_told;
        self
    }

    /// Gives the progress lines on its standard error to `meter`, instead of the log and the [`Output`].
    #[must_use]
    pub fn measured(mut self, meter: &Meter) -> Self {
        self.meter = Some(meter.clone());
        self
    }

    /// Masks in the output the secrets of `command`, which the program runs as a child. Secrets in the program's own
    /// arguments are always masked.
    #[must_use]
    pub fn hiding(mut self, command: &str) -> Self {
        self.hidden.extend(secrets_in(command));
        self
    }

    /// Sets the timeout.
    #[must_use]
    pub fn limit(mut self, limit: Duration) -> Self {
        self.limit = Some(limit);
        self
    }

    /// Makes the kernel kill the program when the agent dies, so that it cannot still be changing the data directory
    /// when a new agent starts.
    #[must_use]
    pub fn dies_with_us(mut self) -> Self {
        self.dies_with_us = true;
        self
    }

    /// The program's file name, for messages.
    pub fn name(&self) -> String {
        let path = std::path::Path::new(&self.program);
        path.file_name()
            .unwrap_or(&self.program)
            .to_string_lossy()
            .into_owned()
    }

    /// The command: own process group, empty input, clean environment.
    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.args(&self.args).env_clear().envs(env::child_env());
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        command.stdin(Stdio::null()).process_group(0);
        if let Some(cwd) = &self.cwd {
            command.current_dir(cwd);
        }
        if self.dies_with_us {
            // The signal comes when the *thread* that started the child ends; the workers of the
            // runtime live as long as the agent.
            // SAFETY: prctl(2) is async-signal-safe, and nothing else is done between fork and exec.
            unsafe {
                command.pre_exec(|| {
                    nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL)
                        .map_err(io::Error::from)
                });
            }
        }
        command
    }
}

/// The exit status and the output of a program.
#[derive(Clone, Debug)]
pub struct Output {
    /// The exit status.
    pub status: ExitStatus,
    /// The end of its standard output, at most about twice [`OUTPUT_LIMIT`] bytes.
    pub stdout: Vec<u8>,
    /// The end of its standard error, at most about twice [`OUTPUT_LIMIT`] bytes.
    pub stderr: Vec<u8>,
    /// How long the program ran.
    pub took: Duration,
    hidden: Vec<Secret>,
}

impl Output {
    /// Standard output as text.
    #[cfg(test)]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    /// The end of standard error, or of standard output if standard error is empty, as one line with secrets masked.
    pub fn last_words(&self) -> String {
        let said = if self.stderr.trim_ascii().is_empty() {
            &self.stdout
        } else {
            &self.stderr
        };
        let text = masked(&String::from_utf8_lossy(said), &self.hidden);
        let text = text.trim();
        let skip = text.chars().count().saturating_sub(LAST_WORDS);
        let tail: String = text.chars().skip(skip).collect();
        // pgBackRest prints its error before a long stack trace, or to standard output.
        let both = [&self.stderr[..], b"\n", &self.stdout].concat();
        let both = masked(&String::from_utf8_lossy(&both), &self.hidden);
        let error = both.lines().find(|line| line.contains("ERROR: ["));
        error
            .filter(|line| !tail.contains(line.trim()))
            .into_iter()
            .chain(tail.lines())
            .map(str::trim)
            .filter(|l| !l.is_empty())
            .collect::<Vec<_>>()
            .join(" | ")
    }
}

/// Why a program failed.
#[derive(Debug, thiserror::Error)]
pub enum ToolError {
    /// The program could not be started.
    #[error("could not start {program}")]
    Start {
        /// The program's name.
        program: String,
        /// The underlying error.
        source: io::Error,
    },
    /// Waiting for the program failed.
    #[error("could not wait for {program}")]
    Wait {
        /// The program's name.
        program: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The program timed out, and its process group was killed.
    #[error("{program} did not finish within {} and was killed", proto::time::human(*.limit))]
    TimedOut {
        /// The program's name.
        program: String,
        /// The timeout.
        limit: Duration,
    },
    /// The job was cancelled, and the program's process group was killed.
    #[error("{program} was cancelled")]
    Cancelled {
        /// The program's name.
        program: String,
    },
    /// The program exited unsuccessfully.
    #[error("{program} failed ({status}): {said}")]
    Failed {
        /// The program's name.
        program: String,
        /// The exit status.
        status: ExitStatus,
        /// The end of the program's output.
        said: String,
    },
}

/// `output` with the secrets in `command` masked.
pub(crate) fn without_secrets_of(command: &str, output: &str) -> String {
    masked(output, &secrets_in(command))
}

/// Runs a program until it exits. A nonzero exit status is not an error. Dropping the future kills the process group.
pub async fn run(tool: Tool) -> Result<Output, ToolError> {
    run_or_kill(tool, &CancellationToken::new()).await
}

/// Like [`run`], but kills the process group when `kill` fires, and still returns the program's output.
pub async fn run_or_kill(tool: Tool, kill: &CancellationToken) -> Result<Output, ToolError> {
    let args = tool.args.join(std::ffi::OsStr::new(" "));
    let tool = tool.hiding(&args.to_string_lossy());
    let program = tool.name();
    let started = Instant::now();
    let mut command = tool.command();
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.spawn().map_err(|source| ToolError::Start {
        program: program.clone(),
        source,
    })?;
    let mut group = Group(Some(child));
    let teller = tool.told.then(|| Teller {
        program: program.clone(),
        hidden: tool.hidden.clone(),
        with_progress: tool.progress_told,
    });
    let work = group.capture(teller.as_ref(), tool.meter.as_ref(), kill);
    let ended = match tool.limit {
        None => Ok(work.await),
        Some(limit) => tokio::time::timeout(limit, work).await.map_err(|_| limit),
    };
    match ended {
        Ok(Ok((status, stdout, stderr))) => {
            group.0 = None;
            Ok(Output {
                status,
                stdout,
                stderr,
                took: started.elapsed(),
                hidden: tool.hidden,
            })
        }
        Ok(Err(source)) => Err(ToolError::Wait { program, source }),
        Err(limit) => Err(ToolError::TimedOut { program, limit }),
    }
}

/// [`run`], ended early when `cancel` fires.
pub async fn run_until(tool: Tool, cancel: &CancellationToken) -> Result<Output, ToolError> {
    let program = tool.name();
    cancel
        .run_until_cancelled(run(tool))
        .await
        .unwrap_or(Err(ToolError::Cancelled { program }))
}

/// [`run_until`], with a failing exit status as an error.
pub async fn succeed(tool: Tool, cancel: &CancellationToken) -> Result<Output, ToolError> {
    let program = tool.name();
    let output = run_until(tool, cancel).await?;
    if output.status.success() {
        return Ok(output);
    }
    Err(ToolError::Failed {
        program,
        status: output.status,
        said: output.last_words(),
    })
}

/// A child and its process group, killed together unless the child was awaited.
struct Group(Option<Child>);

impl Group {
    /// Reads both streams and waits for the end.
    async fn capture(
        &mut self,
        teller: Option<&Teller>,
        meter: Option<&Meter>,
        kill: &CancellationToken,
    ) -> io::Result<(ExitStatus, Vec<u8>, Vec<u8>)> {
        let Some(child) = self.0.as_mut() else {
            return Err(io::Error::other("the child is gone"));
        };
        let (mut stdout, mut stderr) = (child.stdout.take(), child.stderr.take());
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let status = {
            let reading = async {
                tokio::join!(
                    tail(&mut stdout, &mut out, teller, None),
                    tail(&mut stderr, &mut err, teller, meter)
                )
            };
            tokio::pin!(reading);
            // All branches are cancel safe: what was read is in `out` and `err` already.
            let early = tokio::select! {
                status = child.wait() => Some(status?),
                _ = &mut reading => None,
                () = kill.cancelled() => {
                    kill_group(child);
                    let ended = async { tokio::join!(child.wait(), &mut reading).0 };
                    tokio::time::timeout(KILL_LIMIT, ended).await??;
                    None
                }
            };
            match early {
                Some(status) => {
                    let _ = tokio::time::timeout(DRAIN, &mut reading).await;
                    status
                }
                None => child.wait().await?,
            }
        };
        Ok((status, out, err))
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(mut child) = self.0.take() {
            kill_group(&child);
            // The process group has been killed. tokio reaps the child in the background.
            let _ = child.start_kill();
        }
    }
}

/// Kills the process group of `child`. The child has not been reaped yet, so its PID cannot have been reused.
pub(crate) fn kill_group(child: &Child) {
    let Some(pid) = child.id().and_then(|id| i32::try_from(id).ok()) else {
        return;
    };
    let _ = nix::sys::signal::killpg(nix::unistd::Pid::from_raw(pid), nix::sys::signal::SIGKILL);
}

/// Reads a stream to its end and keeps at least the last [`OUTPUT_LIMIT`] bytes.
async fn tail<R: AsyncRead + Unpin>(
    stream: &mut Option<R>,
    kept: &mut Vec<u8>,
    teller: Option<&Teller>,
    meter: Option<&Meter>,
) {
    let Some(stream) = stream else { return };
    let (mut chunk, mut open, mut unsifted) = (vec![0_u8; 8192], Vec::new(), Vec::new());
    while let Ok(n) = stream.read(&mut chunk).await {
        if n == 0 {
            kept.append(&mut unsifted);
            return;
        }
        let read = chunk.get(..n).unwrap_or_default();
        let sifted = meter.map(|meter| {
            unsifted.extend_from_slice(read);
            meter.sift(&mut unsifted)
        });
        let others = sifted.as_deref().unwrap_or(read);
        kept.extend_from_slice(others);
        if let Some(teller) = teller {
            open.extend_from_slice(if teller.with_progress { read } else { others });
            teller.tell(&mut open);
        }
        if kept.len() > 2 * OUTPUT_LIMIT {
            kept.drain(..kept.len() - OUTPUT_LIMIT);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sh(script: &str) -> Tool {
        Tool::new("/bin/sh", ["-c", script])
    }

    #[tokio::test]
    async fn output_and_status_are_reported() {
        let output = run(sh("echo out; echo bad >&2; exit 3"))
            .await
            .expect("runs");
        assert_eq!(output.status.code(), Some(3));
        assert_eq!(output.text(), "out\n");
        assert_eq!(output.last_words(), "bad");
    }

    #[tokio::test]
    async fn at_the_limit_the_whole_group_is_killed() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let dir = temp.path().join("pid");
        let script = format!("sleep 60 & echo $! > {}; wait", dir.display());
        let err = run(sh(&script).limit(Duration::from_millis(300)))
            .await
            .expect_err("too slow");
        assert!(matches!(err, ToolError::TimedOut { .. }), "{err}");
        let pid: i32 = std::fs::read_to_string(&dir)
            .expect("pid file")
            .trim()
            .parse()
            .expect("a pid");
        for _ in 0..100 {
            let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
            if stat.is_empty() || stat.contains(") Z ") {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("the grandchild survived");
    }

    #[tokio::test]
    async fn a_background_process_that_keeps_the_pipe_is_not_waited_for() {
        // The second line would be in the output if the pipe were read to its end.
        let script = "(sleep 30; echo late) & echo done";
        let output = run(sh(script)).await.expect("runs");
        assert_eq!(output.text(), "done\n");
    }

    #[tokio::test]
    async fn cancelling_ends_the_program() {
        let cancel = CancellationToken::new();
        let ended = tokio::join!(run_until(sh("sleep 60"), &cancel), async {
            tokio::time::sleep(Duration::from_millis(50)).await;
            cancel.cancel();
        });
        assert!(matches!(ended.0, Err(ToolError::Cancelled { .. })));
    }

    #[tokio::test]
    async fn only_the_end_of_long_output_is_kept() {
        let output = run(sh("head -c 5000000 /dev/zero | tr '\\0' x; echo end"))
            .await
            .expect("runs");
        assert!(output.stdout.len() <= 2 * OUTPUT_LIMIT + 8192);
        assert!(output.text().ends_with("end\n"));
    }
}
