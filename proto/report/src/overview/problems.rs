//! The problems that need an operator, each with a description, advice, and a command to copy.

use super::differences::{self, Kind};
use super::receipt::State;
use super::shortage::shortage;
use super::way_out::{self, Goal};
use super::{Blocker, EtcdState, Facts, Forecast, NoReport, damage, forecast, verdict};
use crate::diagnosis::{Check, Finding, Level, Origin};
use crate::rest::MemberReport;
use crate::rest::live::SILENT;
use proto::config::Tags;
use proto::core::judge::election::Obstacle;
use proto::core::reason::{Cause, Rule, advice};
use proto::dcs::{Initialize, MemberRecord, Trouble};
use proto::ids::MemberName;

/// The decisions that members report in a paused cluster. The pause is shown once for the cluster,
/// and not for each member.
const PAUSED: [Rule; 2] = [Rule::PausedLeading, Rule::PausedFollowing];

/// A warning. Its command is taken only from `action`, because `fact` may quote untrusted messages.
fn warning(check: Check, fact: &str, action: Option<&str>) -> Finding {
    Finding {
        action: action.map(str::to_owned),
        ..Finding::new(check, Level::Warn, fact)
    }
}

impl Finding {
    fn critical_if(self, critical: bool) -> Self {
        let level = if critical { Level::Fail } else { self.level };
        Self { level, ..self }
    }
}

/// The [`notes`], and the problems that `gardenctl list` shows in its table. While the leader `changes`, members stop and
/// commits wait as a matter of course.
pub(super) fn all(facts: &Facts, changes: bool) -> Vec<Finding> {
    let mut all = notes(facts);
    // A planned change leaves the lock free for a moment.
    let stranded = stranded(facts).filter(|_| changes);
    all.retain(|problem| Some(problem) != stranded.as_ref());
    if let Some(blocked) = commits_blocked(facts).filter(|_| changes) {
        all.iter_mut()
            .filter(|problem| **problem == blocked)
            .for_each(|problem| problem.level = Level::Warn);
    }
    all.extend(lost_commits(facts));
    all.extend(
        differences::all(facts)
            .iter()
            .filter(|one| !matches!(one.kind, Kind::LocalSlot | Kind::Unchecked))
            .map(|one| warning(Check::NextLeader, &one.text, None)),
    );
    all.extend(defects(facts));
    let backups = facts.backup_findings().into_iter();
    all.extend(backups.map(|one| warning(Check::Backups, &one.fact, Some(&one.action))));
    if facts.etcd == EtcdState::Unavailable {
        let fact = match facts.others_may_reach_etcd() {
            true => "the member that serves this page cannot reach etcd",
            false => "etcd is unavailable, so there is no failover",
        };
        all.push(warning(Check::Etcd, fact, Some("Run `gardenctl doctor`")).critical_if(true));
    }
    all.extend(missing_members(facts));
    for (name, record) in facts.members() {
        let reported = all.iter().any(|one| one.member.as_ref() == Some(name));
        let leads = facts.leader() == Some(name);
        let fact = match facts.leader() {
            _ if reported => continue,
            _ if !record.is_running() => forecast::not_running(record),
            Some(_)
                if (!leads || facts.config.standby_cluster.is_some())
                    && record.replication_state.is_none() =>
            {
                String::from("it receives no WAL")
            }
            _ => continue,
        };
        let action = format!("`gardenctl explain {name}` shows why");
        let problem = warning(of_role(facts, name), &fact, Some(&action));
        all.push(problem.critical_if(leads && !changes).of(name));
    }
    all
}

/// The problems that the table of members does not show, those of the cluster first. A healthy cluster has none.
pub fn notes(facts: &Facts) -> Vec<Finding> {
    let mut notes = of_cluster(facts);
    for (name, record) in facts.members() {
        let silent = record.state.as_deref() == Some(SILENT);
        if let Some(Err(why)) = facts.reports.get(name).filter(|_| !silent) {
            notes.push(no_report(&facts.scope, name, why).of(name));
        }
        let report = facts.report(name);
        let first = from_outside(facts, name, record)
            .or_else(|| last_decision(facts, name, report?))
            .or_else(|| replay_paused(report?));
        let found = [
            first,
            report
                .filter(|_| !facts.repository_fails(name))
                .and_then(archive),
            report.and_then(|report| not_reloaded(&facts.scope, name, report)),
            machine(facts, name, record),
            damaged_pages(facts, name, record),
            report.and_then(commits_alone),
            report.and_then(wraparound),
        ];
        notes.extend(found.into_iter().flatten().map(|problem| problem.of(name)));
    }
    notes.sort_by_key(|note| note.origin != Origin::Cause);
    notes
}

