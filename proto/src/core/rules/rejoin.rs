//! Rejoining a leader. [`remedy`] decides what happens to the data directory; this module carries it out.

use super::context::Context;
use super::steps::{archive, by_hand, older_data, outdated, peers, stop, upstream, withdraw};
use crate::core::decision::{Action, LogLevel};
use crate::core::judge::damage;
use crate::core::judge::lag;
use crate::core::judge::remedy::{self, Remedy, divergence};
use crate::core::judge::tenure::Lock;
use crate::core::reason::{Cause, Reason};
use crate::core::rules::steps::upstream::Source;
use crate::core::seen::{
    ControlState, Job, Lineage, PeerStatus, Receiver, ReceiverStatus, RewindState, Sql, SqlSample,
    StopMode, StopReason, Task, TaskResult, Upstream,
};

use crate::ids::MemberName;
use crate::time::MonoTime;
use std::time::Duration;

/// A standby that has failed to stream for this long compares timelines with the leader again.
const NOT_STREAMING_LIMIT: Duration = Duration::from_secs(5);

/// How long a stopped standby waits for the leader's timeline history.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);

/// How long a primary that has crashed waits for a leader that refuses its logins. The login is
/// tried more than once in this time.
const REFUSED_LIMIT: Duration = Duration::from_secs(10);

/// The maximum age of a cached timeline history of the leader. It must be recent, because data may be discarded on its
/// basis.
const LINEAGE_FRESH: Duration = Duration::from_secs(2);

/// Requests a comparison of timelines if the leader is on a newer timeline than we have seen, or the stream does not
/// come up.
pub fn watch_the_stream(cx: &mut Context, leader: &MemberName, sample: &SqlSample) {
    let theirs = cx.member(leader).and_then(|m| m.timeline);
    let behind = matches!((sample.timeline, theirs), (Some(mine), Some(theirs)) if mine < theirs);
    let streams = sample.receiver.as_ref().is_some_and(|r| r.streams());
    if streams && !behind {
        cx.memory.rejoin.streams();
        return;
    }
    let waited = cx.memory.rejoin.not_streaming(cx.seen.now);
    if !cx.seen.postgres.upstream().streams() {
        return;
    }
    if waited >= NOT_STREAMING_LIMIT || (behind && waited >= Duration::from_secs(1)) {
        cx.memory.rejoin.reconnects();
        cx.memory.rejoin.not_streaming(cx.seen.now);
    } else {
        cx.wake_in(Duration::from_secs(1));
        // The leader counts this standby once its key shows the new timeline.
        cx.probe(Duration::from_millis(
            if behind && waited < Duration::from_millis(500) {
                50
            } else {
                250
            },
        ));
    }
}

/// Guarantee L2: a rewound standby or a base backup accepts connections only after it has streamed the rest of its
/// source's WAL. If that source is gone, or none was known at the start, the standby is stopped, so
/// that it is compared with the leader and started again. So is a server whose control file shows a
/// divergence during its start, which may never end.
///
/// The worst case: the standby was still replaying its own WAL, and repeats a part of that, once
/// for each new leader.
pub fn start_needs_another_source(cx: &mut Context, since: MonoTime) -> Option<Reason> {
    let (postgres, Lock::Other(leader)) = (&cx.seen.postgres, cx.lock.clone()) else {
        return None;
    };
    let control = postgres.control.as_ref()?;
    let lacks_wal = control.wal_ends_at_minimum;
    let diverged = cx.settings.cluster.standby_cluster.is_none()
        && divergence::noted(postgres, &cx.view()?.history).is_some();
    if !(lacks_wal || control.is_backup || diverged)
        || postgres.sql != Sql::Rejecting
        || cx.paused()
    {
        return None;
    }
    let target = upstream::target(cx, &leader);
    // The same member may lead again without the WAL that we wait for, if its disk was reverted.
    let is_new_source = target != *postgres.upstream();
    if !target.streams() || !(is_new_source || diverged) || !runs_as_primary(cx, &leader) {
        return None;
    }
    if cx.seen.now < since + NOT_STREAMING_LIMIT {
        cx.wake(since + NOT_STREAMING_LIMIT);
        return None;
    }
    cx.memory.another_leads(cx.seen.now, cx.view()?, &leader);
    // Without the leader's timeline history, the next start would have no upstream either.
    let Some(lineage) = lineage(cx, &leader) else {
        ask_lineage(cx, &leader);
        cx.wake_in(ANSWER_LIMIT);
        return None;
    };
    let restart_helps = match divergence::check(postgres, lineage) {
        divergence::Divergence::Need { .. } => true,
        _ if !is_new_source => false,
        divergence::Divergence::Same => lacks_wal || control.is_backup,
        divergence::Divergence::Unknown { .. } => lacks_wal,
    };
    if !restart_helps {
        return None;
    }
    if let Some(cut_off_epoch) = postgres.cut_off_epoch {
        // PostgreSQL starts without an upstream until its recorded disconnection from the old leader is withdrawn.
        let epoch = cx.view()?.record.as_ref()?.record.epoch;
        let is_current = cx.seen.dcs.confirmed
            && !outdated::is_outdated(cx)
            && cut_off_epoch.known() <= Some(epoch);
        let why = format!("PostgreSQL cannot finish starting without WAL from {leader}");
        return is_current.then(|| withdraw::withdraw(cx, cut_off_epoch, why));
    }
    let leader = leader.to_string();
    let reason = Reason::ChangeUpstream { leader };
    Some(stop::stop_for(
        cx,
        StopReason::OtherSource,
        StopMode::Immediate,
        reason,
    ))
}

