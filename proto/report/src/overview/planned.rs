//! Recognizes a planned change, during which a stopped leader or a missing standby needs no operator.

use super::{EtcdState, Facts};
use crate::rest::cluster::is_promoting;
use crate::rest::live::SILENT;
use proto::core::reason::Class;
use proto::dcs::{RecordState, Trouble};
use proto::time::WallTime;

/// Within this many milliseconds after a change, the standbys follow and are synchronous again.
const SETTLING_MS: i64 = 10_000;

/// Whether the leader, or else some member, has taken a step lately. Patroni and older agents do not say.
fn moves_on(facts: &Facts) -> bool {
    let names = facts
        .reports
        .keys()
        .filter(|name| facts.leader().is_none_or(|leader| leader == *name));
    let ages = names.filter_map(|name| facts.report(name)?.rule_seconds);
    ages.min()
        .is_none_or(|seconds| seconds < SETTLING_MS / 1000)
}

/// The headline while a planned change is in progress.
pub(super) fn change(facts: &Facts, has_successor: bool) -> Option<String> {
    let is_sick = facts.leader_record().is_some_and(|record| {
        record.state.as_deref() == Some(SILENT) || record.trouble.is_some_and(Trouble::is_outage)
    });
    let works = facts
        .leader_record()
        .is_some_and(|record| record.is_running() && !is_promoting(record));
    if is_sick || (!works && !moves_on(facts)) || facts.etcd != EtcdState::Available {
        return None;
    }
    let request = facts
        .view
        .failover
        .as_ref()
        .filter(|request| request.is_switchover() && request.scheduled_at.is_none());
    if let Some(request) = request {
        return Some(request.candidate.as_ref().map_or_else(
            || String::from("Switching over."),
            |name| format!("Switching over to {name}."),
        ));
    }

    let Some(leader) = facts.leader() else {
        let record = &facts.view.record.as_ref()?.record;

        // In pause, no member takes over.
        let is_clean = record.state == RecordState::Released
            && record.final_position.is_some()
            && !facts.config.pause;
        return (is_clean && has_successor).then(|| format!("{} has handed over.", record.owner));
    };
    let report = facts.report(leader)?;
    if report.job.as_deref() == Some("restart") {
        return Some(format!("{leader} is restarting, as requested."));
    }
    (report.has_class(Class::Shutdown) && has_successor)
        .then(|| format!("{leader} is shutting down, as requested."))
}

/// Whether the leader's PostgreSQL was started or promoted so recently that its standbys are still connecting.
pub fn is_settling(facts: &Facts) -> bool {
    let (Some(leader), Some(record)) = (
        facts.leader(),
        facts.leader_record().filter(|record| record.is_running()),
    ) else {
        return false;
    };
    let last = facts.view.history.lines.last();
    let started = facts
        .report(leader)
        .and_then(|report| report.status("postmaster_start_time")?.as_str());
    let mut times = [last.and_then(|line| line.timestamp.as_deref()), started]
        .into_iter()
        .flatten()
        .filter_map(WallTime::parse);
    let promotes = facts.config.standby_cluster.is_none() && is_promoting(record);
    let is_unrecorded = facts.report(leader).is_some()
        && record.timeline
            > Some(last.map_or(proto::wal::Timeline::FIRST, |line| line.timeline.next()));
    ((promotes || is_unrecorded) && moves_on(facts))
        || times.any(|at| at.millis_until(facts.now).abs() < SETTLING_MS)
}