/// The check that reports a member which does not do its part.
fn of_role(facts: &Facts, name: &MemberName) -> Check {
    match facts.leader() == Some(name) {
        true => Check::Leader,
        false => Check::Standbys,
    }
}

/// Reports a pause, and how to end it.
pub fn pause(facts: &Facts) -> Option<Finding> {
    let fact = match facts.is_moving_from_v2() {
        true => "the cluster is paused while it moves out of etcd's v2 store",
        false => "the cluster is paused, so there is no automatic failover",
    };
    let problem = || {
        warning(
            Check::Leader,
            fact,
            Some(&way_out::advice(facts, Goal::EndOfPause)),
        )
    };
    facts.config.pause.then(|| problem().from(Origin::Work))
}

/// Reports that there is no leader, and that only an operator can change that.
fn stranded(facts: &Facts) -> Option<Finding> {
    use Blocker::{Forgotten, NoCandidate, NoStandby};
    let is_created = matches!(facts.view.initialize, Some(Initialize::System(_)));
    let is_stranded = facts.leader().is_none()
        && match Forecast::of(facts) {
            Forecast::None(NoCandidate | NoStandby) => is_created && !facts.view.members.is_empty(),
            forecast => forecast == Forecast::None(Forgotten),
        };
    is_stranded.then(|| {
        let action = way_out::advice(facts, Goal::Writes);
        warning(Check::Leader, "no member can take over", Some(&action)).critical_if(true)
    })
}

fn of_cluster(facts: &Facts) -> Vec<Finding> {
    let scope = &facts.scope;
    let mut found = Vec::from_iter(pause(facts).or_else(|| stranded(facts)));
    if facts.etcd == EtcdState::Full {
        let action = "`gardenctl doctor` shows how to free space";
        let full = warning(
            Check::Etcd,
            "etcd is full, so there is no failover",
            Some(action),
        );
        found.push(full.critical_if(true));
    }
    found.extend(second_primaries(facts));
    found.extend(commits_blocked(facts));
    found.extend(foreign_senders(facts));
    found.extend(archive_gap(facts));
    found.extend(facts.config_problems.iter().map(|problem| {
        warning(
            Check::Dynamic,
            &format!(
                "{problem}. The members keep the previous value, so what is shown here may be wrong"
            ),
            Some(&format!("Correct it with `gardenctl edit-config {scope}`")),
        )
    }));
    found.extend(unknown_cluster(facts));
    found
}

/// Reports the replication connections to the leader that use a member's name, and are not that member's.
pub fn foreign_senders(facts: &Facts) -> Vec<Finding> {
    let report = facts.leader().and_then(|leader| facts.report(leader));
    let found = report.and_then(|report| report.foreign_senders.as_ref());
    let problem = |(name, from): (&MemberName, &String)| {
        let fact = format!(
            "a replication connection from {from} uses the name of the member {name}, so {name} cannot be a synchronous standby"
        );
        let action = "Stop that client, or give it another application_name and slot. The name counts again after ttl";
        warning(Check::Replication, &fact, Some(action)).critical_if(true)
    };
    found.into_iter().flatten().map(problem).collect()
}

/// Reports that etcd has no key of this cluster.
pub fn unknown_cluster(facts: &Facts) -> Option<Finding> {
    let scope = &facts.scope;
    let unknown = facts.members().next().is_none() && facts.view.initialize.is_none();
    (unknown && facts.etcd != EtcdState::Unavailable).then(|| {
        let action = "Check the name, and namespace in the configuration. If Patroni runs with a section `etcd`, the \
            cluster is in the v2 store, which only patronictl reads";
        let unknown = warning(Check::Identifier, &format!("etcd knows no cluster {scope}"), Some(action));
        unknown.critical_if(true)
    })
}

/// Reports that all commits hang: too few synchronous standbys are streaming, and
/// `synchronous_mode_strict` requires them; or they stream, but confirm nothing.
pub fn commits_blocked(facts: &Facts) -> Option<Finding> {
    let (_, fact) = shortage(facts)?;
    let action = way_out::advice_for_waiting_commits(facts);
    Some(warning(Check::Commits, &fact, Some(&action)).critical_if(true))
}

/// Members that run as a primary without the lock.
pub fn second_primaries(facts: &Facts) -> Vec<Finding> {
    let writes =
        |record: &MemberRecord| record.is_running() && record.role.as_deref() == Some("primary");
    let found = facts.standbys().filter(|(_, record)| writes(record));
    let problem = |(name, _): (&MemberName, _)| {
        let text = format!(
            "{name} runs as a primary and is not the leader: stop its PostgreSQL, or end the pause"
        );
        warning(Check::Leader, &text, None).critical_if(true)
    };
    found.map(problem).collect()
}