/// Decides what must happen to our data directory before it can follow the leader.
pub fn remedy(cx: &mut Context, lineage: Option<&Lineage>) -> Remedy {
    let facts = remedy::RejoinFacts {
        now: cx.seen.now,
        settings: cx.settings,
        local: &cx.seen.postgres,
        lineage,
        leads: matches!(cx.lock, Lock::Mine(_)),
        forked: older_data::is_forked(cx),
    };
    remedy::remedy(&facts, &mut cx.memory.rejoin)
}

/// Checks for divergence from the leader before PostgreSQL starts or streams. Returns `None` if there is none, none is
/// suspected, or only a running server can show it.
pub fn on_the_right_branch(cx: &mut Context, leader: &MemberName) -> Option<Reason> {
    let lineage = lineage(cx, leader);
    let again = cx
        .memory
        .rejoin
        .next_rewind()
        .filter(|at| *at > cx.seen.now);
    let found = remedy(cx, lineage);
    if let Some(again) = again.filter(|_| !matches!(found, Remedy::CopyAnew { .. })) {
        cx.wake(again);
    }
    // A divergence may have been found under a previous leader.
    if cx.memory.rejoin.state() == RewindState::Need
        && last_lineage(cx, leader).is_none()
        && runs_as_primary(cx, leader)
    {
        ask_lineage(cx, leader);
    }
    match found {
        Remedy::Ask => ask_first(cx, leader),
        found => carry_out(cx, leader, found),
    }
}

/// Fetches the leader's timeline history, even if neither rewinding nor reinitializing is allowed:
/// a member that can never stream again must not report that it follows (guarantee S18).
fn ask_first(cx: &mut Context, leader: &MemberName) -> Option<Reason> {
    let standby_cluster = cx.settings.cluster.standby_cluster.is_some();
    // Query the leader only once its member key shows a running primary.
    if standby_cluster || runs_as_primary(cx, leader) {
        ask_lineage(cx, leader);
    }
    cx.wake_in(Duration::from_millis(300));
    // A running standby keeps streaming meanwhile; a stopped one waits for the result. A standby cluster must start
    // even if its remote primary is unreachable: it is not promoted meanwhile, and is compared as soon as streaming
    // fails.
    if cx.alive() || standby_cluster {
        return None;
    }
    let reason = not_compared(cx, leader);
    // A server that is known to need a rewind is not started while the leader is reachable.
    let diverged = matches!(reason, Reason::Diverged { .. });
    (diverged || !comes_up_alone(cx)).then_some(reason)
}

/// The reason to report while our timeline has not been compared with the leader's.
fn not_compared(cx: &Context, leader: &MemberName) -> Reason {
    let leader = leader.clone();
    let Some(refusal) = refusal(cx) else {
        return Reason::CheckLineage { leader };
    };
    let history = cx.view().map(|view| &view.history);
    match history.and_then(|history| divergence::noted(&cx.seen.postgres, history)) {
        Some(diverged) => Reason::Diverged {
            why: format!("{diverged}, and this member cannot log in to {leader}: {refusal}"),
            cause: None,
        },
        None => Reason::WaitLogin {
            leader,
            why: refusal.to_owned(),
        },
    }
}

