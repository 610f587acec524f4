//! Whether `pg_wal` of a running standby holds a WAL record that replay has not reached.
//!
//! Every timeline counts, even a timeline that replay will never follow: a wrong "no" could hide
//! acknowledged commits (S3).

use super::{controldata, wal_end};
use crate::postgres::context::chain;
use crate::postgres::context::{PgContext, SHORT_PROGRAM_LIMIT};
use proto::wal::{Lsn, Timeline};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// How many replayed segments are searched for a record. A segment inside a long record has none.
const REPLAYED_SEGMENTS_MAX: usize = 8;

/// A segment file that holds WAL, unlike one that was preallocated or recycled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Segment {
    start: Lsn,
    timeline: Timeline,
}

/// The segments of `pg_wal`, in the order of their positions.
struct Written {
    segments: Vec<Segment>,
    /// The segment size in bytes.
    size: u64,
}

/// Whether a complete WAL record follows `replayed`. An error means that this is unknown. The check
/// runs several programs and can block on a hung disk, so a sample must not wait for it.
pub(crate) async fn exists(ctx: &PgContext, replayed: Lsn) -> Result<bool, String> {
    let control = controldata::read_all(ctx).await;
    let size = control.map_err(|err| chain(&err))?.wal_segment;
    let wal = ctx.data_dir().join("pg_wal");
    let written = tokio::task::spawn_blocking(move || Written::read(&wal, size))
        .await
        .map_err(|err| chain(&err))?
        .ok_or("pg_wal cannot be read")?;
    let ahead = written.ahead(replayed);
    for segment in &ahead {
        let from = segment.start.max(replayed);
        if written.has_record(ctx, *segment, from).await? {
            return Ok(true);
        }
    }
    if let Some(doubt) = written.doubt(replayed) {
        return Err(doubt.into());
    }
    // Before trusting "no further record", verify that `pg_waldump` can read WAL that was already
    // replayed. It also finds no record in WAL that it cannot read, such as encrypted WAL.
    let behind = written.segments.iter().filter(|s| s.start < replayed);
    for segment in behind.rev().take(REPLAYED_SEGMENTS_MAX) {
        if written.has_record(ctx, *segment, segment.start).await? {
            return Ok(false);
        }
    }
    Err("pg_waldump finds no record in the WAL that was replayed".into())
}

impl Written {
    /// Reads the first page header of each segment; `None` if a file is unreadable. Does blocking I/O.
    fn read(wal: &Path, size: u64) -> Option<Self> {
        /// Where `xlp_pageaddr` is in a page header. PostgreSQL reads no segment that has a wrong
        /// address in its first page.
        const PAGE_ADDRESS: u64 = 8;
        let mut segments = Vec::new();
        for name in wal_end::segments(wal)? {
            let mut address = [0; 8];
            let file = std::fs::File::open(wal.join(&name)).ok()?;
            file.read_exact_at(&mut address, PAGE_ADDRESS).ok()?;
            let start = Lsn(u64::from_ne_bytes(address));
            let timeline = Timeline(u32::from_str_radix(name.get(..8)?, 16).ok()?);
            if wal_end::segment(timeline, start, size) == name {
                segments.push(Segment { start, timeline });
            }
        }
        segments.sort();
        Some(Self { segments, size })
    }

    /// The segments that end after this position.
    fn ahead(&self, position: Lsn) -> Vec<Segment> {
        let ends_later = |s: &Segment| s.start.0.saturating_add(self.size) > position.0;
        self.segments.iter().copied().filter(ends_later).collect()
    }

