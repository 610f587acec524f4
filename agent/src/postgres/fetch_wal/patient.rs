//! The mode for recoveries: repeats the command after an error or a silence, and finally aborts the recovery.
//!
//! The worst case: a recovery fails [`LIMIT`] after its archive did, even if the error is a wrong key, and a file that
//! takes longer than three quarters of that time never arrives. [`LIMIT_VARIABLE`] changes the limit.

use super::answer::{Answer, Reading, Reply};
use super::trial::{self, Source};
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

/// What precedes the name of a file in that error.
const CANNOT_FETCH: &str = "restore_command cannot fetch ";

/// The file in the work directory that names the last file that was fetched, once the archive has supplied one twice. A
/// command that moves its files never does.
const WITNESS_FILE: &str = "fetch-wal.witness";

/// The `restore_command` that runs `command` patiently. `work` is an existing private directory, as an absolute path.
/// The result must still be escaped for a configuration file.
pub fn patient(command: &str, work: &Path) -> String {
    let word = |path: &Path| quoted(&path.to_string_lossy().replace('%', "%%"));
    format!(
        "exec {} fetch-wal --patient {} -- %f {} \"%p\"",
        word(&garden_guardian::this_program()),
        word(work),
        quoted(&trial::template(command))
    )
}

/// The archive's error, without secrets, while a file is requested again and after the recovery was aborted. Does
/// blocking I/O.
pub fn failure(work: &Path) -> Option<String> {
    fs::read_to_string(work.join(FAILURE_FILE)).ok()
}

/// The name of the file that is requested again. Does blocking I/O.
pub fn failing(work: &Path) -> Option<String> {
    let text = failure(work)?;
    Some(
        text.strip_prefix(CANNOT_FETCH)?
            .split_once(':')?
            .0
            .to_owned(),
    )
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
    let source = Source::new(args.shell(), args.destination.clone().unwrap_or_default());
    // A new connection may cure a silence. Later attempts get the time that a program needs to give its own message.
    let (mut allowed, mut pause, mut said) = (limit / 4, PAUSES.0, None);
    loop {
        let ended = timeout(allowed, once(&source, args, work))
            .await
            .ok()
            .transpose()?;
        let answer = ended.as_ref().map_or(Answer::Error, |(answer, _)| *answer);
        if let Answer::Found | Answer::Missing = answer {
            remove(&work.join(FAILURE_FILE))?;
            // PostgreSQL takes success without a file for "no such file".
            let has_file = args.destination.as_deref().is_some_and(Path::exists);
            if answer == Answer::Found && has_file && !is_pgbackrest(args) {
                // Without a witness the recovery goes on, with the words alone.
                let _ = timeout(allowed, note_witness(&source, &args.name, work)).await;
            }
            return Ok(if answer == Answer::Found { 0 } else { MISSING });
        }
        said = ended.map(|(_, message)| message).or(said);
        let why = said.as_deref().unwrap_or("the archive does not respond");
        let text = format!("{CANNOT_FETCH}{}: {why}", args.name);
        note(work, &text);
        eprintln!("fetch-wal: {text}");
        if answer == Answer::Unusable || Instant::now() + pause >= deadline {
            return Ok(ABORT);
        }
        sleep(pause).await;
        pause = (pause * 2).min(PAUSES.1);
        allowed = deadline.saturating_duration_since(Instant::now());
    }
}

/// pgBackRest opens its repository before it reports a missing file, so that report needs no trial.
fn is_pgbackrest(args: &Args) -> bool {
    args.command.contains(" archive-get ")
}

async fn note_witness(source: &Source, name: &str, work: &Path) -> io::Result<()> {
    let file = work.join(WITNESS_FILE);
    if file.exists() || source.probe(name).await?.0 {
        fs::write(file, name)?;
    }
    Ok(())
}

/// The first segment of the backup that is being recovered. It is in the archive, unless the backup has brought it.
fn first_segment(data_dir: &Path) -> Option<String> {
    let label = fs::read_to_string(data_dir.join("backup_label")).ok()?;
    let (_, rest) = label.lines().next()?.split_once("(file ")?;
    let name = rest.strip_suffix(')')?;
    name.bytes()
        .all(|byte| byte.is_ascii_hexdigit())
        .then(|| name.to_owned())
}

