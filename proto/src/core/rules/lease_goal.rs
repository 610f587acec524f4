//! Chooses which leases the renewal thread keeps alive, and their lengths.

use super::context::Context;
use super::steps::epochs;
use super::steps::peers;
use super::steps::stalls::{is_recent, long_lease_ms};
use crate::config::garden::RENEW_EVERY;
use crate::core::decision::LeaseGoal;
use crate::core::judge::{failsafe, fencing, protocol, vouching};
use crate::core::seen::Armed;
use crate::core::seen::PeerAnswer;
use crate::dcs::PlannedChange;
use crate::dcs::{ClusterView, RecordState};
use crate::ids::Revision;
use std::time::Duration;

pub fn lease_goal(cx: &mut Context) -> LeaseGoal {
    let ttl = cx.settings.cluster.timing.ttl();
    let Some(tenure) = cx.tenure().filter(|_| cx.keep_leading) else {
        return LeaseGoal::Session { ttl };
    };
    let outlasts = |armed: &Armed| armed.epoch != tenure.epoch && armed.deadline > tenure.deadline;
    if cx.seen.guardian.armed.as_ref().is_some_and(outlasts) && cx.is_native() {
        // The guardian process still has the later kill deadline from when `/leader` was the lock.
        // After the first renewal of `/record`, other members no longer wait that long before a
        // takeover. So wait until the fencing rule has shortened the deadline.
        return LeaseGoal::Session { ttl };
    }
    let native = &cx.settings.cluster.native;
    let Some(view) = cx.view() else {
        return LeaseGoal::Leader { ttl };
    };
    let record = view.record.as_ref().map(|entry| &entry.record);
    // Do not begin to renew `/record` only on request while a member is absent. It
    // may run Patroni, which cannot request a renewal.
    let was_quiet = record.is_some_and(|record| record.challenge_ms.is_some());
    let all_known = was_quiet || failsafe::absent(view).next().is_none();
    let may_be_quiet = protocol::all_ours(view);
    let quiet = may_be_quiet && all_known;
    let (length, wait) = lengths(cx, view, may_be_quiet);
    let (every, heartbeat, vouched) = if quiet {
        // The leader's checks of its lease can be infrequent, because a member that suspects the
        // leader contacts it directly.
        let config = &cx.settings.cluster;
        let every = match view.members.len() {
            // Each lease extension is a request to etcd, since no other member can confirm the lease instead.
            0 | 1 => native
                .extend_every()
                .max(length.saturating_sub(native.patience.duration()) / 4),
            _ => native.extend_every(),
        };
        let heartbeat = vouching::heartbeat_every(every);
        (every, heartbeat, vouching::vouched_for(config, view))
    } else {
        (RENEW_EVERY, Duration::ZERO, Duration::ZERO)
    };
    cx.memory.stalls.lease_ordered(length, every);
    match &view.record {
        Some(entry) if entry.record.state == RecordState::Held => LeaseGoal::Record {
            ttl,
            epoch: tenure.epoch,
            length,
            wait,
            every,
            members: epochs::record_members(cx),
            quiet,
            challenged: match entry.record.challenger {
                Some(_) => entry.modified,
                None => Revision::default(),
            },
            heartbeat,
            vouched: vouched.max(failsafe::announcement(view, cx.settings)),
        },
        _ => LeaseGoal::Leader { ttl },
    }
}

/// The lease length and the takeover wait. The lease is short so that a lost leader is replaced soon. It is longer
/// where a short one would more likely stop a healthy leader. The worst case: a leader that is lost meanwhile is
/// replaced later, but before `ttl`.
fn lengths(cx: &mut Context, view: &ClusterView, may_be_quiet: bool) -> (Duration, Duration) {
    let member_lost = has_lost_a_member(cx);
    cx.memory.stalls.members_checked(member_lost);
    let (config, now) = (&cx.settings.cluster, cx.seen.now);
    let (native, ttl) = (&config.native, config.timing.ttl());
    // A leader that is alone, or has an absent member, cannot rely on failsafe mode in an etcd
    // outage, so it gets a longer lease. Being alone counts only after a while, because every new
    // cluster starts with one member.
    let alone_for = cx.memory.stalls.note_alone(view.members.len() < 2, now);
    let stays_alone = alone_for.is_some_and(|time| time >= ttl / 6);
    let no_consent =
        config.failsafe_mode.is_none() && (stays_alone || failsafe::absent(view).next().is_some());
    let stalls = cx.memory.stalls;
    let lately = |at| is_recent(cx, at);
    let lease_ms = if !may_be_quiet {
        native.lease_ms
    } else if lately(stalls.last_at()) || no_consent || member_lost {
        long_lease_ms(config)
    } else if lately(stalls.took_over_at()) {
        // Use a longer lease after a takeover: the load that stalled the previous leader may move
        // to this member.
        native.lease_ms + native.patience.0
    } else {
        native.lease_ms
    };
    let (lease_ms, wait_ms) = fencing::record_times(config, lease_ms, cx.fencing_time());
    (
        Duration::from_millis(lease_ms),
        Duration::from_millis(wait_ms),
    )
}

/// A member counts as lost when a status request has had no response for this long.
const SILENCE: Duration = Duration::from_secs(1);

/// Whether a member would give no grant, although its key has not expired yet. A missed heartbeat alone does not show
/// that, because the member may merely be distant.
fn has_lost_a_member(cx: &mut Context) -> bool {
    let now = cx.seen.now;
    let missed = cx.seen.dcs.held.is_some_and(|held| held.unvouched) && cx.is_primary();
    let hands_over = cx.request().is_some()
        && !super::preparation::is_working(cx, PlannedChange::Switchover)
        && !super::handover::runs_checkpoint(cx);
    if !missed || hands_over {
        return false;
    }
    let whom = peers::present(cx);
    if cx.seen.dcs.confirmed {
        peers::poll(cx, &whom, SILENCE);
    }
    let was_lost = cx.memory.stalls.member_lost();
    let is_silent = |answer: &PeerAnswer| {
        answer.status.is_none() && (was_lost || !answer.open || now >= answer.asked_at + SILENCE)
    };
    let lost = whom
        .iter()
        .filter_map(|name| peers::received_from(cx, name, now - 4 * SILENCE))
        .any(is_silent);
    if !lost {
        cx.wake_in(SILENCE / 4);
    }
    lost
}
