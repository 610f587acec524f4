//! Runs `pg_waldump` over diverged WAL, and passes its output to the counter line by line.

use super::segments::{Diverged, Run};
use crate::postgres::PgContext;
use crate::postgres::pgdata::wal_end;
use crate::postgres::shared::JobCx;
use crate::postgres::shared::tool::Tool;
use garden_report::lost::waldump::Counter;
use proto::wal::Lsn;
use std::io;
use std::path::Path;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::time::{Instant, timeout_at};

/// Bytes before the point of divergence that are read to learn which transactions had begun.
const LOOK_BACK: u64 = 256 << 10;

/// The most bytes read as one line. A commit record can be long, because it lists all subtransactions.
const LINE_MAX: u64 = 4 << 20;

/// How `pg_waldump` reports the end of the WAL after at least one record.
const END_OF_WAL: &str = "error in WAL record at";

/// Counts the transactions in the diverged WAL. Also returns whether all of it was read before `until`.
pub(super) async fn run(job: &JobCx, wal: &Diverged, until: Instant) -> (Counter, bool) {
    let mut counter = Counter::new(wal.fork.at);
    let read_all = async {
        let mut complete = wal.whole;
        for run in &wal.runs {
            let read = read(job.ctx(), wal, run, &mut counter).await;
            if let Err(error) = &read {
                tracing::warn!(%error, "pg_waldump cannot read all diverged WAL");
            }
            complete &= read.is_ok();
        }
        complete
    };
    let ended = job.cancel.run_until_cancelled(timeout_at(until, read_all));
    let complete = ended.await == Some(Ok(true));
    (counter, complete)
}

/// The arguments for `pg_waldump`. They name the segments, because it would otherwise wait for a further segment, and
/// take the segment size from an arbitrary file.
fn arguments(run: &Run, from: Lsn) -> Vec<String> {
    let mut args = vec![format!("--start={from}")];
    args.extend(run.stretch.to.map(|to| format!("--end={to}")));
    args.extend(
        run.files
            .first()
            .into_iter()
            .chain(run.files.last())
            .cloned(),
    );
    args
}

async fn read(ctx: &PgContext, wal: &Diverged, run: &Run, counter: &mut Counter) -> io::Result<()> {
    let mut from = run.stretch.from;
    if from == wal.fork.at {
        from.0 -= LOOK_BACK.min(from.0 % wal.segment_size);
    }
    let mut tool = Tool::new(ctx.bin("pg_waldump"), ["--path"])
        .arg(ctx.data_dir().join("pg_wal"))
        .env("LC_ALL", "C")
        .env("TZ", "UTC0")
        .dies_with_us();
    tool.args
        .extend(arguments(run, from).into_iter().map(Into::into));
    let mut command = tool.command();
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.kill_on_drop(true).spawn()?;
    let stdout = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let (mut stdout, mut line) = (BufReader::with_capacity(1 << 16, stdout), Vec::new());
    while (&mut stdout)
        .take(LINE_MAX)
        .read_until(b'\n', &mut line)
        .await?
        > 0
    {
        counter.read(&String::from_utf8_lossy(&line));
        line.clear();
    }
    let output = child.wait_with_output().await?;
    let said = String::from_utf8_lossy(&output.stderr);
    // The WAL of a crashed server ends with an error. The last segment may hold only the rest of a torn record.
    let at_end = run.stretch.to.is_none()
        && (said.contains(END_OF_WAL) || said.contains(wal_end::NO_RECORD))
        && run
            .last
            .bytes_ahead_of(counter.tail().end.max(run.stretch.from))
            <= wal.segment_size;
    if output.status.success() || at_end {
        return Ok(());
    }
    Err(io::Error::other(said.trim().replace('\n', " | ")))
}

/// The shell command that prints the records in the saved segments, which are the first `saved_bytes` of `wal`.
pub(super) fn command_line(
    ctx: &PgContext,
    wal: &Diverged,
    dir: &Path,
    saved_bytes: u64,
) -> String {
    let (program, dir) = (quoted(&ctx.bin("pg_waldump")), quoted(dir));
    let mut left = usize::try_from(saved_bytes / wal.segment_size).unwrap_or(usize::MAX);
    let mut commands = Vec::new();
    for mut run in wal.runs.iter().cloned() {
        if left == 0 {
            break;
        }
        if run.files.len() > left {
            run.files.truncate(left);
            run.stretch.to = None;
        }
        left -= run.files.len();
        let args = arguments(&run, run.stretch.from).join(" ");
        commands.push(format!("{program} --path {dir} {args}"));
    }
    commands.join("; ")
}

fn quoted(path: &Path) -> String {
    let text = path.to_string_lossy();
    if text
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c))
    {
        return text.into_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
