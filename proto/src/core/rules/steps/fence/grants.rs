//! Failsafe mode on the leader: it continues without etcd while all members agree.

use crate::core::decision::Action;
use crate::core::judge::tenure::Tenure;
use crate::core::judge::{election, failsafe, slots, standby_names};
use crate::core::rules::context::Context;
use crate::core::rules::steps::peers;
use crate::core::seen::{DataDir, RESPONSE_LIMIT, Sql, Task, TaskResult};
use crate::time::MonoTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest interval between two failsafe requests.
const PAUSE_MAX: Duration = Duration::from_secs(3);

/// The shortest interval. A long fencing time can reduce the usable part of a grant to zero.
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// How many failsafe requests are sent within the time by which one request extends the lease.
const PAUSE_PARTS: u32 = 8;

/// Extends our lease while etcd is unreachable, if every member agrees not to take over (guarantee
/// S20).
pub(super) fn request(cx: &mut Context, tenure: &Tenure) {
    if !lacks_etcd(cx, tenure) {
        cx.memory.fencing.reaches_etcd();
        if let Some(at) = overdue_at(cx, tenure) {
            cx.wake(at);
        }
        return;
    }
    let Some(view) = cx
        .view()
        .filter(|_| is_worth_keeping(cx) && !is_in_the_way(cx))
    else {
        return;
    };
    let Some(peers) = failsafe::members_to_ask(view, cx.settings) else {
        return;
    };
    let terms = failsafe::terms(cx.seen, cx.settings);
    let outcome = cx.outcome(Task::AskFailsafe);
    // Count from when the last request was sent: after a timeout, only one more attempt may fit into the lease.
    let since_last = outcome.map_or(Duration::MAX, |outcome| match outcome.result {
        TaskResult::Failsafe { sent_at, .. } => cx.seen.now.since(sent_at),
        _ => cx.seen.now.since(outcome.at),
    });
    // Use the lease length that was in the request: it may have been increased since, but the
    // members have agreed only to the requested length.
    let granted = cx.memory.leading.asked_for().unwrap_or(terms.length);
    let answered = outcome.filter(|_| !cx.seen.in_flight.contains(&Task::AskFailsafe));
    let granted_until = match answered.map(|outcome| &outcome.result) {
        _ if peers.is_empty() => Some(cx.seen.now + terms.length),
        Some(TaskResult::Failsafe {
            accepted: true,
            sent_at,
        }) if *sent_at > tenure.sent_at => Some(*sent_at + granted.min(terms.length)),
        _ => None,
    };
    if let Some(until) = granted_until {
        let until = failsafe::at_most(view, tenure.sent_at).map_or(until, |most| until.min(most));
        cx.memory.leading.granted(until);
    }
    let refused = outcome.is_some_and(|outcome| {
        !matches!(outcome.result, TaskResult::Failsafe { accepted: true, .. })
    });
    // Retry sooner after a failure, so that a restarting agent is reached as soon as it is up.
    let often = if refused {
        PAUSE_PARTS * 2
    } else {
        PAUSE_PARTS
    };
    let pause = cx.settings.cluster.timing.loop_wait().min(PAUSE_MAX);
    let pause = pause.min(terms.length / often).max(PAUSE_MIN);
    if since_last >= pause && cx.may(Task::AskFailsafe) && !peers.is_empty() {
        // Send the slot positions that `/status` would hold, so that the standbys can advance their slots.
        let slots = match cx.sample() {
            Some(sample) => slots::failsafe_slots(&cx.slot_input(view, sample)),
            None => BTreeMap::new(),
        };
        cx.memory.leading.request_grants(terms.length);
        cx.push(Action::AskFailsafe {
            peers,
            slots,
            grant_length: terms.grant_length,
        });
    }
    cx.wake_in(pause.min(Duration::from_secs(1)));
}

/// Whether our lease currently rests on failsafe grants.
pub fn is_granted(cx: &Context, tenure: &Tenure) -> bool {
    lacks_etcd(cx, tenure) && cx.memory.leading.failsafe_until() > Some(cx.seen.now)
}

fn lacks_etcd(cx: &Context, tenure: &Tenure) -> bool {
    !cx.seen.dcs.confirmed || overdue_at(cx, tenure).is_some_and(|at| cx.seen.now >= at)
}

/// When half of the lease has passed without a renewal. The lease could expire before our copy of the etcd keys counts
/// as outdated: it may be short, and a late response confirms the keys for a long time.
fn overdue_at(cx: &Context, tenure: &Tenure) -> Option<MonoTime> {
    let config = &cx.settings.cluster;
    let lease = match cx.is_native() {
        true => Duration::from_millis(config.native.lease_ms),
        false => config.timing.ttl(),
    };
    failsafe::is_on(config, cx.view()).then(|| tenure.sent_at + lease / 2)
}

/// Whether the primary serves clients, or is about to serve them again. Grants also keep members that can reach etcd
/// from taking over, so a start or a restart gets them only for `primary_start_timeout`.
fn is_worth_keeping(cx: &Context) -> bool {
    let postgres = &cx.seen.postgres;
    let closed_since = match (&cx.seen.job, &postgres.sql) {
        (Some(running), _) => Some(running.started),
        (None, Sql::Sample(_) | Sql::Silent) => None,
        (None, _) => cx.memory.server.starting_since(),
    };
    let limit = cx.settings.cluster.primary_start_timeout;
    let returns = |since| cx.seen.now.since(since) < limit && !cx.has_stalled_too_long();
    postgres.data_dir == DataDir::Initialised
        && cx.foreign_system().is_none()
        && !cx.is_stopping()
        && !cx.being_promoted()
        && closed_since.is_none_or(returns)
}

/// Guarantee L11: whether commits have waited for `ttl`, while a candidate reaches etcd. Without etcd we cannot change
/// the synchronous standbys, and our grants would keep that member from taking over for good. A standby refuses its
/// grant sooner if it can tell that commits wait, but it does not know our settings.
///
/// The worst case: the candidate is not elected, and the primary no longer serves reads either.
fn is_in_the_way(cx: &mut Context) -> bool {
    let sample = cx.sample().filter(|sample| !sample.commits_locally());
    let Some((sample, view)) = sample.zip(cx.view()) else {
        return false;
    };
    let now = cx.seen.now;
    let is_replicated = |position| standby_names::is_replicated(sample, position);
    let since = cx
        .memory
        .fencing
        .awaits_standbys(sample.flush_lsn, now, is_replicated);
    if now.since(since) < cx.settings.cluster.timing.ttl() {
        return false;
    }
    let mut whom = peers::known(cx);
    whom.retain(|name| view.sync.standbys.is_empty() || view.sync.lists(name));
    peers::poll(cx, &whom, PAUSE_MAX / 3);
    let round = peers::received(cx, now - PAUSE_MAX - RESPONSE_LIMIT);
    let mut statuses = whom.iter().filter_map(|name| round.status(name));
    statuses
        .any(|status| status.reaches_etcd && !status.agent_only && election::is_candidate(status))
}
