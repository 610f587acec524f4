//! `pg_rewind`, and the crash recovery before it.
//!
//! An interrupted rewind leaves pages of two timelines with the old control file, and PostgreSQL would start on them
//! (S18). `pg_rewind` would delete a regular marker file, because the source does not have it. It ignores special
//! files, so the marker is a FIFO ([`pgdata::REWINDING_FIFO`]).

use super::archive;
use super::lost;
use super::only_here;
use super::renumber;
use super::replace;
use super::rewind_login::{self, Login};
use super::single_user;
use super::start::remove_signal_files;
use super::stop::{self, Stop};
use super::target_dir;
use super::wipe::{self, By, Change, Permit};
use crate::postgres::connect;
use crate::postgres::connect::remote_sql::RemoteSql;
use crate::postgres::context::chain;
use crate::postgres::pgdata;
use crate::postgres::pgdata::controldata;
use crate::postgres::shared::tool::{self, Tool};
use crate::postgres::shared::{JobCx, JobError, ProcessSet};
use garden_client::postgres::causes;
use garden_config::PostgresConfig;
use proto::core::reason::{Cause, Diagnosis};
use proto::core::seen::{ControlData, ControlState, Failure, JobEnd, LeftoverKind, Upstream};
use proto::wal::{Timeline, TimelineHistory};
use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

/// How long to wait for the source's first checkpoint on its new timeline. The source's agent
/// requests that checkpoint right after the promotion.
const SOURCE_CHECKPOINT_LIMIT: Duration = Duration::from_secs(30);

/// How often the source is polled for that checkpoint.
const SOURCE_POLL: Duration = Duration::from_millis(200);

/// [`proto::core::seen::Job::Rewind`]. PostgreSQL may still run if the job ends before `pg_rewind` is needed.
pub(crate) async fn run(job: &JobCx, source: &Upstream) -> Result<JobEnd, JobError> {
    job.phase("checking the source").await;
    source_is_ready(job, source).await?;
    let limit = job.ctx().config().postgresql.pg_ctl_timeout;
    let stop = Stop::fast(Some(limit));
    // Save diverged WAL first, because the checkpoint of a shutdown or of crash recovery can remove segments.
    let found = lost::keep(job, source, By::Agent, &stop).await?;
    stop::halt(job, &stop).await?;
    target_dir::repair_mode(job).await?;
    if !tells_its_timeline(&controldata::read(job.ctx()).await?) {
        super::archive::await_room(job).await?;
        crash_recovery(job).await?;
    }
    let same_number = renumber::needed(job, source).await?;
    // Such segments would be archived under the names of the source's segments.
    if same_number.is_none() && !archives_later(job, &found).await {
        archive::flush(job).await?;
    }
    archive::note_before_rewind(job).await;
    refuse_sockets(job, source).await?;
    replace::check(job).await?;
    if let Some(why) = replace::unreadable(job, source).await? {
        return Err(replace::refusal(&why));
    }
    let saved = match job.ctx().cluster().native.auto_reinit {
        true => only_here::is_saved(job, &found).await,
        false => Err("garden.auto_reinit was off when the rewind began".into()),
    };
    let mut result = Ok(());
    for room in rewind_login::TERMINATED {
        let login = Login::find(job, source).await?;
        // S7: the steps above can take long, and the source may have been demoted meanwhile.
        let permit = wipe::permitted(job, source, Change::Rewind).await?;
        let (dir, saved) = (job.ctx().data_dir(), saved.clone());
        job.blocking(move || pgdata::auto_reinit::note_before_rewind(&dir, &saved))
            .await?;
        result = rewind(job, source, same_number.clone(), (&login, room), permit).await;
        let has_not_connected = matches!(
            result,
            Err(JobError::Failed(Failure::SourceUnavailable(_))
                | JobError::Diagnosed(Failure::SourceUnavailable(_), _))
        );
        if !(has_not_connected && login.needs_room()) {
            break;
        }
    }
    if result.is_err() && job.cancel.is_cancelled() {
        give_up(job).await?;
    }
    result.map(|()| JobEnd::Done)
}

