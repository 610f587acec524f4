//! Collects responses from the other members that are recent enough for an election.

use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::rules::steps::ask;
use crate::core::seen::PeerAnswer;
use crate::ids::MemberName;
use crate::time::MonoTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// How soon a member that has lost the leader race queries the others again, since positions and members change.
pub const ASK_AGAIN: Duration = Duration::from_millis(700);

/// The interval and the time limit for querying a member again if its WAL position was sampled
/// before the lock became free.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

const LOOK_LIMIT: Duration = Duration::from_millis(1500);

/// Returns the start of the current round of requests once all `peers` have been queried in it; otherwise queries them.
/// A round is recent and begins after the lock became free.
pub fn asked(
    cx: &mut Context,
    peers: BTreeMap<MemberName, String>,
    since: MonoTime,
) -> Option<MonoTime> {
    let again = cx
        .memory
        .race
        .asked
        .filter(|at| *at >= since)
        .map_or(since, |at| {
            if cx.seen.now.since(at) >= ASK_AGAIN {
                cx.seen.now
            } else {
                at
            }
        });
    if ask::asked_since(cx, peers, again, ask::ASK_LIMIT) {
        return Some(again);
    }
    cx.memory.race.asked = Some(again);
    None
}

/// Guarantee S3: waits for positions sampled after the lock became free, ours and the other
/// members'. Earlier samples may lack commits acknowledged just before the release. A member that
/// delivers no new sample in time counts as unreachable.
pub fn looks_too_old(cx: &mut Context, since: MonoTime, asked: MonoTime) -> Option<Reason> {
    if cx.seen.postgres.sql_at < since {
        cx.probe(Duration::from_millis(1));
        cx.wake_in(Duration::from_millis(20));
        return Some(Reason::AskPeers);
    }
    let old = |a: &PeerAnswer| a.asked_at >= since && !a.tells_since(since);
    if cx.seen.now.since(since) >= LOOK_LIMIT || !cx.seen.peers.values().any(old) {
        return None;
    }
    let again = asked + LOOK_AGAIN;
    if cx.seen.now >= again {
        cx.memory.race.asked = Some(cx.seen.now);
    }
    cx.wake(again);
    Some(Reason::AskPeers)
}
