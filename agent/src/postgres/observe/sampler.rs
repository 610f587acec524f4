//! Looks at the local PostgreSQL again and again, and reports what it sees.

use super::idle::Idle;
use super::probe::{self, ProbeState};
use super::waits;
use crate::postgres::shared::event::PgEvent;
use crate::postgres::shared::{ProcessSet, Shared};
use proto::core::seen::Sql;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Time between two samples, unless the loop asks for another.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The same while a job runs: its progress shows in the samples, and the loop acts on them.
const SAMPLE_INTERVAL_JOB: Duration = Duration::from_millis(50);

/// A loop that wants samples more often than this is waiting for something, and gets them also from an idle primary.
const ROUTINE_INTERVAL_MIN: Duration = Duration::from_millis(500);

/// How long the end of a job or a task waits for a look at its effect; a server that does not answer
/// must not hold it back.
const FRESH_LIMIT: Duration = Duration::from_secs(1);

/// When the sampler looks.
pub(crate) struct Pace {
    /// Between two looks, as the loop wants it.
    wanted: watch::Sender<Duration>,
    /// A job runs whose progress shows in the samples.
    job: watch::Sender<bool>,
    /// Counts the looks that were asked for.
    asked: watch::Sender<u64>,
    /// How many of these had been asked for when the last finished look began.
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

    /// Sets the time between two looks, as the loop wants it.
    pub fn set(&self, interval: Duration) {
        self.wanted
            .send_if_modified(|now| std::mem::replace(now, interval) != interval);
    }

    /// Whether a job runs whose progress shows in the samples.
    pub fn follow_job(&self, shows: bool) {
        self.job.send_replace(shows);
    }

    /// Asks for a look now; returns its number.
    pub fn ask(&self) -> u64 {
        self.asked.send_modify(|n| *n = n.wrapping_add(1));
        *self.asked.borrow()
    }

    /// Waits until a look that began after this call has been reported. The end of a job or task is reported only then,
    /// so that no decision combines the end of a job with an older sample.
    pub async fn fresh(&self) {
        let number = self.ask();
        let mut served = self.served.subscribe();
        let seen = served.wait_for(|n| *n >= number);
        let _ = tokio::time::timeout(FRESH_LIMIT, seen).await;
    }
}

/// Looks, reports, waits. Ends with the driver.
pub(crate) async fn sampler(shared: Arc<Shared>, pace: Arc<Pace>, stop: CancellationToken) {
    let mut state = ProbeState::default();
    let (mut wanted, mut job) = (pace.wanted.subscribe(), pace.job.subscribe());
    let mut asked = pace.asked.subscribe();
    let mut waits = waits::Watch::default();
    let mut idle = Idle::default();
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
        let sample = Arc::new(probe::sample(&shared.ctx, &mut state).await);
        shared.ctx.lost.note(&shared.ctx, &sample).await;
        idle.note(&sample, state.wal_file.as_deref());
        if let Sql::Sample(seen) = &sample.sql {
            shared.course.send_replace(seen.target_timeline);
        }
        if let Some(found) = waits.look(&sample).await {
            // The loop is gone only when the agent ends, which the next report notices.
            let _ = shared.events.send(PgEvent::Waiting(found)).await;
        }
        if shared.events.send(PgEvent::Sample(sample)).await.is_err() {
            return;
        }
        pace.served.send_replace(number);
        // All branches are cancel safe.
        tokio::select! {
            () = next_look(&shared, &pace, &mut idle) => {}
            _ = asked.changed() => {}
            _ = wanted.changed() => {}
            _ = job.changed() => {}
            () = stop.cancelled() => {}
        }
    }
}

/// Returns when the next sample is due, and may show something new.
async fn next_look(shared: &Shared, pace: &Pace, idle: &mut Idle) {
    let interval = pace.interval();
    if interval < ROUTINE_INTERVAL_MIN {
        return tokio::time::sleep(interval).await;
    }
    let mut applied = shared.applied.subscribe();
    let known = idle.knows(&applied.borrow());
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
