//! Timeline history files: `pg_wal/<timeline>.history` (PostgreSQL documentation, "Timelines").

use super::{file_mode, read_small, write_durably};
use proto::wal::{Timeline, TimelineHistory};
use std::fs;
use std::io;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// The newest history file in `pg_wal`, parsed, and its modification time as ISO text. `None` when
/// there is none, or the newest cannot be read or understood: an older file would give the wrong
/// timeline.
pub fn newest(data_dir: &Path) -> Option<(TimelineHistory, String)> {
    try_newest(data_dir).ok()?
}

/// `pg_wal` or its newest history file cannot be read or understood.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unreadable;

/// Like [`newest`], but `None` only if there is no history file.
pub(crate) fn try_newest(data_dir: &Path) -> Result<Option<(TimelineHistory, String)>, Unreadable> {
    let newest = timelines(data_dir)
        .map_err(|_| Unreadable)?
        .into_iter()
        .max();
    newest
        .map(|timeline| with_time(data_dir, timeline).ok_or(Unreadable))
        .transpose()
}

fn with_time(data_dir: &Path, timeline: Timeline) -> Option<(TimelineHistory, String)> {
    let path = file(data_dir, timeline);
    let text = read_small(&path).ok()??;
    let text = if text == SKIPPED { TAKEN } else { &text };
    let history = TimelineHistory::parse(timeline, &String::from_utf8_lossy(text)).ok()?;
    let modified = fs::metadata(&path).ok()?.modified().ok()?;
    let since = modified.duration_since(UNIX_EPOCH).ok()?;
    let stamp = jiff::Timestamp::from_microsecond(i64::try_from(since.as_micros()).ok()?).ok()?;
    Some((history, iso(stamp)))
}

/// The history of one timeline; `None` if its file is missing, unreadable or malformed.
pub(crate) fn of(data_dir: &Path, timeline: Timeline) -> Option<TimelineHistory> {
    read(data_dir, timeline).ok()
}

/// Like [`of`], with an error that names the file.
pub(crate) fn read(data_dir: &Path, timeline: Timeline) -> io::Result<TimelineHistory> {
    let parse = || {
        let text = read_small(&file(data_dir, timeline))?.ok_or(io::ErrorKind::NotFound)?;
        TimelineHistory::parse(timeline, &String::from_utf8_lossy(&text)).map_err(io::Error::other)
    };
    parse().map_err(|err| io::Error::new(err.kind(), format!("{}: {err}", name(timeline))))
}

/// Replaces a history file.
pub(crate) fn write(data_dir: &Path, history: &TimelineHistory) -> io::Result<()> {
    let lines = history.switches.iter();
    let text: String = lines
        .map(|s| format!("{}\t{}\t{}\n", s.parent, s.switch, s.reason))
        .collect();
    write_durably(
        &file(data_dir, history.timeline),
        text.as_bytes(),
        file_mode(data_dir),
    )
}

/// Formats a time as in Patroni's `/history`: with six fractional digits, or none if they are zero.
fn iso(stamp: jiff::Timestamp) -> String {
    let text = match stamp.subsec_microsecond() {
        0 => format!("{stamp:.0}"),
        _ => format!("{stamp:.6}"),
    };
    format!("{}+00:00", text.trim_end_matches('Z'))
}

/// The placeholder history file for a skipped timeline number. It names no parent, so no recovery can switch to that
/// timeline.
const TAKEN: &[u8] = b"# This number is taken by another member.\n";

/// The history file that is archived for a skipped timeline number. Barman and pg_probackup treat a
/// history file without a switch point as corrupt, so this file has a switch point before all WAL,
/// which no recovery can reach. With the real switch points of the next timeline, a standby could
/// get stuck on the skipped timeline.
const SKIPPED: &[u8] = b"1\t0/1\tthe number of this timeline was skipped\n";