    /// Why a record could follow `replayed` although `pg_waldump` finds none.
    fn doubt(&self, replayed: Lsn) -> Option<&'static str> {
        let last_byte = Lsn(replayed.0.saturating_sub(1));
        if !self.ahead(last_byte).iter().any(|s| s.start <= last_byte) {
            return Some("the segment that was replayed last is not in pg_wal");
        }
        // `pg_waldump` reads one timeline, but replay takes each segment from the newest timeline that has it.
        let ahead = self.ahead(replayed);
        let first = ahead.first()?;
        let crosses = ahead.iter().any(|s| s.start != first.start)
            && ahead.iter().any(|s| s.timeline != first.timeline);
        crosses.then_some("a record may continue in a segment of another timeline")
    }

    /// Whether a complete record begins at `from`, which is in `segment`, or later on the same timeline.
    async fn has_record(
        &self,
        ctx: &PgContext,
        segment: Segment,
        from: Lsn,
    ) -> Result<bool, String> {
        // With the last segment named, `pg_waldump` does not wait 5 s for the rest of a partial record.
        let mut segments = self.segments.iter();
        let last = segments.rfind(|s| s.timeline == segment.timeline);
        let name = |s: &Segment| wal_end::segment(s.timeline, s.start, self.size);
        let (first, last) = (name(&segment), name(last.unwrap_or(&segment)));
        let wal = ctx.data_dir().join("pg_wal");
        let (wal, from) = (wal.to_string_lossy(), from.to_string());
        let args = ["-p", &wal, "-s", &from, "-n", "1", &first, &last];
        let printed = ctx
            .run_any_status("pg_waldump", &args, SHORT_PROGRAM_LIMIT)
            .await
            .map_err(|err| chain(&err))?;
        if printed.stdout.contains("rmgr:") {
            Ok(true)
        } else if printed.stderr.contains(wal_end::NO_RECORD) {
            Ok(false)
        } else {
            let (status, said) = (printed.status, printed.stderr.trim());
            Err(format!("pg_waldump failed ({status}): {said}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 1 << 24;

    fn written(segments: &[(u32, u64)]) -> Written {
        let segment = |&(timeline, number): &(u32, u64)| Segment {
            start: Lsn(number * SIZE),
            timeline: Timeline(timeline),
        };
        let segments = segments.iter().map(segment).collect();
        Written {
            segments,
            size: SIZE,
        }
    }

    #[test]
    fn recycled_and_preallocated_segments_hold_no_wal() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let wal = temp.path().to_path_buf();
        let path =
            |timeline, n: u64| wal.join(wal_end::segment(Timeline(timeline), Lsn(n * SIZE), SIZE));
        for (timeline, number, holds) in [(2, 4, 4), (1, 3, 3), (1, 5, 2), (1, 6, 0)] {
            let header = [[0; 8], (holds * SIZE).to_ne_bytes()].concat();
            std::fs::write(path(timeline, number), header).expect("write");
        }
        let found = Written::read(&wal, SIZE).expect("readable");
        assert_eq!(found.segments, written(&[(1, 3), (2, 4)]).segments);
        std::fs::write(path(1, 7), "").expect("write");
        assert!(Written::read(&wal, SIZE).is_none(), "a file is cut off");
    }

    #[test]
    fn all_timelines_are_searched_and_a_record_across_two_is_in_doubt() {
        let (inside, switched) = (Lsn(3 * SIZE + 800), Lsn(4 * SIZE));
        for (segments, replayed, searched, doubt) in [
            (vec![(1, 2), (1, 3)], inside, 1, false),
            (vec![(1, 3), (1, 4)], inside, 2, false),
            (vec![(1, 3), (2, 3)], inside, 2, false),
            (vec![(1, 2), (2, 2), (2, 3)], inside, 1, false),
            (vec![(1, 3)], switched, 0, false),
            (vec![(1, 3), (2, 4)], switched, 1, false),
            (vec![(1, 3), (2, 4)], inside, 2, true),
            (vec![(1, 2), (1, 4)], inside, 1, true),
            (vec![], switched, 0, true),
        ] {
            let wal = written(&segments);
            let found = (wal.ahead(replayed).len(), wal.doubt(replayed).is_some());
            assert_eq!(found, (searched, doubt), "{segments:?} at {replayed}");
        }
    }
}
