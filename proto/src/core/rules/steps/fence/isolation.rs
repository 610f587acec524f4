//! Synchronous standbys replace a silent leader before its lease ends. So a leader that reaches neither etcd nor enough
//! of them stops by that time (guarantee S2x). It follows their schedule: a last request when the silence has lasted
//! for [`cut_offs::silence_limit`], and the stop if that request has no result either.
//!
//! The worst case: the standbys lack etcd as well, and the primary stops although its lease would have lasted until
//! the network is back. It could acknowledge no synchronous commit meanwhile.

use crate::core::decision::LogLevel;
use crate::core::judge::cut_offs;
use crate::core::judge::standby_names::parse_names;
use crate::core::judge::tenure::Tenure;
use crate::core::rules::context::Context;
use crate::core::rules::steps::peers::{self, Whom};
use crate::core::seen::{HeldRecord, Host, PeerAnswer, Task, TaskResult};
use crate::dcs::{ClusterView, MemberRecord};
use crate::ids::{Epoch, MemberName, Revision};
use crate::time::MonoTime;
use std::ops::RangeInclusive;
use std::time::Duration;

/// Whether the standbys may be taking over. Also sets when the health checks begin to fail.
pub(super) fn may_be_replaced(cx: &mut Context, tenure: &Tenure) -> bool {
    let (config, now) = (&cx.settings.cluster, cx.seen.now);
    // With a profile the lease is extended less often than the standbys wait.
    let (Some(view), Some(held), true) = (cx.view(), cx.seen.dcs.held, config.native.adaptive)
    else {
        return false;
    };
    let (between, length) = last_extension(cx, tenure, &held);
    let (extended, at_the_latest) = between.into_inner();
    let limit = cut_offs::silence_limit(
        u64::try_from(length.as_millis()).unwrap_or(u64::MAX),
        config,
    );
    let granted = cx
        .outcome(Task::AskFailsafe)
        .and_then(|outcome| match outcome.result {
            TaskResult::Failsafe {
                accepted: true,
                sent_at,
            } => Some(sent_at),
            _ => None,
        });
    let contact = cx
        .memory
        .fencing
        .had_contact(granted.unwrap_or_default().max(extended));
    // Our `synchronous_mode` may be outdated. Commits wait, and standbys may take over, for as long as `/sync` exists.
    if !view.sync.is_active() || cut_offs::impossible(view, config).is_some() {
        return false;
    }
    if view.sync.standbys.is_empty() && !cx.sync_write_is_open() {
        return false;
    }
    // If only etcd has confirmed the lease, a standby may have missed us for longer.
    let unnoticed = if held.unvouched {
        cut_offs::CHALLENGE_DELAY.min(limit / 4)
    } else {
        Duration::ZERO
    };
    let refusals = refusals(cx, view, at_the_latest);
    let unchallenged_until = |due: MonoTime| match refusals {
        Refusals::TooFew => Some(due - unnoticed),
        Refusals::Recent | Refusals::Lasting => Some(now),
    };
    cx.unchallenged_until = unchallenged_until(contact + limit);
    if refusals == Refusals::Lasting {
        return true;
    }
    if now < contact + limit / 2 {
        cx.wake(contact + limit / 2);
        return false;
    }
    let (voters, needed) = voters(cx, view);
    let reached = last_reached(cx, tenure.epoch, extended, &voters, needed);
    let due = cx.memory.fencing.had_contact(reached) + limit;
    cx.unchallenged_until = unchallenged_until(due);
    // A doubt suffices to fail the health checks, but not to stop the primary (guarantee L12).
    let due = due.max(at_the_latest + limit);
    cx.wake_in(peers::FIRST_RESULTS);
    if now < due {
        // No earlier request may delay the last one.
        if now + peers::FIRST_RESULTS < due {
            peers::once(cx, &voters, now - peers::FIRST_RESULTS);
        }
        cx.wake(due);
        return false;
    }
    peers::once(cx, &voters, due).is_some() && !cx.memory.stalls.has_just_ended(now)
}

/// Whether the standbys that could replace us refuse connections while etcd is unreachable.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Refusals {
    TooFew,
    /// The health checks fail. etcd may only be electing its leader, so the primary keeps running.
    Recent,
    /// The primary stops.
    Lasting,
}

