//! The running and scheduled operations of a cluster, such as switchovers, restarts and clones.

use super::Facts;
use crate::rest::progress::Progress;
use proto::dcs::FailoverRecord;
use proto::ids::MemberName;

/// The kind of a running or scheduled operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkKind {
    /// A requested switchover or failover is in progress.
    Switchover,
    /// A switchover or a restart is scheduled.
    Scheduled,
    /// The connection poolers are paused, so clients wait.
    Hold,
    /// A member starts, stops, clones or rewinds its PostgreSQL.
    Job,
}

/// A running or scheduled operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Work {
    /// The kind of operation.
    pub kind: WorkKind,
    /// The member that does the work; `None` for a change of the leader.
    pub member: Option<MemberName>,
    /// A description without the member's name: the text of `progress`, if that is set.
    pub text: String,
    /// The progress of a clone or rewind, even if it has failed.
    pub progress: Option<Progress>,
}

/// The running and scheduled operations: first those of the whole cluster, then those of each
/// member.
pub(super) fn all(facts: &Facts) -> Vec<Work> {
    let work = |kind, member: &MemberName, text| Work {
        kind,
        member: Some(member.clone()),
        text,
        progress: None,
    };
    let mut all: Vec<Work> = facts.view.failover.iter().map(leader_change).collect();
    let hold = facts.view.hold.as_ref().map(|entry| &entry.record);
    if let Some(hold) = hold.filter(|hold| !hold.is_over()) {
        let text = format!("holding clients in PgBouncer since {}", hold.started_at);
        all.push(work(WorkKind::Hold, &hold.by, text));
    }
    for (name, record) in facts.members() {
        let report = facts.report(name);
        let progress = report.and_then(|report| report.progress.clone());
        let job = || report?.job.clone();
        if let Some(text) = progress.as_ref().map(Progress::to_string).or_else(job) {
            let job = work(WorkKind::Job, name, text);
            all.push(Work { progress, ..job });
        }
        if let Some(text) = report.and_then(|report| report.preparation.as_deref()) {
            all.push(work(
                WorkKind::Job,
                name,
                format!("preparing to stop: {text}"),
            ));
        }
        let restart = record.scheduled_restart.as_ref();
        if let Some(at) = restart.and_then(|restart| restart.get("schedule")?.as_str()) {
            let text = format!("restart scheduled at {at}");
            all.push(work(WorkKind::Scheduled, name, text));
        }
    }
    all
}

fn leader_change(request: &FailoverRecord) -> Work {
    let mut text = String::from(match request.is_switchover() {
        true => "switchover",
        false => "failover",
    });
    for (word, name) in [("from", &request.leader), ("to", &request.candidate)] {
        text.extend(name.iter().map(|name| format!(" {word} {name}")));
    }
    let (kind, text) = match &request.scheduled_at {
        Some(at) => (
            WorkKind::Scheduled,
            format!("{text} scheduled at {}", at.text),
        ),
        None => (WorkKind::Switchover, text),
    };
    Work {
        kind,
        member: None,
        text,
        progress: None,
    }
}