/// Writes placeholder history files for all timelines up to `above`, so that a promotion chooses a higher number (S4).
///
/// PostgreSQL chooses the first later timeline without a history file (PostgreSQL source, `findNewestTimeLine`). The
/// placeholders are kept afterwards, because standbys fetch the files of all intermediate numbers.
///
/// # Errors
/// `pg_wal` or a history file could not be accessed.
pub fn occupy(data_dir: &Path, above: Timeline) -> io::Result<()> {
    let mode = file_mode(data_dir);
    // A clone lacks the files of all earlier timelines. Flushing each would delay the promotion of an old cluster by
    // seconds, and one that a crash leaves empty is still a placeholder.
    let oldest = timelines(data_dir)?.into_iter().min();
    for number in (2..=above.0).map(Timeline) {
        if Some(number) < oldest {
            let mut options = fs::File::options();
            options.write(true).create_new(true).mode(mode);
            options.open(file(data_dir, number))?.write_all(TAKEN)?;
        } else {
            take(data_dir, number, mode)?;
        }
    }
    Ok(())
}

/// Writes a placeholder for one timeline, unless it has a history file.
fn take(data_dir: &Path, number: Timeline, mode: u32) -> io::Result<()> {
    let path = file(data_dir, number);
    if path.exists() {
        return Ok(());
    }
    write_durably(&path, TAKEN, mode)
}

/// Writes the archive's form of the placeholder for a skipped number. A real history file is not changed.
pub(crate) fn prepare_for_archive(data_dir: &Path, number: Timeline) -> io::Result<()> {
    let path = file(data_dir, number);
    match read_small(&path)?.as_deref() {
        None | Some(TAKEN | b"") => write_durably(&path, SKIPPED, file_mode(data_dir)),
        Some(_) => Ok(()),
    }
}

/// Removes the placeholders of [`occupy`] after a promotion that did not happen. A standby with such a file above its
/// own timeline would not start ("requested timeline is not a child of this server's history").
///
/// # Errors
/// `pg_wal` or a history file could not be accessed.
pub fn vacate(data_dir: &Path) -> io::Result<()> {
    let mut numbers = timelines(data_dir)?;
    numbers.sort_unstable();
    for number in numbers.into_iter().rev() {
        let path = file(data_dir, number);
        if !matches!(read_small(&path)?.as_deref(), Some(TAKEN | SKIPPED)) {
            return Ok(());
        }
        fs::remove_file(path)?;
    }
    Ok(())
}

/// The timeline numbers below `timeline` that are not its ancestors. Returns `None` while the history file of
/// `timeline` is missing or waits to be archived: recovery targets the highest number in the archive, which must not be
/// a placeholder.
///
/// # Errors
/// `pg_wal` or a history file could not be accessed.
pub(crate) fn gaps(data_dir: &Path, timeline: Timeline) -> io::Result<Option<Vec<Timeline>>> {
    if timeline <= Timeline::FIRST {
        return Ok(Some(Vec::new()));
    }
    let waits = format!("pg_wal/archive_status/{}.ready", name(timeline));
    let text = read_small(&file(data_dir, timeline))?.unwrap_or_default();
    let own = TimelineHistory::parse(timeline, &String::from_utf8_lossy(&text));
    let Some(own) = own.ok().filter(|own| !own.switches.is_empty()) else {
        return Ok(None);
    };
    if data_dir.join(waits).exists() {
        return Ok(None);
    }
    let parent = |number: &u32| own.switches.iter().any(|s| s.parent.0 == *number);
    let gaps = (2..timeline.0).filter(|number| !parent(number));
    Ok(Some(gaps.map(Timeline).collect()))
}

/// Whether `pg_wal` has the history file of this timeline.
pub(crate) fn is_there(data_dir: &Path, timeline: Timeline) -> bool {
    file(data_dir, timeline).exists()
}

/// The name of a history file, such as `0000000A.history`.
pub(crate) fn name(timeline: Timeline) -> String {
    format!("{:08X}.history", timeline.0)
}

fn file(data_dir: &Path, timeline: Timeline) -> PathBuf {
    data_dir.join("pg_wal").join(name(timeline))
}

/// All timelines that have a history file.
pub(crate) fn timelines(data_dir: &Path) -> io::Result<Vec<Timeline>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(data_dir.join("pg_wal"))? {
        found.extend(timeline_of(&entry?.file_name().to_string_lossy()));
    }
    Ok(found)
}

