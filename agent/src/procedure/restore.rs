//! A member's part in `gardenctl restore`: a [`recovery`] beside the running server, which can take its place.
//!
//! While the copy is open for queries, a thread watches its disks. At worst, that removes hours of recovery because
//! something else has filled a disk.

use super::state::{Staged, State};
use super::{commits, config_files, directories, survey, upgrade};
use crate::backup::recovery::{
    self, History, Leash, Place, Preference, Private, Programs, Purpose, Request, Source, Target,
    examine,
};
use crate::postgres::jobs::bootstrap;
use crate::postgres::{conf, connect, pgdata};
use anyhow::{Context, Result, bail, ensure};
use jiff::Timestamp;
use proto::dcs::{ClusterView, Initialize};
use proto::procedure::{Goal, LATEST, Recovery, Report};
use proto::wal::{Lsn, Timeline};
use std::time::Instant;

/// The obstacle of a member that has no backups.
pub(super) const NO_SOURCE: &str = "the cluster has no backups: set garden.backup.repository, or garden.restore_method for another tool";

/// Held while a step uses the copy, or its watcher removes it.
static COPY: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

fn place(state: &State) -> Place {
    Place {
        dir: state.staging(),
        wal_dir: state.wal().map(|wal| wal.staging),
    }
}

/// Until the copy's server stops, removes the copy if a disk has only its reserve left. The server ends with this agent.
fn watch(copy: Private, place: Place) -> Result<()> {
    let watch = async move {
        let leash = Leash::on(&place.dir)?;
        while copy.is_running() {
            tokio::select! {
                () = copy.stopped() => {}
                _ = place.crowded() => {
                    let _turn = COPY.lock().await;
                    // A copy that was sealed meanwhile does not grow, and may be about to replace the data.
                    if let Some(shortage) = place.shortage().filter(|_| copy.is_running()) {
                        tracing::warn!("{shortage}");
                        place.clear(&copy.programs).await?;
                    }
                }
            }
        }
        leash.release().await
    };
    // It blocks on the disk, which must not stall health checks.
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    std::thread::Builder::new()
        .name("copy".into())
        .spawn(move || {
            let runtime = runtime.enable_all().build().map_err(anyhow::Error::from);
            if let Err(error) = runtime.and_then(|runtime| runtime.block_on(watch)) {
                tracing::error!("cannot watch the disk of the restored copy: {error:#}");
            }
        })?;
    Ok(())
}

fn server(programs: &Programs, state: &State) -> Result<Private> {
    upgrade::server(programs, state, &state.new, &state.staging()).with_defaults("")
}

fn request(
    programs: &Programs,
    state: &State,
    view: &ClusterView,
    (micros, options): (i64, Recovery),
) -> Result<Request> {
    let config = programs.ctx.config();
    let history = match options.timeline {
        Some(named) => History::Named(named),
        None => recovery::own_history(view, &state.old.data_dir)?,
    };
    let history = match options.must_reach {
        Some(position) => history.reaching(position),
        None => history,
    };
    Ok(Request {
        target: match micros {
            LATEST => Target::Latest,
            _ => Target::Time(Timestamp::from_microsecond(micros)?),
        },
        system: view.initialize.as_ref().and_then(Initialize::system),
        accept_short: options.accept_short,
        preference: Preference {
            backup: options.backup.map(String::from),
            accept_damage: options.accept_damage,
        },
        purpose: Purpose::Replacement,
        wal_dir: place(state).wal_dir,
        ..Request::new(
            Source::of(&config)?.context(NO_SOURCE)?,
            history,
            state.staging(),
            state.work(),
            conf::main_file(&config.postgresql),
        )
    })
}

/// Finds the backup for a restore that has not begun.
pub(super) async fn plan(
    programs: &Programs,
    view: &ClusterView,
    (micros, options): (i64, Recovery),
) -> Result<Report> {
    let state = survey::planned(programs, Goal::Restore(micros)).await?;
    let request = request(programs, &state, view, (micros, options))?;
    Ok(Report {
        notes: recovery::plan(programs, &request).await?,
        ..Report::default()
    })
}

