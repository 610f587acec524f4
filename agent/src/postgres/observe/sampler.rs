//! Samples the local PostgreSQL periodically, and sends the monitoring samples to the HA loop.

use super::crash::Crash;
use super::idle::Idle;
use super::lockout::Lockout;
use super::overridden::Overridden;
use super::probe::{self, ProbeState};
use super::waits;
use crate::guardian::GuardianError;
use crate::postgres::pgdata;
use crate::postgres::shared::event::PgEvent;
use crate::postgres::shared::{ProcessSet, Shared};
use crate::postgres::slots::advance_wal;
use proto::core::seen::{Process, Sql};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The default interval between two samples of PostgreSQL's state. The HA loop can request another
/// interval.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The interval while a job changes the server's state, so that the HA loop can react quickly.
const SAMPLE_INTERVAL_JOB: Duration = Duration::from_millis(50);

/// If the HA loop requests a sampling interval below this value, it is waiting for a state change.
/// Even an idle primary is then queried.
const ROUTINE_INTERVAL_MIN: Duration = Duration::from_millis(500);

/// How long the result of a job or task waits for a new sample. An unresponsive server must not delay it further.
const FRESH_LIMIT: Duration = Duration::from_secs(1);

/// Controls when samples are taken.
pub(crate) struct Pace {
    /// The interval that the HA loop has requested.
    wanted: watch::Sender<Duration>,
    /// A job runs whose progress shows in the monitoring samples.
    job: watch::Sender<bool>,
    /// The number of explicit requests for a sample.
    asked: watch::Sender<u64>,
    /// The value of `asked` when the last completed sample began.
    served: watch::Sender<u64>,
}

impl Pace {
    pub fn new() -> Self {
        Self {
            wanted: watch::Sender::new(SAMPLE_INTERVAL),
            job: watch::Sender::new(false),
            asked: watch::Sender::new(0),
            served: watch::Sender::new(0),
        }
    }

    fn interval(&self) -> Duration {
        let wanted = *self.wanted.borrow();
        if *self.job.borrow() {
            wanted.min(SAMPLE_INTERVAL_JOB)
        } else {
            wanted
        }
    }

    /// Sets the interval between two samples.
    pub fn set(&self, interval: Duration) {
        self.wanted
            .send_if_modified(|now| std::mem::replace(now, interval) != interval);
    }

    /// Whether a job runs whose progress shows in the monitoring samples.
    pub fn follow_job(&self, shows: bool) {
        self.job.send_replace(shows);
    }

    /// Requests a sample now, and returns the number of the request.
    pub fn ask(&self) -> u64 {
        self.asked.send_modify(|n| *n = n.wrapping_add(1));
        *self.asked.borrow()
    }

    /// Waits until a sample that began after this call has been reported. The result of a job or task is reported only
    /// then, so that no decision combines it with an older sample.
    pub async fn fresh(&self) {
        let number = self.ask();
        let mut served = self.served.subscribe();
        let seen = served.wait_for(|n| *n >= number);
        let _ = tokio::time::timeout(FRESH_LIMIT, seen).await;
    }
}

