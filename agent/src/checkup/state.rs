//! What the task shares with the REST server.

use super::deliver::{self, Results};
use super::{RUN_LIMIT, times};
use crate::clock;
use garden_config::AgentConfig;
use garden_report::diagnosis::{Diagnosis, public};
use garden_report::metrics::doctor::Checkup;
use garden_report::notify::{Attempt, Receiver, Times, Voice, Watcher};
use proto::time::MonoTime;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// While the status page is open, it asks for a run when the last one has ended this long ago.
const VIEWED_EVERY: Duration = Duration::from_secs(10);

/// The page shows no diagnosis that is older than this.
const VIEWED_AGE_MAX: Duration = Duration::from_secs(90);

/// A member whose run or delivery takes longer than this leaves the speaking to another.
const STEP_MAX: Duration = Duration::from_secs(45);

/// Metrics count as watched for this long after a scrape.
const WATCHED_FOR: Duration = Duration::from_mins(10);

/// One run of the checks.
pub(super) struct Run {
    pub began: MonoTime,
    pub ended: MonoTime,
    pub diagnosis: Arc<Diagnosis>,
}

pub(super) struct State {
    pub watcher: Watcher,
    /// The last run. If it has failed, its diagnosis says so.
    pub last: Option<Run>,
    /// When the last complete run has ended, and its result.
    complete: Option<(MonoTime, Arc<Diagnosis>)>,
    /// Why the last run has failed.
    pub failure: Option<String>,
    /// The task has started.
    pub runs: bool,
    /// When its present step has begun.
    pub busy_since: Option<MonoTime>,
    /// When `gardenctl doctor` last had findings.
    pub outdated: MonoTime,
    /// The first and the last of the present series of scrapes.
    pub scraped: Option<(MonoTime, MonoTime)>,
    /// How many messages in a row no receiver has accepted, and when the last one was tried.
    pub refusals: Option<(u32, MonoTime)>,
    attempts: BTreeMap<Receiver, (MonoTime, Option<String>)>,
}

impl Default for State {
    fn default() -> Self {
        Self {
            watcher: Watcher::new(clock::wall()),
            last: None,
            complete: None,
            failure: None,
            runs: false,
            busy_since: None,
            outdated: MonoTime::default(),
            scraped: None,
            refusals: None,
            attempts: BTreeMap::new(),
        }
    }
}

impl State {
    pub fn note_run(&mut self, run: Run, failure: Option<String>) {
        if failure.is_none() {
            self.complete = Some((run.ended, Arc::clone(&run.diagnosis)));
        }
        (self.last, self.failure) = (Some(run), failure);
    }

    pub fn note_attempts(&mut self, results: &Results, now: MonoTime) {
        for (receiver, result) in results {
            self.attempts.insert(*receiver, (now, result.clone().err()));
            if *receiver != Receiver::Heartbeat && result.is_ok() {
                self.refusals = None;
            }
        }
    }

    pub fn scrape(&mut self, times: Option<Times>, now: MonoTime) -> Option<Checkup> {
        let series = self
            .scraped
            .filter(|(_, last)| now.since(*last) < WATCHED_FOR);
        let first = series.map_or(now, |(first, _)| first);
        self.scraped = Some((first, now));
        let interval = times.filter(|_| self.runs)?.0;
        let ended = self.complete.as_ref().map(|(at, _)| *at);
        // One failed run must not end an alert, and an old finding must not raise one.
        let recent = self
            .complete
            .as_ref()
            .filter(|(at, _)| now.since(*at) <= 2 * interval + RUN_LIMIT);
        Some(Checkup {
            findings: recent
                .map(|(_, found)| public::counts(found))
                .unwrap_or_default(),
            age: now.since(ended.map_or(first, |at| at.max(first))),
            failed: self.failure.is_some(),
        })
    }

    /// The diagnosis that the page may show, and whether it wants a new one.
    pub fn view(&self, changed: MonoTime, now: MonoTime) -> (Option<Arc<Diagnosis>>, bool) {
        let run = self.last.as_ref().filter(|run| {
            run.began >= changed.max(self.outdated) && now.since(run.ended) < VIEWED_AGE_MAX
        });
        let is_wanted = run.is_none_or(|run| now.since(run.ended) >= VIEWED_EVERY);
        (
            run.map(|run| Arc::clone(&run.diagnosis)),
            is_wanted && self.busy_since.is_none(),
        )
    }

    pub fn voice(&self, config: &AgentConfig, is_blind: bool, now: MonoTime) -> Voice {
        let times = times(config);
        let receivers = times
            .map(|_| deliver::receivers(config))
            .unwrap_or_default();
        let attempts = self
            .attempts
            .iter()
            .filter(|(receiver, _)| receivers.contains(receiver));
        let attempt = |(receiver, (at, error)): (&Receiver, &(MonoTime, Option<String>))| Attempt {
            receiver: *receiver,
            age_ms: u64::try_from(now.since(*at).as_millis()).unwrap_or(u64::MAX),
            error: error.clone(),
        };
        Voice {
            attempts: attempts.map(attempt).collect(),
            receivers,
            is_watched: !config.notify.check
                || self
                    .scraped
                    .is_some_and(|(_, last)| now.since(last) < WATCHED_FOR),
            is_ready: self.runs
                && times.is_some()
                && self
                    .busy_since
                    .is_none_or(|since| now.since(since) < STEP_MAX),
            yields: self
                .refusals
                .zip(times)
                .is_some_and(|((_, at), times)| now.since(at) < times.yielding()),
            is_blind,
            failure: self.failure.clone().filter(|_| times.is_some()),
            ledger: self.watcher.ledger.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use garden_report::diagnosis::{Check, Finding, Level};

    fn at(seconds: u64) -> MonoTime {
        MonoTime::default() + Duration::from_secs(seconds)
    }

    fn run(began: u64) -> Run {
        let findings = vec![Finding::new(Check::Etcd, Level::Ok, "")];
        Run {
            began: at(began),
            ended: at(began + 1),
            diagnosis: Arc::new(Diagnosis {
                findings,
                ..Diagnosis::default()
            }),
        }
    }

    #[test]
    fn findings_outlast_one_failed_run_and_then_only_their_age_remains() {
        let (mut state, times) = (
            State {
                runs: true,
                ..State::default()
            },
            Some(Times(Duration::from_secs(120))),
        );
        assert_eq!(state.scrape(times, at(100)), Some(Checkup::default()));
        assert_eq!(state.scrape(times, at(150)).unwrap().age.as_secs(), 50);
        state.note_run(run(199), None);
        state.note_run(run(400), Some("a mistake".into()));
        assert_eq!(state.scrape(times, at(600)).unwrap().findings.len(), 1);
        let late = state.scrape(times, at(700)).unwrap();
        assert_eq!(
            (late.findings.len(), late.age.as_secs(), late.failed),
            (0, 500, true)
        );
    }

    #[test]
    fn the_page_gets_no_diagnosis_from_before_a_change_or_a_run_of_doctor() {
        let mut state = State::default();
        state.note_run(run(100), None);
        let view = |state: &State, changed, now| {
            let (found, is_wanted) = state.view(at(changed), at(now));
            (found.is_some(), is_wanted)
        };
        assert_eq!(view(&state, 90, 105), (true, false));
        assert_eq!(view(&state, 90, 115), (true, true));
        assert_eq!(view(&state, 90, 300), (false, true));
        assert_eq!(view(&state, 101, 105), (false, true));
        state.outdated = at(102);
        assert_eq!(view(&state, 90, 105), (false, true));
    }
}
