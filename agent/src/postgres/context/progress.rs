//! Measures the progress of a clone or a rewind. It is only displayed; no decision depends on it.

use garden_report::rest::progress::{Estimate, Kind, Progress, parse_line};
use proto::core::seen::{Job, JobEnd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The interval between two progress messages in the log.
const LOG_PAUSE: Duration = Duration::from_secs(60);

/// How long a failure is shown. A member whose `reinit` was refused keeps running, and no later job
/// would clear the failure.
const FAILURE_SHOWN: Duration = Duration::from_secs(600);

/// The progress of the running clone or rewind, or of the last attempt if that failed. The job
/// writes it and the REST API reads it; a clone of this value shares the state.
#[derive(Clone, Debug, Default)]
pub struct Meter(Arc<Mutex<Option<Measured>>>);

#[derive(Debug)]
struct Measured {
    progress: Progress,
    estimate: Estimate,
    /// When the attempt began, or when it failed.
    since: Instant,
    logged: Instant,
}

impl Measured {
    fn new(kind: Kind) -> Self {
        Self {
            progress: Progress {
                kind,
                done_bytes: 0,
                total_bytes: None,
                seconds_left: None,
                failure: None,
            },
            estimate: Estimate::default(),
            since: Instant::now(),
            logged: Instant::now(),
        }
    }

    fn now(&self) -> Progress {
        let total = self
            .progress
            .total_bytes
            .filter(|_| self.progress.failure.is_none());
        let left = |total| self.estimate.seconds_left(self.since.elapsed(), total);
        Progress {
            seconds_left: total.and_then(left),
            ..self.progress.clone()
        }
    }
}

fn kind_of(job: &Job) -> Option<Kind> {
    match job {
        Job::Clone { .. } | Job::Reinitialize { .. } => Some(Kind::Clone),
        Job::Rewind { .. } => Some(Kind::Rewind),
        _ => None,
    }
}

impl Meter {
    /// `None` unless a clone or rewind is running, or the last one has failed within ten minutes.
    pub fn progress(&self) -> Option<Progress> {
        let state = self.lock();
        let measured = state.as_ref()?;
        let expired =
            measured.progress.failure.is_some() && measured.since.elapsed() >= FAILURE_SHOWN;
        (!expired).then(|| measured.now())
    }

    pub(crate) fn job_started(&self, job: &Job) {
        if let Some(kind) = kind_of(job) {
            self.begin(kind);
        }
    }

    /// Resets the progress at the start of a job or of another attempt.
    pub(crate) fn begin(&self, kind: Kind) {
        *self.lock() = Some(Measured::new(kind));
    }

    /// The copy is complete. If PostgreSQL then fails to start, that is not a failure of the copy.
    pub(crate) fn complete(&self) {
        *self.lock() = None;
    }

    pub(crate) fn job_ended(&self, job: &Job, end: &JobEnd) {
        if kind_of(job).is_none() {
            return;
        }
        let mut state = self.lock();
        match (state.as_mut(), end) {
            (Some(measured), JobEnd::Failed(why)) => {
                measured.progress.failure = Some(why.to_string());
                measured.since = Instant::now();
            }
            _ => *state = None,
        }
    }

    /// Records the size of the data directory, which is used only while the program reports no progress itself.
    pub(crate) fn counted(&self, bytes: u64) {
        let mut state = self.lock();
        if let Some(measured) = state.as_mut().filter(|m| m.progress.total_bytes.is_none()) {
            measured.progress.done_bytes = measured.progress.done_bytes.max(bytes);
        }
    }

    /// Takes the progress lines out of a program's output, so that they neither fill the log nor displace an error message.
    /// Returns the other complete lines of `open`, and leaves the beginning of the next line in it.
    pub(crate) fn sift(&self, open: &mut Vec<u8>) -> Vec<u8> {
        let mut others = Vec::new();
        while let Some(end) = open.iter().position(|byte| matches!(byte, b'\n' | b'\r')) {
            let line: Vec<u8> = open.drain(..=end).collect();
            match parse_line(&String::from_utf8_lossy(&line)) {
                Some((done, total)) => self.reported(done, total),
                None => others.extend(line),
            }
        }
        if open.len() > LINE_MAX {
            others.append(open);
        }
        others
    }

    fn reported(&self, done: u64, total: u64) {
        let mut state = self.lock();
        let Some(measured) = state.as_mut() else {
            return;
        };
        measured.progress.done_bytes = done;
        measured.progress.total_bytes = Some(total);
        measured.estimate.note(measured.since.elapsed(), done);
        if measured.logged.elapsed() >= LOG_PAUSE {
            measured.logged = Instant::now();
            let progress = measured.now();
            drop(state);
            tracing::info!("{progress}");
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Measured>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The maximum length of a progress line in bytes.
const LINE_MAX: usize = 4096;

/// The option that makes `pg_basebackup` report its progress. `pg_basebackup` rejects this option
/// together with `--no-estimate-size`, which may be abbreviated.
pub(crate) fn basebackup_option(own_options: &[String]) -> Option<&'static str> {
    let no_estimate = own_options
        .iter()
        .any(|option| option.starts_with("--no-e"));
    (!no_estimate).then_some("--progress")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::shared::tool::{self, Tool};
    use proto::core::seen::{Failure, Upstream};

    #[tokio::test]
    async fn progress_lines_are_measured_and_do_not_hide_the_error() {
        let meter = Meter::default();
        meter.begin(Kind::Clone);
        let script = r"exec >&2; echo first; printf '1/8 kB (12%%)\r 2/'; sleep 0.1; printf '8 kB (25%%)\nno space'";
        let tool = Tool::new("/bin/sh", ["-c", script]).measured(&meter);
        let output = tool::run(tool).await.expect("runs");
        assert_eq!(output.last_words(), "first | no space");
        meter.counted(1 << 20);
        let progress = meter.progress().expect("running");
        assert_eq!(
            (progress.done_bytes, progress.total_bytes),
            (2048, Some(8192))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_outlasts_other_jobs_and_expires() {
        let (meter, job) = (
            Meter::default(),
            Job::Rewind {
                source: Upstream::None,
            },
        );
        meter.job_started(&job);
        meter.job_ended(&job, &JobEnd::Failed(Failure::Other("no WAL".into())));
        meter.job_started(&Job::SetAside { system: None });
        meter.job_ended(&Job::SetAside { system: None }, &JobEnd::Done);
        let text = meter.progress().expect("shown").to_string();
        assert!(
            text.starts_with("rewind failed: ") && text.contains("no WAL"),
            "{text}"
        );
        tokio::time::advance(FAILURE_SHOWN).await;
        assert_eq!(meter.progress(), None);
    }
}
