//! Handling of a primary that keeps running without its agent, and without a deadline at which it
//! would be killed.

use crate::core::decision::Action;
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::rules::steps::{peers, remember};
use crate::core::seen::{Host, PeerAnswer, SqlSample, Task, TaskResult, Upstream};
use crate::dcs::RecordState;
use crate::ids::MemberName;
use crate::time::MonoTime;
use std::time::Duration;

const ASK_SERVER_EVERY: Duration = Duration::from_secs(2);

/// Guarantee S13: a primary whose agent exited during a pause keeps running after the pause. While
/// that may be so there is no failover, unless an operator forces one.
pub fn unattended(cx: &mut Context, sample: &SqlSample, since: MonoTime) -> Option<Reason> {
    let leader = unattended_primary(cx, sample, since).or_else(|| commits_unnoticed(cx, since));
    let leader = leader.filter(|_| !cx.is_named())?;
    Some(Reason::Unattended { leader })
}

/// Guarantee S2x: the holder of the lock, if it has missed the end of a pause and needs no standby to acknowledge commits.
/// The worst case: it has died in pause, and an operator must say so.
pub fn commits_unnoticed(cx: &mut Context, since: MonoTime) -> Option<MemberName> {
    let view = cx.view()?;
    remember::paused_leadership(cx, view)?;
    let owner = &view.record.as_ref()?.record.owner;
    let writes = *owner != cx.settings.me && cx.settings.cluster.standby_cluster.is_none();
    let may_commit = writes && !is_released(cx) && !cx.paused() && !cx.commits_wait();
    (may_commit && !runs_as_standby(cx, owner, since)).then(|| owner.clone())
}

/// A leader without etcd learns the end of a pause from the others, and steps down, but cannot say so in its member key.
/// A server that is merely stopped does not count, because an operator may start it as the primary.
fn runs_as_standby(cx: &mut Context, leader: &MemberName, since: MonoTime) -> bool {
    peers::poll(cx, &peers::only(leader), ASK_SERVER_EVERY);
    let answer = peers::received_from(cx, leader, since)
        .filter(|answer| answer.is_recent(cx.seen.now, 2 * ASK_SERVER_EVERY));
    let status = answer.and_then(PeerAnswer::last_status);
    status.is_some_and(|status| !status.is_primary && !status.agent_only)
}

/// The last leader, if its primary seems to send WAL to this or another standby.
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
    let leader = source(cx)?;
    // Our own WAL receiver may be between two attempts.
    let streams = is_streaming(sample);
    if !(streams || others_stream(cx, since)) || !(in_pause || has_no_agent(cx, &leader, since)) {
        return None;
    }
    // Also query the leader's PostgreSQL. The refused connections to its agent may come from a
    // firewall, and our replication connection may only appear to be alive.
    let responds = address(cx, &leader, sample).map_or(streams, |server| {
        server_responds(cx, &leader, server, since)
    });
    // The last leader may have been restarted as a standby, which sends WAL as well.
    let lineage = cx.seen.lineage.as_ref();
    let is_standby = lineage.is_some_and(|l| l.leader == leader && l.at >= since && !l.is_primary);
    let runs =
        responds || (streams && (cx.paused() || (in_pause && !has_vanished(cx, &leader, since))));
    (runs && !is_standby).then_some(leader)
}

fn is_streaming(sample: &SqlSample) -> bool {
    let receiver = sample.receiver.as_ref();
    receiver.is_some_and(|receiver| receiver.streams())
}

fn others_stream(cx: &Context, since: MonoTime) -> bool {
    let round = peers::received(cx, since);
    let answers = round.answers().values();
    answers
        .filter_map(|answer| answer.status.as_ref())
        .any(|status| status.streaming)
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

/// Whether the leader's machine refuses connections to its agent, or that agent has left after releasing the lock. This
/// covers a standby that no longer remembers the pause.
pub fn has_no_agent(cx: &Context, leader: &MemberName, since: MonoTime) -> bool {
    let refuses = |answer: &PeerAnswer| answer.host == Host::Refuses;
    let has_left = is_released(cx) && cx.member(leader).is_none();
    cx.is_native() && (has_left || peers::received_from(cx, leader, since).is_some_and(refuses))
}

pub fn is_released(cx: &Context) -> bool {
    let record = cx.view().and_then(|view| view.record.as_ref());
    record.is_some_and(|entry| entry.record.state == RecordState::Released)
}

/// Queries the leader's PostgreSQL repeatedly. It counts as responding until a request has failed.
fn server_responds(
    cx: &mut Context,
    leader: &MemberName,
    upstream: Upstream,
    since: MonoTime,
) -> bool {
    let last = cx.outcome(Task::Lineage).filter(|last| last.at >= since);
    if last.is_none_or(|last| cx.seen.now.since(last.at) >= ASK_SERVER_EVERY)
        && cx.may(Task::Lineage)
    {
        let leader = leader.clone();
        cx.push(Action::AskLineage { leader, upstream });
    }
    last.is_none_or(|last| !matches!(last.result, TaskResult::Failed(_)))
}

/// Where the upstream server runs. After a restart of this agent, only the WAL receiver may know that.
fn address(cx: &Context, leader: &MemberName, sample: &SqlSample) -> Option<Upstream> {
    if let Some(conf) = &cx.seen.postgres.conf {
        return Some(conf.upstream.clone());
    }
    let Some((host, port)) = sample.receiver.as_ref().and_then(|r| r.sender.as_ref()) else {
        return cx.upstream_of(leader);
    };
    let conn_url = match host.contains(':') {
        true => format!("postgres://[{host}]:{port}/postgres"),
        false => format!("postgres://{host}:{port}/postgres"),
    };
    let name = leader.clone();
    Some(Upstream::Member { name, conn_url })
}

/// The last leader, if it is our upstream. A restarted agent does not know its upstream, and must assume that.
fn source(cx: &Context) -> Option<MemberName> {
    let view = cx.view()?;
    let record = view.record.as_ref().filter(|_| cx.is_native());
    let last = cx.memory.last_locked.as_ref();
    let mut leaders = (record.map(|entry| &entry.record.owner).into_iter())
        .chain(last.and_then(|last| last.leader.as_ref()))
        .chain(&view.sync.leader);
    let leader = match cx.seen.postgres.conf.as_ref().map(|conf| &conf.upstream) {
        None => leaders.next(),
        Some(Upstream::Member { name, .. }) => leaders.find(|leader| *leader == name),
        Some(_) => None,
    };
    let writes = cx.settings.cluster.standby_cluster.is_none();
    leader
        .filter(|leader| writes && **leader != cx.settings.me)
        .cloned()
}

pub fn streams_from_last_leader(cx: &Context, sample: &SqlSample) -> Option<MemberName> {
    source(cx).filter(|_| is_streaming(sample))
}
