//! The mode for recoveries: repeats the command after an error or a silence, and finally aborts the recovery.
//!
//! The worst case: a recovery fails [`LIMIT`] after its archive did, even if the error is a wrong key, and a file that
//! takes longer than three quarters of that time never arrives. [`LIMIT_VARIABLE`] changes the limit.

use super::answer::Answer;
use super::attempt::Attempt;
use super::{ABORT, Args, MISSING};
use crate::postgres::conf::limited::quoted;
use crate::postgres::shared::tool;
use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long one file is requested. pgBackRest repeats a 503 for up to three minutes before it reports it.
const LIMIT: Duration = Duration::from_secs(300);

/// Replaces [`LIMIT`], in seconds.
const LIMIT_VARIABLE: &str = "GARDEN_FETCH_WAL_SECONDS";

/// The first and the longest pause between two attempts.
const PAUSES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(10));

/// How many characters of the command's output go into a message.
const MESSAGE_LIMIT: usize = 600;

/// The file in the work directory that has the last error.
const FAILURE_FILE: &str = "fetch-wal.failure";

/// The `restore_command` that runs `command` patiently. `work` is an existing private directory, as an absolute path.
/// The result must still be escaped for a configuration file.
pub fn patient(command: &str, work: &Path) -> String {
    let word = |path: &Path| quoted(&path.to_string_lossy().replace('%', "%%"));
    format!(
        "exec {} fetch-wal --patient {} -- %f {} \"%p\"",
        word(&garden_guardian::this_program()),
        word(work),
        quoted(command)
    )
}

/// The archive's error, without secrets, while a file is requested again and after the recovery was aborted. Does
/// blocking I/O.
pub fn failure(work: &Path) -> Option<String> {
    fs::read_to_string(work.join(FAILURE_FILE)).ok()
}

fn limit() -> io::Result<Duration> {
    let Some(text) = std::env::var_os(LIMIT_VARIABLE) else {
        return Ok(LIMIT);
    };
    let seconds = text.to_str().and_then(|text| text.parse::<u32>().ok());
    let seconds = seconds.filter(|seconds| *seconds > 0).ok_or_else(|| {
        io::Error::other(format!(
            "{LIMIT_VARIABLE} must be a positive number of seconds"
        ))
    })?;
    Ok(Duration::from_secs(seconds.into()))
}

/// Returns the exit status for PostgreSQL.
pub(super) async fn fetch(args: &Args, work: &Path) -> io::Result<u8> {
    let status = async { repeat(args, work, limit()?).await }.await;
    status.inspect_err(|error| note(work, &format!("cannot run restore_command: {error}")))
}

async fn repeat(args: &Args, work: &Path, limit: Duration) -> io::Result<u8> {
    let deadline = Instant::now() + limit;
    // A new connection may cure a silence. Later attempts get the time that a program needs to give its own message.
    let (mut allowed, mut pause, mut said) = (limit / 4, PAUSES.0, None);
    loop {
        let ended = timeout(allowed, once(args)).await.ok().transpose()?;
        let answer = ended.as_ref().map_or(Answer::Error, |(answer, _)| *answer);
        if let Answer::Found | Answer::Missing = answer {
            remove(&work.join(FAILURE_FILE))?;
            return Ok(if answer == Answer::Found { 0 } else { MISSING });
        }
        said = ended.map(|(_, message)| message).or(said);
        let why = said.as_deref().unwrap_or("the archive does not respond");
        let text = format!("restore_command cannot fetch {}: {why}", args.name);
        note(work, &text);
        eprintln!("fetch-wal: {text}");
        if answer == Answer::Unusable || Instant::now() + pause >= deadline {
            return Ok(ABORT);
        }
        sleep(pause).await;
        pause = (pause * 2).min(PAUSES.1);
        allowed = deadline.saturating_duration_since(Instant::now());
        // Some programs refuse to replace the part that they have written.
        args.destination.as_deref().map_or(Ok(()), remove)?;
    }
}

/// Runs the command, and returns its answer and its message.
async fn once(args: &Args) -> io::Result<(Answer, String)> {
    let mut attempt = Attempt::start(args)?;
    let (answer, status) = attempt.end(args).await?;
    let message = message(&tool::without_secrets_of(&args.command, &attempt.output()));
    Ok((answer, format!("{message} ({status})")))
}

/// The output in one line, from its first error on. pgBackRest has the cause in a warning before its error, and
/// follows it with the request's headers.
fn message(output: &str) -> String {
    let is_error = |line: &str| line.contains("ERROR") || line.contains("Error]");
    let first = output.lines().position(is_error);
    let lines = output.lines().skip(first.unwrap_or(0)).map(str::trim);
    let lines = lines.take_while(|line| !line.starts_with("*** "));
    let lines: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
    match lines.is_empty() {
        true => "the command failed without a message".into(),
        false => lines.join(" | ").chars().take(MESSAGE_LIMIT).collect(),
    }
}

fn note(work: &Path, text: &str) {
    // On a full disk, the server's log may still get the message.
    let _ = fs::write(work.join(FAILURE_FILE), text);
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a script, in which `$W` is the work directory. Returns the status and the failure.
    async fn outcome(script: &str, seconds: u64) -> (u8, Option<String>) {
        let work = tempfile::tempdir().expect("a directory");
        let args = Args {
            patient: Some(work.path().into()),
            agent: None,
            name: "00000002.history".into(),
            destination: Some(work.path().join("file")),
            command: format!("W={}; {script}", work.path().display()),
        };
        let status = repeat(&args, work.path(), Duration::from_secs(seconds)).await;
        (status.expect("runs"), failure(work.path()))
    }

    #[tokio::test]
    async fn an_error_that_passes_is_repeated_without_its_partial_file() {
        let script = "test -e $W/file && exit 127; test -e $W/again && exit 0; touch $W/again $W/file; exit 39";
        assert_eq!(outcome(script, 60).await, (0, None));
    }

    #[tokio::test]
    async fn a_missing_file_is_reported() {
        let script = "cp $W/00000002.history $W/file";
        assert_eq!(outcome(script, 60).await, (MISSING, None));
    }

    #[tokio::test]
    async fn a_lasting_error_aborts_with_the_archives_message_and_no_secret() {
        let script = "KEY=s3cr3t; echo \"ERROR: [039]: 429 for $KEY\"; exit 39";
        let message = "restore_command cannot fetch 00000002.history: ERROR: [039]: 429 for *** (exit status: 39)";
        assert_eq!(outcome(script, 4).await, (ABORT, Some(message.into())));
    }

    #[test]
    fn pgbackrests_cause_is_taken_from_its_warning() {
        let cause = "WARN: repo1: [ProtocolError] HTTP request failed with 429:";
        let output =
            format!("INFO: begin\n{cause}\n  *** Path/Query ***:\nERROR: [103]: no repository");
        assert_eq!(message(&output), cause);
    }

    #[tokio::test]
    async fn a_lasting_silence_aborts() {
        let (status, failure) = outcome("sleep 600", 1).await;
        assert_eq!(status, ABORT);
        assert!(failure.is_some_and(|text| text.ends_with("does not respond")));
    }
}
