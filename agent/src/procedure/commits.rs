//! Counts commits, so that `restore --to latest` can tell whether its copy lacks any.
//!
//! A copy has a part of its original's commits, so it has all of them if the numbers are equal. They come from
//! `pg_xact`, which can also be read after the shutdown, when no further commit can follow. The WAL would not do,
//! because a checkpoint may have removed it. At worst, a commit that changes no table of the owner, such as that of an
//! automatic `ANALYZE`, refuses a restore.

use crate::backup::recovery::{Programs, examine};
use crate::postgres::connect;
use crate::postgres::pgdata::controldata;
use anyhow::{Context, Result, ensure};
use proto::core::seen::ControlState;
use proto::procedure::Commits;
use std::ops::Range;
use std::path::Path;
use tokio_postgres::Client;

/// A file of `pg_xact` has 32 pages, and two bits for each transaction.
const IDS_PER_BLOCK_BYTE: u64 = 32 * 4;

/// The two bits of a committed transaction.
const COMMITTED: u8 = 0b01;

/// The commits of the member's own data.
///
/// # Errors
/// Its server is no primary, or has not shut down cleanly as one. `pg_xact` may then lack commits.
pub(super) async fn of_member(programs: &Programs, from: u64, is_parked: bool) -> Result<Commits> {
    if is_parked {
        return stored(programs, from, ControlState::ShutDown).await;
    }
    let client = connect::superuser_to(&programs.ctx, None, "garden-agent procedure").await?;
    of_server(programs, &client, from).await
}

/// The commits of the running primary on the data directory of `programs`.
pub(super) async fn of_server(programs: &Programs, client: &Client, from: u64) -> Result<Commits> {
    programs.doing("running a checkpoint");
    let checkpoint = client.batch_execute("SET statement_timeout = 0; CHECKPOINT");
    let written = programs.cancel.run_until_cancelled(checkpoint).await;
    written.context("the step was cancelled")??;
    stored(programs, from, ControlState::InProduction).await
}

async fn stored(programs: &Programs, from: u64, expected: ControlState) -> Result<Commits> {
    ensure!(
        controldata::read_all(&programs.ctx).await?.data.state == expected,
        "its server is not the primary, or has not shut down cleanly"
    );
    let labels = ["Latest checkpoint's NextXID", "Database block size"];
    let [next, block] = examine::control_lines(programs, labels).await?;
    let (epoch, id) = next.split_once(':').context("NextXID has no epoch")?;
    let next = epoch.parse::<u64>()? << 32 | id.parse::<u64>()?;
    let per_file = block.parse::<u64>()?.max(1) * IDS_PER_BLOCK_BYTE;
    let dir = programs.ctx.data_dir().join("pg_xact");
    let count = count(&dir, from..next, per_file)?;
    Ok(Commits { from, count })
}

/// The committed ones among these IDs, which include their epoch.
fn count(dir: &Path, ids: Range<u64>, per_file: u64) -> Result<u64> {
    let (mut first, mut count) = (ids.start, 0);
    while first < ids.end {
        let path = dir.join(format!("{:04X}", first % (1 << 32) / per_file));
        let bytes =
            std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let end = ids.end.min((first / per_file + 1) * per_file);
        for id in first..end {
            let byte = bytes.get(usize::try_from(id % per_file / 4)?);
            let byte = byte.with_context(|| format!("{} is too short", path.display()))?;
            count += u64::from(byte >> (id % 4 * 2) & 0b11 == COMMITTED);
        }
        first = end;
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commits_count_also_across_a_wraparound_and_a_missing_status_is_an_error() {
        let dir = tempfile::tempdir().expect("a directory");
        let per_file = 8192 * IDS_PER_BLOCK_BYTE;
        let last = vec![0b0101_0101; 8192 * 32];
        std::fs::write(dir.path().join("0FFF"), last).expect("written");
        // From the lowest bits: open, committed, aborted, and committed as a subtransaction of an open transaction.
        std::fs::write(dir.path().join("0000"), [0b1110_0100]).expect("written");
        let (count, wrap) = (|ids| count(dir.path(), ids, per_file).ok(), 1 << 32);
        assert_eq!([0..1, 0..2, 2..4].map(count), [Some(0), Some(1), Some(0)]);
        assert_eq!(count(wrap - 5..wrap + 4), Some(6));
        assert_eq!([0..5, per_file..per_file + 1].map(count), [None, None]);
    }
}
