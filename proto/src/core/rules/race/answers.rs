//! Collects responses from the other members that are recent enough for an election.

use crate::core::rules::context::Context;
use crate::core::rules::steps::peers::{self, Round, Whom};
use crate::time::MonoTime;
use std::time::Duration;

/// How soon a member that has lost the leader race queries the others again, since positions and members change.
pub const ASK_AGAIN: Duration = Duration::from_millis(700);

/// The interval and the time limit for querying a member again if its WAL position was sampled
/// before the lock became free.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

const LOOK_LIMIT: Duration = Duration::from_millis(1500);

/// Guarantee S3: waits for positions sampled after the lock became free, ours and the other
/// members'. Earlier samples may lack commits acknowledged just before the release. A member that
/// delivers no new sample in time counts as unreachable.
pub fn positions(cx: &mut Context, whom: &Whom, since: MonoTime) -> Option<Round> {
    let mut round = peers::recent(cx, whom, since, ASK_AGAIN)?;
    if cx.seen.postgres.sql_at < since {
        cx.probe(Duration::from_millis(1));
        cx.wake_in(Duration::from_millis(20));
        return None;
    }
    let old = round.drop_old_positions();
    if old.is_empty() || cx.seen.now.since(since) >= LOOK_LIMIT {
        return Some(round);
    }
    peers::poll(cx, &old, LOOK_AGAIN);
    None
}
