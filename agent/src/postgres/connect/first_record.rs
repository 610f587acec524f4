//! Distinguishes two timelines that have the same number and the same switch point.
//!
//! Two servers with the same WAL create identical history files if both are promoted. The first record of a timeline
//! contains the time of the promotion, so its checksum differs. Such a timeline of the other server is reported as
//! beginning one byte later. No real timeline begins at an odd position, and every comparison of histories, including
//! that of `pg_rewind`, then finds the divergence at the true switch point.

use super::remote_sql::RemoteSql;
use crate::postgres::context::PgContext;
use crate::postgres::context::control_cache::Control;
use crate::postgres::pgdata::{controldata, history, wal_end};
use garden_client::disk;
use proto::core::seen::Upstream;
use proto::wal::{Lsn, Timeline, TimelineHistory};
use std::os::unix::fs::FileExt;

/// Eight bytes of a record header, with the path of their segment and their offset in it.
type Word = (String, i64, [u8; 8]);

/// Records whether the first records differ in the last timeline that `theirs` seems to share with the local data.
/// The previous result stays if either record cannot be read.
pub(super) async fn compare(
    ctx: &PgContext,
    upstream: &Upstream,
    theirs: &TimelineHistory,
) -> Option<()> {
    let dir = ctx.data_dir();
    let (mine, _) = disk::on_disk(move || history::newest(&dir)).await??;
    // A member on a later timeline is the normal case after a failover, which a login would prolong.
    // But members that were restored to the same target have each created their own timeline there.
    let follows_failover =
        mine.timeline < theirs.timeline && matches!(upstream, Upstream::Member { .. });
    if follows_failover && !begins_at_target(&mine) {
        return None;
    }
    let pairs = beginnings(&mine).zip(beginnings(theirs));
    let ((timeline, begins), _) = pairs.take_while(|(a, b)| a == b).last()?;
    let control = controldata::read_all(ctx).await.ok()?;
    // A standby gets a history file before the WAL of that timeline.
    if reached(ctx).await? < timeline {
        return None;
    }
    let link = local_word(ctx, &control, timeline, begins, 16).await?;
    let checksum = local_word(ctx, &control, timeline, begins, 24).await?;
    let sql = RemoteSql::open(ctx, upstream).await.ok()?;
    let mut same = Vec::new();
    for (file, offset, bytes) in [link, checksum] {
        same.push(sql.has_bytes(&file, offset, bytes).await.ok()??);
    }
    // Both records follow the same record. With different links these are no headers, as in encrypted WAL.
    (same.first() == Some(&true)).then_some(())?;
    let compared = (server(upstream), (timeline, begins));
    ctx.clashes.with(|found| {
        found.marks.retain(|known| *known != compared);
        if same == [true, false] {
            found.marks.push(compared);
        }
    });
    Some(())
}

/// Whether the last line of a history file names a recovery target (PostgreSQL source, `getRecoveryStopReason`).
fn begins_at_target(history: &TimelineHistory) -> bool {
    const REASONS: [&str; 4] = [
        "before ",
        "after ",
        "at restore point ",
        "reached consistency",
    ];
    let reason = history
        .switches
        .last()
        .map_or("", |last| last.reason.as_str());
    REASONS.iter().any(|words| reason.starts_with(words))
}

/// Marks the timeline of `theirs` that [`compare`] has found to differ, now or earlier.
pub(super) fn mark(ctx: &PgContext, upstream: &Upstream, theirs: &mut TimelineHistory) {
    let marks = ctx.clashes.with(|found| found.marks.clone());
    let index = beginnings(theirs).position(|begin| marks.contains(&(server(upstream), begin)));
    if let Some(index) = index
        && let Some(entry) = theirs.switches.get_mut(index)
    {
        entry.switch.0 |= 1;
    }
}

/// `upstream` without its slot, which does not identify a server.
pub(super) fn server(upstream: &Upstream) -> Upstream {
    let mut server = upstream.clone();
    if let Upstream::Remote { slot, .. } = &mut server {
        *slot = None;
    }
    server
}

/// The timeline of the local WAL. The control file of a running standby lags behind a switch, but its segments do not.
pub(super) async fn reached(ctx: &PgContext) -> Option<Timeline> {
    let wal = ctx.data_dir().join("pg_wal");
    let newest = disk::on_disk(move || wal_end::segments(&wal))
        .await??
        .into_iter()
        .max()?;
    u32::from_str_radix(newest.get(..8)?, 16).ok().map(Timeline)
}

/// Copies a mark from the other server's history, for a comparison with that server's unmarked history file.
pub(crate) fn copy_mark(theirs: &TimelineHistory, mine: &mut TimelineHistory) {
    for (own, other) in mine.switches.iter_mut().zip(&theirs.switches) {
        if other.switch.0 == own.switch.0 | 1 {
            own.switch = other.switch;
        }
    }
}

/// Each timeline after the first, with the position at which it begins.
fn beginnings(history: &TimelineHistory) -> impl Iterator<Item = (Timeline, Lsn)> {
    let numbers = history.switches.iter().skip(1).map(|s| s.parent);
    numbers
        .chain([history.timeline])
        .zip(history.switches.iter().map(|s| s.switch))
}

/// The word that ends after `length` bytes of the record at `begins` (PostgreSQL source, `XLogRecord`). The header may span
/// two pages.
pub(super) async fn local_word(
    ctx: &PgContext,
    control: &Control,
    timeline: Timeline,
    begins: Lsn,
    length: u64,
) -> Option<Word> {
    const SEGMENT_HEADER: u64 = 40;
    const PAGE_HEADER: u64 = 24;
    let mut end = begins.0;
    for _ in 0..length / 8 {
        let header = match (
            end.checked_rem(control.wal_segment)?,
            end.checked_rem(control.wal_page)?,
        ) {
            (0, _) => SEGMENT_HEADER,
            (_, 0) => PAGE_HEADER,
            _ => 0,
        };
        end = end.checked_add(header + 8)?;
    }
    let file = format!(
        "pg_wal/{}",
        wal_end::segment(timeline, Lsn(end - 8), control.wal_segment)
    );
    let (path, offset) = (ctx.data_dir().join(&file), (end - 8) % control.wal_segment);
    let read = move || {
        let mut bytes = [0; 8];
        std::fs::File::open(path)
            .ok()?
            .read_exact_at(&mut bytes, offset)
            .ok()?;
        Some((file, i64::try_from(offset).ok()?, bytes))
    };
    disk::on_disk(read)
        .await?
        .filter(|(.., bytes)| *bytes != [0; 8])
}