/// The error with which the current leader refused our last query for its timeline history.
fn refusal<'a>(cx: &Context<'a>) -> Option<&'a str> {
    let since = cx.memory.last_locked.as_ref().map(|last| last.since);
    let last = cx.outcome(Task::Lineage)?;
    match &last.result {
        TaskResult::Refused(why) if Some(last.at) >= since => Some(why),
        _ => None,
    }
}

/// Whether to start without an upstream before the comparison. An unresponsive leader may be dead, and only a running
/// member can take over, so a stopped standby waits only briefly. A crashed primary usually needs a rewind and stays
/// down, unless the leader keeps refusing our logins, which may last indefinitely.
fn comes_up_alone(cx: &mut Context) -> bool {
    let control = cx.seen.postgres.control.as_ref().map(|c| c.state);
    let crashed = !matches!(
        control,
        Some(
            ControlState::ShutDown
                | ControlState::ShutDownInRecovery
                | ControlState::InArchiveRecovery
        )
    );
    let waited = cx.memory.rejoin.not_streaming(cx.seen.now);
    match crashed {
        false => waited >= ANSWER_LIMIT,
        true => waited >= REFUSED_LIMIT && refusal(cx).is_some(),
    }
}

fn carry_out(cx: &mut Context, leader: &MemberName, found: Remedy) -> Option<Reason> {
    match found {
        Remedy::Stream | Remedy::Ask => None,
        Remedy::Undecided => {
            cx.wake_in(Duration::from_secs(1));
            None
        }
        // No timer is needed: the next sample after the operator's approval triggers a decision.
        Remedy::Rewind { .. } | Remedy::CopyAnew { .. } if cx.seen.postgres.awaits_approval => {
            Some(awaits_approval(leader))
        }
        Remedy::Rewind { why } => Some(rewind_from(cx, leader, why)),
        Remedy::CopyAnew { why } => Some(copy_anew(cx, leader, why)),
        Remedy::LeaveAlone { why } => {
            cx.wake_in(Duration::from_secs(5));
            if older_data::is_forked(cx) {
                return Some(Reason::Diverged {
                    why,
                    cause: Some(Cause::Forked),
                });
            }
            let why = format!("neither pg_rewind nor reinitializing is possible or allowed: {why}");
            Some(Reason::Diverged { why, cause: None })
        }
    }
}

/// The reason to report while `garden.rewind_needs_approval` keeps the diverged WAL.
pub fn awaits_approval(leader: &MemberName) -> Reason {
    Reason::Diverged {
        why: format!("waiting for approval to discard commits that {leader} does not have"),
        cause: Some(Cause::AwaitsApproval),
    }
}

/// Delays connecting to a new leader while we may have WAL that it lacks.
///
/// Guarantees S3, S18: the first thing that a WAL receiver reports to its new source is how far
/// *it* has replayed, whatever timeline that was on, and the source counts that as flushed before
/// it has found out that there is nothing to stream
/// (`real_postgres/jobs.rs::a_diverged_standby_acknowledges_what_it_does_not_have`). A standby
/// beyond the place where the leader's timeline begins would acknowledge commits that it does not
/// have. So a standby connects only when the leader is known to have all its WAL.
pub fn may_be_ahead(cx: &mut Context, leader: &MemberName, sample: &SqlSample) -> Option<Reason> {
    let current = cx.seen.postgres.upstream();
    if !upstream::needs_comparison(cx, leader) {
        return None;
    }
    if matches!(
        cx.memory.rejoin.state(),
        RewindState::Need | RewindState::Failed
    ) && let Some(reason) = on_the_right_branch(cx, leader)
    {
        return Some(reason);
    }
    let wait = Some(Reason::CheckLineage {
        leader: leader.clone(),
    });
    cx.probe(Duration::from_millis(50));
    // A restarted agent does not know which upstream was configured before.
    let unknown = !cx.memory.server.source_set()
        && cx
            .seen
            .postgres
            .conf
            .as_ref()
            .is_none_or(|conf| conf.generation == 0);
    if let Some(receiver) = sample.receiver.as_ref().filter(|_| unknown)
        && is_on_the_leaders_timeline(cx, leader, receiver)
    {
        cx.memory.rejoin.compared(false);
        return None;
    }
    if unknown || current.streams() || (cx.archive_off && archive::must_change(cx)) {
        // Disconnect first: the comparison would miss WAL that arrives later from the old upstream.
        upstream::change(cx, Source::Nobody);
        return wait;
    }
    if let Some(receiver) = &sample.receiver {
        // A receiver that has reached the end of a timeline keeps its connection, whatever the upstream is now.
        if receiver.status == ReceiverStatus::Waiting {
            cx.push(Action::EndReceiver(Duration::ZERO));
        }
        return wait;
    }
    let status = recent_status(cx, leader);
    if runs_as_primary(cx, leader) || status.is_some_and(|status| status.is_primary) {
        cx.memory.rejoin.doubt();
        let lineage = lineage(cx, leader);
        match remedy(cx, lineage) {
            Remedy::Stream => return None,
            Remedy::Ask => ask_lineage(cx, leader),
            Remedy::Undecided => {}
            found => return carry_out(cx, leader, found),
        }
    } else if status.is_some_and(|status| has_our_wal(cx, status, sample)) {
        cx.memory.rejoin.compared(false);
        return None;
    } else {
        peers::poll(cx, &peers::only(leader), peers::FIRST_RESULTS);
    }
    cx.wake_in(peers::FIRST_RESULTS);
    Some(not_compared(cx, leader))
}