/// How far the primary has written, and the ID below which all transactions have ended.
pub(super) async fn written(programs: &Programs) -> Result<(Lsn, u64)> {
    const WRITTEN: &str = "SELECT pg_catalog.pg_current_wal_flush_lsn()::text, \
        pg_catalog.pg_snapshot_xmin(pg_catalog.pg_current_snapshot())::text";
    let client = connect::superuser_to(&programs.ctx, None, "garden-agent procedure").await?;
    let row = client.query_one(WRITTEN, &[]).await?;
    let (position, oldest): (&str, &str) = (row.try_get(0)?, row.try_get(1)?);
    Ok((position.parse()?, oldest.parse()?))
}

/// Makes the staged directory show the data as of `micros`. A complete copy for the same time is used again, unless
/// the cluster has taken its timeline since. The end of the archive is never the same.
pub(super) async fn create(
    programs: &Programs,
    state: &mut State,
    view: &ClusterView,
    (micros, options): (i64, Recovery),
) -> Result<Report> {
    // A copy with other options is stored like one of the end, so that it is never used again.
    let is_plain = options.timeline.is_none()
        && options.backup.is_none()
        && !(options.accept_short || options.accept_damage);
    let (_turn, place) = (COPY.lock().await, place(state));
    let kept_as = if is_plain { micros } else { LATEST };
    let in_use = pgdata::read_cluster(&state.old.data_dir).and_then(|known| known.timeline);
    if let Staged::Restored(target, report) = &state.staged
        && *target == kept_as
        && kept_as != LATEST
        && report.identity.map(|(_, timeline)| timeline) > in_use
        && place.has_copy()
    {
        let copy = server(programs, state)?;
        let reopen = recovery::reopen(&copy, Purpose::Replacement);
        place.watched(programs, reopen).await?;
        watch(copy, place)?;
        return Ok(report.clone());
    }
    state.set_staged(Staged::Nothing)?;
    recovery::discard(programs, &state.staging()).await?;
    directories::remove_staged(state)?;
    let began = Instant::now();
    let request = request(programs, state, view, (micros, options))?;
    let mut copy = recovery::recover(programs, request).await?;
    copy.notes.extend([
        "Roles get their passwords of that time, except those in the agent's configuration.".into(),
        format!(
            "To look at the data, run there as the agent's user: {}",
            copy.server.psql_line()
        ),
    ]);
    let (server, client) = (copy.server.programs.clone(), copy.server.session().await);
    watch(copy.server, place)?;
    let commits = match options.count_from {
        Some(from) => Some(commits::of_server(&server, &client?, from).await?),
        None => None,
    };
    let report = Report {
        commits,
        notes: copy.notes,
        seconds: began.elapsed().as_secs_f64(),
        identity: Some(copy.identity),
        position: Some(copy.position),
        bytes: directories::size(&state.staging()),
        ..Report::default()
    };
    state.set_staged(Staged::Restored(kept_as, report.clone()))?;
    Ok(report)
}

/// Makes the accepted copy fit to lead, and shuts it down cleanly, also after a crash.
pub(super) async fn seal(programs: &Programs, state: &State) -> Result<()> {
    let (_turn, place) = (COPY.lock().await, place(state));
    ensure!(
        place.has_copy(),
        "the copy was removed, because its disk was nearly full: make room, and repeat the command"
    );
    place.watched(programs, renew(programs, state)).await
}

async fn renew(programs: &Programs, state: &State) -> Result<()> {
    let copy = server(programs, state)?;
    recovery::reopen(&copy, Purpose::Replacement).await?;
    let (config, client) = (programs.ctx.config(), copy.session().await?);
    client
        .batch_execute("SET default_transaction_read_only = off")
        .await?;
    let renewed = bootstrap::roles::renew_logins(&client, &config.postgresql).await;
    renewed.context("could not give the copy the agent's logins")?;
    examine::disable_subscriptions(&client).await?;
    copy.stop().await
}

/// Gives the copy the parked member's configuration, and records which timeline it replaces.
pub(super) fn convert(state: &State, view: &ClusterView) -> Result<Report> {
    let Staged::Restored(_, report) = &state.staged else {
        bail!("no restored copy is ready");
    };
    let replaced = recovery::own_history(view, &state.old.data_dir)?;
    if let (Some((_, own)), History::Own { history, .. }) = (report.identity, replaced) {
        recovery::record_replacement(&state.staging(), own, history.timeline)?;
    }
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