/// Whether the archive stalls, and the WAL that it lacks is copied aside instead. Strict commits may be
/// waiting for this member. The worst case: the diverged segments are only among the saved WAL, not in the archive.
async fn archives_later(job: &JobCx, found: &lost::Found) -> bool {
    let lost::Found::Diverged(tail) = found else {
        return false;
    };
    let fork = Some((tail.timeline, tail.fork));
    let is_saved = tail.complete && (tail.not_kept.is_none() || !tail.may_hold_commits());
    is_saved
        && archive::would_stall(job).await
        && only_here::copy_unarchived(job, fork).await == Ok(true)
}

/// Marks a directory that the agent itself has left half rewound, as in its shutdown, as its own unfinished work. It
/// can never start, and a clone under the checks of S7 discards no more than the rewind was allowed to.
async fn give_up(job: &JobCx) -> Result<(), JobError> {
    let dir = job.ctx().data_dir();
    job.blocking(move || {
        if !pgdata::look(&dir).half_rewound() {
            return Ok(());
        }
        tracing::warn!("pg_rewind was cancelled half-way, so this member will be cloned again");
        let what = LeftoverKind::Overwrite.text("after a cancelled pg_rewind");
        pgdata::mark_unfinished(&dir, &what)?;
        pgdata::clear_rewinding(&dir)
    })
    .await
}

/// Whether `pg_rewind` can read the last timeline from the control file. Before PostgreSQL 16 it uses only the last
/// checkpoint, so for a standby that has switched timelines since then it always reports "no rewind required".
/// Single-user recovery fixes that, because it ends with a checkpoint.
fn tells_its_timeline(control: &ControlData) -> bool {
    let clean = [ControlState::ShutDown, ControlState::ShutDownInRecovery];
    clean.contains(&control.state) && control.min_recovery_timeline <= control.timeline
}

/// Checks that the source is a primary, and waits for a checkpoint on its current timeline. `pg_rewind` reads the
/// timeline from the control file, and would find no divergence before that checkpoint.
async fn source_is_ready(job: &JobCx, source: &Upstream) -> Result<(), JobError> {
    let sql = RemoteSql::open(job.ctx(), source)
        .await
        .map_err(|err| JobError::source(&err))?;
    let until = Instant::now() + SOURCE_CHECKPOINT_LIMIT;
    let mut ordered = false;
    loop {
        let has_checkpoint = sql
            .value(
                "SELECT pg_catalog.left(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()), 8) \
                 = pg_catalog.lpad(pg_catalog.upper(pg_catalog.to_hex(timeline_id)), 8, '0') \
                 FROM pg_catalog.pg_control_checkpoint() WHERE NOT pg_catalog.pg_is_in_recovery()",
            )
            .await
            .map_err(|err| JobError::source(&err))?
            .ok_or_else(|| unavailable("the source is in recovery"))?;
        if has_checkpoint == "t" {
            return Ok(());
        }
        if !std::mem::replace(&mut ordered, true) {
            // `CHECKPOINT` needs a superuser or, from PostgreSQL 15 on, pg_checkpoint. If it fails, wait for the
            // checkpoint that the source's agent requests.
            let order = sql.rows("SET statement_timeout = 0; CHECKPOINT").await;
            if let Err(err) = order {
                tracing::debug!(
                    error = chain(&err),
                    "could not run CHECKPOINT on the source; waiting for its agent to do so"
                );
            }
            continue;
        }
        if Instant::now() >= until {
            return Err(unavailable(
                "the source has not made a checkpoint on its timeline yet",
            ));
        }
        job.pause(SOURCE_POLL).await?;
    }
}

/// Fails if the source's data directory contains a socket. From PostgreSQL 15 on, `pg_rewind` tries
/// to read the socket as a file, and fails after it has already changed the local data directory.
/// An unreachable source is left for `pg_rewind` to report.
async fn refuse_sockets(job: &JobCx, source: &Upstream) -> Result<(), JobError> {
    let query = "SELECT name FROM pg_catalog.pg_ls_dir('.', true, false) AS name \
        WHERE name ~ '^[.]s[.]PGSQL[.][0-9]+$' LIMIT 1";
    let find = async {
        let sql = RemoteSql::open(job.ctx(), source).await.ok()?;
        sql.value(query).await.ok()?
    };
    match find.await {
        Some(name) if job.ctx().major_version().await? >= 15 => {
            let text = format!(
                "pg_rewind cannot read the socket {name} in the data directory of its source, and was not run"
            );
            Err(Diagnosis::new(Cause::SocketInDataDir, text).into())
        }
        _ => Ok(()),
    }
}

