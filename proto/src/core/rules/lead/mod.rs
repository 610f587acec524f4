//! Rules for a running server while this member holds the leader lock.

pub mod promotion;
pub mod recovered;
mod standby_cluster;
mod synchronous;

use super::context::Context;
use super::steps::{fence, release};
use super::{handover, preparation, requests};
use crate::core::judge::tenure::Tenure;
use crate::core::reason::Reason;
use crate::dcs::{PgRole, PlannedChange};

pub fn decide(cx: &mut Context, tenure: Tenure) -> Reason {
    if let Some(view) = cx.view() {
        let me = cx.settings.me.clone();
        cx.memory.we_lead(cx.seen.now, view, &me);
    }
    if cx.paused() {
        return paused(cx);
    }
    let Some(sample) = cx.sample() else {
        // A handover must be possible even if the agent cannot log in to PostgreSQL.
        let asked = handover::decide(cx);
        return asked.unwrap_or_else(|| match cx.memory.promotion {
            Some(_) => Reason::PreparePromotion {
                what: "a response from PostgreSQL".into(),
            },
            None => leading(cx, tenure),
        });
    };
    if cx.settings.cluster.standby_cluster.is_some() {
        return standby_cluster::decide(cx, sample);
    }
    if sample.in_recovery {
        return promotion::promote(cx, tenure);
    }
    cx.memory.role.become_primary();
    cx.memory.leading.was_primary();
    if let Some(reason) = hand_over(cx) {
        return reason;
    }
    if let Some(reason) = requests::requested_restart(cx) {
        return reason;
    }
    manage_standbys(cx);
    leading(cx, tenure)
}

/// Continues a handover. Its candidate is checked against `/sync` in the decision that orders the stop.
fn hand_over(cx: &mut Context) -> Option<Reason> {
    let reason = handover::decide(cx)?;
    if preparation::is_working(cx, PlannedChange::Switchover)
        || handover::awaits_catch_up(cx)
        || handover::runs_checkpoint(cx)
    {
        manage_standbys(cx);
    }
    Some(reason)
}

/// Manages the synchronous standbys of our primary. A planned stop can take minutes to prepare, and commits must not
/// wait so long for a failed standby.
pub fn manage_standbys(cx: &mut Context) {
    // After a crash the standbys are reconnecting. Removing them now would acknowledge commits without replication.
    if let Some(sample) = cx.sample().filter(|sample| !sample.in_recovery)
        && !recovered::unready_after_crash(cx, sample)
    {
        synchronous::replicate_synchronously(cx, sample);
    }
}

fn leading(cx: &mut Context, tenure: Tenure) -> Reason {
    if fence::is_granted(cx, &tenure) {
        return Reason::Failsafe {
            me: cx.settings.me.clone(),
        };
    }
    if cx.seen.dcs.confirmed {
        return Reason::Leading {
            me: cx.settings.me.clone(),
        };
    }
    Reason::LeadingBlind {
        left: cx.seen.now.until(tenure.deadline),
    }
}

fn paused(cx: &mut Context) -> Reason {
    if !cx.is_primary() && cx.sample().is_some() && cx.settings.cluster.standby_cluster.is_none() {
        if cx.is_named() || cx.memory.leading.by_request() {
            let Some(tenure) = cx.tenure() else {
                return Reason::Inherit;
            };
            return promotion::promote(cx, tenure);
        }
        if cx.memory.role.is(PgRole::Promoted) {
            return Reason::PromotionPending;
        }
        return release::begin(cx, None, Reason::ReleasedInPause);
    }
    if cx.is_primary() {
        cx.memory.leading.note_request(false);
        cx.memory.role.become_primary();
        if let Some(reason) = hand_over(cx) {
            return reason;
        }
        if let Some(reason) = requests::requested_restart(cx) {
            return reason;
        }
        manage_standbys(cx);
    } else if cx.may_write()
        && let Some(reason) = handover::decide(cx)
    {
        return reason;
    }
    Reason::PausedLeading {
        me: cx.settings.me.clone(),
    }
}

#[cfg(test)]
mod tests;
