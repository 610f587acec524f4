//! Prepares a planned stop of the primary (a switchover, a restart, or a shutdown of the agent), while clients work.
//!
//! ```text
//! CHECKPOINT ─────────────────────┬─▶ CHECKPOINT, until one is short ─▶ pause the poolers ─▶ stop
//! successors replay and prewarm ──┤
//! running rewinds end ────────────┘
//! ```
//!
//! No guarantee depends on a preparation, and no job runs during it, so the rules for a failed primary stay in force.

mod budget;
mod checkpoints;
mod successors;

pub use budget::Budget;

use super::context::Context;
use super::hold::{self, Gate};
use super::steps::{peers, successor};
use crate::core::decision::LogLevel;
use crate::core::seen::{Checkpoints, Preparation, Sql, Task};
use crate::dcs::{PlannedChange, Trouble};
use crate::ids::MemberName;
use crate::time::human;
use std::time::Duration;

/// A preparation ends when no rule has asked for it for this long. It survives a short outage of etcd.
const LAPSE: Duration = Duration::from_secs(5);

/// A stop that a rule wants to begin.
pub struct PlannedStop<'s> {
    pub change: PlannedChange,
    /// The members that may lead afterwards.
    pub successors: &'s [MemberName],
    /// The operator's `--now`: only one checkpoint, and a failure to pause the poolers is no reason to refuse.
    pub now: bool,
    pub budget: Budget,
}

/// Takes the next step, and returns whether the stop may begin. The caller must ask again in every decision.
pub fn before(cx: &mut Context, stop: &PlannedStop) -> Gate {
    if !serves_clients(cx) {
        if cx
            .memory
            .preparation
            .take()
            .is_some_and(|begun| begun.change == stop.change)
            && cx.is_closed()
        {
            return Gate::Refused("the primary has failed during the preparation".into());
        }
        hold::abandon(cx, stop.change);
        return Gate::Open;
    }
    let begun = cx
        .memory
        .preparation
        .take()
        .filter(|begun| begun.change == stop.change);
    let mut preparation = begun.unwrap_or_else(|| {
        Box::new(Preparation::new(
            stop.change,
            stop.successors.to_vec(),
            cx.seen.now,
        ))
    });
    preparation.wanted_at = cx.seen.now;
    let gate = match advance(cx, &mut preparation, stop) {
        true => hold::before(
            cx,
            stop.change,
            stop.now || stop.change == PlannedChange::Stop,
        ),
        false => Gate::Wait(preparation.to_string()),
    };
    cx.memory.preparation = matches!(gate, Gate::Wait(_)).then_some(preparation);
    gate
}

/// Whether the long part of a preparation runs. The leader must keep managing its synchronous standbys meanwhile.
pub fn is_working(cx: &Context, change: PlannedChange) -> bool {
    let preparation = cx.memory.preparation.as_ref();
    preparation.is_some_and(|it| it.change == change && it.ready_at.is_none()) && serves_clients(cx)
}

/// Forgets the preparation of a switchover that another request has replaced.
pub fn forget_switchover(cx: &mut Context) {
    cx.memory
        .preparation
        .take_if(|begun| begun.change == PlannedChange::Switchover);
}

/// Forgets a preparation whose request is gone. Runs before the rules in every decision.
pub fn take_note(cx: &mut Context) {
    let Some(preparation) = &mut cx.memory.preparation else {
        return;
    };
    if preparation.change == PlannedChange::Restart && cx.seen.postgres.sql == Sql::Silent {
        // A scheduled restart cannot check its conditions at the moment.
        preparation.wanted_at = cx.seen.now;
    }
    let lapses = preparation.wanted_at + LAPSE;
    let requests = &cx.seen.requests;
    let requested = match preparation.change {
        PlannedChange::Switchover => cx.memory.candidate().is_some() && cx.request().is_some(),
        PlannedChange::Restart => {
            requests.restart.is_some() || requests.scheduled_restart.is_some()
        }
        PlannedChange::Stop => true,
    };
    if requested && cx.seen.job.is_none() && cx.tenure().is_some() && cx.seen.now < lapses {
        cx.wake(lapses);
    } else {
        cx.memory.preparation = None;
    }
}

/// Whether we lead with a primary whose clients would gain from a preparation.
fn serves_clients(cx: &Context) -> bool {
    let works = match cx.memory.preparation {
        // The load of our checkpoints can stall a monitoring query or the disk.
        Some(_) => {
            (cx.is_primary() || (cx.alive() && cx.seen.postgres.sql == Sql::Silent))
                && !cx.has_stalled_too_long()
        }
        None => cx.is_primary() && !cx.memory.trouble.is_some_and(Trouble::hangs),
    };
    works && cx.tenure().is_some() && !cx.must_stop
}

/// Returns whether only the poolers are left.
fn advance(cx: &mut Context, preparation: &mut Preparation, stop: &PlannedStop) -> bool {
    cx.wake_in(peers::FIRST_RESULTS);
    if preparation.ready_at.is_none() {
        let elapsed = cx.seen.now.since(preparation.since);
        let budget = stop.budget.after(elapsed, &preparation.checkpoints);
        if budget != Budget::Spent && !has_lost_its_candidate(cx, stop) {
            let may_wait = !stop.now && budget.allows_wait(elapsed);
            let may_repeat =
                |rounds: &Checkpoints| !stop.now && budget.allows_checkpoint(elapsed, rounds);
            let has_time = elapsed < successor::CATCH_UP_MAX;
            // A lost copy of the data weighs more than a request's time limit.
            preparation.rewinding = rewinding(cx).filter(|_| !stop.now && has_time);
            let awaited = (may_wait && !successors::are_ready(cx, preparation))
                || preparation.rewinding.is_some();
            if !checkpoints::suffice(cx, &mut preparation.checkpoints, awaited, may_repeat) {
                return false;
            }
        }
        log_end(cx, preparation);
    }
    let ready_at = *preparation.ready_at.get_or_insert(cx.seen.now);
    // The candidate may have failed or left `/sync` meanwhile. The caller checks that in the next decision.
    preparation.change != PlannedChange::Switchover
        || (peers::refresh(
            cx,
            &preparation.successors.iter().cloned().collect(),
            ready_at,
        ) && ready_at < cx.seen.now
            && !cx.seen.in_flight.contains(&Task::Sync)
            && !cx.seen.in_flight.contains(&Task::Failover))
}

/// Whether the candidate of a switchover has left the cluster, so that the request will be refused.
fn has_lost_its_candidate(cx: &Context, stop: &PlannedStop) -> bool {
    stop.change == PlannedChange::Switchover
        && stop.successors.iter().all(|name| cx.member(name).is_none())
}

/// A member that would need a new clone if our stop interrupted its `pg_rewind`. The worst case: the rewind hangs, and
/// the stop begins [`successor::CATCH_UP_MAX`] later.
pub fn rewinding(cx: &Context) -> Option<MemberName> {
    let (name, _) = (cx.view()?.members.iter()).find(|(_, member)| member.record.rewinding)?;
    Some(name.clone())
}

fn log_end(cx: &mut Context, preparation: &Preparation) {
    let Some(predicted) = preparation.checkpoints.predicted else {
        return;
    };
    let took = human(cx.seen.now.since(preparation.since));
    let text = format!(
        "the stop was prepared in {took}, and should take {}",
        human(predicted)
    );
    match predicted >= hold::LIMIT {
        true => cx.log(
            LogLevel::Warning,
            format!("{text}: clients change pages about as fast as the disk writes them"),
        ),
        false => cx.log(LogLevel::Info, text),
    }
}