fn unavailable(why: &str) -> JobError {
    JobError::Failed(Failure::SourceUnavailable(why.to_owned()))
}

/// A warning is logged when restoring one file takes this long. The threshold then doubles.
const ARCHIVE_PATIENCE: Duration = Duration::from_secs(60);

/// How often the agent checks whether `pg_rewind` is waiting for `restore_command`.
const ARCHIVE_POLL: Duration = Duration::from_secs(5);

async fn rewind(
    job: &JobCx,
    source: &Upstream,
    same_number: Option<TimelineHistory>,
    (login, room): (&Login, usize),
    _permit: Permit,
) -> Result<(), JobError> {
    let config = job.ctx().config();
    let pg = &config.postgresql;
    let conninfo = connect::conninfo(job.ctx(), source, login.kind)
        .await
        .map_err(|err| JobError::source(&err))?;
    let version = job.ctx().major_version().await?;
    // Write the configuration, because `pg_rewind` reads `restore_command` from it. The setting was
    // cleared if this standby disconnected from the old leader for a failover (S19). The next start
    // rewrites the files.
    let state = job.shared.conf_state(false, &Upstream::None);
    job.shared.write_conf(&state).await?;
    let archive = archive::setting(job, "restore_command").await;
    let archive = archive.filter(|command| !command.is_empty());
    let mut tool = Tool::new(
        job.ctx().bin("pg_rewind"),
        rewind_args(pg, &conninfo, version, archive.is_some()),
    )
    .envs(connect::environment(
        pg,
        connect::target::role_of(login.kind),
    ))
    .env("PGOPTIONS", "-c statement_timeout=0")
    .env("LC_ALL", "C")
    .measured(&job.ctx().progress)
    .told_on_request(&pg.rewind_options)
    .hiding(archive.as_deref().unwrap_or_default())
    .dies_with_us();
    let dir = pg.data_dir.clone();
    // `restore_command` inherits this, and expects the directory in which PostgreSQL runs it.
    tool.cwd = Some(dir.clone());
    let cut_off = pgdata::read_state(&dir).or_strictest().cut_off_epoch;
    let marked = config.clone();
    job.blocking(move || {
        let dir = &marked.postgresql.data_dir;
        if let Err(err) = replace::keep_and_lend(&marked.postgresql, None) {
            return replace::put_back(dir).and(Err(err));
        }
        remove_signal_files(dir)?;
        pgdata::mark_rewinding(dir)
    })
    .await?;
    let renumbered_above = same_number.as_ref().map(|theirs| theirs.timeline);
    if let Some(theirs) = same_number {
        renumber::run(job, theirs)
            .await
            .map_err(|err| half_done(chain(&err)))?;
    }
    job.phase("pg_rewind").await;
    login.make_room(room).await;
    let outcome = tokio::select! {
        outcome = tool::run_or_kill(tool, &job.cancel) => outcome,
        () = tell_of_a_silent_archive(&dir, archive.is_some()) => std::future::pending().await,
    };
    conclude(job, outcome, cut_off, renumbered_above).await
}

