//! Reinitializes a member that cannot rejoin or has damaged pages, when the conditions of `garden.auto_reinit` have held
//! long enough.
//!
//! A damaged standby still confirms commits, so another standby must be able to take its place. The worst case: none
//! is, and it waits for an operator.

use super::context::Context;
use super::steps::{older_data, upstream};
use crate::core::decision::{Action, LogLevel};
use crate::core::judge::damage;
use crate::core::judge::remedy::auto_reinit;
use crate::core::judge::slots::{Absence, absence};
use crate::core::judge::tenure::Lock;
use crate::core::reason::Reason;
use crate::core::seen::{AutoReinit, Job, Process, ReinitWait, RunningJob, Stuck};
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
    let met = met.and_then(|leader| match stuck {
        Stuck::DamagedPages if is_needed(cx) => {
            Err("no other standby could confirm the commits meanwhile".into())
        }
        _ => Ok(leader),
    });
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

fn is_needed(cx: &Context) -> bool {
    let seen = cx.view().zip(cx.sample());
    seen.is_some_and(|(view, sample)| absence(&cx.slot_input(view, sample)) == Absence::Harmful)
}

/// Why a reinitialization that still checks its source must not remove the data after all. That check can take hours.
pub fn has_lapsed(cx: &Context, running: &RunningJob) -> Option<&'static str> {
    let Job::Reinitialize {
        request,
        second_copies,
        ..
    } = &running.job
    else {
        return None;
    };
    let (view, local) = (
        cx.view().filter(|_| running.only_checks())?,
        &cx.seen.postgres,
    );
    let asked = cx.seen.requests.reinitialize.as_ref();
    let is_checked = request.is_none() || asked.is_some_and(|asked| !asked.skip_source_check);
    let is_at_risk = is_checked && local.data_dir.may_be_last_copy();
    let forbidden = damage::forbids_removal(view).filter(|_| is_at_risk);
    let stuck = cx.memory.rejoin.auto_reinit().map(|state| state.stuck);
    let repairs_pages = stuck == Some(Stuck::DamagedPages);
    forbidden.or_else(|| match second_copies.is_empty() {
        true => None,
        false if view.procedure => Some("an upgrade or a restore is in progress"),
        false if repairs_pages && !local.damaged => Some("the damaged pages have been repaired"),
        false if repairs_pages && is_needed(cx) => Some("commits need this standby"),
        false => None,
    })
}

fn is_left_alone(cx: &Context, reason: &Reason, stuck: Stuck) -> bool {
    let starts = |action: &Action| matches!(action, Action::Start(_));
    let applies = match stuck {
        Stuck::WalRemoved { .. } => {
            matches!(reason, Reason::Following { .. }) && cx.seen.wal_removed == Some(true)
        }
        Stuck::DamagedPages => matches!(reason, Reason::Following { .. }),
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
