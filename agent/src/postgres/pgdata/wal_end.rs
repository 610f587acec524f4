//! Checks, without a connection, whether a standby has WAL beyond the minimum recovery point in its control file.

use super::controldata;
use crate::postgres::context::PgContext;
use garden_client::disk;
use proto::core::seen::{ControlData, ControlState};
use proto::wal::Lsn;
use proto::wal::Timeline;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

/// What `pg_waldump` reports when no record follows the position.
pub(crate) const NO_RECORD: &str = "could not find a valid record after";

/// Whether a standby's WAL ends at its minimum recovery point ([`ControlData::wal_ends_at_minimum`]); `None` if
/// unknown. It has no time limit, and `pg_waldump` waits 5 s for a missing segment.
pub(crate) async fn is_at_minimum(ctx: &PgContext, control: &ControlData) -> Option<bool> {
    let is_standby = matches!(
        control.state,
        ControlState::InArchiveRecovery | ControlState::ShutDownInRecovery
    );
    let start = control.min_recovery_end.some().filter(|_| is_standby)?;
    let (wal, timeline) = (ctx.data_dir().join("pg_wal"), control.min_recovery_timeline);
    let size = controldata::read_all(ctx).await.ok()?.wal_segment;
    let (dir, name) = (wal.clone(), segment(timeline, start, size));
    let segments = disk::on_disk(move || segments(&dir)).await??;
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
    let printed = ctx
        .run_any_status("pg_waldump", &args, Duration::MAX)
        .await
        .ok()?;
    Some(printed.stdout.is_empty() && printed.stderr.contains(NO_RECORD))
}

/// The names of all WAL segments; `None` if the directory cannot be read.
pub(crate) fn segments(wal: &Path) -> Option<Vec<String>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(wal).ok()? {
        let name = entry.ok()?.file_name().to_string_lossy().into_owned();
        if name.len() == 24 && name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            found.push(name);
        }
    }
    Some(found)
}

/// The timeline and number of a segment. `None` for a recycled segment, whose page address does not match its name.
pub(crate) fn written(wal: &Path, name: &str, size: u64) -> Option<(Timeline, u64)> {
    /// Where `xlp_pageaddr` is in the header of a WAL page.
    const PAGE_ADDRESS_OFFSET: u64 = 8;
    let timeline = Timeline(u32::from_str_radix(name.get(..8)?, 16).ok()?);
    let mut address = [0; 8];
    let file = std::fs::File::open(wal.join(name)).ok()?;
    file.read_exact_at(&mut address, PAGE_ADDRESS_OFFSET).ok()?;
    let address = Lsn(u64::from_ne_bytes(address));
    (segment(timeline, address, size) == name).then_some((timeline, address.0 / size))
}

/// The name of the file that holds this position (PostgreSQL source, `XLogFileName`).
pub(crate) fn segment(timeline: Timeline, position: Lsn, size: u64) -> String {
    let number = position.0 / size.max(1);
    let of_a_log = (1_u64 << 32) / size.max(1);
    let (log, file) = (number / of_a_log.max(1), number % of_a_log.max(1));
    format!("{:08X}{log:08X}{file:08X}", timeline.0)
}
