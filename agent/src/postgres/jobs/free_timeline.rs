//! Checks before a promotion that the archive has no timeline with the new number.
//!
//! PostgreSQL checks that itself, but takes an error or a call that was given up for "no such file". If a copy or a
//! manual promotion has used the number, the archive would then refuse or mix up the new primary's files. So without a
//! response, the HA rules reserve a number that is [`UNCHECKED_TIMELINES`] higher.
//!
//! The worst case: the archive has more unknown timelines than that, and fails during the promotion.

use super::archive;
use crate::clock;
use crate::postgres::fetch_wal::{Answer, FILE, PATH, Source};
use crate::postgres::observe::waits;
use crate::postgres::pgdata::{history, wal_end};
use crate::postgres::shared::{JobCx, JobError};
use proto::archive_wait::Need;
use proto::core::judge::history::UNCHECKED_TIMELINES;
use proto::wal::Timeline;
use std::path::Path;

/// Returns the number that the new timeline must exceed. Ends the job if the HA rules must reserve another.
pub(super) async fn check(job: &JobCx, mut above: Timeline) -> Result<Timeline, JobError> {
    let (ctx, dir) = (job.ctx(), job.ctx().data_dir());
    let state = &ctx.archive_wait.state;
    let is_limited = *state.borrow().need() != Need::Archive;
    let restore = waits::command_in_force(ctx);
    let Some(restore) = restore.filter(|command| is_limited && !command.is_empty()) else {
        return Ok(above);
    };
    let newest = job.blocking(move || Ok(history::newest(&dir))).await?;
    let newest = newest.map_or(Timeline::FIRST, |(file, _)| file.timeline);
    // A command that reports success for every name must not keep this loop running.
    let reserved = above;
    while above.0.saturating_sub(reserved.0) < 1000 {
        let name = history::name(above.next());
        match ask(job, &restore, &name).await? {
            Answer::Found => above = above.next(),
            Answer::Missing => break,
            _ if reserved.0 >= newest.0.saturating_add(UNCHECKED_TIMELINES) => break,
            Answer::Error | Answer::Unusable => {
                tracing::warn!(
                    "the archive does not show whether timeline {} is in use: skipping {UNCHECKED_TIMELINES} numbers",
                    above.next()
                );
                return Err(JobError::Cancelled);
            }
        }
    }
    Ok(above)
}

/// Asks for one history file, unless the response is known. PostgreSQL's own request then gets the same response.
async fn ask(job: &JobCx, restore: &str, name: &str) -> Result<Answer, JobError> {
    let (state, dir) = (&job.ctx().archive_wait.state, job.ctx().data_dir());
    let (is_missing, limit) = {
        let (state, now) = (state.borrow(), clock::now());
        (state.is_missing(name, now), state.limit(now))
    };
    if is_missing {
        return Ok(Answer::Missing);
    }
    let limit = limit.unwrap_or(archive::ONE_FILE_LIMIT);
    if limit.is_zero() {
        return Ok(Answer::Error);
    }
    let source = Source::new(
        archive::script(&dir, restore, PATH, FILE),
        archive::LOOK.into(),
    );
    let witnesses = job.blocking(move || Ok(witnesses(&dir))).await?;
    // PostgreSQL's own request began earlier. Once that has stalled, the promotion must not wait a second time.
    let stalled = async {
        let mut states = state.subscribe();
        let _ = states.wait_for(|state| state.is_quiet(clock::now())).await;
    };
    let answer = tokio::select! {
        answer = source.has(name, &witnesses, limit) => answer.unwrap_or(Answer::Error),
        () = stalled => Answer::Error,
        () = job.cancel.cancelled() => Answer::Error,
    };
    job.check()?;
    state.send_modify(|state| match answer {
        Answer::Found => {}
        Answer::Missing => state.note_missing(name, false, clock::now()),
        Answer::Error | Answer::Unusable => {
            state.note_refusal(name, clock::now());
        }
    });
    Ok(answer)
}

/// Files that the archive probably has: the newest history file and the oldest segment. Does blocking I/O.
fn witnesses(dir: &Path) -> Vec<String> {
    let newest = history::newest(dir).map(|(file, _)| history::name(file.timeline));
    let segments = wal_end::segments(&dir.join("pg_wal")).unwrap_or_default();
    newest
        .into_iter()
        .chain(segments.into_iter().min())
        .collect()
}
