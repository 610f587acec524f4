//! Waits until the archive has all WAL that the primary and its predecessors have written so far.

use crate::backup::recovery::Programs;
use crate::postgres::context::Archiving;
use crate::postgres::observe::archiver;
use crate::postgres::{PgContext, connect};
use anyhow::{Result, bail, ensure};
use garden_backup::copy::Archived;
use proto::wal::Timeline;
use std::time::{Duration, Instant};

/// The archiver tries a file this many times in a row.
const ATTEMPTS: i64 = 3;

/// The longest wait for the next file of a former leader. The target of the restore may not need it.
const STALL_LIMIT: Duration = Duration::from_secs(120);

/// Recovery reaches a target time only at a later commit, so an idle primary needs one.
const COMMIT: &str =
    "SET synchronous_commit = local; BEGIN READ WRITE; SELECT txid_current(); COMMIT";

const SWITCH: &str = "SELECT pg_walfile_name(pg_switch_wal() - 1), failed_count, current_setting('archive_mode') = 'on'
    FROM pg_stat_archiver";

const LEFT: &str = "SELECT (SELECT count(*) FROM pg_ls_archive_statusdir()
    WHERE name LIKE '%.ready' AND left(name, 24) COLLATE \"C\" <= $1), failed_count FROM pg_stat_archiver";

/// An SQL condition: whether this server archives its WAL.
pub(super) const ARCHIVES: &str = "current_setting('archive_mode') <> 'off'
    AND concat(current_setting('archive_command'), current_setting('archive_library', true)) <> ''";

/// Does nothing without an archive. Returns the primary's timeline, unless standbys archive, too. Fails when the
/// archiver fails repeatedly without progress.
pub(super) async fn catch_up(programs: &Programs) -> Result<Option<Timeline>> {
    let client = connect::superuser_to(&programs.ctx, None, "garden-agent procedure").await?;
    client.batch_execute("SET statement_timeout = 0").await?;
    if !client
        .query_one(&format!("SELECT {ARCHIVES}"), &[])
        .await?
        .try_get::<_, bool>(0)?
    {
        return Ok(None);
    }
    client.batch_execute(COMMIT).await?;
    let row = client.query_one(SWITCH, &[]).await?;
    let last: String = row.try_get(0)?;
    let (mut fewest, mut failures_then): (i64, i64) = (i64::MAX, row.try_get(1)?);
    let archives_alone: bool = row.try_get(2)?;
    loop {
        let row = client.query_one(LEFT, &[&last]).await?;
        let (left, failures): (i64, i64) = (row.try_get(0)?, row.try_get(1)?);
        if left == 0 {
            break;
        }
        if std::mem::replace(&mut fewest, left) > left {
            failures_then = failures.saturating_sub(1).max(failures_then);
        }
        ensure!(
            failures - failures_then < ATTEMPTS,
            "archiving fails, and {left} WAL files wait: {}",
            archiver::last_error(programs.ctx.data_dir())
                .await
                .unwrap_or("PostgreSQL's log has the cause".into())
        );
        programs.doing(format!("{left} WAL files are not archived yet"));
        programs.pause().await?;
    }
    let timeline = u32::from_str_radix(last.get(..8).unwrap_or_default(), 16)?;
    Ok(archives_alone.then_some(Timeline(timeline)))
}

/// Archives all WAL so far, for a copy on any member. An archive that fails or hangs is part of the result.
///
/// # Errors
/// This server is no primary.
pub async fn archive_now(ctx: &PgContext) -> Result<Archived> {
    const POSITION: &str = "SELECT pg_catalog.pg_current_wal_insert_lsn()::text";
    let client = connect::superuser_to(ctx, None, "garden-agent copy").await?;
    let row = client.query_one(POSITION, &[]).await?;
    let programs = Programs::new(ctx.clone());
    let archived = tokio::time::timeout(STALL_LIMIT, async {
        match catch_up(&programs).await? {
            Some(timeline) => await_former_leaders(&programs, timeline).await,
            None => Ok(()),
        }
    });
    let error = match archived.await {
        Ok(result) => result.err().map(|err| format!("{err:#}")),
        Err(_) => Some(programs.activity.borrow().clone()),
    };
    let position = row.try_get::<_, &str>(0)?.parse()?;
    Ok(Archived { position, error })
}

/// Just after a change of leader, the agents have yet to archive what the old leader has left; see [`crate::backup::archive`].
/// Fails if a gap remains.
pub(super) async fn await_former_leaders(programs: &Programs, timeline: Timeline) -> Result<()> {
    let mut wait = GapWait::new(Instant::now());
    while !wait.is_over(&programs.ctx.archiving, timeline, Instant::now())? {
        programs.doing("waiting until the former leader's WAL is archived");
        programs.pause().await?;
    }
    Ok(())
}

/// The number of owed files, and when it last fell.
struct GapWait {
    owed: u64,
    since: Instant,
}

impl GapWait {
    fn new(since: Instant) -> Self {
        Self { owed: 0, since }
    }

    /// Whether the archive has all WAL before `timeline`. Fails if the gap does not shrink.
    fn is_over(&mut self, archiving: &Archiving, timeline: Timeline, now: Instant) -> Result<bool> {
        let state = archiving.state();
        if timeline <= Timeline::FIRST || state.complete_before == Some(timeline) {
            return Ok(true);
        }
        if state.owed < std::mem::replace(&mut self.owed, state.owed) {
            self.since = now;
        }
        let is_stalled = now.duration_since(self.since) >= STALL_LIMIT;
        if let Some(gap) = state.gap.as_ref().filter(|_| is_stalled || !state.are_held) {
            bail!("{gap}");
        }
        ensure!(
            !is_stalled,
            "it is not known whether the former leader has archived all its WAL"
        );
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_waits_for_as_long_as_the_gap_shrinks() {
        let (archiving, began) = (Archiving::default(), Instant::now());
        archiving.state().gap = Some("a gap".into());
        archiving.state().are_held = true;
        let mut wait = GapWait::new(began);
        let mut at = |minute: u64, owed| {
            archiving.state().owed = owed;
            let now = began + Duration::from_secs(60 * minute);
            wait.is_over(&archiving, Timeline(2), now).ok()
        };
        for minute in 0..=10 {
            assert_eq!(at(minute, 100 - minute), Some(false), "minute {minute}");
        }
        assert_eq!([at(11, 90), at(12, 90)], [Some(false), None]);
    }
}
