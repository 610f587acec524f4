//! Monitors a leader that rarely rewrites its lease record. While it confirms directly that it leads, standbys need not
//! see renewals.
//!
//! ```text
//! standby: no heartbeat ──▶ asks the leader ── it leads ──▶ asks again
//!                               └── no answer ──▶ challenge ── record renewed ──▶ asks again
//!                                                     └── unchanged for the takeover wait ──▶ the lock is free
//! ```

use super::{outdated, peers};
use crate::config::garden::DOUBT;
use crate::core::judge::tenure::Lock;
use crate::core::judge::transactions;
use crate::core::rules::context::Context;
use crate::core::seen::{HeartbeatSeen, PeerAnswer, Task};
use crate::dcs::{LeaseRecord, RecordEntry};
use crate::ids::MemberName;
use crate::time::MonoTime;
use std::time::Duration;

/// If we cannot reach the leader, but it renews `/record` whenever we ask it to (a challenge), the interval between
/// challenges grows up to this factor.
const PAUSE_FACTOR_MAX: u32 = 4;

/// Asks the leader through etcd to renew `/record` (a challenge) when it stops confirming its leadership. Every member
/// does this in every state, even during a pause, when an operator may request a failover.
pub fn watch_leader(cx: &mut Context) {
    let Lock::Other(leader) = cx.lock.clone() else {
        cx.memory.doubt.end();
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
    let signs = Signs::of(cx, &leader, entry);
    let heard = cx
        .memory
        .doubt
        .confirmed(signs.confirmed, seen, cx.seen.now);
    // The first half of the detection time allows two requests to the leader's agent; the second half is for the
    // renewal request through etcd.
    let patience = DOUBT / 2;
    let challenges = cx.memory.doubt.challenges();
    let asked = peers::received_from(cx, &leader, heard).map(|answer| answer.asked_at);
    let heartbeat = heartbeat(cx, &leader, &entry.record);
    let due = heartbeat.map(|heartbeat| heartbeat.at + heartbeat.next.min(patience));
    let until = if challenges == 0 && asked > Some(heard) {
        // The leader was queried since then, and did not confirm its leadership.
        heard
    } else {
        let until = heard + patience * (challenges + 1).min(PAUSE_FACTOR_MAX);
        due.map_or(until, |due| until.max(due + patience / 3))
    };
    // A leader that has lost etcd is challenged even if it responds, because grants can be refused only for a free lock.
    // A renewal shows that these keys are not from a backup, if no heartbeat has, or if we remember a later state.
    let is_overdue = seen.is_some_and(|seen| cx.seen.now.since(seen) >= 4 * patience);
    let unproved =
        cx.memory.etcd.is_unproved() || outdated::remembers_longer_lease(cx, &entry.record);
    let suspect = cx.memory.etcd.is_outdated() || (unproved && is_overdue);
    if cx.seen.now >= until || signs.failsafe_request > signs.record || suspect {
        if cx.write(Task::Challenge, challenge) {
            cx.memory.doubt.challenged();
        }
        return;
    }
    cx.wake(until);
    match due.map(|due| due + patience / 6) {
        Some(at) if cx.seen.now < at => cx.wake(at),
        _ if cx.member(&leader).is_none() => {}
        _ => peers::poll(cx, &peers::only(&leader), patience / 2),
    }
}

/// Remembers an outage of etcd until the leader is heard again.
pub fn note_outage(cx: &mut Context) {
    let heard_at = match &cx.lock {
        Lock::Other(leader) => cx.seen.heartbeats.get(leader).map(|beat| beat.at),
        _ => None,
    };
    cx.memory.without_etcd_at = match cx.seen.dcs.confirmed {
        true => cx.memory.without_etcd_at.filter(|at| heard_at <= Some(*at)),
        false => Some(cx.seen.now),
    };
}

/// Whether the last leader may have rebooted although its member key shows a running primary. After an outage, etcd
/// keeps the key of the previous agent for another `ttl`.
pub fn key_may_be_stale(cx: &Context) -> bool {
    let ttl = cx.settings.cluster.timing.ttl();
    (cx.memory.without_etcd_at).is_some_and(|at| cx.seen.now < at + ttl)
}

/// When each sign of life was last received from the leader.
pub struct Signs {
    /// A heartbeat or a status response in which it confirmed its leadership.
    confirmed: Option<MonoTime>,
    /// The current revision of `/record`. A challenge by another member follows a renewal, at an unknown distance.
    record: Option<MonoTime>,
    challenged: bool,
    failsafe_request: Option<MonoTime>,
    heartbeat: Option<MonoTime>,
}

impl Signs {
    pub fn of(cx: &Context, leader: &MemberName, entry: &RecordEntry) -> Self {
        let record = &entry.record;
        let leads = |answer: &&PeerAnswer| {
            let left = answer.status.as_ref().and_then(|status| status.lease_left);
            left.is_some_and(|left| is_enough(left, record))
        };
        let lease_ago = cx.seen.now - Duration::from_millis(record.l_ms);
        let answer = peers::received_from(cx, leader, lease_ago).filter(leads);
        let beat = heartbeat(cx, leader, record).map(|heartbeat| heartbeat.at);
        let seen = cx
            .seen
            .dcs
            .record_seen
            .filter(|seen| seen.modified == entry.modified);
        Self {
            confirmed: answer.map(|answer| answer.asked_at).max(beat),
            record: seen.map(|seen| seen.since),
            challenged: record.challenger.is_some(),
            failsafe_request: cx.leader_without_key(leader).map(|caller| caller.at),
            heartbeat: cx.seen.heartbeats.get(leader).map(|heartbeat| heartbeat.at),
        }
    }

    /// When the leader last confirmed directly that it still leads.
    pub fn leads(&self) -> Option<MonoTime> {
        self.confirmed.max(self.failsafe_request)
    }

    /// When the leader's agent was last known to run, even if its lease is about to expire.
    pub fn alive(&self) -> Option<MonoTime> {
        let renewed = self.record.filter(|_| !self.challenged);
        renewed
            .max(self.confirmed)
            .max(self.heartbeat)
            .max(self.failsafe_request)
    }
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
