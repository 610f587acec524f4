//! Checks of the members: the leader, the agents, the PostgreSQL servers and pending restarts.

use super::evidence::Evidence;
use super::notes::{Concern, Notes};
use super::{Agent, Finding, Level, Patient};
use crate::access::order::{self, First};
use garden_report::diagnosis::{Check, Origin};
use garden_report::events::{Kind, Log};
use garden_report::overview::{Blocker, Forecast, Loss, forecast, problems, verdict};
use garden_report::rest::MemberReport;
use garden_report::rest::cluster::is_promoting;
use garden_report::rest::live::SILENT;
use garden_report::text::utc;
use proto::config::Tags;
use proto::dcs::{MemberRecord, RecordEntry, RecordState};
use proto::ids::{Epoch, MemberName};
use proto::time::WallTime;
use serde_json::Value;

fn of_leader(patient: &Patient<'_>) -> Evidence {
    patient
        .statuses()
        .evidence
        .only(|name| patient.cluster.leader() == Some(name))
}

/// Checks that the cluster has exactly one leader.
pub fn leader(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::Leader;
    let cluster = patient.cluster;
    let facts = patient.facts();
    let recovers = |record| cluster.config.standby_cluster.is_none() && is_promoting(record);
    let failure = match (cluster.leader(), cluster.leader_member()) {
        (Some(_), Some((name, record))) if recovers(record) => Some(format!(
            "{name} is the leader, but its PostgreSQL is still being promoted and takes no writes: `gardenctl \
             explain {name}` says what it waits for"
        )),
        (Some(_), Some((name, record))) if record.is_running() => {
            notes.pass(
                CHECK,
                of_leader(patient),
                format!("{name} leads and its PostgreSQL runs"),
            );
            None
        }
        (Some(_), Some((name, record))) => {
            let what = forecast::not_running(record);
            Some(match patient.trouble(name) {
                Some(why) => format!("{name} is the leader, but {what}: {why}"),
                None => format!(
                    "{name} is the leader, but {what}. {}",
                    verdict::successor(&facts)
                ),
            })
        }
        (Some(name), None) => Some(format!(
            "{name} is the leader, but has no record of its own in etcd: see the log of its agent"
        )),
        (None, _) => Some(verdict::no_leader_line(&facts)),
    };
    notes.keep(failure.map(|text| Finding::new(CHECK, Level::Fail, text)));
    notes.keep(problems::second_primaries(&facts));
    notes.keep(problems::pause(&facts).map(|pause| aged(pause, patient, facts.now)));
}

/// After this many milliseconds, a pause is taken for a forgotten one.
const PAUSE_MS_MAX: i64 = 24 * 3600 * 1000;

/// Makes a failure of a forgotten pause. Its age is unknown if no agent has recorded its beginning.
fn aged(pause: Finding, patient: &Patient<'_>, now: WallTime) -> Finding {
    let log = Log::read(&patient.cluster.snapshot);
    let events = log
        .events()
        .into_iter()
        .filter(|event| [Kind::Pause, Kind::Resume].contains(&event.kind));
    match events.max_by_key(|event| event.last()) {
        Some(event)
            if event.kind == Kind::Pause && event.last().millis_until(now) > PAUSE_MS_MAX =>
        {
            Finding {
                level: Level::Fail,
                fact: format!("{}, and has been since {}", pause.fact, utc(event.last())),
                ..pause.from(Origin::Fault)
            }
        }
        _ => pause,
    }
}

/// Checks that the leader renews its lease.
pub fn lease(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::Lease;
    let cluster = patient.cluster;
    let ttl = cluster.config.timing.ttl().as_secs();
    let able = |record: &MemberRecord| record.capabilities.is_some_and(|c| c.record);
    let patroni = cluster.members().any(|(_, record)| !able(record));
    match (&cluster.view.record, patient.record_renewed) {
        (Some(entry), Some(true)) => notes.pass(
            CHECK,
            of_leader(patient),
            format!("{} renews the lease record", entry.record.owner),
        ),
        (Some(entry), Some(false)) if extends(patient, entry) => notes.pass(
            CHECK,
            of_leader(patient),
            format!("{} extends its lease", entry.record.owner),
        ),
        (Some(entry), Some(false)) if is_unknown(patient, entry) => {
            notes.add(
                CHECK,
                Concern::Unchecked,
                "not checked, because the leader does not respond",
            );
        }
        (Some(entry), Some(false)) => {
            let owner = &entry.record.owner;
            let text = format!(
                "{owner} has not renewed the lease record during this check: see the log of its agent"
            );
            notes.fail(CHECK, text);
        }
        _ if patroni || !cluster.config.native.record_lease => notes.pass(
            CHECK,
            patient.keys(),
            format!("the leader key has a lease of {ttl} s, as with Patroni"),
        ),
        _ if cluster.leader().is_none() || cluster.etcd_away.is_some() => {}
        _ => {
            let text = format!(
                "the leader does not hold the lease record yet, so a failover takes up to {ttl} s. If this lasts, see \
                 the log of its agent"
            );
            notes.warn(CHECK, text);
        }
    }
    let record = cluster.view.record.as_ref();
    let held = record.filter(|r| r.record.state == RecordState::Held);
    if let (Some(entry), Some(leader)) = (held, cluster.leader())
        && entry.record.owner != *leader
    {
        let owner = &entry.record.owner;
        notes.warn(
            CHECK,
            format!("{owner} holds the lease record, but the leader key names {leader}. If this lasts, see their logs"),
        );
    }
    // Before a failover, a standby records in etcd that it has disconnected from the leader (a
    // cut-off). That key stays after the failover, so ignore cut-offs from earlier leaderships
    // (epochs).
    let epoch = record.map_or(Epoch(0), |entry| entry.record.epoch);
    let fences = cluster.view.fences.iter();
    for (name, _) in fences.filter(|(_, fence)| fence.cut_off.epoch >= epoch) {
        let text =
            format!("{name} has disconnected from the leader for a failover, and receives no WAL");
        notes.warn(CHECK, text);
    }
}