/// Takes and reports samples until the agent stops monitoring PostgreSQL.
pub(crate) async fn sampler(shared: Arc<Shared>, pace: Arc<Pace>, stop: CancellationToken) {
    let mut state = ProbeState::default();
    let (mut wanted, mut job) = (pace.wanted.subscribe(), pace.job.subscribe());
    let mut asked = pace.asked.subscribe();
    let mut waits = waits::Watch::default();
    let mut idle = Idle::default();
    let mut lockout = Lockout::default();
    let mut crash = Crash::default();
    let mut overridden = Overridden::default();
    let mut was_refused = false;
    while !stop.is_cancelled() {
        let number = *asked.borrow_and_update();
        state.asked_for = number != *pace.served.borrow();
        state.hurried = pace.interval() < ROUTINE_INTERVAL_MIN;
        (state.postmaster, state.orphans) = match *shared.processes.borrow() {
            ProcessSet::Alive(pid) => (Some(pid), false),
            ProcessSet::Orphans => (None, true),
            ProcessSet::Empty | ProcessSet::Unknown => (None, false),
        };
        state.conf = shared.applied.borrow().clone();
        state.target_timeline = *shared.course.borrow();
        state.led = *shared.led.borrow();
        state.guardian_session = Some(shared.guardian.hello().session);
        let mut sample = probe::sample(&shared.ctx, &mut state).await;
        let refusal = hand_over(&shared, sample.process).await;
        if let Some(why) = refusal.as_ref().filter(|_| !was_refused) {
            tracing::warn!(
                "the guardian does not accept the running PostgreSQL, so it is restarted outside pause: {why}"
            );
        }
        (sample.unguarded, was_refused) = (refusal.is_some(), refusal.is_some());
        sample.clean_stop = *shared.clean_stop.borrow();
        let sample = Arc::new(sample);
        shared.ctx.lost.note(&shared.ctx, &sample).await;
        crash.note(&sample);
        advance_wal::resume(&shared, &sample);
        if state.is_denied() {
            lockout.repair(&shared, &sample);
        }
        overridden.note(&shared, &sample);
        idle.note(&sample, state.wal_file.as_deref());
        let closed = matches!(&sample.sql, Sql::Sample(seen) if seen.closed);
        shared.closed.store(closed, Ordering::Relaxed);
        if let (Sql::Sample(seen), false) = (&sample.sql, closed) {
            shared.course.send_replace(seen.target_timeline);
        }
        if let Some(found) = waits.look(&sample).await {
            // A closed channel means that the agent is exiting, which the next send detects.
            let _ = shared.events.send(PgEvent::Waiting(found)).await;
        }
        if shared.events.send(PgEvent::Sample(sample)).await.is_err() {
            return;
        }
        pace.served.send_replace(number);
        // All branches are cancel safe.
        tokio::select! {
            () = next_look(&shared, &pace, &mut idle) => {}
            () = crash.happens() => {}
            _ = asked.changed() => {}
            _ = wanted.changed() => {}
            _ = job.changed() => {}
            () = stop.cancelled() => {}
        }
    }
}

/// Tells the jobs and the guardian of the postmaster that the HA rules are about to see. Returns why the guardian
/// has refused it, if it lives.
async fn hand_over(shared: &Shared, process: Process) -> Option<String> {
    let Process::Alive { pid } = process else {
        shared.sampled.send_replace(None);
        return None;
    };
    shared.sampled.send_replace(Some(pid));
    // A guardian that is silent or is killing PostgreSQL is reported in other ways.
    if shared.guardian.postmaster().is_some() || *shared.processes.borrow() == ProcessSet::Orphans {
        return None;
    }
    match tokio::time::timeout(FRESH_LIMIT, shared.hand_over(pid)).await {
        Ok(Ok(())) => {
            tracing::info!(
                "the guardian now monitors a PostgreSQL that was started outside the agent (process {pid})"
            );
            None
        }
        Ok(Err(GuardianError::Refused(why))) => {
            (shared.guardian.postmaster().is_none() && pgdata::is_alive(pid)).then_some(why)
        }
        Ok(Err(_)) | Err(_) => None,
    }
}

/// Returns when the next sample is due, and may show something new.
async fn next_look(shared: &Shared, pace: &Pace, idle: &mut Idle) {
    let interval = pace.interval();
    if interval < ROUTINE_INTERVAL_MIN {
        return tokio::time::sleep(interval).await;
    }
    let mut applied = shared.applied.subscribe();
    let known = idle.knows(applied.borrow().as_ref());
    let configured = async {
        if known {
            let _ = applied.changed().await;
        }
        tokio::time::sleep(interval).await;
    };
    tokio::select! {
        () = idle.wait(shared.ctx.data_dir(), interval) => {}
        () = configured => {}
    }
}
