//! Monitors WAL archiving. Files that cannot be archived accumulate until the disk is full.

use super::probe::SQL_LIMIT;
use super::server_log;
use crate::alarm::Alarm;
use crate::clock;
use crate::log::Pauses;
use crate::postgres::context::PgContext;
use crate::postgres::shared::Shared;
use crate::postgres::tool::without_secrets_of;
use garden_client::disk;
use garden_config::layout::{ARCHIVE_ERROR_FILE, beside};
use proto::core::reason::{Cause, with_advice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio_postgres::Client;
use tokio_util::sync::CancellationToken;

/// The interval between two checks.
const EVERY: Duration = Duration::from_secs(5);

/// A file that has waited this long indicates a problem, because the archiver starts at once and retries after a
/// second.
const PATIENCE: Duration = Duration::from_secs(15);

/// The first interval between two warnings. It doubles each time.
const TELL: Duration = Duration::from_secs(300);

/// The WAL files that are waiting to be archived.
#[derive(Debug, PartialEq, Eq)]
struct Backlog {
    count: usize,
    /// The oldest waiting file.
    first: String,
    /// How long the oldest file has waited.
    age: Duration,
}

/// Checks archiving periodically until the agent stops monitoring PostgreSQL.
pub(crate) async fn watch(shared: Arc<Shared>, stop: CancellationToken) {
    let (mut told, archiving) = (Pauses::default(), &shared.ctx.archiving);
    let looks = async {
        let mut alarm = Alarm::default();
        loop {
            alarm.sleep(EVERY).await;
            let trouble = look(&shared).await;
            if let Some(text) = &trouble
                && told.problem(text, clock::now(), TELL)
            {
                tracing::warn!(
                    "{}",
                    with_advice(text, Some(Cause::ArchiveBacklog.advice()))
                );
            }
            if trouble.is_none() && !told.is_empty() {
                tracing::info!("the WAL archiving problem is no longer detected");
                told.clear();
            }
            archiving.note(trouble);
        }
    };
    stop.run_until_cancelled(looks).await;
}

async fn look(shared: &Shared) -> Option<String> {
    let dir = shared.ctx.data_dir();
    let backlog = disk::on_disk(move || backlog(&dir)).await?;
    let oldest = backlog.as_ref().map(|backlog| backlog.first.as_str());
    (shared.ctx.archiving.state().queue).observe(oldest, clock::now());
    let backlog = backlog?;
    if backlog.age < PATIENCE {
        return None;
    }
    // Without a monitoring session, PostgreSQL is down or has a problem that is reported elsewhere.
    let client = shared.ctx.kept.session()?;
    let asked = tokio::time::timeout(SQL_LIMIT, why(&client)).await;
    let why = asked.ok()?.ok()??;
    let Backlog { count, first, age } = backlog;
    let wait = match count {
        1 => String::from("one WAL file waits"),
        count => format!("{count} WAL files wait"),
    };
    let seconds = age.as_secs();
    Some(format!(
        "{why}: {wait} to be archived, {first} for {seconds} s"
    ))
}

/// What the `archive_command` has said about the file that it cannot archive, with secrets masked.
pub(crate) async fn last_error(data_dir: PathBuf) -> Option<String> {
    let read = move || {
        let waiting = backlog(&data_dir)?;
        let logged = || {
            said_in(&server_log::tail(
                &data_dir,
                SystemTime::now() - waiting.age,
            )?)
        };
        refusal(&data_dir).or_else(logged)
    };
    disk::on_disk(read).await?
}

/// Why our own `archive-push` has not stored a file that still waits. Does blocking I/O.
fn refusal(data_dir: &Path) -> Option<String> {
    let note = disk::read_small(&beside(data_dir, ARCHIVE_ERROR_FILE)).ok()??;
    let note = String::from_utf8_lossy(&note);
    let (name, error) = note.split_once('\n')?;
    let waits = data_dir
        .join(format!("pg_wal/archive_status/{name}.ready"))
        .exists();
    waits.then(|| error.to_owned())
}

/// The last failure in PostgreSQL's log. The command's own line comes just before it, and has no severity.
fn said_in(log: &str) -> Option<String> {
    let (before, after) = log.rsplit_once("archive command failed with ")?;
    let (status, rest) = after.split_once('\n')?;
    // Without the command, its secrets could not be masked.
    let (_, command) = rest
        .lines()
        .next()?
        .split_once("The failed archive command was: ")?;
    let own = before
        .lines()
        .rev()
        .nth(1)
        .filter(|line| !line.contains(":  ") && !line.starts_with('\t'));
    let said = own.map_or_else(
        || status.to_owned(),
        |line| format!("{} ({status})", line.trim()),
    );
    Some(without_secrets_of(command, &said))
}

/// How many files a shutdown would wait for. It does not wait for an archiver that fails.
pub(crate) async fn awaited_files(ctx: &PgContext) -> Option<usize> {
    const WORKS: &str = "SELECT FROM pg_catalog.pg_stat_archiver \
        WHERE COALESCE(last_failed_time < COALESCE(last_archived_time, '-infinity'), true) \
        AND pg_catalog.concat(pg_catalog.current_setting('archive_command'), pg_catalog.current_setting('archive_library', true)) \
            NOT IN ('', '(disabled)')";
    let dir = ctx.data_dir();
    let Some(backlog) = disk::on_disk(move || backlog(&dir)).await? else {
        return Some(0);
    };
    let client = ctx.kept.session()?;
    let works = tokio::time::timeout(SQL_LIMIT, client.query_opt(WORKS, &[])).await;
    Some(works.ok()?.ok()?.map_or(0, |_| backlog.count))
}

/// Reads `archive_status`. Does blocking I/O.
fn backlog(data_dir: &Path) -> Option<Backlog> {
    let entries = std::fs::read_dir(data_dir.join("pg_wal/archive_status")).ok()?;
    let (mut count, mut first) = (0, None);
    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(name) = name.strip_suffix(".ready") else {
            continue;
        };
        let since = entry.metadata().and_then(|meta| meta.modified());
        let since = since.unwrap_or_else(|_| SystemTime::now());
        count += 1;
        if first.as_ref().is_none_or(|(oldest, _)| since < *oldest) {
            first = Some((since, name.to_owned()));
        }
    }
    let (since, first) = first?;
    let age = since.elapsed().unwrap_or_default();
    Some(Backlog { count, first, age })
}

