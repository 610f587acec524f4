//! The events that a member's own loop sees: its repairs, and changes of the dynamic configuration.

use super::{Event, Kind};
use proto::core::seen::{ControlState, Finished, Job, JobEnd, Sql};
use proto::core::{Action, Decision, Observation};
use proto::ids::{JobId, MemberName, Revision};
use proto::time::WallTime;

/// Follows the decisions of one member. It does a few comparisons for each, so the loop may call it.
#[derive(Debug, Default)]
pub struct Witness {
    /// The last job whose end was examined.
    ended: Option<JobId>,
    /// The sentence of the rule that has started the last reinitialization.
    why: String,
    start: Start,
    /// The start time of the postmaster in the last sample, and the pid of its checkpointer.
    server: Option<(String, i32)>,
}

/// What precedes the next sample of PostgreSQL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Start {
    #[default]
    Usual,
    Crash,
    /// A rewound or cloned data directory looks like one that has crashed.
    Repair,
}

impl Witness {
    /// The events that a decision and its observation show.
    pub fn note(&mut self, me: &MemberName, seen: &Observation, made: &Decision) -> Vec<Event> {
        let mut events = Vec::new();
        if let Some(finished) = &seen.finished
            && self.ended.replace(finished.id) != Some(finished.id)
        {
            events.extend(self.of_job(me, finished, seen.wall));
        }
        if let Some(what) = self.recovery(seen) {
            let text = format!("PostgreSQL on {me} {what}");
            events.push(Event::new(Kind::Crash, seen.wall, Some(me.as_str()), &text));
        }
        for action in &made.actions {
            match action {
                Action::Start(job) if job.replaces_data() => {
                    (self.start, self.why) = (Start::Repair, made.reason.to_string());
                }
                Action::Start(job) if job.is_start() && self.start == Start::Usual => {
                    let state = seen.postgres.control.as_ref().map(|control| control.state);
                    if state.is_some_and(is_unclean) {
                        self.start = Start::Crash;
                    }
                }
                _ => {}
            }
        }
        events
    }

    /// How PostgreSQL has recovered from a crash, if this is the first sample afterwards.
    fn recovery(&mut self, seen: &Observation) -> Option<&'static str> {
        let Sql::Sample(sample) = &seen.postgres.sql else {
            return None;
        };
        let (started, checkpointer) = (&sample.postmaster_start_time, sample.checkpointer?);
        let before = self.server.replace((started.clone(), checkpointer));
        match before {
            Some((old, pid)) if old == *started => {
                (pid != checkpointer).then_some("has recovered from the crash of a backend")
            }
            _ => (std::mem::take(&mut self.start) == Start::Crash)
                .then_some("was started again after a crash or an immediate shutdown"),
        }
    }

    fn of_job(&self, me: &MemberName, finished: &Finished, at: WallTime) -> Option<Event> {
        let (kind, done) = match &finished.job {
            Job::Rewind { .. } => (Kind::Rewind, "was rewound".to_owned()),
            Job::Clone { .. } => (Kind::Clone, "was cloned".into()),
            Job::Reinitialize {
                request: Some(_), ..
            } => (Kind::Reinit, "was cloned again on request".into()),
            Job::Reinitialize { .. } => (Kind::Reinit, format!("was cloned again: {}", self.why)),
            Job::Restart { .. } => (Kind::Restart, "was restarted".into()),
            _ => return None,
        };
        let (text, failed) = match &finished.end {
            JobEnd::Done | JobEnd::StillStarting => (format!("{me} {done}"), false),
            JobEnd::Failed(why) => (format!("the {} of {me} failed: {why}", kind.name()), true),
            JobEnd::Cancelled | JobEnd::Stopped { .. } => return None,
        };
        Some(Event::new(kind, at, Some(me.as_str()), &text).failing(failed))
    }
}

fn is_unclean(state: ControlState) -> bool {
    use ControlState::{ShutDown, ShutDownInRecovery, Unknown};
    !matches!(state, ShutDown | ShutDownInRecovery | Unknown)
}

/// The event for a revision of `/config` that has changed these keys; `None` without any. `paused` is the new state, if
/// it has changed. Values are left out, because they may be secrets.
pub fn of_settings(
    revision: Revision,
    at: WallTime,
    paused: Option<bool>,
    keys: &[String],
) -> Option<Event> {
    let others = keys
        .iter()
        .map(String::as_str)
        .filter(|key| *key != "pause");
    let others = Vec::from_iter(others).join(", ");
    let changed = (!others.is_empty()).then(|| format!("changed {others}"));
    let (kind, pause) = match paused {
        Some(true) => (Kind::Pause, Some("automatic failover was paused")),
        Some(false) => (Kind::Resume, Some("automatic failover was resumed")),
        None => (Kind::Settings, None),
    };
    let text = Vec::from_iter(pause.into_iter().chain(changed.as_deref())).join("; ");
    // Every member reports it, so that it does not depend on one host.
    (!text.is_empty()).then(|| Event {
        id: format!("config-{revision}"),
        ..Event::new(kind, at, None, &text)
    })
}
