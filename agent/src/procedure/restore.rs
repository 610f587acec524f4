//! Restores a backup beside the running server, and recovers it to the target.
//!
//! The copy is promoted rather than paused at the target. A paused server keeps the locks of unfinished transactions,
//! so the operator could not read the very table whose `DROP` comes next. The copy archives nothing until it is
//! accepted, so attempts leave no timeline in the archive.

use super::private::{PORT, Private};
use super::programs::Programs;
use super::state::{Staged, State, create_private};
use super::{config_files, directories, upgrade};
use crate::postgres::{connect, flush, pgdata};
use anyhow::{Context, Result, bail, ensure};
use garden_client::procedure::Report;
use proto::ids::SystemId;
use std::time::Instant;

/// Without `hot_standby`, the server accepts connections only once it has reached the target.
const RECOVERY: [&str; 3] = [
    "hot_standby=off",
    "recovery_target_action=promote",
    "default_transaction_read_only=on",
];

fn server(programs: &Programs, state: &State) -> Private {
    upgrade::server(programs, state, &state.new, &state.staging())
}

fn superuser(programs: &Programs) -> String {
    connect::user_of(&programs.ctx.config().postgresql.superuser)
}

/// Makes the staged directory show the data as of `micros`. A complete copy for the same time is used again, unless
/// the cluster has taken its timeline since.
pub(super) async fn create(
    programs: &Programs,
    state: &mut State,
    micros: i64,
    system: SystemId,
) -> Result<Report> {
    let in_use = pgdata::read_cluster(&state.old.data_dir).and_then(|known| known.timeline);
    if let Staged::Restored(target, report) = &state.staged
        && *target == micros
        && report.identity.map(|(_, timeline)| timeline) > in_use
    {
        server(programs, state)
            .with_defaults("")?
            .start(&RECOVERY)
            .await?;
        return Ok(report.clone());
    }
    state.set_staged(Staged::Nothing)?;
    let time = jiff::Timestamp::from_microsecond(micros)?
        .strftime("%Y-%m-%d %H:%M:%S%.f+00")
        .to_string();
    let copy = server(programs, state).with_defaults(&recovery_settings(programs, &time))?;
    copy.discard().await?;
    let began = Instant::now();
    fetch(&copy.programs, &time, system).await?;
    programs.doing("recovering");
    copy.start(&RECOVERY).await?;
    let seconds = began.elapsed().as_secs_f64();
    // The control file shows the new timeline only after a checkpoint.
    copy.connect(&superuser(programs))
        .await?
        .batch_execute("SET statement_timeout = 0; CHECKPOINT")
        .await?;
    let identity = Some(copy.programs.identity().await?);
    let report = Report {
        notes: notes(&copy),
        seconds,
        identity,
        bytes: directories::size(&state.staging()),
        ..Report::default()
    };
    state.set_staged(Staged::Restored(micros, report.clone()))?;
    Ok(report)
}

/// The settings for a method that only copies files. A primary's own configuration has no `restore_command`.
fn recovery_settings(programs: &Programs, time: &str) -> String {
    let config = programs.ctx.config();
    let command = config
        .postgresql
        .recovery_conf
        .get("restore_command")
        .and_then(|value| value.as_str());
    let command = command.map(|text| {
        format!(
            "restore_command = '{}'\n",
            crate::postgres::conf::escape(text)
        )
    });
    format!(
        "{}recovery_target_timeline = latest\nrecovery_target_time = '{time}'",
        command.unwrap_or_default()
    )
}

async fn fetch(programs: &Programs, time: &str, system: SystemId) -> Result<()> {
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
    let has_links = std::fs::read_dir(dir.join("pg_tblspc"))?.next().is_some()
        || dir.join("pg_wal").is_symlink();
    let has_map = dir
        .join("tablespace_map")
        .metadata()
        .is_ok_and(|meta| meta.len() > 0);
    ensure!(
        !has_links && !has_map,
        "the backup has tablespaces or a separate WAL directory, which are not supported"
    );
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
    let last = copy
        .logged("last completed transaction was at log time")
        .pop();
    let next = copy.logged("recovery stopping before").pop();
    let (socket, user) = (copy.work.display(), superuser(&copy.programs));
    [
        last.map(|time| format!("The last restored transaction is from {time}.")),
        next.map(|what| format!("The first that is left out is the {what}.")),
        Some(format!("To look at the data, run there as the agent's user: psql -h {socket} -p {PORT} -U {user}")),
    ]
    .into_iter().flatten().collect()
}

/// Shuts the copy down cleanly, also after a crash.
pub(super) async fn seal(programs: &Programs, state: &State) -> Result<()> {
    let copy = server(programs, state).with_defaults("")?;
    copy.start(&RECOVERY).await?;
    copy.stop().await
}

/// Gives the copy the parked member's configuration.
pub(super) fn convert(state: &State) -> Result<Report> {
    let Staged::Restored(_, report) = &state.staged else {
        bail!("no restored copy is ready");
    };
    if state.old.data_dir.exists() {
        config_files::into_staging(state)?;
    }
    Ok(report.clone())
}

/// Makes the old data continue on a timeline above the abandoned ones. Otherwise it could reuse their numbers, and a
/// later restore would follow the abandoned branch, which has the highest number in the archive.
pub(super) fn promote_above(
    data_dir: &std::path::Path,
    abandoned: proto::wal::Timeline,
) -> Result<()> {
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
