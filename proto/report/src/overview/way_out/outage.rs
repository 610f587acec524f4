//! The steps in a cluster without a working primary.

use super::{Action, Awaited, MayLose, Step, Verify, candidate, is_silent, last_leader, works};
use crate::overview::{EtcdState, Facts, Forecast};
use crate::rest::MemberReport;
use proto::core::judge::tenure;
use proto::core::reason::{Cause, Rule};
use proto::dcs::{Initialize, PgRole, PgState, RecordState};
use proto::ids::MemberName;
use proto::wal::Timeline;

pub(super) fn steps(facts: &Facts) -> Vec<Step> {
    // An etcd on the same disks has stopped for the same reason.
    if facts.are_all_disks_full() {
        return vec![Step::before_election(Action::FreeSpace(facts.full_disks()))];
    }
    if facts.etcd != EtcdState::Available {
        return vec![Step::before_election(Action::RepairEtcd)];
    }
    if facts.view.record_garbled {
        return vec![Step::before_election(Action::DeleteRecord).after(Some(Verify::NoPrimary))];
    }
    if facts.are_all_empty() {
        let all = facts.members().map(|(name, _)| name.clone()).collect();
        return vec![
            Step::before_election(Action::MountDisks(all)),
            Step::new(Action::BeginAgain, MayLose::Everything),
        ];
    }
    let last = candidate::steps(facts);
    if last.is_empty() && matches!(facts.view.initialize, Some(Initialize::Bootstrapping(_))) {
        return vec![Step::new(Action::Wait(Awaited::Creation), MayLose::Nothing)];
    }
    let mut steps = Vec::from_iter(for_last_leader(facts));
    let has_turn = !steps.is_empty();
    let waits = matches!(steps.first(), Some(step) if matches!(step.action, Action::Wait(_)));
    if resume_helps(facts, last.is_empty()) {
        let is_attended = last_leader(facts).is_some_and(|name| responds(facts, name));
        steps.push(Step::before_election(Action::Resume).unless_running(facts, !is_attended));
    } else if is_electing(facts) && !facts.has_unattended_primary() && !waits {
        steps.push(Step::before_election(Action::Wait(Awaited::Election)));
    }
    steps.extend(for_forgotten_pause(facts));
    if let Some(name) = correctable(facts).filter(|_| last.is_empty()) {
        steps.push(Step::before_election(Action::CorrectError(name.clone())));
        return steps;
    }
    let loses = |step: &Step| step.may_lose > MayLose::Asynchronous;
    if last.is_empty() || last.iter().any(loses) {
        let had_turn = last_leader(facts).filter(|_| has_turn);
        steps.extend(for_keepers(facts, had_turn).map(Step::before_election));
    }
    if last.is_empty() {
        steps.push(Step::before_election(Action::StartAnyMember));
    }
    let repair = refuses_handover(facts, &last).filter(|_| !has_turn && !last.iter().any(loses));
    steps.extend(last);
    steps
        .extend(repair.map(|name| Step::before_election(Action::StartMembers(vec![name.clone()]))));
    steps
}

/// The leader, if it may refuse this failover: it hands over only to a standby that can get all its WAL.
fn refuses_handover<'a>(facts: &'a Facts, last: &[Step]) -> Option<&'a MemberName> {
    let Action::Failover { candidate, .. } = &last.first()?.action else {
        return None;
    };
    let streams = facts.view.member(candidate)?.streams();
    facts
        .leader()
        .filter(|name| responds(facts, name) && !streams)
}

fn responds(facts: &Facts, name: &MemberName) -> bool {
    facts.view.member(name).is_some_and(|own| !is_silent(own))
}

/// The step that lets the last leader continue, which has all commits.
fn for_last_leader(facts: &Facts) -> Option<Step> {
    let name = last_leader(facts)?;
    let action = if is_promoting(facts) {
        Action::Wait(Awaited::Promotion(name.clone()))
    } else if may_run_alone(facts, name) {
        Action::StartAgent(name.clone())
    } else if is_recovering(facts, name) {
        Action::Wait(Awaited::Recovery(name.clone()))
    } else if is_stopped_in_pause(facts, name) {
        return Some(Step::new(Action::Restart(name.clone()), MayLose::Nothing));
    } else {
        return None;
    };
    Some(Step::before_election(action))
}

/// Whether the leader is still a standby and works.
fn is_promoting(facts: &Facts) -> bool {
    let is_due = !facts.config.pause && facts.config.standby_cluster.is_none();
    let leader = facts.leader_record().filter(|_| is_due);
    leader.is_some_and(|record| record.is_running() && works(record) && !record.is_primary())
}

fn is_held(facts: &Facts) -> bool {
    let record = facts.view.record.as_ref();
    record.is_some_and(|entry| entry.record.state == RecordState::Held)
}

/// Whether the last leader's agent is down, and nothing has had to stop its PostgreSQL.
fn may_run_alone(facts: &Facts, name: &MemberName) -> bool {
    let has_lock = facts.leader().is_some() || is_held(facts);
    let may_run = has_lock && (facts.config.pause || facts.heard.without_agent.contains(name));
    !responds(facts, name) && (may_run || facts.has_unattended_primary())
}