/// A standby takes a refused connection and the end of its stream for the leader's death, and does not wait. A firewall
/// that rejects shows us the same, so without etcd or grants we must not wait either. The worst case: etcd fails just
/// when the processes of the synchronous standbys die, and the primary stops although etcd returns within its lease.
fn refusals(cx: &mut Context, view: &ClusterView, extended: MonoTime) -> Refusals {
    let now = cx.seen.now;
    if cx.seen.dcs.confirmed || cx.memory.leading.failsafe_until() > Some(now) {
        return Refusals::TooFew;
    }
    let Some(sample) = cx.sample() else {
        return Refusals::TooFew;
    };
    cx.probe(peers::FIRST_RESULTS);
    let (mut gone, needed) = voters(cx, view);
    gone.retain(|name| {
        let mut senders = sample.wal_senders.iter();
        view.member(name).is_some_and(MemberRecord::is_running)
            && !senders.any(|sender| name.same_standby(&sender.application_name))
    });
    if gone.len() < needed.max(1) {
        return Refusals::TooFew;
    }
    let due = extended + cx.settings.cluster.native.patience.duration() / 2;
    let have_refused = |cx: &Context, since| {
        let answers = (gone.iter()).filter_map(|name| peers::received_from(cx, name, since));
        answers.filter(|a| a.host == Host::Refuses).count() >= needed
    };
    if now < due || cx.memory.stalls.has_just_ended(now) {
        cx.wake(due.max(now + peers::FIRST_RESULTS));
        peers::poll(cx, &gone, peers::FIRST_RESULTS);
    } else {
        peers::once(cx, &gone, due);
        if have_refused(cx, due) {
            if cx.seen.job.is_none() {
                let text = "etcd is unreachable, and the synchronous standbys refuse connections: they may be taking over";
                cx.log(LogLevel::Warning, text);
            }
            return Refusals::Lasting;
        }
    }
    match have_refused(cx, extended) {
        true => Refusals::Recent,
        false => Refusals::TooFew,
    }
}

/// The period in which the lease was last extended, and the length by which the standbys wait.
fn last_extension(
    cx: &Context,
    tenure: &Tenure,
    held: &HeldRecord,
) -> (RangeInclusive<MonoTime>, Duration) {
    let stored = cx.remembered().and_then(|known| known.record.as_ref());
    if let (Some(record), Some(armed)) = (stored, cx.seen.guardian.armed)
        && held.modified == Revision::default()
    {
        // An agent that has started without etcd assumes a short lease, which would make a grown one look recent.
        // The deadline may even be from before the lease was shortened; the takeover wait then still covers it.
        let native = &cx.settings.cluster.native;
        let margin = native.wait_ms.saturating_sub(native.lease_ms);
        let longest = record.wait_ms().saturating_sub(margin).max(record.l_ms);
        let [longest, length] = [longest, record.l_ms].map(Duration::from_millis);
        return (armed.deadline - longest..=armed.deadline - length, length);
    }
    // A renewal with a shorter lease may have been committed without a response.
    let wanted = cx.memory.stalls.lease_wanted.unwrap_or(held.length);
    (tenure.sent_at..=tenure.sent_at, wanted.min(held.length))
}

/// The last time at which fewer than `needed` of the voters were out of reach; at least `since`.
fn last_reached(
    cx: &Context,
    epoch: Epoch,
    since: MonoTime,
    voters: &Whom,
    needed: usize,
) -> MonoTime {
    let is_ours = |answer: &&PeerAnswer| match &answer.status {
        Some(status) => status.epoch <= epoch,
        None => answer.host != Host::Silent,
    };
    let reached = |name| {
        peers::received_from(cx, name, since)
            .filter(is_ours)
            .map_or(since, |answer| answer.asked_at)
    };
    let mut times: Vec<MonoTime> = voters.iter().map(reached).collect();
    times.sort_unstable();
    times
        .get(needed.saturating_sub(1))
        .copied()
        .unwrap_or(cx.seen.now)
}

/// The standbys that could replace us, and how many of them that takes. If a write of `/sync` has had no response, any
/// standby for which commits wait may suffice.
fn voters(cx: &Context, view: &ClusterView) -> (Whom, usize) {
    let in_doubt = cx.sync_write_is_open();
    let named = cx
        .seen
        .postgres
        .conf
        .as_ref()
        .filter(|_| in_doubt)
        .and_then(|conf| parse_names(&conf.sync_names))
        .unwrap_or_default();
    let mut voters = peers::known(cx);
    let is_named = |name: &MemberName| named.names.iter().any(|n| name.same_standby(n));
    // Guarantee S3 makes every takeover involve one of those.
    let only_named = voters.iter().any(is_named);
    voters.retain(|name| is_named(name) || (!only_named && view.sync.lists(name)));
    (
        voters,
        if in_doubt {
            1
        } else {
            cut_offs::needed(view, &cx.settings.cluster)
        },
    )
}