fn is_on_the_leaders_timeline(cx: &Context, leader: &MemberName, receiver: &Receiver) -> bool {
    let theirs = cx.member(leader).and_then(|m| m.timeline);
    receiver.streams()
        && theirs.is_some()
        && receiver.timeline == theirs
        && runs_as_primary(cx, leader)
}

/// What the leader has just reported. An old response does not count, because that member may have been rewound since.
fn recent_status<'a>(cx: &Context<'a>, leader: &MemberName) -> Option<&'a PeerStatus> {
    let since = cx.seen.now - peers::FRESH;
    let answer = peers::received_from(cx, leader, since).filter(|a| a.tells_since(since))?;
    answer.status.as_ref()
}

/// Whether a leader that is not promoted yet is at or beyond the end of our WAL. Its timeline history cannot be compared
/// yet, so this relies on timeline numbers, which a promotion by hand can repeat.
fn has_our_wal(cx: &Context, status: &PeerStatus, sample: &SqlSample) -> bool {
    let reserved = !status.by_hand && !by_hand::applies(cx);
    let same = reserved && status.timeline.is_some() && status.timeline == sample.timeline;
    // While we replay local WAL, our position is only a lower bound.
    same && !sample.lower_bound && status.position >= lag::position(sample)
}

fn runs_as_primary(cx: &Context, member: &MemberName) -> bool {
    match cx.member(member) {
        Some(record) => record.is_primary(),
        None => cx.leader_without_key(member).is_some(),
    }
}

/// Whether the remote primary has left the timeline that is our numeric `recovery_target_timeline`. The stream then ends,
/// so [`watch_the_stream`] has its history fetched. The worst case: a second restart, if the first finds no history file.
pub fn remote_has_moved_on(cx: &Context, leader: &MemberName, sample: &SqlSample) -> bool {
    // The source may itself be a standby, whose history `lineage` ignores.
    let asked = upstream::trunk(cx, leader).map(|(name, _)| name);
    let theirs = (cx.seen.lineage.as_ref())
        .filter(|l| Some(&l.leader) == asked.as_ref() && cx.seen.now.since(l.at) < LINEAGE_FRESH);
    let timelines = sample.target_timeline.zip(theirs);
    cx.settings.cluster.standby_cluster.is_some()
        && timelines.is_some_and(|(ours, theirs)| ours < theirs.history.timeline)
}

/// [`last_lineage`], if it is recent.
fn lineage<'a>(cx: &Context<'a>, leader: &MemberName) -> Option<&'a Lineage> {
    last_lineage(cx, leader).filter(|l| cx.seen.now.since(l.at) < LINEAGE_FRESH)
}