/// Members whose keys have expired, and which the cluster still expects.
pub fn missing_members(facts: &Facts) -> Vec<Finding> {
    let problem = |name: &MemberName| {
        let text = format!(
            "the member with the replication slot {} is gone: start its agent. If it was removed permanently, \
             `gardenctl forget` drops the slot before member_slots_ttl has passed",
            name.slot_name()
        );
        warning(Check::Standbys, &text, None)
    };
    facts.missing().iter().map(problem).collect()
}

/// A gap in the WAL archive. All members report the same, but the leader knows first when it is closed.
pub fn archive_gap(facts: &Facts) -> Option<Finding> {
    let mut names = facts.leader().into_iter().chain(facts.reports.keys());
    let fact = names.find_map(|name| facts.report(name)?.archive_gap.as_deref())?;
    let action = format!(
        "If the gap remains, take a new backup, and then run `gardenctl flush {} archive-gap`",
        facts.scope
    );
    Some(warning(Check::Archive, fact, Some(&action)).critical_if(true))
}

/// The commits that were found to be lost within the last day.
pub fn lost_commits(facts: &Facts) -> Vec<Finding> {
    const DAY_MS: i64 = 24 * 3600 * 1000;
    let lost = facts
        .receipts
        .iter()
        .filter(|receipt| receipt.state() == State::Lost);
    let recent = lost.filter(|receipt| {
        receipt
            .tails
            .iter()
            .any(|tail| tail.recorded.millis_until(facts.now) < DAY_MS)
    });
    let action =
        "`gardenctl lost` shows the tables and the saved WAL. This warning ends after a day";
    recent
        .map(|receipt| {
            warning(
                Check::LostCommits,
                receipt.sentence().trim_end_matches('.'),
                Some(action),
            )
        })
        .collect()
}

/// The defects of the members that [`differences::all`] leaves out: the leader, and those that are never promoted.
pub fn defects(facts: &Facts) -> Vec<Finding> {
    let is_left_out = |name: &MemberName| {
        facts.leader().is_none_or(|leader| leader == name)
            || facts
                .view
                .member(name)
                .is_some_and(|record| Tags(record.tags.clone()).nofailover())
    };
    let profiles = facts.profiles.iter().filter(|(name, _)| is_left_out(name));
    profiles
        .flat_map(|(name, profile)| {
            profile.defects.iter().map(|text| {
                warning(Check::Databases, text, None)
                    .critical_if(true)
                    .of(name)
            })
        })
        .collect()
}

/// The problems that can be detected without the member's `GET /garden` response: its agent is
/// unresponsive, or its guardian or a required watchdog does not work.
pub fn from_outside(facts: &Facts, name: &MemberName, record: &MemberRecord) -> Option<Finding> {
    if record.state.as_deref() == Some(SILENT) {
        let fact = match facts.heard.without_agent.contains(name) {
            true => "its agent does not answer, although its PostgreSQL seems to run",
            false => "its agent does not answer",
        };
        let action = "Start the agent on that machine, or see its log";
        return Some(
            warning(Check::Agents, fact, Some(action)).critical_if(facts.leader() == Some(name)),
        );
    }
    if facts.heard.guardian_unfit.contains(name) {
        let fact = "its guardian has failed the self-test, so it cannot take over";
        return Some(warning(
            Check::Agents,
            fact,
            Some("See the lines with `guardian:` in its log"),
        ));
    }
    let obstacles = facts.heard.obstacles(name, record);
    obstacles.contains(&Obstacle::CannotFence).then(|| {
        let action = advice(
            Rule::ReleasedForWatchdog.id(),
            None,
            &facts.scope,
            name.as_str(),
        );
        let fact = "it requires a watchdog and has none, so it cannot lead";
        warning(Check::Agents, fact, action.as_deref())
    })
}

/// A problem with the disk or the postmaster of a member.
pub fn machine(facts: &Facts, name: &MemberName, record: &MemberRecord) -> Option<Finding> {
    // The agent watches the disks only while PostgreSQL runs.
    let trouble = record
        .trouble
        .or(facts.has_full_disk(name).then_some(Trouble::DiskFull))?;
    let action =
        match trouble.is_outage() && facts.leader() == Some(name) && !facts.are_all_disks_full() {
            true => format!("{}. {}", trouble.advice(), verdict::successor(facts)),
            false => trouble.advice().to_owned(),
        };
    let finding = warning(Check::Machines, &trouble.to_string(), Some(&action));
    Some(match trouble.is_outage() {
        true => finding.critical_if(true).from(Origin::Cause),
        false => finding,
    })
}

