//! Reinitializes a member that cannot rejoin, when the conditions of `garden.auto_reinit` have held long enough.

use super::context::Context;
use super::steps::{older_data, upstream};
use crate::core::decision::{Action, LogLevel};
use crate::core::judge::remedy::auto_reinit;
use crate::core::judge::tenure::Lock;
use crate::core::reason::Reason;
use crate::core::seen::{AutoReinit, Job, Process, ReinitWait, Stuck};
use crate::time::human;

/// Runs after the other rules, and acts only where they have left the member as it is. `reason` is their result.
pub fn consider(cx: &mut Context, reason: Reason) -> Reason {
    let job = cx.seen.job.as_ref().map(|running| &running.job);
    if matches!(job, Some(Job::Reinitialize { .. })) {
        return reason;
    }
    let state = observe(cx);
    cx.memory.rejoin.note_auto_reinit(state.clone());
    match state {
        Some(AutoReinit {
            stuck,
            wait: Ok(wait),
            ..
        }) if is_left_alone(cx, &reason, stuck) => begin(cx, stuck, &wait).unwrap_or(reason),
        _ => reason,
    }
}

/// The wait begins again if a condition was missing or unknown, or if the leader or the cause has changed.
fn observe(cx: &mut Context) -> Option<AutoReinit> {
    let (seen, settings) = (cx.seen, cx.settings);
    if !settings.cluster.native.auto_reinit {
        return None;
    }
    let stuck = auto_reinit::stuck(seen, settings, &cx.memory.rejoin)?;
    let leader = match &cx.lock {
        Lock::Other(leader) => Some(leader),
        _ => None,
    };
    let met = auto_reinit::conditions(seen, settings, leader, older_data::is_forked(cx));
    let old = cx.memory.rejoin.auto_reinit().cloned();
    let same = old.as_ref().filter(|old| old.stuck == stuck);
    let length = cx
        .view()
        .map(|view| auto_reinit::wait_for_turn(view, settings))
        .unwrap_or_default();
    let wait = met.map(|leader| {
        let running = same.and_then(|old| old.wait.as_ref().ok());
        let running = running.filter(|wait| wait.leader == leader);
        let since = running.map_or(seen.now, |wait| wait.since);
        let due = since + length;
        ReinitWait { leader, since, due }
    });
    let refusal = same.and_then(|old| old.refusal.clone());
    if old.is_none_or(|old| old.wait.as_ref().err() != wait.as_ref().err()) {
        let outlook = match &wait {
            Ok(_) => format!("automatic reinit in {}, if that lasts", human(length)),
            Err(missing) => format!("no automatic reinit: {missing}"),
        };
        cx.log(LogLevel::Warning, format!("{stuck}; {outlook}"));
    }
    Some(AutoReinit {
        stuck,
        wait,
        refusal,
    })
}

fn is_left_alone(cx: &Context, reason: &Reason, stuck: Stuck) -> bool {
    let starts = |action: &Action| matches!(action, Action::Start(_));
    let applies = match stuck {
        Stuck::WalRemoved { .. } => {
            matches!(reason, Reason::Following { .. }) && cx.seen.wal_removed == Some(true)
        }
        Stuck::RewindInterrupted => {
            matches!(reason, Reason::LeftAlone { .. }) && cx.seen.postgres.process == Process::Gone
        }
        Stuck::RewindFails | Stuck::RewindImpossible => {
            matches!(reason, Reason::Diverged { cause: None, .. })
        }
    };
    applies && cx.seen.job.is_none() && !cx.actions.iter().any(starts)
}

fn begin(cx: &mut Context, stuck: Stuck, wait: &ReinitWait) -> Option<Reason> {
    let (leader, settings) = (&wait.leader.0, cx.settings);
    if cx.seen.postgres.awaits_approval {
        return Some(super::rejoin::awaits_approval(leader));
    }
    if cx.seen.now < wait.due {
        cx.wake(wait.due);
        return None;
    }
    // A switchover is about to stop the leader.
    if cx.request().is_some() || cx.too_early() {
        return None;
    }
    let copies = auto_reinit::second_copies(cx.view()?, &settings.me, &wait.leader);
    let copies = copies.map(|name| cx.upstream_of(name));
    let copies = copies.collect::<Option<Vec<_>>>()?;
    upstream::reinitialize_unasked(cx, leader, copies)?;
    Some(Reason::AutoReinit {
        why: stuck.to_string(),
        lasted: cx.seen.now.since(wait.since),
    })
}