/// Whether the leader reports a valid lease that it extends without rewriting `/record` in etcd.
fn extends(patient: &Patient<'_>, entry: &RecordEntry) -> bool {
    entry.record.challenge_ms.is_some()
        && patient
            .report(&entry.record.owner)
            .is_some_and(MemberReport::has_lease)
}

/// Whether the state of the leader's lease is unknown. That is the case if the leader does not
/// respond and its lease record in etcd is in quiet mode, in which even a healthy leader does not
/// rewrite the record.
fn is_unknown(patient: &Patient<'_>, entry: &RecordEntry) -> bool {
    let owner = patient.agents.get(&entry.record.owner);
    entry.record.challenge_ms.is_some() && matches!(owner, Some(Agent::Silent(..)))
}

/// Checks that PostgreSQL is running on the standbys.
pub fn servers(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::Standbys;
    let cluster = patient.cluster;
    let leader = cluster
        .leader_member()
        .and_then(|(_, record)| record.timeline);
    for (name, record) in cluster.standbys() {
        let state = record.state.as_deref().unwrap_or("unknown");
        if state == SILENT {
            continue;
        }
        if !record.is_running() {
            let failure = || patient.report(name)?.failure.clone();
            let why = patient.trouble(name).or_else(failure);
            let why = why.unwrap_or_else(|| format!("`gardenctl explain {name}` says why"));
            notes
                .warn(
                    CHECK,
                    format!("PostgreSQL of {name} {}: {why}", forecast::is(state)),
                )
                .of(name);
        } else if let (Some(theirs), Some(leaders)) = (record.timeline, leader)
            && theirs != leaders
        {
            notes.warn(
                CHECK,
                format!(
                    "{name} is on timeline {theirs}, the leader on {leaders}. If this lasts, `gardenctl explain {name}` \
                     says why"
                ),
            ).of(name);
        }
    }
    let facts = cluster.facts();
    let missing = problems::missing_members(&facts)
        .into_iter()
        .zip(facts.missing());
    notes.keep(missing.map(|(problem, name)| problem.of(&name)));
    notes.else_pass(
        CHECK,
        patient.statuses().evidence,
        "all standbys are running on the timeline of the leader",
    );
}

/// Checks that a standby could take over. The obstacles of individual standbys are reported only if no standby is
/// eligible.
pub fn candidates(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::Failover;
    let cluster = patient.cluster;
    let facts = patient.facts();
    let able = forecast::candidates(&facts);
    let able: Vec<&str> = able.iter().map(|name| name.as_str()).collect();
    let forecast = Forecast::of(&facts);
    if !able.is_empty() {
        let text = format!("{} could take over", able.join(", "));
        let of_able = patient
            .statuses()
            .evidence
            .only(|name| able.contains(&name.as_str()));
        return match reservation(&forecast) {
            Some((concern, but)) => {
                let origin = if forecast == Forecast::None(Blocker::Paused) {
                    Origin::Work
                } else {
                    Origin::Fault
                };
                notes.add(CHECK, concern, text + &but).from(origin);
            }
            None => notes.pass(CHECK, of_able.and(of_leader(patient)), text),
        };
    }
    if cluster.standbys().next().is_none() {
        return notes.pass(
            CHECK,
            patient.statuses().evidence,
            "there is no other member that could take over",
        );
    }
    let forbidden = |record: &MemberRecord| Tags(record.tags.clone()).nofailover();
    for (name, record) in cluster.standbys().filter(|(_, record)| !forbidden(record)) {
        let why = forecast::obstacle(&facts, name, record).unwrap_or_default();
        notes
            .warn(CHECK, format!("{name} could not take over: {why}"))
            .of(name);
    }
    if cluster.leader().is_some() {
        let text = match forecast {
            Forecast::Unknown => "it is not known whether a standby can take over",
            _ => verdict::no_candidate(&facts),
        };
        notes.fail(CHECK, format!("if the leader is lost now, {text}"));
    }
}

