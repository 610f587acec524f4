//! The timeline of a standby without a WAL receiver. Elections compare it before the position (S3).
//!
//! No SQL function returns it, and the control file lags behind a switch until the next restartpoint. So it is read from
//! `pg_wal`, which needs no further login.

use crate::postgres::context::{PgContext, chain};
use crate::postgres::pgdata::{history, wal_end};
use garden_client::disk;
use proto::wal::{Lsn, Timeline};
use std::io;
use std::path::Path;
use tokio_postgres::Client;

const CONTROL: &str = "SELECT GREATEST(c.timeline_id, r.min_recovery_end_timeline), i.bytes_per_wal_segment, \
    r.min_recovery_end_lsn::text \
    FROM pg_catalog.pg_control_checkpoint() c, pg_catalog.pg_control_recovery() r, pg_catalog.pg_control_init() i";

/// The timeline of the local standby, whose received and replayed WAL ends at `ends`.
///
/// # Errors
/// Why it is unknown. The caller must not substitute another value.
pub(crate) async fn of_standby(
    ctx: &PgContext,
    client: &Client,
    ends: [Lsn; 2],
) -> Result<Timeline, String> {
    let row = client
        .query_one(CONTROL, &[])
        .await
        .map_err(|err| chain(&err))?;
    let number = |index| u32::try_from(row.try_get::<_, i32>(index).ok()?).ok();
    let (control, segment_size) = number(0)
        .zip(number(1))
        .ok_or("the control file has no timeline")?;
    let minimum = row
        .try_get::<_, &str>(2)
        .ok()
        .and_then(|text| text.parse().ok());
    let minimum: Lsn = minimum.ok_or("the control file has no minimum recovery point")?;
    let (dir, control) = (ctx.data_dir(), (Timeline(control), minimum));
    let found = disk::on_disk(move || reached(&dir, control, ends, segment_size.into()));
    match found.await {
        Some(found) => found.map_err(|err| format!("cannot read the timeline from pg_wal: {err}")),
        None => Err(String::from(
            "cannot read the timeline from pg_wal: the disk does not answer",
        )),
    }
}

/// The latest descendant of `control` that has begun before one of the `ends`, and has the segment of that end. A
/// history file alone proves nothing, because a standby also fetches those of timelines that it cannot follow.
///
/// Nor does a timeline count that leaves `control` before the `minimum` recovery point. Crash recovery can pass the
/// switch point, and the server then fetches that timeline's segment although it has diverged (S18).
fn reached(
    data_dir: &Path,
    (control, minimum): (Timeline, Lsn),
    ends: [Lsn; 2],
    segment_size: u64,
) -> io::Result<Timeline> {
    let mut later = history::timelines(data_dir)?;
    later.retain(|timeline| *timeline > control);
    later.sort_unstable();
    for timeline in later.into_iter().rev() {
        for end in ends.into_iter().filter_map(Lsn::some) {
            let segment = wal_end::segment(timeline, Lsn(end.0 - 1), segment_size);
            if !data_dir.join("pg_wal").join(segment).try_exists()? {
                continue;
            }
            let history = history::read(data_dir, timeline)?;
            let empty = || io::Error::other(format!("{} is empty", history::name(timeline)));
            let begins = history.switches.last().ok_or_else(empty)?.switch;
            if begins < end && history.switch_point(control) >= Some(minimum) {
                return Ok(timeline);
            }
        }
    }
    Ok(control)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 1 << 24;
    const SWITCH: u64 = 3 * SIZE + 0x100;

    /// The timeline at `end`, if the control file shows the first. The second and third both leave it at [`SWITCH`].
    fn found(segments: &[(u32, u64)], end: u64, second: &str) -> Option<u32> {
        found_beyond(SIZE, segments, end, second)
    }

    fn found_beyond(minimum: u64, segments: &[(u32, u64)], end: u64, second: &str) -> Option<u32> {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let wal = temp.path().join("pg_wal");
        std::fs::create_dir(&wal).expect("create");
        std::fs::write(wal.join("00000002.history"), second).expect("write");
        std::fs::write(wal.join("00000003.history"), "1\t0/3000100\twhy\n").expect("write");
        for (timeline, number) in segments {
            let name = wal_end::segment(Timeline(*timeline), Lsn(number * SIZE), SIZE);
            std::fs::write(wal.join(name), "").expect("write");
        }
        let found = reached(
            temp.path(),
            (Timeline::FIRST, Lsn(minimum)),
            [Lsn::NONE, Lsn(end)],
            SIZE,
        );
        found.ok().map(|timeline| timeline.0)
    }

    #[test]
    fn a_timeline_counts_once_the_standby_has_some_of_its_wal() {
        let both = [(1, 3), (2, 3)];
        for (segments, end, expected) in [
            (&both[..], SWITCH + 8, 2),
            (&both, 4 * SIZE, 2),
            (&both, SWITCH, 1),
            (&[(1, 3)], SWITCH + 8, 1),
            (&[(2, 3), (1, 4)], 4 * SIZE + 8, 1),
            (&[(1, 3), (3, 3)], SWITCH + 8, 3),
        ] {
            let found = found(segments, end, "1\t0/3000100\twhy\n");
            assert_eq!(found, Some(expected), "{segments:?} at {end:x}");
        }
    }

    #[test]
    fn a_timeline_does_not_count_if_crash_recovery_has_passed_its_beginning() {
        let after = |minimum| {
            found_beyond(
                minimum,
                &[(1, 3), (2, 3)],
                SWITCH + 80,
                "1\t0/3000100\twhy\n",
            )
        };
        assert_eq!([SWITCH, SWITCH + 8].map(after), [Some(2), Some(1)]);
    }

    #[test]
    fn a_damaged_history_file_makes_the_timeline_unknown() {
        assert_eq!(found(&[(2, 3)], SWITCH + 8, "damaged"), None);
        assert_eq!(found(&[(2, 3)], SWITCH + 8, ""), None);
        assert_eq!(found(&[(1, 3)], SWITCH + 8, "damaged"), Some(1));
    }
}
