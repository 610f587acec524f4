//! Monitors a leader that rarely rewrites its lease record. While it confirms directly that it leads, standbys need not
//! see renewals.
//!
//! ```text
//! standby: no heartbeat ──▶ asks the leader ── it leads ──▶ asks again
//!                               └── no answer ──▶ challenge ── record renewed ──▶ asks again
//!                                                     └── unchanged for the takeover wait ──▶ the lock is free
//! ```

use super::ask;
use crate::core::judge::tenure::Lock;
use crate::core::judge::transactions;
use crate::core::rules::context::Context;
use crate::core::seen::{HeartbeatSeen, PeerAnswer, Task};
use crate::dcs::LeaseRecord;
use crate::ids::MemberName;
use crate::time::MonoTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// If we cannot reach the leader, but it renews `/record` whenever we ask it to (a challenge), the interval between
/// challenges grows up to this factor.
const PAUSE_FACTOR_MAX: u32 = 4;

/// Asks the leader through etcd to renew `/record` (a challenge) when it stops confirming its leadership. Every member
/// does this in every state, even during a pause, when an operator may request a failover.
pub fn watch_leader(cx: &mut Context) {
    let Lock::Other(leader) = cx.lock.clone() else {
        cx.memory.doubt = Default::default();
        return;
    };
    let record = cx.view().and_then(|view| view.record.as_ref());
    let Some(entry) = record.filter(|entry| entry.record.owner == leader) else {
        return;
    };
    if !cx.seen.dcs.confirmed {
        return;
    }
    let seen = cx.seen.dcs.record_seen.map(|seen| seen.since);
    if entry.record.challenger.is_some() {
        // The lock is free once the lease record has been unchanged for the takeover wait. Time
        // during a pause does not count.
        let wait = entry.record.stands_ms(&cx.settings.me);
        let wait = wait.max(cx.settings.cluster.native.wait_ms);
        let since = seen.max(cx.memory.paused_at).unwrap_or(cx.seen.now);
        let free = since + Duration::from_millis(wait);
        if free > cx.seen.now {
            cx.wake(free);
        }
        return;
    }
    let Some(challenge) = transactions::challenge(entry, cx.settings) else {
        return;
    };
    let told = told_at(cx, &leader, &entry.record);
    if told > cx.memory.doubt.heard {
        cx.memory.doubt.challenges = 0;
    }
    let heard = told.max(seen).max(cx.memory.doubt.heard);
    let heard = *cx.memory.doubt.heard.insert(heard.unwrap_or(cx.seen.now));
    // The first half of the detection time allows two requests to the leader's agent; the second half is for the
    // renewal request through etcd.
    let patience = cx.settings.cluster.native.doubt() / 2;
    let challenges = cx.memory.doubt.challenges;
    let asked = cx.seen.peers.get(&leader).map(|answer| answer.asked_at);
    let heartbeat = heartbeat(cx, &leader, &entry.record);
    let due = heartbeat.map(|heartbeat| heartbeat.at + heartbeat.next.min(patience));
    let until = if challenges == 0 && asked > Some(heard) {
        // The leader was queried since then, and did not confirm its leadership.
        heard
    } else {
        let until = heard + patience * (challenges + 1).min(PAUSE_FACTOR_MAX);
        due.map_or(until, |due| until.max(due + patience / 3))
    };
    if cx.seen.now >= until {
        if cx.write(Task::Challenge, challenge) {
            cx.memory.doubt.challenges += 1;
        }
        return;
    }
    cx.wake(until);
    match due.map(|due| due + patience / 6) {
        Some(at) if cx.seen.now < at => cx.wake(at),
        _ => ask_leader(cx, &leader, patience / 2),
    }
}

/// When the leader last confirmed its leadership, in a heartbeat or a status response.
pub fn told_at(cx: &Context, leader: &MemberName, record: &LeaseRecord) -> Option<MonoTime> {
    let leads = |answer: &&PeerAnswer| {
        let left = answer.status.as_ref().and_then(|status| status.lease_left);
        left.is_some_and(|left| is_enough(left, record))
    };
    let answer = cx.seen.peers.get(leader).filter(leads);
    let asked_at = answer.map(|answer| answer.asked_at);
    asked_at.max(heartbeat(cx, leader, record).map(|heartbeat| heartbeat.at))
}

/// The leader's last heartbeat, if it says that it leads.
fn heartbeat(cx: &Context, leader: &MemberName, record: &LeaseRecord) -> Option<HeartbeatSeen> {
    let heartbeat = cx.seen.heartbeats.get(leader)?;
    is_enough(heartbeat.lease_left, record).then_some(*heartbeat)
}

/// Whether at least half of the leader's lease is left. With less, it has missed two extensions and may lose the lease.
fn is_enough(lease_left: Duration, record: &LeaseRecord) -> bool {
    lease_left >= Duration::from_millis(record.l_ms / 2)
}

fn ask_leader(cx: &mut Context, leader: &MemberName, every: Duration) {
    let Some(url) = cx.member(leader).and_then(|member| member.api_url.clone()) else {
        return;
    };
    let asked = cx.seen.peers.get(leader).map(|answer| answer.asked_at);
    let again = asked.map_or(cx.seen.now, |at| at + every);
    if cx.seen.now < again {
        return cx.wake(again);
    }
    let peers = BTreeMap::from([(leader.clone(), url)]);
    ask::asked_since(cx, peers, cx.seen.now, ask::ASK_LIMIT);
}
