//! What a rewind, a reinitialization and an automatic clone share: the checks for what would stop them halfway, and
//! keeping what belongs to the member ([`pgdata::kept`], [`pgdata::places`]).

use crate::postgres::connect::remote_sql::{RemoteSql, literal};
use crate::postgres::pgdata::{self, kept, own_files, places};
use crate::postgres::shared::{JobCx, JobError};
use garden_config::PostgresConfig;
use proto::core::seen::{Failure, Upstream};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio_postgres::error::SqlState;

/// Timeout of a query on the source. A database may have a million files.
const SOURCE_LIMIT: Duration = Duration::from_secs(60);

/// Opens each file that is not in `NAMES` or below such a directory. A socket or a FIFO has no size.
const OPEN_ALL: &str = "WITH RECURSIVE found(path) AS ( \
        SELECT name FROM pg_ls_dir('.', true, false) name WHERE name NOT IN (NAMES) AND name !~ '^pgsql_tmp' \
        UNION ALL SELECT path || '/' || pg_ls_dir(path, true, false) FROM found WHERE (pg_stat_file(path, true)).isdir) \
    SELECT count(pg_read_binary_file(path, 0, 0, true)) FROM found, pg_stat_file(path, true) WHERE NOT isdir AND size > 0";

const TABLESPACES: &str = "SELECT pg_tablespace_location(oid) FROM pg_tablespace";

/// Returns `None` if the source does not respond, or admits only the replication user. The job then continues, because
/// its program reports the same obstacles, only later.
async fn ask<T>(
    job: &JobCx,
    source: &Upstream,
    query: impl AsyncFnOnce(RemoteSql) -> Option<T>,
) -> Result<Option<T>, JobError> {
    let asked = async {
        let sql = RemoteSql::open(job.ctx(), source).await.ok()?;
        let allow = format!("SET statement_timeout = {}", 2 * SOURCE_LIMIT.as_millis());
        sql.rows(&allow).await.ok()?;
        query(sql).await
    };
    let limited = tokio::time::timeout(SOURCE_LIMIT, asked);
    let ended = job.cancel.run_until_cancelled(limited).await;
    Ok(ended.ok_or(JobError::Cancelled)?.unwrap_or_else(|_| {
        tracing::warn!(
            "could not check the source's files within {}; continuing without that check",
            proto::time::human(SOURCE_LIMIT)
        );
        None
    }))
}

/// Fails if the member's own files cannot be kept.
pub(super) async fn check(job: &JobCx) -> Result<(), JobError> {
    let config = job.ctx().config();
    let find = move || Ok(kept::obstacle(&config.postgresql));
    let obstacle = job.blocking(find).await?;
    obstacle.map_or(Ok(()), |why| Err(JobError::other(why).of_place()))
}

/// The error with which `source` fails to read one of its files. `pg_rewind` notices that only after the local data was
/// changed. Like `pg_rewind`, this follows every symbolic link.
pub(super) async fn unreadable(job: &JobCx, source: &Upstream) -> Result<Option<String>, JobError> {
    let open_all = |sql: RemoteSql| async move {
        let names: Vec<String> = own_files::of_server().map(literal).collect();
        let query = OPEN_ALL.replace("NAMES", &names.join(", "));
        let error = sql.rows(&query).await.err()?;
        let error = error.as_db_error()?;
        // A user who may not call these functions gets the same code.
        let is_of_file = *error.code() == SqlState::INSUFFICIENT_PRIVILEGE
            && error.file() != Some("aclchk.c")
            && error.routine() != Some("convert_and_check_filename");
        is_of_file.then(|| error.message().to_owned())
    };
    ask(job, source, open_all).await
}

/// The failure for an [`unreadable`] file. This kind is retried, and never leads to a removal of the data.
pub(super) fn refusal(why: &str) -> JobError {
    JobError::Failed(Failure::SourceUnavailable(format!(
        "{why}. Make that file in the source's data directory readable for PostgreSQL, or move it away"
    )))
}

/// The local directories into which `pg_basebackup` would copy the source's tablespaces; none if that is unknown.
pub(super) async fn tablespaces(job: &JobCx, source: &Upstream) -> Result<Vec<PathBuf>, JobError> {
    let rows = |sql: RemoteSql| async move { sql.column(TABLESPACES).await.ok() };
    let rows = ask(job, source, rows).await?.unwrap_or_default();
    let config = job.ctx().config();
    let options = config.postgresql.basebackup_options.iter();
    let mappings: Vec<(&str, &str)> = options
        .filter_map(|option| {
            option
                .strip_prefix("--tablespace-mapping=")?
                .split_once('=')
        })
        .collect();
    let local = |theirs: &str| {
        let mut mappings = mappings.iter();
        let mapped = mappings.find(|(from, _)| Path::new(from) == Path::new(theirs));
        PathBuf::from(mapped.map_or(theirs, |(_, to)| to))
    };
    let locations = rows.iter().map(String::as_str);
    Ok(locations
        .map(local)
        .filter(|dir| dir.is_absolute())
        .collect())
}

/// Keeps the member's files, and the place of its WAL if the link to `wal` may be removed. Does blocking I/O.
pub(super) fn keep(pg: &PostgresConfig, wal: Option<&Path>) -> io::Result<()> {
    kept::keep(pg)?;
    wal.map_or(Ok(()), |wal| places::note_wal(&pg.data_dir, wal))
}

/// Like [`keep`], for a program that changes the data in place. Does blocking I/O.
pub(super) fn keep_and_lend(pg: &PostgresConfig, wal: Option<&Path>) -> io::Result<()> {
    keep(pg, wal).and_then(|()| kept::lend(pg))
}

/// Gives data that is no longer marked as unfinished the member's files back. Does blocking I/O.
pub(super) fn put_back(dir: &Path) -> io::Result<()> {
    places::forget(dir)?;
    kept::put_back(dir)
}

/// Like [`keep`], before a removal. If the disk is too full even for a directory, the removal begins first.
pub(super) fn keep_before_removal(pg: &PostgresConfig, wal: Option<&Path>) -> io::Result<()> {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    let dir = &pg.data_dir;
    match keep(pg, wal) {
        Err(err)
            if matches!(err.kind(), StorageFull | QuotaExceeded)
                && !kept::is_on_another_disk(dir) =>
        {
            // No server starts without the control file. A marker file would make the member's files look like copied ones.
            pgdata::remove_durably(&dir.join("global/pg_control"))?;
            places::remove_entries(dir, |name| name == "base")?;
            keep(pg, wal)
        }
        kept => kept,
    }
}