/// Removes the rewind marker if `pg_rewind` has succeeded, or if the data directory is unchanged.
async fn conclude(
    job: &JobCx,
    outcome: Result<tool::Output, tool::ToolError>,
    cut_off: Option<proto::ids::Epoch>,
    renumbered_above: Option<Timeline>,
) -> Result<(), JobError> {
    let dir = job.ctx().data_dir();
    match outcome {
        Ok(output) if output.status.success() => {
            job.ctx().clashes.forget();
            tracing::info!(
                took = proto::time::human(output.took),
                result = output.last_words(),
                "pg_rewind done"
            );
            let config = job.ctx().config();
            job.blocking(move || {
                pgdata::kept::drop_copied_logs(&config.postgresql);
                if let Some(source) = renumbered_above {
                    renumber::clean_up(&dir, source)?;
                }
                super::clone::own_state(&dir, cut_off)?;
                unmark(&dir)
            })
            .await
        }
        Ok(output) if renumbered_above.is_none() && untouched(&output.stderr) => {
            job.blocking(move || unmark(&dir)).await?;
            job.check()?;
            let said = output.last_words();
            tracing::error!(
                took = proto::time::human(output.took),
                said,
                "pg_rewind failed before it changed anything"
            );
            Err(before_any_change(said))
        }
        Err(err @ tool::ToolError::Start { .. }) if renumbered_above.is_none() => {
            job.blocking(move || unmark(&dir)).await?;
            Err(err.into())
        }
        Ok(output) => Err(half_done(output.last_words())),
        Err(err) => Err(half_done(chain(&err))),
    }
}

/// Allows PostgreSQL to start again, as a standby: its data is either still diverged, or consistent only after it has
/// replayed the source's WAL.
fn unmark(dir: &Path) -> std::io::Result<()> {
    std::fs::write(dir.join("standby.signal"), "")?;
    pgdata::clear_rewinding(dir)?;
    replace::put_back(dir)
}

/// Warns while `pg_rewind` waits for `restore_command`, which it does silently and without a timeout. The command is
/// not terminated, because a working archive may also be slow.
async fn tell_of_a_silent_archive(dir: &Path, has_archive: bool) {
    if !has_archive {
        // Never returns, because the caller's `select!` would then drop the rewind.
        return std::future::pending().await;
    }
    let (mut patience, mut seen) = (ARCHIVE_PATIENCE, None);
    loop {
        tokio::time::sleep(ARCHIVE_POLL).await;
        let target = target(dir);
        let look = move || pgdata::child_of_program(&target);
        let fetching = tokio::task::spawn_blocking(look).await.ok().flatten();
        let (pid, since) = match (fetching, seen) {
            (None, _) => {
                seen = None;
                continue;
            }
            (Some(pid), Some((before, since))) if pid == before => (pid, since),
            (Some(pid), _) => (pid, Instant::now()),
        };
        seen = Some((pid, since));
        if since.elapsed() >= patience {
            patience *= 2;
            tracing::warn!(
                pid,
                "pg_rewind has been waiting for one file from the archive for {} s: check restore_command",
                since.elapsed().as_secs()
            );
        }
    }
}

/// The failure of a `pg_rewind` that has printed `said` and changed nothing.
fn before_any_change(said: String) -> JobError {
    let cause = causes::of_output(&said);
    if said.contains("could not connect") || said.contains("connection to server") {
        return JobError::caused(Failure::SourceUnavailable(said), cause);
    }
    JobError::caused(Failure::Other(lacks_wal(&said).unwrap_or(said)), cause)
}

/// Summarizes the output of a `pg_rewind` that lacks old WAL, and adds advice. The text of `restore_command` is
/// omitted, because it may contain a secret and job errors are readable without authentication.
fn lacks_wal(said: &str) -> Option<String> {
    let file = said.split("could not restore file \"").nth(1);
    let why = match file.and_then(|rest| rest.split('"').next()) {
        Some(file) => format!("the WAL file {file}, and restore_command cannot fetch it"),
        None if said.contains("could not find previous WAL record") => {
            "WAL that has been removed from pg_wal, and no archive has it".to_owned()
        }
        None => return None,
    };
    Some(format!(
        "pg_rewind needs {why}: `gardenctl reinit` reinitializes this member"
    ))
}

fn half_done(why: String) -> JobError {
    tracing::error!(
        why,
        "pg_rewind did not finish, so PostgreSQL must not be started on this data directory"
    );
    let cause = causes::of_output(&why);
    JobError::caused(Failure::HalfDone(why), cause)
}

/// Whether `pg_rewind` has changed no file yet. With `--progress`, it says how much it is about to copy right before it
/// changes the first file (PostgreSQL source, `pg_rewind.c`, `main`).
fn untouched(stderr: &[u8]) -> bool {
    // Longer output, as with `--debug`, may have lost its beginning.
    stderr.len() < tool::OUTPUT_LIMIT && !String::from_utf8_lossy(stderr).contains("need to copy")
}