/// Whether the last leader has not released the lock, and its agent is starting PostgreSQL.
fn is_recovering(facts: &Facts, name: &MemberName) -> bool {
    let state = facts.view.member(name).and_then(|own| own.state.as_deref());
    state == Some(PgState::Starting.as_str()) && is_held(facts) && !facts.config.pause
}

fn awaits_end_of_pause(facts: &Facts, name: &MemberName) -> bool {
    let report = facts.report(name);
    report.is_some_and(|report| report.has_rule(Rule::PausedDown))
        && facts.view.member(name).is_some_and(works)
        && !facts.lacks_data(name.as_str())
}

/// Whether only the pause keeps the last leader's agent from starting PostgreSQL. That start loses nothing.
fn is_stopped_in_pause(facts: &Facts, name: &MemberName) -> bool {
    let view = &facts.view;
    let owner = view.record.as_ref().map(|entry| &entry.record.owner);
    let mut members = facts.members();
    let is_last = tenure::is_native(view)
        && owner == Some(name)
        && !members.any(|(_, other)| other.is_primary() && other.is_running());
    // A restored etcd names an earlier leader.
    let timeline = Some(view.highest_timeline().unwrap_or(Timeline::FIRST));
    let mut reports = facts.reports.values().flatten();
    let is_outdated = facts.members().any(|(_, other)| other.timeline > timeline)
        || reports.any(|report| report.has_cause(Cause::NotLastPrimary));
    awaits_end_of_pause(facts, name) && is_last && !is_outdated
}

/// Whether the leader is lost, and a standby can take over. The lock of a lost leader remains until its lease ends.
fn is_electing(facts: &Facts) -> bool {
    is_lock_abandoned(facts) && Forecast::of(facts).is_ready() == Some(true)
}

fn is_lock_abandoned(facts: &Facts) -> bool {
    facts.leader().is_none_or(|name| !responds(facts, name))
}

/// Whether the end of the pause would start a server that matters, or lead to an election. That keeps the synchronous
/// commits, and a failover in pause may not.
fn resume_helps(facts: &Facts, lacks_candidate: bool) -> bool {
    if !facts.config.pause {
        return false;
    }
    let keepers = facts.keepers();
    let starts = facts.members().any(|(name, record)| match lacks_candidate {
        true => works(record),
        false => {
            awaits_end_of_pause(facts, name) && keepers.iter().any(|one| name.same_standby(one))
        }
    });
    let mut resumed = facts.clone();
    resumed.config.pause = false;
    let elects = match facts.config.is_synchronous() {
        true => is_lock_abandoned(facts) && candidate::has_complete(&resumed),
        false => is_electing(&resumed),
    };
    starts || elects
}

/// `resume` needs the configuration, so the servers must be started one by one. Nothing shows that a former primary has
/// led last, so it comes after the standbys, with which it compares its WAL.
fn for_forgotten_pause(facts: &Facts) -> Vec<Step> {
    let is_forgotten = facts.view.config.document().is_none();
    let mut steps = Vec::new();
    for (name, record) in facts.members() {
        if is_forgotten && awaits_end_of_pause(facts, name) {
            let start = Action::StartServer(name.clone());
            steps.push(
                match record.role.as_deref() == Some(PgRole::Replica.as_str()) {
                    true => Step::new(start, MayLose::Nothing),
                    false => Step::new(start, MayLose::Synchronous).after(Some(Verify::NoPrimary)),
                },
            );
        }
    }
    steps.sort_by_key(|step| step.may_lose);
    steps
}

/// Brings back the members that may have all acknowledged commits, apart from one that an earlier step concerns.
fn for_keepers(facts: &Facts, had_turn: Option<&MemberName>) -> impl Iterator<Item = Action> {
    let mut names: Vec<MemberName> = (facts.stopped_keepers().into_iter())
        .map(MemberName::from)
        .collect();
    let are_unknown = facts.keepers().is_empty();
    names.extend(facts.leader().filter(|_| are_unknown).cloned());
    names.retain(|name| Some(name) != had_turn && !awaits_end_of_pause(facts, name));
    let (empty, stopped): (Vec<_>, Vec<_>) =
        (names.into_iter()).partition(|name| facts.lacks_data(name.as_str()));
    [
        (are_unknown && facts.leader().is_none()).then_some(Action::StartLastLeader),
        (!stopped.is_empty()).then_some(Action::StartMembers(stopped)),
        (!empty.is_empty()).then_some(Action::MountDisks(empty)),
    ]
    .into_iter()
    .flatten()
}

/// A member whose data is intact, and whose PostgreSQL does not work for a reason that it reports.
fn correctable(facts: &Facts) -> Option<&MemberName> {
    const CAUSES: [Cause; 10] = [
        Cause::SessionsFail,
        Cause::MissingLibrary,
        Cause::BadConfiguration,
        Cause::OutOfMemory,
        Cause::PortInUse,
        Cause::RestoreFailed,
        Cause::ForeignTimeline,
        Cause::WrongPassword,
        Cause::LoginRejected,
        Cause::NoDatabase,
    ];
    facts.members().map(|(name, _)| name).find(|name| {
        let has_cause = |report: &MemberReport| CAUSES.iter().any(|cause| report.has_cause(*cause));
        facts.report(name).is_some_and(has_cause) && !facts.lacks_data(name.as_str())
    })
}
