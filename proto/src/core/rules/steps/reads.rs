//! Keeps readers away from a standby that would serve rows which the cluster has discarded, or that no longer gets WAL.
//!
//! Only the arrival of WAL counts, not its replay, so a delayed standby keeps its readers. So does every standby while
//! the leader is idle, or while there is no leader: otherwise an outage of writes would become one of reads.
//!
//! The worst case: no standby passes the checks, and the primary gets all reads.

use super::{archive, peers};
use crate::core::decision::LogLevel;
use crate::core::judge::lag;
use crate::core::judge::tenure::Lock;
use crate::core::rules::context::Context;
use crate::core::seen::{Reads, RewindState, SqlSample};
use crate::wal::Lsn;
use std::time::Duration;

/// How often a standby without WAL asks for the leader's position while etcd does not have it.
const ASK_EVERY: Duration = Duration::from_secs(5);

/// Updates [`Memory::reads`](crate::core::seen::Memory::reads). Runs after the rules, which compare the timelines.
pub fn take_note(cx: &mut Context) {
    if cx.is_primary() {
        cx.memory.reads = Reads::default();
        return;
    }
    cx.memory.reads.diverged = match cx.memory.rejoin.state() {
        RewindState::Need | RewindState::Failed => true,
        // Each attempt to rewind begins with another comparison.
        RewindState::Check => cx.memory.reads.diverged,
        RewindState::Initial | RewindState::NotNeeded | RewindState::Done => false,
    };
    let Some(sample) = cx.sample() else { return };
    let ours = lag::position(sample);
    // A standby asks for no WAL before it has replayed its own, which takes a delayed one as long as its delay.
    let needs_none = sample.lower_bound || cx.settings.tags.nostream() || cx.tenure().is_some();
    let leaders = match needs_none {
        true => Some(ours),
        false => leaders_position(cx, sample),
    };
    let (was_starved, ttl) = (
        cx.memory.reads.is_starved(),
        cx.settings.cluster.timing.ttl(),
    );
    cx.memory.reads.observe(cx.seen.now, ours, leaders, ttl);
    if cx.memory.reads.is_starved() && !was_starved {
        let text = format!(
            "this standby has received no WAL for {} s (ttl) although the leader has more, so it fails the health \
             checks for reads until WAL arrives. A standby with the tag nostream is exempt",
            ttl.as_secs()
        );
        cx.log(LogLevel::Warning, text);
    }
}

/// See [`Standing::unfit_for_reads`](crate::core::decision::Standing::unfit_for_reads).
pub fn is_unfit(cx: &Context) -> bool {
    let reads = &cx.memory.reads;
    cx.sample().is_some_and(|sample| sample.in_recovery)
        && (reads.diverged || reads.is_starved() || archive::may_have_diverged(cx))
}

/// A position that the current leader has reached; `None` without a leader, or if that is unknown.
fn leaders_position(cx: &mut Context, sample: &SqlSample) -> Option<Lsn> {
    let (leader, published) = match &cx.lock {
        Lock::Other(leader) if cx.member(leader).is_some() => return cx.view()?.status.optime,
        Lock::Other(leader) => (leader.clone(), cx.view()?.status.optime),
        Lock::Unknown(_) => (cx.memory.last_locked.as_ref()?.leader.clone()?, None),
        Lock::Free | Lock::Mine(_) | Lock::Inherited => return None,
    };
    // In failsafe mode, the leader continues without etcd.
    let (now, ttl) = (cx.seen.now, cx.settings.cluster.timing.ttl());
    if sample.receiver.is_none() && cx.memory.stream.idle_for(now) >= ASK_EVERY {
        peers::refresh(cx, &peers::only(&leader), now - ASK_EVERY);
    }
    let answer = peers::received_from(cx, &leader, now - ttl);
    let status = answer.and_then(|answer| answer.status.as_ref());
    let reported = status.filter(|status| status.is_primary);
    published.max(reported.map(|status| status.position))
}
