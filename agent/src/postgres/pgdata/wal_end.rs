//! Checks, without a connection, whether a standby has WAL beyond the minimum recovery point in its control file.

use super::controldata;
use crate::postgres::context::PgContext;
use garden_client::disk;
use proto::core::seen::{ControlData, ControlState};
use proto::wal::Lsn;
use proto::wal::Timeline;
use std::io::ErrorKind;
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
/// An unreadable segment may hold commits, so it counts as written, and whoever saves it reports the error.
pub(crate) fn written(wal: &Path, name: &str, size: u64) -> Option<(Timeline, u64)> {
    /// Where `xlp_pageaddr` is in the header of a WAL page.
    const PAGE_ADDRESS_OFFSET: u64 = 8;
    let part = |at: usize| u32::from_str_radix(name.get(at..at + 8)?, 16).ok();
    let timeline = Timeline(part(0)?);
    let mut address = [0; 8];
    let read = std::fs::File::open(wal.join(name))
        .and_then(|file| file.read_exact_at(&mut address, PAGE_ADDRESS_OFFSET));
    let address = Lsn(match read.map_err(|err| err.kind()) {
        Ok(()) => u64::from_ne_bytes(address),
        Err(ErrorKind::NotFound | ErrorKind::UnexpectedEof) => return None,
        Err(_) => {
            (u64::from(part(8)?) << 32).checked_add(u64::from(part(16)?).checked_mul(size)?)?
        }
    });
    (segment(timeline, address, size) == name).then_some((timeline, address.0 / size))
}

/// The name of the file that holds this position (PostgreSQL source, `XLogFileName`).
pub(crate) fn segment(timeline: Timeline, position: Lsn, size: u64) -> String {
    let number = position.0 / size.max(1);
    let of_a_log = (1_u64 << 32) / size.max(1);
    let (log, file) = (number / of_a_log.max(1), number % of_a_log.max(1));
    format!("{:08X}{log:08X}{file:08X}", timeline.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_segment_is_not_taken_for_a_recycled_one() {
        const SIZE: u64 = 1 << 24;
        let wal = tempfile::tempdir().expect("a directory");
        let name = segment(Timeline(2), Lsn(259 * SIZE), SIZE);
        let (path, found) = (wal.path().join(&name), || written(wal.path(), &name, SIZE));
        assert_eq!(found(), None, "it was renamed meanwhile");
        for (number, expected) in [(3, None), (259, Some((Timeline(2), 259)))] {
            let header = [0, number * SIZE].map(u64::to_ne_bytes).concat();
            std::fs::write(&path, header).expect("write");
            assert_eq!(found(), expected);
        }
        // Even root cannot read a directory as a file.
        std::fs::remove_file(&path).expect("remove");
        std::fs::create_dir(&path).expect("create");
        assert_eq!(found(), Some((Timeline(2), 259)));
    }
}