/// A member has damaged pages. That is critical on the leader, whose clients get errors.
pub fn damaged_pages(facts: &Facts, name: &MemberName, record: &MemberRecord) -> Option<Finding> {
    let action = damage::advice(facts, name, record)?;
    Some(
        warning(Check::DataPages, damage::FACT, Some(&action))
            .critical_if(facts.leader() == Some(name)),
    )
}

fn commits_alone(report: &MemberReport) -> Option<Finding> {
    report.commits_without_standby?;
    let fact =
        "commits are acknowledged without a synchronous standby, so a failover could lose them";
    Some(warning(Check::Commits, fact, None))
}

/// The action for a member whose REST address leads to another server.
const WRONG_ADDRESS: &str = "Set restapi.connect_address in its file to an address at which the other machines reach it, \
    and reload its agent there. If that address is right, another server has taken it";

/// A request to the agent of a member has failed.
pub fn no_report(scope: &str, name: &MemberName, why: &NoReport) -> Finding {
    let cause = why.tls.then_some(Cause::Certificate);
    let action = advice("", cause, scope, name.as_str());
    let otherwise = if why.stranger {
        WRONG_ADDRESS
    } else {
        "See its log"
    };
    let fact = format!("its agent does not answer: {}", why.error);
    warning(Check::Agents, &fact, action.as_deref().or(Some(otherwise)))
}

/// The last decision of a member, if it needs an operator.
fn last_decision(facts: &Facts, name: &MemberName, report: &MemberReport) -> Option<Finding> {
    let rule = Rule::of(report.rule.as_deref()?);
    // An outage of etcd is one problem, not one for each member.
    if facts.etcd == EtcdState::Unavailable && report.lacks_etcd() && report.cause.is_none() {
        return None;
    }
    let (reason, action) = decision(report)?;
    // Whatever else the member lacks, nothing helps before it has space.
    if facts.has_full_disk(name) && !report.has_cause(Cause::DiskFull) {
        return None;
    }
    let of_pause = PAUSED.contains(&rule) && report.cause.is_none();
    if let Some(action) = action.filter(|_| !of_pause) {
        return Some(warning(of_role(facts, name), reason, Some(&action)));
    }
    // Report the last failure even while the operation is running again, because a retry may start
    // at once and would hide the failure.
    report.job.as_ref()?;
    let failure = report.failure.as_deref()?;
    let fact = format!("{reason}; before that, {failure}");
    Some(warning(of_role(facts, name), &fact, None))
}

/// Replay is paused on a standby. The standby still streams, so nothing else shows that its data is stale.
pub fn replay_paused(report: &MemberReport) -> Option<Finding> {
    let paused = report.status("xlog")?.get("paused")?.as_bool()?;
    let action =
        "The agent resumes it unless the cluster is paused; PostgreSQL's log gives the cause";
    paused.then(|| warning(Check::Replication, "WAL replay is paused", Some(action)))
}

/// A primary is running out of transaction IDs, or of a similar counter.
pub fn wraparound(report: &MemberReport) -> Option<Finding> {
    let shortage = report.wraparound?;
    let action = "A failover does not help. `gardenctl doctor` shows what holds VACUUM back";
    Some(
        warning(Check::Wraparound, &shortage.to_string(), Some(action))
            .critical_if(shortage.is_urgent()),
    )
}

/// A member cannot archive its WAL.
pub fn archive(report: &MemberReport) -> Option<Finding> {
    let fact = report.archiving.as_deref()?;
    Some(warning(
        Check::Archive,
        fact,
        Some(Cause::ArchiveBacklog.advice()),
    ))
}

/// Reports that a member could not reload its configuration files. The error would otherwise go
/// unnoticed until the agent fails to restart.
pub fn not_reloaded(scope: &str, name: &MemberName, report: &MemberReport) -> Option<Finding> {
    let why = report.not_reloaded.as_deref()?;
    let fact = format!(
        "its configuration was not reloaded, and its agent could not be started with it: {why}"
    );
    let action = format!("Correct it, then run `gardenctl reload {scope} {name}`");
    Some(warning(Check::Agents, &fact, Some(&action)))
}

/// The reason for the last decision of a member, and the advice for it.
pub fn decision(report: &MemberReport) -> Option<(&str, Option<String>)> {
    let reason = report
        .reason
        .as_deref()
        .filter(|reason| !reason.is_empty())?;
    Some((reason, report.advice.clone()))
}
