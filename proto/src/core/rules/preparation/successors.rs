//! A promotion ends only when the standby has replayed all its WAL, and a cold cache slows the new primary for minutes.
//!
//! The worst cases: replay is blocked, and the stop begins [`PROGRESS_LIMIT`] later; replay is barely faster than the
//! primary, and it begins [`successor::CATCH_UP_MAX`] later; prewarming takes `garden.prewarm_timeout`.

use crate::core::decision::{Action, LogLevel};
use crate::core::judge::lag;
use crate::core::rules::context::Context;
use crate::core::rules::steps::{peers, successor};
use crate::core::seen::{Preparation, Task};
use crate::wal::megabytes;
use std::time::Duration;

/// The wait ends when the backlog has not shrunk for this long.
const PROGRESS_LIMIT: Duration = Duration::from_secs(5);

/// Whether the wait for the successors is over. It does not begin again.
pub fn are_ready(cx: &mut Context, preparation: &mut Preparation) -> bool {
    if preparation.successors_ready.is_some() || preparation.successors.is_empty() {
        return true;
    }
    let warm = are_warm(cx, preparation);
    // Replay is judged after the first checkpoint and after rewinds, which may take minutes.
    let is_early = preparation.checkpoints.count == 0
        || cx.seen.in_flight.contains(&Task::Checkpoint)
        || preparation.rewinding.is_some();
    if is_early {
        preparation.backlog = None;
    }
    if !have_replayed(cx, preparation) || !warm || is_early {
        return false;
    }
    if let Some((bytes, _)) = preparation.backlog.take() {
        let text = format!(
            "a successor does not catch up: it has at least {} MB to replay",
            megabytes(bytes)
        );
        cx.log(LogLevel::Warning, text);
    }
    preparation.successors_ready = Some(cx.seen.now);
    true
}

fn are_warm(cx: &mut Context, preparation: &mut Preparation) -> bool {
    let limit = cx.settings.cluster.native.prewarm_timeout.duration();
    let running = cx.seen.in_flight.contains(&Task::Prewarm);
    if cx.seen.now.since(preparation.since) >= limit
        || (preparation.prewarming.is_some() && !running)
    {
        preparation.prewarming = Some(false);
    } else if !running {
        let servers = preparation
            .successors
            .iter()
            .filter_map(|name| cx.upstream_of(name));
        cx.push(Action::Prewarm(servers.collect()));
        preparation.prewarming = Some(true);
    }
    preparation.prewarming == Some(false)
}

fn have_replayed(cx: &mut Context, preparation: &mut Preparation) -> bool {
    let now = cx.seen.now;
    let whom = preparation.successors.iter().cloned().collect();
    peers::refresh(cx, &whom, now - peers::FIRST_RESULTS);
    let mut backlog = 0;
    for name in &preparation.successors {
        match peers::received_from(cx, name, now - PROGRESS_LIMIT) {
            None if now.since(preparation.since) < PROGRESS_LIMIT => return false,
            answer => {
                let status = answer.and_then(|answer| answer.status.as_ref());
                backlog = backlog
                    .max(status.map_or(0, |status| successor::updated(cx, name, status).backlog));
            }
        }
    }
    let least = lag::least(preparation.backlog, backlog, now);
    preparation.backlog = (backlog >= lag::NOTICEABLE_BACKLOG).then_some(least);
    now.since(preparation.since) >= successor::CATCH_UP_MAX
        || preparation
            .backlog
            .is_none_or(|(_, at)| now.since(at) >= PROGRESS_LIMIT)
}
