//! Prepares restored files for their recovery.

use super::{History, Private, Programs, Request, create_private, remove, tablespaces};
use crate::postgres::conf::escape;
use crate::postgres::fetch_wal;
use crate::postgres::pgdata::wal_end::segment;
use crate::postgres::pgdata::{self, controldata, history, own_files};
use anyhow::{Result, ensure};
use garden_backup::choice::Plan;
use jiff::Timestamp;
use proto::wal::Lsn;
use std::fmt::Write;
use std::fs;
use std::path::Path;

/// A time for PostgreSQL and for pgBackRest, which refuses more than six decimals.
pub(super) fn time_text(time: Timestamp) -> String {
    time.strftime("%Y-%m-%d %H:%M:%S%.6f+00").to_string()
}

/// Checks what has been restored, and removes what belongs to the server of the backup.
pub(super) async fn adopt(copy: &Programs, request: &Request) -> Result<()> {
    let dir = &request.dir;
    for name in [
        "postmaster.pid",
        "standby.signal",
        pgdata::STATE_FILE,
        pgdata::CLUSTER_FILE,
    ] {
        pgdata::remove_durably(&dir.join(name))?;
    }
    let installed = copy.ctx.major_version().await?;
    same_version(pgdata::pg_version(dir).unwrap_or(installed), installed)?;
    let found = copy.identity().await?.0;
    let system = request.system().unwrap_or(found);
    ensure!(
        found == system,
        "the backup belongs to the cluster {found}, not to {system}"
    );
    tablespaces::admit(request)?;
    own_wal(dir, request.wal_dir.as_deref())
}

/// Fails unless the installed programs can read a backup of this major version.
pub(super) fn same_version(version: u32, installed: u32) -> Result<()> {
    ensure!(
        version == installed,
        "the backup is from PostgreSQL {version}, but postgresql.bin_dir has version {installed}: pass the programs of version {version} to `garden-agent recover --bin-dir DIR`"
    );
    Ok(())
}

/// Gives the copy its own WAL directory. A link in the backup leads to that of a running server.
fn own_wal(dir: &Path, separate: Option<&Path>) -> Result<()> {
    let inside = dir.join("pg_wal");
    if inside.is_symlink() {
        fs::remove_file(&inside)?;
    }
    create_private(&inside)?;
    let Some(separate) = separate else {
        return Ok(());
    };
    create_private(separate)?;
    for entry in fs::read_dir(&inside)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            fs::copy(entry.path(), separate.join(entry.file_name()))?;
        }
    }
    remove(&inside)?;
    Ok(own_files::link(separate, &inside)?)
}

/// The copy's server, set to recover by `plan` with this `restore_command`. The settings stay outside the data.
pub(super) async fn configured(
    programs: &Programs,
    request: &Request,
    plan: &Plan,
    command: &str,
) -> Result<Private> {
    let (dir, copy) = (&request.dir, request.server(programs));
    forget_recovery(dir)?;
    // PostgreSQL prefers the archive's file, which a new leader may not have stored yet.
    let timeline = match plan.history.switches.is_empty() {
        true => "current".to_owned(),
        false => {
            history::write(dir, &plan.history)?;
            plan.history.timeline.to_string()
        }
    };
    let bound = bound(&copy, request, plan).await?;
    let command = escape(&(bound + &fetch_wal::patient(command, &request.work)));
    let mut lines =
        format!("restore_command = '{command}'\nrecovery_target_timeline = '{timeline}'\n");
    if !request.config_file.exists() {
        let control = controldata::read_all(&copy.programs.ctx).await?;
        let needed = control.settings.get("max_prepared_transactions");
        writeln!(
            lines,
            "max_prepared_transactions = {}",
            needed.unwrap_or(&0)
        )?;
    }
    pgdata::write_durably(&dir.join("recovery.signal"), b"", pgdata::file_mode(dir))?;
    copy.with_defaults(&lines)
}

/// The beginning of a `restore_command` for which the archive ends soon after the WAL that the recovery must reach.
async fn bound(copy: &Private, request: &Request, plan: &Plan) -> Result<String> {
    /// The record at that position may continue in the next segments, in bytes.
    const MARGIN: u64 = 64 << 20;
    let end = match request.history {
        History::Own { must_reach, .. } if request.is_bounded => must_reach.max(plan.archived),
        _ => None,
    };
    let Some(end) = end else {
        return Ok(String::new());
    };
    let size = controldata::read_all(&copy.programs.ctx).await?.wal_segment;
    let last = segment(plan.history.timeline, Lsn(end.0 + size + MARGIN), size);
    Ok(format!(
        "f=%f; case $f in *.*) ;; *) test $((0x${{f#????????}})) -le $((0x{})) || exit 1; esac; ",
        last.get(8..).unwrap_or_default()
    ))
}

/// Removes what the restore program has written, and what an earlier recovery has left in the backup.
fn forget_recovery(dir: &Path) -> Result<()> {
    let path = dir.join("postgresql.auto.conf");
    let written = fs::read(&path).unwrap_or_default();
    let is_ours = |line: &[u8]| {
        let line = line.trim_ascii_start();
        line.starts_with(b"restore_command")
            || line.starts_with(b"recovery_target")
                && !line.starts_with(b"recovery_target_inclusive")
    };
    let lines = written.split_inclusive(|byte| *byte == b'\n');
    let content = Vec::from_iter(lines.filter(|line| !is_ours(line)).flatten().copied());
    Ok(pgdata::write_durably(
        &path,
        &content,
        pgdata::file_mode(dir),
    )?)
}