/// The severity and the suffix of the finding "standbys could take over". The suffix (", but …") is
/// added if something may prevent the failover, or if the failover would lose a whole timeline.
fn reservation(forecast: &Forecast) -> Option<(Concern, String)> {
    Some(match forecast {
        Forecast::Ready {
            loss: Loss::Timeline(timeline),
            ..
        } => (
            Concern::Warn,
            format!(", but without the commits of timeline {timeline}"),
        ),
        Forecast::Ready { .. } => return None,
        // Only a warning here: the checks of etcd and of the leader report whether the obstacle is urgent.
        Forecast::None(blocker) => (Concern::Warn, format!(", but {blocker}")),
        Forecast::Unknown => (
            Concern::Unchecked,
            String::from(", but it is not known whether the election succeeds"),
        ),
    })
}

/// Adds the failures of the check `next start` (PostgreSQL would not start again). If there are
/// any, removes the advice to run `gardenctl roll`, which would refuse to run.
pub fn add_start_failures(findings: &mut Vec<Finding>, failures: Vec<Finding>) {
    if failures
        .iter()
        .any(|finding| finding.level > Level::Unchecked)
    {
        let is_advice = |one: &Finding| {
            one.check == Check::PendingRestart && one.level == Level::Warn && one.member.is_none()
        };
        findings.retain(|finding| !is_advice(finding));
    }
    findings.extend(failures);
}

/// Reports the members with a pending restart, in the order in which they must be restarted.
pub fn restarts(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::PendingRestart;
    let cluster = patient.cluster;
    let mut waiting: Vec<(&MemberName, &MemberRecord)> = cluster
        .members()
        .filter(|(_, record)| record.pending_restart)
        .collect();
    let leader = cluster.leader_member().map(|(_, record)| record);
    let first = leader.map_or(First::Anybody, order::first);
    order::sort(&mut waiting, cluster.leader());
    for (name, record) in &waiting {
        let reasons = record
            .pending_restart_reason
            .as_ref()
            .and_then(Value::as_object);
        let keys: Vec<&str> = reasons
            .into_iter()
            .flatten()
            .map(|(key, _)| key.as_str())
            .collect();
        notes
            .warn(
                CHECK,
                format!("{name} needs a restart for {}", keys.join(", ")),
            )
            .of(name)
            .from(Origin::Work);
    }
    if !waiting.is_empty() {
        let scope = &cluster.scope;
        let order = match first {
            First::Leader => ", the leader first, because a parameter is lowered",
            First::Standbys => ", the standbys first, because a parameter is raised",
            First::Anybody => "",
        };
        let text = format!("`gardenctl roll {scope}` restarts them one after the other{order}");
        notes.warn(CHECK, text).from(Origin::Work);
    }
    notes.else_pass(
        CHECK,
        patient.statuses().evidence,
        "no member needs a restart",
    );
}

/// Reports scheduled restarts, and scheduled or running switchovers.
pub fn schedules(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::Schedule;
    for (name, record) in patient.cluster.members() {
        let scheduled = record.scheduled_restart.as_ref();
        let at = scheduled.and_then(|s| s.get("schedule")?.as_str());
        if let Some(at) = at {
            notes.pass(
                CHECK,
                patient.statuses().evidence.only(|other| other == name),
                format!("a restart of {name} is scheduled at {at}"),
            );
        }
    }
    if let Some(request) = &patient.cluster.view.failover {
        match &request.scheduled_at {
            Some(at) => notes.pass(
                CHECK,
                patient.keys(),
                format!("a switchover begins at {}", at.text),
            ),
            None => {
                notes.warn(
                CHECK,
                "a switchover or failover is in progress: `gardenctl list` shows when it is over",
            ).from(Origin::Work);
            }
        }
    }
    notes.else_pass(
        CHECK,
        patient.keys().and(patient.statuses().evidence),
        "no restart or switchover is scheduled",
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::wal::Timeline;

    #[test]
    fn a_successor_on_an_old_timeline_is_a_warning() {
        let ready = |loss| Forecast::Ready {
            successors: vec!["b".into()],
            seconds: 4,
            loss,
        };
        assert_eq!(reservation(&ready(Loss::LastCommits)), None);
        assert_eq!(
            reservation(&ready(Loss::Timeline(Timeline(6)))).unwrap().0,
            Concern::Warn
        );
    }

    #[test]
    fn roll_is_not_advised_if_a_server_would_not_start_again() {
        let finding = |text| Finding::new(Check::PendingRestart, Level::Warn, text);
        let pending = finding("a needs a restart for port").of(&"a".into());
        let mut findings = vec![
            pending.clone(),
            finding("`gardenctl roll demo` restarts them"),
        ];
        add_start_failures(&mut findings, Vec::new());
        assert_eq!(findings.len(), 2);
        let failure = Finding::new(Check::NextStart, Level::Fail, "a would not start again");
        add_start_failures(&mut findings, vec![failure.clone()]);
        assert_eq!(findings, [pending, failure]);
    }

    #[test]
    fn a_blocked_failover_is_a_warning_even_with_eligible_standbys() {
        let (level, clause) = reservation(&Forecast::None(Blocker::EtcdFull)).unwrap();
        assert_eq!(
            (level, clause.as_str()),
            (Concern::Warn, ", but etcd is full")
        );
    }
}