/// Why archiving is stuck, according to the settings and `pg_stat_archiver`. `None` if this server does not archive.
async fn why(client: &Client) -> Result<Option<String>, tokio_postgres::Error> {
    const QUERY: &str = "SELECT pg_catalog.current_setting('archive_command'), \
        COALESCE(pg_catalog.current_setting('archive_library', true), ''), \
        COALESCE(last_failed_time > COALESCE(last_archived_time, '-infinity'), false) \
        FROM pg_catalog.pg_stat_archiver \
        WHERE pg_catalog.current_setting('archive_mode') = 'always' \
        OR pg_catalog.current_setting('archive_mode') = 'on' AND NOT pg_catalog.pg_is_in_recovery()";
    let Some(row) = client.query_opt(QUERY, &[]).await? else {
        return Ok(None);
    };
    let (command, library): (String, String) = (row.try_get(0)?, row.try_get(1)?);
    let fails: bool = row.try_get(2)?;
    let name = if library.is_empty() {
        "archive_command"
    } else {
        "archive_library"
    };
    Ok(Some(match fails {
        _ if command.is_empty() && library.is_empty() => {
            String::from("archive_mode is on and archive_command is empty")
        }
        true => format!("{name} fails"),
        false => format!("{name} hangs"),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_of_a_failing_command_are_found_without_its_secrets() {
        let failure = "12:00 [7] LOG:  archive command failed with exit code 1\n\
            12:00 [7] DETAIL:  The failed archive command was: PASSWORD=swordfish push pg_wal/1\n";
        let said = said_in(&format!("push: swordfish is refused\n{failure}")).expect("found");
        assert!(
            said.ends_with(" is refused (exit code 1)") && !said.contains("swordfish"),
            "{said}"
        );
        let mute = said_in(&format!(
            "12:00 [9] STATEMENT:  SELECT 'private'\n{failure}"
        ));
        assert_eq!(mute.as_deref(), Some("exit code 1"));
        assert_eq!(said_in("12:00 [7] LOG:  checkpoint complete\n"), None);
    }

    #[test]
    fn the_archive_backlog_names_its_oldest_file() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let dir = temp.path().to_path_buf();
        let status = dir.join("pg_wal/archive_status");
        std::fs::create_dir_all(&status).expect("make");
        assert_eq!(backlog(&dir), None);
        for (name, age) in [("3.ready", 5), ("2.ready", 50), ("1.done", 500)] {
            let file = std::fs::File::create(status.join(name)).expect("create");
            let then = SystemTime::now() - Duration::from_secs(age);
            file.set_modified(then).expect("set");
        }
        let found = backlog(&dir).expect("a backlog");
        assert_eq!((found.count, found.first.as_str()), (2, "2"));
        assert!(found.age >= Duration::from_secs(50));
    }
}
