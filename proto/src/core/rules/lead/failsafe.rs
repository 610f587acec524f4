//! Failsafe mode on the leader: it continues without etcd while all members agree.

use crate::core::decision::Action;
use crate::core::judge::tenure::Tenure;
use crate::core::judge::{failsafe, slots};
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::seen::{Task, TaskResult};
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest interval between two failsafe requests.
const PAUSE_MAX: Duration = Duration::from_secs(3);

/// How many failsafe requests are sent within the time by which one request extends the lease.
const PAUSE_PARTS: u32 = 8;

/// Extends our lease while etcd is unreachable, if every member agrees not to take over (guarantee
/// S20).
pub fn go_on(cx: &mut Context, tenure: &Tenure) -> Option<Reason> {
    let view = cx.view()?;
    let peers = failsafe::members_to_ask(view, cx.settings)?;
    let terms = failsafe::terms(cx.seen, cx.settings);
    let outcome = cx.outcome(Task::AskFailsafe);
    // Count from when the last request was sent: after a timeout, only one more attempt may fit into the lease.
    let since_last = outcome.map_or(Duration::MAX, |outcome| match outcome.result {
        TaskResult::Failsafe { sent_at, .. } => cx.seen.now.since(sent_at),
        _ => cx.seen.now.since(outcome.at),
    });
    // Use the lease length that was in the request: it may have been increased since, but the
    // members have agreed only to the requested length.
    let granted = cx.memory.leading.asked_for.unwrap_or(terms.length);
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
        let before = cx.memory.leading.failsafe_until;
        cx.memory.leading.failsafe_until = before.max(Some(until));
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
    let pause = pause.min(terms.length / often);
    if since_last >= pause && cx.may(Task::AskFailsafe) && !peers.is_empty() {
        // Send the slot positions that `/status` would hold, so that the standbys can advance their slots.
        let slots = match cx.sample() {
            Some(sample) => slots::status_slots(&cx.slot_input(view, sample)),
            None => BTreeMap::new(),
        };
        cx.memory.leading.asked_for = Some(terms.length);
        cx.push(Action::AskFailsafe {
            peers,
            slots,
            hold: terms.hold,
        });
    }
    cx.wake_in(pause.min(Duration::from_secs(1)));
    let active = cx
        .memory
        .leading
        .failsafe_until
        .is_some_and(|until| until > cx.seen.now);
    active.then(|| Reason::Failsafe {
        me: cx.settings.me.clone(),
    })
}
