//! Restores a backup beside the running server, and recovers it to the target.
//!
//! The copy is promoted rather than paused at the target. A paused server keeps the locks of unfinished transactions,
//! so the operator could not read the very table whose `DROP` comes next. The copy archives nothing until it is
//! accepted, so attempts leave no timeline in the archive.

use super::private::{PORT, Private};
use super::programs::Programs;
use super::state::{Staged, State, create_private};
use super::{config_files, directories, examine, upgrade};
use crate::postgres::jobs::{archive, bootstrap};
use crate::postgres::{connect, flush, pgdata};
use anyhow::{Context, Error, Result, anyhow, bail, ensure};
use jiff::{SignedDuration, Timestamp};
use proto::ids::SystemId;
use proto::procedure::{LATEST, Report};
use proto::wal::Timeline;
use std::io::Write;
use std::time::{Duration, Instant};

/// Without `hot_standby`, the server accepts connections only once it has reached the target.
const RECOVERY: [&str; 3] = [
    "hot_standby=off",
    "recovery_target_action=promote",
    "default_transaction_read_only=on",
];

/// How often the free space is checked while the copy grows. No disk fills the reserve in that time.
const WATCH: Duration = Duration::from_millis(20);

fn server(programs: &Programs, state: &State) -> Private {
    upgrade::server(programs, state, &state.new, &state.staging())
}

fn superuser(programs: &Programs) -> String {
    connect::user_of(&programs.ctx.config().postgresql.superuser)
}

/// Makes the staged directory show the data as of `micros`. A complete copy for the same time is used again, unless
/// the cluster has taken its timeline since. The end of the archive is never the same.
pub(super) async fn create(
    programs: &Programs,
    state: &mut State,
    micros: i64,
    system: SystemId,
) -> Result<Report> {
    let in_use = pgdata::read_cluster(&state.old.data_dir).and_then(|known| known.timeline);
    if let Staged::Restored(target, report) = &state.staged
        && *target == micros
        && micros != LATEST
        && report.identity.map(|(_, timeline)| timeline) > in_use
    {
        server(programs, state)
            .with_defaults("")?
            .start(&RECOVERY)
            .await?;
        return Ok(report.clone());
    }
    state.set_staged(Staged::Nothing)?;
    let target = (micros != LATEST)
        .then(|| Timestamp::from_microsecond(micros))
        .transpose()?;
    let copy = server(programs, state).with_defaults(&restore_setting(programs))?;
    discard(&copy, state).await?;
    let result = tokio::select! {
        result = build(programs, &copy, state, target, system) => result,
        error = disk_is_crowded(state) => Err(error),
    };
    match &result {
        Ok(report) => state.set_staged(Staged::Restored(micros, report.clone()))?,
        Err(_) => discard(&copy, state).await?,
    }
    result
}

async fn discard(copy: &Private, state: &State) -> Result<()> {
    copy.abort().await;
    directories::remove_staged(state)
}

/// Returns when a disk of the running server has only its reserve left. A backup can be larger than today's data.
async fn disk_is_crowded(state: &State) -> Error {
    loop {
        tokio::time::sleep(WATCH).await;
        if let Some(at) = state
            .places()
            .find(|at| !pgdata::has_room(&at.staging, 0).unwrap_or(true))
        {
            return anyhow!(
                "the copy in {} would fill the disk, so it was removed. Make room, or use --member after `gardenctl restore --back`",
                at.staging.display()
            );
        }
    }
}

async fn build(
    programs: &Programs,
    copy: &Private,
    state: &State,
    target: Option<Timestamp>,
    system: SystemId,
) -> Result<Report> {
    let began = Instant::now();
    let mut timeline = None;
    // A restore numbers its timeline above all others, so the next lower one was in use before it.
    while let Some(later) = recover(copy, state, target, timeline, system).await? {
        timeline = Some(Timeline(later.0.saturating_sub(1)));
        discard(copy, state).await?;
    }
    let seconds = began.elapsed().as_secs_f64();
    let client = copy
        .connect(
            &superuser(programs),
            &programs.ctx.config().postgresql.database,
        )
        .await?;
    examine::databases(programs, copy, &client).await?;
    let followed = timeline.map(|timeline| {
        format!("The copy follows timeline {timeline}, which an earlier restore has abandoned.")
    });
    let (system, own) = copy.programs.identity().await?;
    let history =
        pgdata::history::of(&state.staging(), own).context("the copy has no timeline history")?;
    let doubt = target.and_then(|_| examine::doubtful_timeline(&history));
    let about_timelines = followed.into_iter().chain(doubt).collect();
    Ok(Report {
        notes: [about_timelines, examine::notes(&client).await?, notes(copy)].concat(),
        seconds,
        identity: Some((system, own)),
        position: history.switches.last().map(|last| last.switch),
        bytes: directories::size(&state.staging()),
        ..Report::default()
    })
}

