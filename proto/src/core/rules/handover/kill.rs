//! A failover that needs nothing from the old primary: its processes are killed, and the lock is released.
//!
//! A killed process that waits for a disk stays in the kernel, but never runs again. So the lock
//! may be released once the guardian process has confirmed the kill request and the time allowed
//! for killing has passed, just as after an expired lease (guarantees S2, S10).

use crate::core::decision::{Action, LogLevel};
use crate::core::judge::{health, transactions};
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::rules::steps::{peers, release, successor};
use crate::core::seen::{Process, SteppingDown, Task};
use std::time::Duration;

/// The interval at which the kill request is repeated until the guardian confirms it.
const AGAIN: Duration = Duration::from_millis(50);

pub fn is_ordered(cx: &Context) -> bool {
    cx.memory
        .handover
        .as_ref()
        .is_some_and(|handover| handover.killed)
}

/// Kills a stopping primary that does not finish its shutdown checkpoint. In a switchover, only a hanging
/// server is killed, after `primary_stall_timeout`.
pub fn during_stop(cx: &mut Context) -> Option<Reason> {
    cx.tenure()?;
    let (handover, config) = (cx.memory.handover.as_ref()?, &cx.settings.cluster);
    let ordered = handover.stop_ordered.filter(|_| !handover.given_up)?;
    let trouble = health::trouble(&cx.seen.health, config, cx.seen.now);

    let due = match (
        handover.switchover,
        trouble.filter(|(trouble, _)| trouble.hangs()),
    ) {
        _ if handover.killed => ordered,
        (false, Some(_)) => ordered,
        (false, None) => successor::kill_at(cx, ordered),
        (true, trouble) => health::takeover_at(trouble?, config)?,
    };
    if cx.seen.now < due {
        cx.wake(due);
        return None;
    }
    Some(begin(cx))
}

/// Continues a handover that kills PostgreSQL. Called after the stop job has ended, even if processes remain.
pub fn after_kill(cx: &mut Context) -> Option<Reason> {
    (is_ordered(cx) && cx.tenure().is_some()).then(|| begin(cx))
}

/// Takes the next step of killing PostgreSQL and then releasing the leader lock.
pub fn begin(cx: &mut Context) -> Reason {
    let now = cx.seen.now;
    let harmless = cx.seen.postgres.process == Process::Gone || cx.is_killed();
    let Some(handover) = cx.memory.handover.as_mut() else {
        return Reason::HandoverKill;
    };
    if !std::mem::replace(&mut handover.killed, true) || !harmless {
        handover.ended_at = None;
    }
    let ended = harmless.then(|| *handover.ended_at.get_or_insert(now));
    cx.wake_in(AGAIN);
    let Some(ended) = ended else {
        if cx.seen.guardian.killing_since.is_none() {
            cx.push(Action::Fence);
        }
        return Reason::HandoverKill;
    };
    let round = peers::once(cx, &peers::present(cx), ended);
    let Some(mut round) = round.filter(|_| cx.seen.dcs.confirmed) else {
        return Reason::HandoverKill;
    };
    round.mark_old_positions();
    let best = successor::best(cx, &round);
    // Guarantee S3: a named candidate may take the lock without comparing WAL positions, so replace
    // a candidate that may lack commits. If no member is known to have every commit, fall back to
    // an election, which waits for such a member.
    let lacking = cx.request().filter(|request| {
        !(request.candidate.as_ref())
            .is_some_and(|name| successor::has_everything(cx, name, &round))
    });
    // Guarantee L15: an operator's failover stands if no standby would win that election. The leader's own requests
    // have the form of a switchover.
    let has_winner = best.is_some() && !cx.paused();
    let election = lacking.is_some_and(|request| has_winner || request.is_switchover());
    if let Some(request) = lacking {
        let best = best.filter(|name| successor::has_everything(cx, name, &round));
        if let Some(best) = best {
            if cx.write(Task::Failover, transactions::name_candidate(request, &best)) {
                log_instead(cx, &format!("{best} takes over"));
            }
            return Reason::HandoverKill;
        }
        if !round.is_complete() {
            return Reason::HandoverKill;
        }
    }
    if election {
        log_instead(cx, "the members hold an election");
    }
    // The stop job may take a long time, so the callback does not wait for its end.
    release::report_demotion(cx);
    cx.memory.handover = None;
    // Clear the request only together with the lock. If it disappeared while we still lead, the
    // caller would take it as refused.
    let down = SteppingDown::at(now).with_election(election);
    release::begin_with(cx, down, Reason::HandoverKill)
}

fn log_instead(cx: &mut Context, instead: &str) {
    let text = format!("the candidate may lack the last commits, so {instead}");
    cx.log(LogLevel::Warning, text);
}
