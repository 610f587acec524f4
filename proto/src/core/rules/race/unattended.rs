//! Handling of a primary that keeps running without its agent, and without a deadline at which it
//! would be killed.

use crate::core::decision::Action;
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::rules::steps::peers;
use crate::core::seen::{Host, PeerAnswer, SqlSample, Task, TaskResult, Upstream};
use crate::ids::MemberName;
use crate::time::MonoTime;
use std::time::Duration;

const ASK_SERVER_EVERY: Duration = Duration::from_secs(2);

/// Guarantee S13: a primary whose agent exited during a pause keeps running after the pause. While
/// it sends us WAL there is no failover, unless an operator forces one.
pub fn unattended(cx: &mut Context, sample: &SqlSample, since: MonoTime) -> Option<Reason> {
    let leader = unattended_primary(cx, sample, since).filter(|_| !cx.is_named())?;
    Some(Reason::Unattended { leader })
}

pub fn unattended_primary(
    cx: &mut Context,
    sample: &SqlSample,
    since: MonoTime,
) -> Option<MemberName> {
    let record = cx.view().and_then(|view| view.record.as_ref());
    let wait = record.map_or(0, |entry| entry.record.wait_ms());
    let wait = wait.max(cx.settings.cluster.native.wait_ms);
    // An unreleased lock becomes free this long after the pause.
    let freed = Duration::from_millis(wait) + Duration::from_secs(1);
    let in_pause = cx.paused() || cx.memory.paused_at.is_some_and(|at| since <= at + freed);
    let leader = streams_from_last_leader(cx, sample)?;
    if !in_pause && !has_no_agent(cx, &leader, since) {
        return None;
    }
    // Also query the leader's PostgreSQL. The refused connections to its agent may come from a
    // firewall, and our replication connection may only appear to be alive.
    let responds = server_responds(cx, &leader, since);
    // The last leader may have been restarted as a standby, which sends WAL as well.
    let lineage = cx.seen.lineage.as_ref();
    let is_standby = lineage.is_some_and(|l| l.leader == leader && l.at >= since && !l.is_primary);
    let runs = responds || cx.paused() || (in_pause && !has_vanished(cx, &leader, since));
    (runs && !is_standby).then_some(leader)
}

/// Whether the leader's machine neither sends WAL nor reacts to a connection. Our WAL receiver notices that only after
/// `wal_receiver_timeout`.
fn has_vanished(cx: &mut Context, leader: &MemberName, since: MonoTime) -> bool {
    peers::poll(cx, &peers::only(leader), ASK_SERVER_EVERY);
    let is_silent = |answer: &PeerAnswer| {
        answer.status.is_none() && answer.host == Host::Silent && (answer.retry || !answer.open)
    };
    let patience = cx.settings.cluster.native.patience.duration();
    peers::received_from(cx, leader, since).is_some_and(is_silent)
        && cx.memory.stream.idle_for(cx.seen.now) >= patience
}

/// Whether the leader's machine is up but refuses connections to its agent. This covers a standby that no longer
/// remembers the pause.
fn has_no_agent(cx: &Context, leader: &MemberName, since: MonoTime) -> bool {
    let refuses = |answer: &PeerAnswer| answer.host == Host::Refuses;
    cx.is_native() && peers::received_from(cx, leader, since).is_some_and(refuses)
}

/// Queries the leader's PostgreSQL repeatedly. It counts as responding until a request has failed.
fn server_responds(cx: &mut Context, leader: &MemberName, since: MonoTime) -> bool {
    let last = cx.outcome(Task::Lineage).filter(|last| last.at >= since);
    if last.is_none_or(|last| cx.seen.now.since(last.at) >= ASK_SERVER_EVERY)
        && cx.may(Task::Lineage)
    {
        let (leader, upstream) = (leader.clone(), cx.seen.postgres.upstream().clone());
        cx.push(Action::AskLineage { leader, upstream });
    }
    last.is_none_or(|last| !matches!(last.result, TaskResult::Failed(_)))
}

pub fn streams_from_last_leader(cx: &Context, sample: &SqlSample) -> Option<MemberName> {
    let receiver = sample.receiver.as_ref();
    let streams = receiver.is_some_and(|receiver| receiver.status == "streaming");
    let Upstream::Member { name, .. } = cx.seen.postgres.upstream() else {
        return None;
    };
    let led = cx.memory.last_locked.as_ref()?.leader.as_ref() == Some(name);
    let writes = led && cx.settings.cluster.standby_cluster.is_none();
    (streams && writes).then(|| name.clone())
}
