//! Whether the leader may act on a switchover or failover request.

use crate::core::judge::election;
use crate::core::rules::context::Context;
use crate::core::rules::preparation;
use crate::core::seen::Sql;
use crate::dcs::{FailoverRecord, PlannedChange};
use std::time::Duration;

/// A query that times out under the load of our own checkpoints does not count.
fn lets_nobody_in(cx: &Context) -> bool {
    cx.alive()
        && cx.seen.postgres.sql == Sql::Silent
        && !cx.memory.prepares(PlannedChange::Switchover)
}

/// Whether the request requires a clean shutdown. Otherwise it is a failover, which works even if PostgreSQL hangs.
pub fn is_planned(cx: &Context, record: &FailoverRecord) -> bool {
    record.is_switchover() && !cx.has_stalled_too_long()
}

pub enum Admit {
    Now,
    Later,
    Clear(String),
}

pub fn admissible(cx: &mut Context, record: &FailoverRecord) -> Admit {
    if let Some(schedule) = &record.scheduled_at {
        let Some(at) = schedule.at else {
            return Admit::Clear(format!("{:?} is not a valid timestamp", schedule.text));
        };
        if cx.paused() {
            return Admit::Later;
        }
        let left = cx.seen.wall.millis_until(at);
        if left > 0 {
            let left = Duration::from_millis(left.unsigned_abs());
            cx.wake_in(left.min(cx.settings.cluster.timing.loop_wait()));
            return Admit::Later;
        }
        let late = Duration::from_millis(left.unsigned_abs());
        if late > election::lateness_max(&cx.settings.cluster) {
            return Admit::Clear(format!("the scheduled time {} has passed", schedule.text));
        }
    }
    if record
        .leader
        .as_ref()
        .is_some_and(|leader| *leader != cx.settings.me)
    {
        return Admit::Clear("it names another leader".into());
    }
    let planned = is_planned(cx, record);
    if planned && cx.settings.cluster.is_synchronous() && lets_nobody_in(cx) {
        // Guarantee S3: before the promotion, the agent must log in to set the synchronous
        // standbys. A password that was changed in SQL alone is wrong on every member, and then no
        // member could lead. The monitoring result does not show whether the login or the query has
        // failed.
        return Admit::Clear(
            "the leader's agent cannot log in to PostgreSQL or its monitoring query has timed out, and with synchronous \
             commits the next leader's agent must be able to run queries: try again, fix the login, or use failover"
                .into(),
        );
    }
    if let Some(trouble) = cx
        .memory
        .trouble
        .filter(|t| t.hangs() && planned && !preparation::is_working(cx, PlannedChange::Switchover))
    {
        return Admit::Clear(format!(
            "{trouble}, so the primary cannot shut down cleanly: use failover"
        ));
    }
    if record.candidate.as_ref() == Some(&cx.settings.me) {
        return Admit::Clear("the candidate is already the leader".into());
    }
    if record.candidate.is_none() && cx.paused() {
        return Admit::Clear("in pause only a named candidate can take over".into());
    }
    Admit::Now
}
