//! The standby that would lose the fewest commits, and the steps that make it the leader.

use super::{Action, MayLose, Step, works};
use crate::overview::Facts;
use crate::rest::MemberReport;
use proto::core::judge::election::Obstacle;
use proto::core::judge::{confirmed, election, failsafe};
use proto::core::reason::{Cause, Rule};
use proto::dcs::MemberRecord;
use proto::ids::MemberName;

/// There are no steps if no member that could be promoted runs.
pub(super) fn steps(facts: &Facts) -> Vec<Step> {
    let Some((name, record)) = best(facts) else {
        return Vec::new();
    };
    let obstacles = facts.heard.obstacles(name, record);
    // Its key stays if only etcd's responses are lost, but it never reads the request.
    let is_blind = facts.report(name).is_some_and(|report| report.lacks_etcd());
    let blind = is_blind.then_some(name);
    let repairs = match blind.or_else(|| blocks_without_etcd(facts, record)) {
        Some(name) => vec![
            Action::Reconnect(name.clone()),
            Action::StopAgent(name.clone()),
        ],
        None if obstacles.contains(&Obstacle::Tagged) => vec![Action::RemoveTag(name.clone())],
        None if obstacles.contains(&Obstacle::LockedOut) => vec![Action::RepairLogin(name.clone())],
        None => return vec![failover(facts, name, record)],
    };
    repairs.into_iter().map(Step::before_election).collect()
}

/// Whether a standby that may lead is known to have every synchronous commit.
pub(super) fn has_complete(facts: &Facts) -> bool {
    steps(facts).iter().any(|step| {
        matches!(step.action, Action::Failover { .. }) && step.may_lose <= MayLose::Asynchronous
    })
}

fn best(facts: &Facts) -> Option<(&MemberName, &MemberRecord)> {
    let has = |name, record, obstacle| facts.heard.obstacles(name, record).contains(&obstacle);
    let able = running(facts).filter(|(name, record)| !has(*name, *record, Obstacle::CannotFence));
    able.max_by_key(|(name, record)| {
        (
            // A failover overrides this obstacle, but loses commits; removing the others loses none.
            !has(*name, *record, Obstacle::Forked),
            facts.heard.may_lead(name, record),
            record.timeline,
            is_complete(facts, name, record),
            // A primary that has lost only its key is ahead, whatever it has last published.
            record.is_primary(),
            record.position(),
            facts.view.sync.lists(name),
            !record.damaged,
        )
    })
}

fn failover(facts: &Facts, name: &MemberName, record: &MemberRecord) -> Step {
    let config = &facts.config;
    let streams = record.streams();
    let may_run = failsafe::second_primary(&facts.view, config, name).is_some()
        // The candidate refuses while it seems to get WAL from a primary without the lock.
        || facts.has_unattended_primary()
        || (facts.leader().is_none() && config.pause && streams);
    let mut others = facts.members().filter(|(other, _)| *other != name);
    let action = Action::Failover {
        candidate: name.clone(),
        lacks_standby: config.is_synchronous()
            && config.synchronous_mode_strict
            && !others.any(|(_, other)| works(other)),
    };
    let may_lose = match is_complete(facts, name, record) {
        true => MayLose::Asynchronous,
        false => MayLose::Synchronous,
    };
    Step::new(action, may_lose).unless_running(facts, may_run)
}

/// A voter that cannot reach etcd, and has more WAL than the best candidate.
fn blocks_without_etcd<'a>(facts: &'a Facts, best: &MemberRecord) -> Option<&'a MemberName> {
    let blocks = |(name, record): &(&MemberName, &MemberRecord)| {
        let report = facts
            .reports
            .get(*name)
            .and_then(|report| report.as_ref().ok());
        report.is_some_and(|report| report.has_rule(Rule::FollowingBlind))
            && facts.view.sync.lists(name)
            && facts.heard.may_lead(name, record)
            && record.position() > best.position()
    };
    let is_weighed = election::sync_active(&facts.view, &facts.config);
    let (name, _) = running(facts).find(blocks).filter(|_| is_weighed)?;
    Some(name)
}

/// The standbys that report a WAL position. That includes one that accepts no connection before its promotion.
fn running(facts: &Facts) -> impl Iterator<Item = (&MemberName, &MemberRecord)> {
    facts
        .standbys()
        .filter(|(_, record)| works(record) && record.position().is_some())
}

/// Whether enough voters run and have no more WAL than the candidate. A member that knows a later state than etcd
/// shows that `/sync` is outdated.
fn is_complete(facts: &Facts, name: &MemberName, record: &MemberRecord) -> bool {
    let (view, config) = (&facts.view, &facts.config);
    let is_forked = |name: &MemberName, record: &MemberRecord| {
        facts
            .heard
            .obstacles(name, record)
            .contains(&Obstacle::Forked)
    };
    let confirms = |(voter, its): &(&MemberName, &MemberRecord)| {
        view.sync.lists(voter)
            && !facts.heard.replaying.contains(*voter)
            && !is_forked(voter, its)
            && its.timeline == record.timeline
            && its.position() <= record.position()
    };
    let doubts = |report: &MemberReport| report.has_cause(Cause::NotLastPrimary);
    let position = record.position().unwrap_or_default();
    election::sync_active(view, config)
        && confirmed::missing(view, config, record.timeline, position).is_none()
        && view.sync.lists(name)
        && !is_forked(name, record)
        && !config.pause
        && !facts.reports.values().flatten().any(doubts)
        && running(facts).filter(confirms).count() as u64
            > u64::from(election::quorum(view, config))
}