/// Restores a backup, and recovers along `timeline` or the latest one. Returns a timeline that had not begun at the
/// target, if recovery has followed one.
async fn recover(
    copy: &Private,
    state: &State,
    target: Option<Timestamp>,
    timeline: Option<Timeline>,
    system: SystemId,
) -> Result<Option<Timeline>> {
    let programs = &copy.programs;
    // pgBackRest refuses more than six decimals.
    let text = |time: Timestamp| time.strftime("%Y-%m-%d %H:%M:%S%.6f+00").to_string();
    let until = target.unwrap_or_else(Timestamp::now);
    fetch(programs, state, &text(until), system).await?;
    let backup = examine::backup_time(programs).await?;
    let too_new = format!(
        "the backup is from {backup}, which is not before the target: garden.restore_method must choose an earlier one"
    );
    ensure!(backup <= until, too_new);
    programs.doing("recovering");
    set_target(state, &target.map(text).unwrap_or_default(), timeline)?;
    if let Err(error) = copy.start(&RECOVERY).await {
        let of_backup = programs.identity().await.map(|(_, timeline)| timeline);
        return match examine::foreign_timeline(|mark| copy.logged(mark), of_backup.ok()) {
            // The backup is from a branch that an earlier restore has abandoned.
            Some(later @ Timeline(2..)) if target.is_some() => Ok(Some(later)),
            _ => Err(explained(copy, error)),
        };
    }
    // The control file shows the new timeline only after a checkpoint.
    let client = copy
        .connect(
            &superuser(programs),
            &programs.ctx.config().postgresql.database,
        )
        .await?;
    client
        .batch_execute("SET statement_timeout = 0; CHECKPOINT")
        .await?;
    let Some(target) = target else {
        return Ok(None);
    };
    let last = examine::last_commit(copy);
    // Within the second of the backup, only a replayed commit shows that it began before the target.
    ensure!(
        last.is_some() || backup + SignedDuration::from_secs(1) <= target,
        too_new
    );
    let history = pgdata::history::of(&state.staging(), programs.identity().await?.1);
    let history = history.context("the copy has no timeline history")?;
    Ok(examine::later_timeline(
        &history,
        last.unwrap_or(backup),
        target,
    ))
}

/// Overrides what the method has written. These lines must come last, because PostgreSQL takes even an empty value of
/// another kind of target for a second target.
fn set_target(state: &State, time: &str, timeline: Option<Timeline>) -> Result<()> {
    let path = state.staging().join("postgresql.auto.conf");
    let written = std::fs::read(&path).unwrap_or_default();
    // An earlier recovery may have left its target in the backup.
    let is_target = |line: &[u8]| {
        line.starts_with(b"recovery_target") && !line.starts_with(b"recovery_target_inclusive")
    };
    let lines = written.split_inclusive(|byte| *byte == b'\n');
    let mut content: Vec<u8> = lines
        .filter(|line| !is_target(line))
        .flatten()
        .copied()
        .collect();
    let timeline = timeline.map_or("latest".into(), |timeline| timeline.to_string());
    writeln!(
        content,
        "\nrecovery_target_timeline = '{timeline}'\nrecovery_target_time = '{time}'"
    )?;
    Ok(pgdata::write_durably(
        &path,
        &content,
        pgdata::file_mode(&state.staging()),
    )?)
}

/// Adds what the operator can do about a failed recovery.
fn explained(copy: &Private, error: Error) -> Error {
    let has_logged = |text| !copy.logged(text).is_empty();
    if has_logged("stat() failed") {
        return error.context("restore_command reports success, but does not write to %p in the copy, as with WAL-G's daemon");
    }
    if !has_logged("recovery ended before configured recovery target") {
        return error;
    }
    let last = examine::last_commit(copy).map_or("the backup".into(), |time| time.to_string());
    error.context(format!(
        "the archive has no commit after {last}, so give an earlier time, or --to latest"
    ))
}

