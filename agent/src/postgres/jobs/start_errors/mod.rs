//! Finds out why PostgreSQL exited during startup. The agent can read a log file, but not the
//! standard error of the guardian (the postmaster's parent), which receives all messages before the
//! logging collector starts. `dry_run` and `timeline` reproduce those messages.

mod dry_run;
mod timeline;

use super::target_dir;
use crate::postgres::context::PgContext;
use crate::postgres::observe::{server_log, waits};
use garden_client::disk;
use garden_client::postgres::causes;
use garden_config::value::shell_words;
use proto::core::reason::{Cause, Diagnosis};
use proto::wal::Timeline;
use std::ffi::OsString;
use std::path::Path;
use std::time::SystemTime;

/// Why the server that `command` started at `began` has exited. `target` is its numeric `recovery_target_timeline`.
pub(crate) async fn of_start(
    ctx: &PgContext,
    command: &[OsString],
    target: Option<Timeline>,
    began: SystemTime,
) -> Diagnosis {
    let dir = ctx.data_dir();
    let logged = disk::on_disk(move || {
        let full = target_dir::full(&dir).map(|text| Diagnosis::new(Cause::DiskFull, text));
        full.or_else(|| fatal(&dir, began))
    });
    let restore = waits::command_in_force(ctx);
    let found = match logged.await {
        Some(None) => match dry_run::obstacle(ctx, command).await {
            None => disk::on_disk(move || missing(&restore?)).await.flatten(),
            found => found,
        },
        found => found.flatten(),
    };
    let found = match found {
        None => timeline::unreachable(ctx, target).await,
        Some(logged) if logged.text.starts_with("requested timeline") => {
            let cause = timeline::unreachable(ctx, target)
                .await
                .and_then(|own| own.cause);
            Some(Diagnosis { cause, ..logged })
        }
        found => found,
    };
    found.unwrap_or_else(|| Diagnosis {
        cause: None,
        text: String::from(
            "see the last FATAL line in PostgreSQL's log, which is above this line unless logging_collector is on",
        ),
    })
}

/// The last fatal message, if the server writes its log to a file (`logging_collector`).
fn fatal(data_dir: &Path, began: SystemTime) -> Option<Diagnosis> {
    last_fatal(&server_log::tail(data_dir, began)?)
}

fn last_fatal(log: &str) -> Option<Diagnosis> {
    let message = |line: &str| {
        let marks = ["FATAL:", "PANIC:"];
        let found = marks.iter().find_map(|mark| line.split_once(mark));
        found.map(|(_, text)| text.trim().to_owned())
    };
    // Skip messages such as "the database system is starting up", which only concern a client.
    let of_server = |text: &String| {
        !text.contains("database system is") && !text.starts_with("terminating connection")
    };
    // The file may also have earlier runs, and the collector may be killed before it has written this run's message.
    let this_run = log
        .lines()
        .rev()
        .take_while(|line| !line.contains("LOG:  starting PostgreSQL"));
    let text = this_run.filter_map(message).find(of_server)?;
    Some(match text.contains("from archive") {
        true => Diagnosis::new(Cause::RestoreFailed, text).after("restore_command failed"),
        false => Diagnosis {
            cause: causes::of_output(&text),
            text,
        },
    })
}

/// Checks whether the program of `restore_command` is missing, which aborts recovery. PostgreSQL treats an ordinary
/// failure as a file that is not in the archive.
fn missing(restore_command: &str) -> Option<Diagnosis> {
    let program = shell_words(restore_command)?.into_iter().next()?;
    let path = Path::new(&program);
    let gone = path.is_absolute() && !path.exists();
    let text = format!("restore_command failed: there is no program {program}");
    gone.then(|| Diagnosis::new(Cause::RestoreFailed, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_that_ended_the_server_is_found() {
        let log = "2026-01-01 LOG:  starting PostgreSQL 15.10\n\
            2026-01-01 FATAL:  could not restore file \"00000002.history\" from archive: command not found\n\
            2026-01-01 LOG:  startup process (PID 7) exited with exit code 1\n\
            2026-01-01 FATAL:  the database system is starting up\n";
        let told = last_fatal(log).expect("a message").text;
        assert!(
            told.starts_with("restore_command failed: could not restore file"),
            "{told}"
        );
        assert_eq!(last_fatal("LOG:  all is well"), None);
    }

    #[test]
    fn restore_command_is_blamed_only_if_its_program_is_missing() {
        let told = missing("/nowhere/fetch %f '%p'").expect("a reason").text;
        assert!(
            told.ends_with("there is no program /nowhere/fetch"),
            "{told}"
        );
        assert_eq!(missing("cp /archive/%f %p"), None);
        assert_eq!(missing("/bin/sh -c true"), None);
    }

    #[test]
    fn a_message_of_an_earlier_run_is_not_the_cause() {
        let log = "FATAL:  role \"app\" does not exist\nLOG:  starting PostgreSQL 15.10\n";
        assert_eq!(last_fatal(log), None);
    }
}