/// Requests the file, and returns the answer and its message.
async fn once(source: &Source, args: &Args, work: &Path) -> io::Result<(Answer, String)> {
    let describe = |reply: &Reply| {
        let output = tool::without_secrets_of(&args.command, &reply.output);
        format!("{} ({})", message(&output), reply.status)
    };
    let (reading, reply) = source.fetch(&args.name).await?;
    let (name, mut said) = (args.name.as_str(), describe(&reply));
    let supplied = fs::read_to_string(work.join(WITNESS_FILE)).ok();
    let answer = match (reading, supplied.filter(|name| !name.is_empty())) {
        (Reading::Plain(Answer::Missing) | Reading::Unclear(_), Some(witness)) => {
            source.trial(name, &witness).await?.unwrap_or_else(|| {
                said += &format!("; {witness}, which it has supplied before, fails too");
                Answer::Error
            })
        }
        (Reading::Unclear(guess), None) => {
            let wal = args.destination.as_deref().and_then(Path::parent);
            match wal.zip(wal.and_then(Path::parent).and_then(first_segment)) {
                Some((wal, witness)) => {
                    source.keep(&witness, wal).await?;
                    source.trial(name, &witness).await?.unwrap_or(guess)
                }
                None => guess,
            }
        }
        (Reading::Plain(answer), _) => answer,
    };
    Ok((answer, said))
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

    const WANTED: &str = "00000002.history";
    const FIRST: &str = "000000010000000000000003";

    /// A data directory, which is also the work directory. Its archive `a` has the backup's first segment.
    fn recovery() -> tempfile::TempDir {
        let work = tempfile::tempdir().expect("a directory");
        for dir in ["a", "pg_wal"] {
            fs::create_dir(work.path().join(dir)).expect("made");
        }
        let label = format!("START WAL LOCATION: 0/3000028 (file {FIRST})\n");
        fs::write(work.path().join("backup_label"), label).expect("written");
        fs::write(work.path().join("a").join(FIRST), "WAL").expect("written");
        work
    }

    /// In the script, `$W` is the work directory.
    fn args(work: &Path, script: &str, name: &str) -> Args {
        Args {
            patient: Some(work.into()),
            agent: None,
            name: name.into(),
            destination: Some(work.join("pg_wal/file")),
            command: format!("W={}; {}", work.display(), trial::template(script)),
        }
    }

    async fn request(work: &Path, script: &str, name: &str, seconds: u64) -> u8 {
        let args = args(work, script, name);
        let status = repeat(&args, work, Duration::from_secs(seconds)).await;
        status.expect("runs")
    }

    /// Returns the status and the failure.
    async fn outcome(script: &str, seconds: u64) -> (u8, Option<String>) {
        let work = recovery();
        let status = request(work.path(), script, WANTED, seconds).await;
        (status, failure(work.path()))
    }

    /// The answer of one attempt.
    async fn answer(work: &Path, script: &str) -> Answer {
        let args = args(work, script, WANTED);
        let source = Source::new(args.shell(), work.join("pg_wal/file"));
        once(&source, &args, work).await.expect("runs").0
    }

    /// A command that runs `otherwise` for a file that the archive lacks.
    fn copy_or(otherwise: &str) -> String {
        format!("cp $W/a/%f %p 2>/dev/null || {{ {otherwise}; }}")
    }

    #[tokio::test]
    async fn a_missing_file_is_recognized_in_any_words_and_with_any_status() {
        for otherwise in [
            "echo \"$(date +%T.%N) FATAL [$$] %f gibt es nicht\"; exit 3",
            "echo 'Exception in thread main java.nio.file.NoSuchFileException: /a/%f'; exit 1",
            "echo 'An error occurred (404) when calling HeadObject: Not Found'; exit 1",
            r"printf '\\316\\304\\274\\376 %f'; exit 2",
            "exit 12",
        ] {
            let found = outcome(&copy_or(otherwise), 60).await;
            assert_eq!(found, (MISSING, None), "{otherwise}");
        }
    }

    #[tokio::test]
    async fn a_file_that_fails_unlike_a_missing_one_is_an_error_in_any_words() {
        for (wanted, others) in [
            (
                "echo %f: Zugriff verweigert; exit 1",
                "echo %f: nicht gefunden; exit 1",
            ),
            (
                r#"echo '{"key":"%f","code":403}'; exit 1"#,
                r#"echo '{"key":"%f","code":404}'; exit 1"#,
            ),
            ("exit 5", "exit 4"),
            (
                "echo second source: Connection refused; exit 1",
                "echo second source: Connection refused; exit 1",
            ),
        ] {
            let script = copy_or(&format!(
                "case %f in {WANTED}) {wanted};; *) {others};; esac"
            ));
            assert_eq!(
                answer(recovery().path(), &script).await,
                Answer::Error,
                "{wanted}"
            );
        }
    }

    #[tokio::test]
    async fn an_archive_that_has_vanished_has_not_ended() {
        for script in [
            "cp $W/a/%f %p".to_owned(),
            copy_or("exit 1"),
            copy_or("echo weg; exit 1"),
        ] {
            let work = recovery();
            let work = work.path();
            assert_eq!(request(work, &script, FIRST, 60).await, 0);
            assert_eq!(answer(work, &script).await, Answer::Missing, "{script}");
            fs::rename(work.join("a"), work.join("unmounted")).expect("renamed");
            assert_eq!(answer(work, &script).await, Answer::Error, "{script}");
        }
    }

    #[tokio::test]
    async fn an_outage_that_ends_during_the_trial_hides_no_file() {
        let (work, script) = (
            recovery(),
            "test -e $W/down && rm $W/down && exit 1; cp $W/a/%f %p",
        );
        let work = work.path();
        assert_eq!(request(work, script, FIRST, 60).await, 0);
        fs::write(work.join("a").join(WANTED), "history").expect("written");
        fs::write(work.join("down"), "").expect("written");
        assert_eq!(request(work, script, WANTED, 60).await, 0);
        assert_eq!(
            fs::read(work.join("pg_wal/file")).expect("read"),
            b"history"
        );
    }

    #[tokio::test]
    async fn success_without_a_file_makes_no_witness() {
        let (work, script) = (recovery(), copy_or("test %f = other"));
        for name in [FIRST, "other"] {
            assert_eq!(request(work.path(), &script, name, 60).await, 0);
        }
        assert_eq!(answer(work.path(), &script).await, Answer::Missing);
    }

    #[tokio::test]
    async fn a_command_that_moves_its_files_reaches_the_end() {
        let work = recovery();
        let script = "mv $W/a/%f %p 2>/dev/null || { echo weg; exit 1; }";
        assert_eq!(request(work.path(), script, WANTED, 60).await, MISSING);
        // PostgreSQL looks there next.
        assert!(work.path().join("pg_wal").join(FIRST).exists());

        let (work, script) = (recovery(), "mv $W/a/%f %p");
        let work = work.path();
        assert_eq!(request(work, script, WANTED, 60).await, MISSING);
        assert_eq!(request(work, script, FIRST, 60).await, 0);
        assert_eq!(fs::read(work.join("pg_wal/file")).expect("read"), b"WAL");
        assert_eq!(request(work, script, WANTED, 60).await, MISSING);
    }

    #[test]
    fn only_the_placeholders_for_the_file_are_left_to_the_wrapper() {
        let expected = format!("get {} {} %r 5%%f %%{0}", trial::FILE, trial::PATH);
        assert_eq!(trial::template("get %f %p %r 5%%f %%%f"), expected);
    }

    #[tokio::test]
    async fn an_error_that_passes_is_repeated_without_its_partial_file() {
        let script = "test -e %p && exit 127; test -e $W/again && exit 0; touch $W/again %p; echo 'ERROR: [039]: 503'; exit 39";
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