/// The setting for a method that only copies files. A primary's own configuration has no `restore_command`.
fn restore_setting(programs: &Programs) -> String {
    let command = archive::restore_command(&programs.ctx);
    command.map_or_else(String::new, |text| {
        format!(
            "restore_command = '{}'",
            crate::postgres::conf::escape(&text)
        )
    })
}

async fn fetch(programs: &Programs, state: &State, time: &str, system: SystemId) -> Result<()> {
    let (config, dir) = (programs.ctx.config(), programs.ctx.data_dir());
    let method = config
        .commands
        .restore_method
        .as_ref()
        .context("garden.restore_method is not set")?;
    create_private(&dir)?;
    programs.doing("running garden.restore_method");
    programs
        .run_command(method, ("TARGET_TIME", time))
        .await
        .context("garden.restore_method has failed")?;
    ensure!(
        dir.join("global/pg_control").exists(),
        "garden.restore_method has not restored a backup into $DATA_DIR"
    );
    let found = programs.identity().await?.0;
    ensure!(
        found == system,
        "the backup belongs to the cluster {found}, not to {system}"
    );
    // Recovery would write into directories that the running server may use.
    let has_links = std::fs::read_dir(dir.join("pg_tblspc"))?.next().is_some();
    let has_map = dir
        .join("tablespace_map")
        .metadata()
        .is_ok_and(|meta| meta.len() > 0);
    ensure!(
        !has_links && !has_map,
        "the backup has tablespaces, which are not supported"
    );
    directories::stage_wal(state)?;
    programs.doing("syncing the restored files");
    programs.run(flush::program(&programs.ctx)).await?;
    for name in [
        "standby.signal",
        "postmaster.pid",
        pgdata::STATE_FILE,
        pgdata::CLUSTER_FILE,
    ] {
        pgdata::remove_durably(&dir.join(name))?;
    }
    Ok(pgdata::write_durably(
        &dir.join("recovery.signal"),
        b"",
        pgdata::file_mode(&dir),
    )?)
}

fn notes(copy: &Private) -> Vec<String> {
    let last = examine::last_commit(copy).map(|time| time.strftime("%F %T%.f+00").to_string());
    let next = copy.logged("recovery stopping before").pop();
    let (socket, user) = (copy.work.display(), superuser(&copy.programs));
    [
        last.map(|time| format!("The last restored transaction is from {time}.")),
        next.map(|what| format!("The first that is left out is the {what}.")),
        Some(format!("To look at the data, run there as the agent's user: psql -h {socket} -p {PORT} -U {user}")),
    ]
    .into_iter().flatten().collect()
}

/// Makes the accepted copy fit to lead, and shuts it down cleanly, also after a crash.
pub(super) async fn seal(programs: &Programs, state: &State) -> Result<()> {
    let copy = server(programs, state).with_defaults("")?;
    copy.start(&RECOVERY).await?;
    let config = programs.ctx.config();
    let client = copy
        .connect(&superuser(programs), &config.postgresql.database)
        .await?;
    client
        .batch_execute("SET default_transaction_read_only = off")
        .await?;
    let renewed = bootstrap::roles::renew_logins(&client, &config.postgresql).await;
    renewed.context("could not give the copy the agent's logins")?;
    examine::disable_subscriptions(&client).await?;
    copy.stop().await
}

/// Gives the copy the parked member's configuration.
pub(super) fn convert(state: &State) -> Result<Report> {
    let Staged::Restored(_, report) = &state.staged else {
        bail!("no restored copy is ready");
    };
    if state.old.data_dir.join("PG_VERSION").exists() {
        pgdata::own_files::remove_keys(&state.staging())?;
    }
    if state.old.data_dir.exists() {
        config_files::into_staging(state)?;
    }
    Ok(report.clone())
}

/// Makes the old data continue on a timeline above the abandoned ones. Otherwise it could reuse their numbers, and a
/// later restore would follow the abandoned branch, which has the highest number in the archive.
pub(super) fn promote_above(data_dir: &std::path::Path, abandoned: Timeline) -> Result<()> {
    let Some(mut known) = pgdata::read_cluster(data_dir) else {
        return Ok(());
    };
    known.timeline = known.timeline.max(Some(abandoned));
    pgdata::save_cluster(data_dir, &known)?;
    Ok(pgdata::write_durably(
        &data_dir.join("standby.signal"),
        b"",
        pgdata::file_mode(data_dir),
    )?)
}
