//! Runs the checks of `gardenctl doctor` while Prometheus scrapes this agent, for the series `garden_doctor_*`.
//!
//! Every member runs them, so they need neither a leader nor an election. They run in a [`child`] process with its own
//! connections, so that they cannot take the time or the memory of the HA loop. `/metrics` only reads the last result.
//!
//! The worst cases: a run that hangs is killed after [`RUN_LIMIT`], and the age of the result shows it. Checks that
//! log in or fetch WAL would run once for each member and interval, so the agents reuse those results (`rest::recent`).

pub mod child;

use crate::clock;
use crate::log::Pauses;
use garden_config::{AgentConfig, Loader};
use garden_ctl::unattended::{ACCESS_TO_ETCD, Unattended};
use garden_report::metrics::doctor::{Checkup, Counts, Findings};
use proto::time::MonoTime;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// The longest interval. With a longer one, a single run that sees a switchover could raise `DoctorFails`.
const INTERVAL_MAX: Duration = Duration::from_secs(180);

/// A run takes a few seconds, and about a minute if several members hang.
const RUN_LIMIT: Duration = Duration::from_secs(180);

/// The costly checks are repeated after this many intervals.
const COSTLY_EVERY: u32 = 15;

#[derive(Default)]
struct State {
    first_scrape: Option<MonoTime>,
    /// Whether `/metrics` was requested since the last run began.
    is_wanted: bool,
    /// The last complete run, and when it ended.
    last: Option<(MonoTime, Findings)>,
    failed: bool,
}

impl State {
    fn scrape(&mut self, interval: Duration, now: MonoTime) -> Checkup {
        self.is_wanted = true;
        let first = *self.first_scrape.get_or_insert(now);
        let age = now.since(self.last.as_ref().map_or(first, |(at, _)| *at));
        // One failed run must not end an alert, and an old finding must not raise one.
        let recent = (self.last.as_ref()).filter(|_| age <= 2 * interval + RUN_LIMIT);
        Checkup {
            findings: recent.map(|(_, found)| found.clone()).unwrap_or_default(),
            age,
            failed: self.failed,
        }
    }
}

/// The REST server's access to the results. The default belongs to an agent that runs no checks.
#[derive(Clone, Default)]
pub struct Handle(Option<Arc<Mutex<State>>>);

impl Handle {
    /// The last result; `None` if the checks are switched off. The call also asks for the next run.
    pub fn scrape(&self, config: &AgentConfig) -> Option<Checkup> {
        let interval = interval(config)?;
        Some(lock(self.0.as_ref()?).scrape(interval, clock::now()))
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn interval(config: &AgentConfig) -> Option<Duration> {
    let seconds = config.garden.doctor_interval;
    (seconds > 0).then(|| Duration::from_secs(seconds).min(INTERVAL_MAX))
}

/// Starts the task that runs the checks with the configuration of `loader`.
pub fn spawn(loader: Loader, config: watch::Receiver<Arc<AgentConfig>>) -> Handle {
    let state = Arc::<Mutex<State>>::default();
    tokio::spawn(repeat(loader, config, Arc::clone(&state)));
    Handle(Some(state))
}

async fn repeat(
    loader: Loader,
    config: watch::Receiver<Arc<AgentConfig>>,
    state: Arc<Mutex<State>>,
) {
    // etcd logs each anonymous connection that it refuses, so a refusal is trusted until this time.
    let mut etcd_closed_until = MonoTime::default();
    let mut failures = Pauses::default();
    loop {
        let wanted = interval(&config.borrow());
        tokio::time::sleep(wanted.unwrap_or(INTERVAL_MAX)).await;
        let is_wanted = std::mem::take(&mut lock(&state).is_wanted);
        let Some(interval) = wanted.filter(|_| is_wanted) else {
            continue;
        };
        let max_age = interval * COSTLY_EVERY;
        let options = Unattended {
            max_age: max_age.as_secs(),
            probe_etcd: clock::now() >= etcd_closed_until,
        };
        let result = child::run(loader.source(), options, RUN_LIMIT).await;
        let now = clock::now();
        lock(&state).failed = result.is_err();
        match result {
            Ok(findings) => {
                if options.probe_etcd && findings.get(ACCESS_TO_ETCD) == Some(&Counts::default()) {
                    etcd_closed_until = now + max_age;
                }
                lock(&state).last = Some((now, findings));
            }
            Err(why) if failures.problem(&why, now, max_age) => {
                tracing::warn!("the checks of doctor for the metrics could not run: {why}");
            }
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_outlast_one_failed_run_and_then_only_their_age_remains() {
        let at = |seconds| MonoTime::default() + Duration::from_secs(seconds);
        let (mut state, interval) = (State::default(), Duration::from_secs(120));
        assert_eq!(state.scrape(interval, at(100)), Checkup::default());
        assert_eq!(state.scrape(interval, at(150)).age.as_secs(), 50);
        let findings = Findings::from([(String::from("etcd"), Counts::default())]);
        state.last = Some((at(200), findings.clone()));
        assert_eq!(state.scrape(interval, at(600)).findings, findings);
        let late = state.scrape(interval, at(700));
        assert_eq!((late.findings.len(), late.age.as_secs()), (0, 500));
    }
}
