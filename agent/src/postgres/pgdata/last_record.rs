//! Reads from the disk where the recovery of a standby ends. Elections rely on the result (S3).

use super::{controldata, history, unreplayed};
use crate::postgres::context::control_cache::Control;
use crate::postgres::context::{PgContext, chain};
use garden_client::disk;
use proto::core::seen::{ControlData, ControlState};
use proto::wal::{Lsn, Timeline};
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, BufReader};

/// The last complete WAL record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LastRecord {
    pub timeline: Timeline,
    start: Lsn,
    /// What `pg_last_wal_replay_lsn()` returns after the record was replayed.
    pub end: Lsn,
}

/// Reads all WAL after the last checkpoint, or after an `earlier` result for the same running server, without a time
/// limit. Returns `None` if the server is no standby, or needs more WAL to become consistent. An error means that the
/// end is unknown.
pub(crate) async fn read(
    ctx: &PgContext,
    earlier: Option<LastRecord>,
) -> Result<Option<LastRecord>, String> {
    let control = controldata::read_all(ctx)
        .await
        .map_err(|err| chain(&err))?;
    let data = &control.data;
    let restored = tokio::fs::try_exists(ctx.data_dir().join("backup_label")).await;
    let restores = control.in_backup || restored.unwrap_or(true);
    if data.state != ControlState::InArchiveRecovery || restores {
        return Ok(None);
    }
    let mut last = None;
    for (timeline, begins) in beginnings(ctx, data).await {
        let known = earlier.filter(|last| last.timeline == timeline);
        let from = known.map_or(begins, |last| last.start.max(begins));
        let found = scan(ctx, &control, timeline, from).await;
        last = found.map_err(|err| format!("cannot run pg_waldump: {err}"))?;
        if last.is_some() {
            break;
        }
    }
    let last = last.ok_or("pg_waldump finds no WAL record")?;
    if last.end < data.min_recovery_end {
        return Ok(None);
    }
    // `pg_waldump` always fails at the end of the WAL, so its status does not show that it has got there.
    if unreplayed::exists(ctx, last.end).await? {
        return Err(format!(
            "pg_wal has more WAL after a gap or a timeline switch at {}",
            last.end
        ));
    }
    Ok(Some(last))
}

/// The timelines on which recovery may end, newest first, each with the position of a record. The control file lags
/// behind a timeline switch, and a history file may arrive before any WAL of its timeline.
async fn beginnings(ctx: &PgContext, data: &ControlData) -> Vec<(Timeline, Lsn)> {
    let (dir, reached) = (
        ctx.data_dir(),
        data.timeline.max(data.min_recovery_timeline),
    );
    let newest = disk::on_disk(move || history::newest(&dir)).await.flatten();
    let later = newest.and_then(|(history, _)| {
        let follows =
            history.timeline == reached || history.switch_point(reached)? >= data.min_recovery_end;
        let begins = history.switches.last()?.switch;
        (follows && history.timeline > data.timeline).then_some((history.timeline, begins))
    });
    let own = (reached == data.timeline).then_some((data.timeline, data.checkpoint));
    later.into_iter().chain(own).collect()
}

async fn scan(
    ctx: &PgContext,
    control: &Control,
    timeline: Timeline,
    from: Lsn,
) -> std::io::Result<Option<LastRecord>> {
    let line = record_line(ctx, timeline, from, false).await?;
    let Some(last) = parse(&line, control, timeline) else {
        return Ok(None);
    };
    // Descriptions may contain text of users with line breaks, which could look like a record.
    let again = record_line(ctx, timeline, last.start, true).await?;
    Ok((again == line).then_some(last))
}

/// The last line that describes a record at or after `from`, or the `first` such line.
async fn record_line(
    ctx: &PgContext,
    timeline: Timeline,
    from: Lsn,
    first: bool,
) -> std::io::Result<String> {
    let mut child = tokio::process::Command::new(ctx.bin("pg_waldump"))
        .args(["-t", &timeline.to_string(), "-s", &from.to_string(), "-p"])
        .arg(ctx.data_dir().join("pg_wal"))
        .args(first.then_some("--limit=1"))
        .env("LC_ALL", "C")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    let output = child.stdout.take().ok_or(std::io::ErrorKind::BrokenPipe)?;
    let (mut lines, mut last) = (BufReader::new(output).split(b'\n'), Vec::new());
    while let Some(line) = lines.next_segment().await? {
        if line.starts_with(b"rmgr: ") && (!first || last.is_empty()) {
            last = line;
        }
    }
    child.wait().await?;
    Ok(String::from_utf8_lossy(&last).into_owned())
}

fn parse(line: &str, control: &Control, timeline: Timeline) -> Option<LastRecord> {
    let start = line
        .split_once(", lsn: ")?
        .1
        .split(',')
        .next()?
        .parse()
        .ok()?;
    let length = controldata::record_length(line)?;
    let mut end = controldata::end_of_record(start, length, control.wal_page, control.wal_segment)?;
    if line.starts_with("rmgr: XLOG ") && line.split_once("desc: ")?.1.starts_with("SWITCH") {
        end = Lsn(end.0.checked_next_multiple_of(control.wal_segment)?);
    }
    Some(LastRecord {
        timeline,
        start,
        end,
    })
}
