//! Whether a standby that takes no sessions has WAL beyond the minimum recovery point of its control file.

use super::context::PgContext;
use super::{archive, controldata, pgdata};
use proto::core::seen::{ControlData, ControlState};
use std::path::Path;
use std::time::Duration;

/// `pg_waldump` waits 5 s for a segment that is missing, and a sample must not.
const LIMIT: Duration = Duration::from_millis(700);

/// What `pg_waldump` reports when no record follows the position.
pub(super) const NO_RECORD: &str = "could not find a valid record after";

/// [`ControlData::wal_ends_at_minimum`]; `None` if it is unknown.
pub(super) async fn is_at_minimum(ctx: &PgContext, control: &ControlData) -> Option<bool> {
    let is_standby = matches!(
        control.state,
        ControlState::InArchiveRecovery | ControlState::ShutDownInRecovery
    );
    let start = control.min_recovery_end.some().filter(|_| is_standby)?;
    let (wal, timeline) = (ctx.data_dir().join("pg_wal"), control.min_recovery_timeline);
    let size = controldata::read_all(ctx).await.ok()?.wal_segment;
    let (dir, name) = (wal.clone(), archive::segment(timeline, start, size));
    let segments = pgdata::on_disk(move || segments(&dir)).await??;
    // `pg_waldump` reads one timeline, but a standby may have received the next one.
    if segments.iter().any(|other| other.get(..8) > name.get(..8)) {
        return Some(false);
    }
    if !segments.contains(&name) {
        return Some(true);
    }
    let (wal, timeline, start) = (
        wal.to_string_lossy(),
        timeline.to_string(),
        start.to_string(),
    );
    let args = ["-p", &wal, "-t", &timeline, "-s", &start, "-n", "1"];
    let printed = ctx.run_any_status("pg_waldump", &args, LIMIT).await.ok()?;
    Some(printed.stdout.is_empty() && printed.stderr.contains(NO_RECORD))
}

/// The names of all WAL segments; `None` if the directory cannot be read.
pub(super) fn segments(wal: &Path) -> Option<Vec<String>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(wal).ok()? {
        let name = entry.ok()?.file_name().to_string_lossy().into_owned();
        if name.len() == 24 && name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            found.push(name);
        }
    }
    Some(found)
}
