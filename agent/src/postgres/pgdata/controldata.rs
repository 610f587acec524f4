//! `pg_controldata`: the control file, read by PostgreSQL's own program, since its layout changes with
//! every major version.

use crate::postgres::context::control_cache::Control;
use crate::postgres::context::control_cache::Reading;
use crate::postgres::context::{PgContext, ProgramError, SHORT_PROGRAM_LIMIT};
use garden_client::disk;
use proto::core::seen::{ControlData, ControlState};
use proto::ids::SystemId;
use proto::wal::{Lsn, Timeline};
use std::collections::BTreeMap;

/// Why the control file could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// The program failed.
    #[error(transparent)]
    Program(#[from] ProgramError),
    /// A required line of the output is missing or malformed.
    #[error("pg_controldata printed no usable {0:?}")]
    Missing(&'static str),
}

/// The settings that must not be lower on a standby than on its primary: the label in `pg_controldata`, and the
/// parameter name.
const SHARED_SETTINGS: [(&str, &str); 5] = [
    ("max_connections setting", "max_connections"),
    ("max_worker_processes setting", "max_worker_processes"),
    ("max_wal_senders setting", "max_wal_senders"),
    ("max_prepared_xacts setting", "max_prepared_transactions"),
    ("max_locks_per_xact setting", "max_locks_per_transaction"),
];

/// Reads the control file. After a clean shutdown `checkpoint_end` is filled in, too.
pub async fn read(ctx: &PgContext) -> Result<ControlData, ControlError> {
    let mut known = ctx.control.0.lock().await;
    let reading = current(ctx, known.take()).await?;
    let reading = known.insert(reading);
    let mut data = reading.control.data.clone();
    if data.state == ControlState::ShutDown {
        if reading.checkpoint_end.is_none() {
            let read = record_end(ctx, &reading.control).await;
            reading.checkpoint_end = read.or_else(|| assumed_end(&reading.control));
        }
        data.checkpoint_end = reading.checkpoint_end;
    }
    Ok(data)
}

/// Reads the control file, but not the WAL, so `checkpoint_end` is not set.
pub async fn read_all(ctx: &PgContext) -> Result<Control, ControlError> {
    let mut known = ctx.control.0.lock().await;
    let reading = current(ctx, known.take()).await?;
    Ok(known.insert(reading).control.clone())
}

/// Returns `last` if the file's content is unchanged, and otherwise runs `pg_controldata`.
async fn current(ctx: &PgContext, last: Option<Reading>) -> Result<Reading, ControlError> {
    let dir = ctx.data_dir();
    let file = async || {
        let path = dir.join("global/pg_control");
        disk::on_disk(move || std::fs::read(path).ok()).await?
    };
    let before = file().await;
    if let Some(last) = last.filter(|last| before.is_some() && last.bytes == before) {
        return Ok(last);
    }
    let args = ["-D", &dir.to_string_lossy()];
    let printed = ctx
        .run("pg_controldata", &args, SHORT_PROGRAM_LIMIT)
        .await?;
    let unchanged = before.is_some() && before == file().await;
    Ok(Reading {
        bytes: before.filter(|_| unchanged),
        control: parse(&printed.stdout)?,
        checkpoint_end: None,
    })
}

/// The end position of the last checkpoint record. `pg_waldump` reports its length and checks its
/// CRC, and the page headers that the record spans are added (PostgreSQL source,
/// `XLogBytePosToEndRecPtr`). `pg_waldump` also prints this position in its error about the next
/// record, but that wording differs between versions.
async fn record_end(ctx: &PgContext, control: &Control) -> Option<Lsn> {
    let start = control.data.checkpoint.some()?;
    let wal = ctx.data_dir().join("pg_wal");
    let (timeline, start_text) = (control.data.timeline.to_string(), start.to_string());
    let args = [
        "-p",
        &wal.to_string_lossy(),
        "-t",
        &timeline,
        "-s",
        &start_text,
        "-n",
        "1",
    ];
    let printed = ctx
        .run_any_status("pg_waldump", &args, SHORT_PROGRAM_LIMIT)
        .await
        .ok()?;
    let length = parse_record_length(&printed.stdout)?;
    end_of_record(start, length, control.wal_page, control.wal_segment)
}

/// Calculates the end of the shutdown checkpoint if `pg_waldump` is missing or cannot read the WAL, for example because
/// it is encrypted. The control file says "shut down" only after the record is on disk. If a build has a longer record,
/// the result is inside that record, and therefore still after every commit.
fn assumed_end(control: &Control) -> Option<Lsn> {
    /// The length of the record in PostgreSQL 14 to 18.
    const CHECKPOINT_BYTES: u64 = 114;
    let start = control.data.checkpoint.some()?;
    tracing::warn!(
        "pg_waldump is missing or cannot read the shutdown checkpoint at {start}; the end of the WAL is calculated from \
         the control file"
    );
    end_of_record(
        start,
        CHECKPOINT_BYTES,
        control.wal_page,
        control.wal_segment,
    )
}

/// The total length in `rmgr: XLOG        len (rec/tot):    114/   114, tx: …`.
pub(crate) fn parse_record_length(text: &str) -> Option<u64> {
    record_length(text.lines().find(|line| line.contains("CHECKPOINT"))?)
}

/// The total length in bytes of the record that a line of `pg_waldump` describes.
pub(super) fn record_length(line: &str) -> Option<u64> {
    let (_, lengths) = line.split_once("len (rec/tot):")?;
    lengths
        .split_once('/')?
        .1
        .split(',')
        .next()?
        .trim()
        .parse()
        .ok()
}

/// Where a record of `length` bytes that starts at `start` ends, counting the page headers that it
/// spans and the alignment padding after it.
pub(crate) fn end_of_record(start: Lsn, length: u64, page: u64, segment: u64) -> Option<Lsn> {
    const SHORT_HEADER: u64 = 24;
    const LONG_HEADER: u64 = 40;
    const ALIGNMENT: u64 = 8;
    // PostgreSQL cannot read a longer record.
    const LENGTH_MAX: u64 = 1 << 30;
    if length > LENGTH_MAX || page <= LONG_HEADER || segment < page {
        return None;
    }
    let (mut at, mut left) = (start.0, length.checked_next_multiple_of(ALIGNMENT)?);
    loop {
        let room = page - at % page;
        if left <= room {
            return at.checked_add(left).map(Lsn);
        }
        left -= room;
        at = at.checked_add(room)?;
        at = at.checked_add(if at % segment == 0 {
            LONG_HEADER
        } else {
            SHORT_HEADER
        })?;
    }
}

/// Parses what `pg_controldata` prints with `LC_ALL=C`.
pub fn parse(text: &str) -> Result<Control, ControlError> {
    // Split at the first colon: no label contains one, and a space need not follow (`newestCommitTsXid:0`).
    let lines: BTreeMap<&str, &str> = text
        .lines()
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.trim(), value.trim()))
        .collect();
    let field = |name: &'static str| lines.get(name).copied().ok_or(ControlError::Missing(name));
    let lsn = |name| {
        field(name)?
            .parse::<Lsn>()
            .map_err(|_| ControlError::Missing(name))
    };
    let timeline = |name| {
        field(name)?
            .parse()
            .map(Timeline)
            .map_err(|_| ControlError::Missing(name))
    };
    let number = |name| {
        field(name)?
            .parse::<u64>()
            .map_err(|_| ControlError::Missing(name))
    };
    let checksums = number("Data page checksum version")?;
    let redo = lsn("Latest checkpoint's REDO location")?;
    let data = ControlData {
        system_id: SystemId(number("Database system identifier")?),
        state: state(field("Database cluster state")?),
        timeline: timeline("Latest checkpoint's TimeLineID")?,
        // Newer versions of pgBackRest restore 0/DEAD here, so that no server starts without `backup_label`.
        checkpoint: lsn("Latest checkpoint location")?.max(redo),
        redo,
        checkpoint_end: None,
        min_recovery_end: lsn("Minimum recovery ending location")?,
        min_recovery_timeline: timeline("Min recovery ending loc's timeline")?,
        wal_ends_at_minimum: false,
        wal_ends_by: None,
        is_backup: false,
        rewindable: checksums != 0 || field("wal_log_hints setting")? == "on",
    };
    let settings = SHARED_SETTINGS
        .iter()
        .filter_map(|(line, setting)| Some((*setting, lines.get(line)?.parse().ok()?)))
        .collect();
    Ok(Control {
        data,
        settings,
        wal_page: number("WAL block size")?,
        wal_segment: number("Bytes per WAL segment")?,
        in_backup: lsn("Backup start location").is_ok_and(|start| start != Lsn::NONE),
    })
}