fn target(dir: &Path) -> OsString {
    let mut target = OsString::from("--target-pgdata=");
    target.push(dir);
    target
}

fn rewind_args(pg: &PostgresConfig, conninfo: &str, version: u32, archive: bool) -> Vec<OsString> {
    let mut args = vec![
        target(&pg.data_dir),
        format!("--source-server={conninfo}").into(),
        "--progress".into(),
    ];
    let inside = pg.config_dir == pg.data_dir;
    if archive && (inside || version >= 15) {
        args.push("--restore-target-wal".into());
    }
    if version >= 15 && !inside {
        let mut file = OsString::from("--config-file=");
        file.push(pg.config_dir.join(format!("{}.conf", pg.config_base_name)));
        args.push(file);
    }
    args.extend(pg.rewind_options.iter().map(OsString::from));
    args
}

/// Replays the WAL in single-user mode, which ends with the shutdown checkpoint that `pg_rewind` needs.
async fn crash_recovery(job: &JobCx) -> Result<(), JobError> {
    if job.shared.process_set() != ProcessSet::Empty {
        return Err(JobError::other(
            "cannot run crash recovery while PostgreSQL is running",
        ));
    }
    job.phase("crash recovery").await;
    let dir = job.ctx().data_dir();
    job.blocking(move || remove_signal_files(&dir)).await?;
    // `archive_command=false` fails on purpose, so that unarchived segments are not recycled.
    let output = single_user::recover(job, &["archive_mode=on", "archive_command=false"]).await?;
    tracing::info!(
        took = proto::time::human(output.took),
        "single-user crash recovery done"
    );
    Ok(())
}

/// Functions that `pg_rewind` calls on its source (PostgreSQL documentation, "pg_rewind", "Notes").
pub(crate) const REWIND_FUNCTIONS: [&str; 4] = [
    "pg_catalog.pg_ls_dir(text, boolean, boolean)",
    "pg_catalog.pg_stat_file(text, boolean)",
    "pg_catalog.pg_read_binary_file(text)",
    "pg_catalog.pg_read_binary_file(text, bigint, bigint, boolean)",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_beyond_its_last_checkpoint_recovers_before_a_rewind() {
        let control = |state, checkpoint, recovery| ControlData {
            state,
            timeline: Timeline(checkpoint),
            min_recovery_timeline: Timeline(recovery),
            ..ControlData::default()
        };
        for (control, enough) in [
            (control(ControlState::ShutDown, 2, 0), true),
            (control(ControlState::ShutDownInRecovery, 2, 2), true),
            (control(ControlState::ShutDownInRecovery, 1, 2), false),
            (control(ControlState::InArchiveRecovery, 2, 2), false),
            (control(ControlState::InProduction, 1, 2), false),
        ] {
            assert_eq!(tells_its_timeline(&control), enough, "{control:?}");
        }
    }

    /// The messages are those of `pg_rewind` 15.
    #[test]
    fn a_rewind_error_names_the_missing_wal_file() {
        let lacks = "pg_rewind: error: could not find previous WAL record at 0/70000D8";
        let file = "000000020000000000000007";
        let tried =
            format!("pg_rewind: error: could not restore file \"{file}\" from archive | {lacks}");
        let said = lacks_wal(&tried).expect("known");
        assert!(
            said.contains(file) && said.contains("restore_command"),
            "{said}"
        );
        let said = lacks_wal(lacks).expect("known");
        assert!(said.contains("no archive"), "{said}");
        assert_eq!(lacks_wal("pg_rewind: fatal: out of memory"), None);
    }

    #[test]
    fn a_failure_before_the_copy_leaves_the_directory_usable() {
        assert!(untouched(
            b"pg_rewind: error: connection to server at \"a\" failed"
        ));
        assert!(!untouched(&vec![b'x'; tool::OUTPUT_LIMIT]));
        assert!(!untouched(
            b"pg_rewind: need to copy 52 MB (total source ...)\npg_rewind: fatal"
        ));
    }
}