/// The timeline in `0000000A.history`; not of `….history.tmp` or a WAL segment.
pub(crate) fn timeline_of(name: &str) -> Option<Timeline> {
    let hex = name.strip_suffix(".history")?;
    let plain = hex.len() == 8 && hex.bytes().all(|b| b.is_ascii_hexdigit());
    plain
        .then(|| u32::from_str_radix(hex, 16).ok().map(Timeline))
        .flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::pgdata::scratch::touch;
    use proto::time::WallTime;

    #[test]
    fn only_complete_history_files_count() {
        assert_eq!(timeline_of("0000000A.history"), Some(Timeline(10)));
        for name in [
            "0000000A.history.tmp",
            "A.history",
            "000000010000000000000001",
            "+000000A.history",
        ] {
            assert_eq!(timeline_of(name), None, "{name}");
        }
    }

    #[test]
    fn a_time_has_six_digits_of_a_second_or_none() {
        for (micros, expected) in [
            (1_798_116_083_554_330, "2026-12-24T12:41:23.554330+00:00"),
            (1_798_116_083_000_000, "2026-12-24T12:41:23+00:00"),
        ] {
            let stamp = jiff::Timestamp::from_microsecond(micros).expect("a time");
            assert_eq!(iso(stamp), expected);
        }
    }

    #[test]
    fn the_newest_file_is_read_with_its_time() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let dir = temp.path().to_path_buf();
        let wal = dir.join("pg_wal");
        fs::create_dir_all(&wal).expect("create");
        assert_eq!(newest(&dir), None);
        fs::write(
            wal.join("00000002.history"),
            "1\t0/3000000\tno recovery target\n",
        )
        .expect("write");
        fs::write(
            wal.join("0000000A.history"),
            "1\t0/3000000\tx\n2\t0/4000000\ty\n",
        )
        .expect("write");
        let (history, time) = newest(&dir).expect("found");
        assert_eq!(history.timeline, Timeline(10));
        assert_eq!(history.switches.len(), 2);
        assert!(
            time.ends_with("+00:00") && WallTime::parse(&time).is_some(),
            "{time}"
        );
    }

    #[test]
    fn gaps_are_the_numbers_that_no_ancestor_has() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let dir = temp.path().to_path_buf();
        fs::create_dir_all(dir.join("pg_wal/archive_status")).expect("create");
        assert_eq!(gaps(&dir, Timeline(1)).expect("read"), Some(Vec::new()));
        assert_eq!(gaps(&dir, Timeline(5)).expect("read"), None, "no file");
        fs::write(
            file(&dir, Timeline(5)),
            "1\t0/1000000\twhy\n3\t0/2000000\twhy\n",
        )
        .expect("write");
        let waits = dir.join("pg_wal/archive_status/00000005.history.ready");
        fs::write(&waits, "").expect("write");
        assert_eq!(gaps(&dir, Timeline(5)).expect("read"), None, "not archived");
        fs::remove_file(waits).expect("remove");
        let expected = Some(vec![Timeline(2), Timeline(4)]);
        assert_eq!(gaps(&dir, Timeline(5)).expect("read"), expected);
    }

    /// Barman requires at least one line of three fields.
    #[test]
    fn a_skipped_number_is_archived_with_a_switch_that_no_recovery_can_take() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        touch(&dir, "pg_wal/00000002.history");
        occupy(dir.path(), Timeline(3)).expect("occupy");
        let archived = |number| {
            prepare_for_archive(dir.path(), number).expect("written");
            fs::read_to_string(file(dir.path(), number)).expect("read")
        };
        assert_eq!(archived(Timeline(2)), "x");
        let text = archived(Timeline(3));
        assert_eq!(text.split('\t').count(), 3);
        let history = TimelineHistory::parse(Timeline(3), &text).expect("well formed");
        assert!(!history.contains(Timeline::FIRST, proto::wal::Lsn(2)));
        assert!(newest(dir.path()).expect("found").0.switches.is_empty());
        vacate(dir.path()).expect("vacate");
        assert!(!is_there(dir.path(), Timeline(3)));
    }

    #[test]
    fn placeholders_above_the_newest_real_timeline_are_removed() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let dir = temp.path().to_path_buf();
        fs::create_dir_all(dir.join("pg_wal")).expect("create");
        fs::write(file(&dir, Timeline(3)), "1\t0/1000000\twhy\n").expect("write");
        occupy(&dir, Timeline(5)).expect("occupy");
        assert_eq!(timelines(&dir).expect("read").len(), 4);
        vacate(&dir).expect("vacate");
        let mut left = timelines(&dir).expect("read");
        left.sort_unstable();
        assert_eq!(
            left,
            [Timeline(2), Timeline(3)],
            "2 is below a real one and stays"
        );
    }
}