/// The leader's timeline history, if it was fetched since that member last took the lock. An older history would make
/// us appear diverged.
fn last_lineage<'a>(cx: &Context<'a>, leader: &MemberName) -> Option<&'a Lineage> {
    let since = cx
        .memory
        .last_locked
        .as_ref()
        .map_or(cx.seen.now, |last| last.since);
    let (asked, _) = upstream::trunk(cx, leader)?;
    cx.seen
        .lineage
        .as_ref()
        .filter(|l| l.leader == asked && l.is_primary && l.at >= since)
        .filter(|l| !older_data::is_inconclusive(cx, l))
}

fn ask_lineage(cx: &mut Context, leader: &MemberName) {
    let Some((leader, upstream)) = upstream::trunk(cx, leader) else {
        return;
    };
    if cx.may(Task::Lineage) {
        cx.push(Action::AskLineage { leader, upstream });
    }
}

fn rewind_from(cx: &mut Context, leader: &MemberName, why: String) -> Reason {
    let source = upstream::trunk(cx, leader).map(|(_, source)| source);
    let Some(source) = source.filter(|_| !cx.too_early()) else {
        return Reason::CheckLineage {
            leader: leader.clone(),
        };
    };
    // `pg_rewind` reads the timeline from the source's control file, so wait for the leader's first
    // checkpoint after its promotion. A remote primary has no member key, so the rewind job checks
    // for that checkpoint itself.
    let checkpointed = cx
        .member(leader)
        .is_some_and(|m| m.checkpoint_after_promote != Some(false));
    let told = checkpointed && runs_as_primary(cx, leader);
    if !told && cx.settings.cluster.standby_cluster.is_none() {
        cx.wake_in(Duration::from_millis(200));
        return Reason::WaitCheckpoint {
            leader: leader.clone(),
        };
    }
    cx.start(Job::Rewind { source });
    Reason::Rewind {
        leader: leader.clone(),
        why,
    }
}

/// Guarantee S7: our data directory is removed only while another live primary with the same
/// identifier exists; the job checks the rest.
fn copy_anew(cx: &mut Context, leader: &MemberName, why: String) -> Reason {
    let source = cx.upstream_of(leader);
    let Some(source) = source.filter(|_| !cx.too_early()) else {
        return Reason::CheckLineage {
            leader: leader.clone(),
        };
    };
    let Some(lineage) = lineage(cx, leader) else {
        ask_lineage(cx, leader);
        return Reason::CheckLineage {
            leader: leader.clone(),
        };
    };
    let ours = cx.seen.postgres.control.as_ref().map(|c| c.system_id);
    if ours.is_some_and(|ours| ours != lineage.system_id) {
        return Reason::Diverged {
            why: "the leader has another system identifier".into(),
            cause: None,
        };
    }
    if let Some(kept) = cx.view().and_then(damage::forbids_removal) {
        return Reason::Diverged {
            why: format!("{why}, but {kept}"),
            cause: None,
        };
    }
    throw_away(cx, leader, source, &why);
    Reason::CopyAnew {
        leader: leader.clone(),
        why,
    }
}

/// Orders that the data directory is reinitialized.
pub fn throw_away(cx: &mut Context, leader: &MemberName, source: Upstream, why: &str) {
    cx.log(
        LogLevel::Warning,
        format!("discarding the data directory and reinitializing it from {leader}: {why}"),
    );
    upstream::reinitialize(cx, source, leader, false, None);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::rules::fixture::{NOW, candidate, settings};
    use crate::core::seen::{PeerAnswer, PeerStatus};
    use crate::wal::{Lsn, Timeline};
    use serde_json::json;

    #[test]
    fn an_old_position_of_the_leader_does_not_replace_the_comparison() {
        let connects = |age: u64| {
            let not_promoted = json!({"conn_url": "postgres://a:5432/postgres", "role": "replica"});
            let mut scene = candidate(json!({})).key("members/a", &not_promoted.to_string());
            scene.settings = settings("b", json!({}));
            scene.seen.guardian.armed = None;
            scene.seen.postgres.conf.get_or_insert_default().as_primary = false;
            let status = PeerStatus {
                timeline: Some(Timeline(1)),
                position: Lsn(200),
                ..PeerStatus::default()
            };
            let answer = PeerAnswer {
                asked_at: NOW - Duration::from_secs(age),
                status: Some(status),
                ..PeerAnswer::default()
            };
            scene.seen.peers.insert("a".into(), answer);
            matches!(scene.decide().0.reason, Reason::ChangeUpstream { .. })
        };
        assert_eq!([0, 60].map(connects), [true, false]);
    }
}