fn state(text: &str) -> ControlState {
    match text {
        "starting up" => ControlState::StartingUp,
        "shut down" => ControlState::ShutDown,
        "shut down in recovery" => ControlState::ShutDownInRecovery,
        "shutting down" => ControlState::ShuttingDown,
        "in crash recovery" => ControlState::InCrashRecovery,
        "in archive recovery" => ControlState::InArchiveRecovery,
        "in production" => ControlState::InProduction,
        _ => ControlState::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use proptest::prelude::*;

    /// As PostgreSQL 15 prints it; later versions add lines (18: `Default char data signedness`) and
    /// pad the names wider, so the parser must depend on neither.
    const SAMPLE: &str = "\
pg_control version number:            1300
Database system identifier:           7711909859395666414
Database cluster state:               shut down in recovery
pg_control last modified:             Wed Nov 25 01:08:56 2026
Latest checkpoint location:           0/1511A88
Latest checkpoint's REDO location:    0/1511A50
Latest checkpoint's REDO WAL file:    000000010000000000000001
Latest checkpoint's TimeLineID:       3
Latest checkpoint's PrevTimeLineID:   2
Latest checkpoint's newestCommitTsXid:0
Minimum recovery ending location:     0/1600000
Min recovery ending loc's timeline:   4
wal_log_hints setting:                off
max_connections setting:              100
max_worker_processes setting:         8
max_wal_senders setting:              10
max_prepared_xacts setting:           0
max_locks_per_xact setting:           64
WAL block size:                       8192
Bytes per WAL segment:                16777216
Data page checksum version:           1
";

    #[test]
    fn the_lines_that_matter_are_read() {
        expect![[r#"
            Control {
                data: ControlData {
                    system_id: SystemId(
                        7711909859395666414,
                    ),
                    state: ShutDownInRecovery,
                    timeline: Timeline(
                        3,
                    ),
                    checkpoint: Lsn(
                        22092424,
                    ),
                    redo: Lsn(
                        22092368,
                    ),
                    checkpoint_end: None,
                    min_recovery_end: Lsn(
                        23068672,
                    ),
                    min_recovery_timeline: Timeline(
                        4,
                    ),
                    wal_ends_at_minimum: false,
                    wal_ends_by: None,
                    is_backup: false,
                    rewindable: true,
                },
                settings: {
                    "max_connections": 100,
                    "max_locks_per_transaction": 64,
                    "max_prepared_transactions": 0,
                    "max_wal_senders": 10,
                    "max_worker_processes": 8,
                },
                wal_page: 8192,
                wal_segment: 16777216,
                in_backup: false,
            }
        "#]]
        .assert_debug_eq(&parse(SAMPLE).expect("complete"));
    }

    #[test]
    fn wider_padding_and_new_lines_change_nothing() {
        let later: String = SAMPLE
            .lines()
            .map(|line| line.replacen(':', ":      ", 1) + "\n")
            .chain([String::from(
                "Default char data signedness:         signed\n",
            )])
            .collect();
        assert_eq!(
            parse(&later).expect("later"),
            parse(SAMPLE).expect("complete")
        );
    }

    #[test]
    fn a_backup_without_its_checkpoint_is_at_its_redo_point() {
        let restored = parse(&SAMPLE.replace("0/1511A88", "0/DEAD")).expect("complete");
        assert_eq!(restored.data.checkpoint, Lsn(0x0151_1A50));
    }

    #[test]
    fn a_missing_line_is_named() {
        let cut = SAMPLE.replace("Latest checkpoint location", "Latest somewhere");
        let err = parse(&cut).expect_err("incomplete");
        assert_eq!(
            err.to_string(),
            "pg_controldata printed no usable \"Latest checkpoint location\""
        );
    }

    #[test]
    fn the_end_of_a_record_accounts_for_page_headers() {
        let end = |start, length| end_of_record(Lsn(start), length, 8192, 16 << 20);
        // Measured: CHECKPOINT_SHUTDOWN of 114 bytes at 0/1511B00, next record expected at 0/1511B78.
        assert_eq!(end(0x0151_1B00, 114), Some(Lsn(0x0151_1B78)));
        assert_eq!(end(8192 - 120, 114), Some(Lsn(8192)), "fits exactly");
        assert_eq!(
            end(8192 - 104, 114),
            Some(Lsn(8192 + 24 + 16)),
            "short header"
        );
        assert_eq!(
            end((16 << 20) - 104, 114),
            Some(Lsn((16 << 20) + 40 + 16)),
            "long header"
        );
        assert_eq!(end(u64::MAX - 4, 114), None);
    }

    #[test]
    fn record_length_is_read_from_waldump() {
        let line = "rmgr: XLOG        len (rec/tot):    114/   114, tx:          0, lsn: 0/01511B00, \
                    prev 0/01511A88, desc: CHECKPOINT_SHUTDOWN redo 0/1511B00; tli 1; shutdown\n";
        assert_eq!(parse_record_length(line), Some(114));
        assert_eq!(
            parse_record_length("pg_waldump: error: could not find a valid record"),
            None
        );
    }

    proptest! {
        #[test]
        fn parsers_never_panic(text in "\\PC*", start in any::<u64>(), length in any::<u64>()) {
            let _ = parse(&text);
            let _ = parse_record_length(&text);
            let _ = end_of_record(Lsn(start), length, 8192, 16 << 20);
        }
    }
}
