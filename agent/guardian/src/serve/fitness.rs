//! Keeps an estimate of this host's fencing time, from self-tests. The test is repeated unless the guardian has
//! real-time priority and is fast enough, because the result otherwise follows the host's load.

use super::Guardian;
use super::load::Load;
use crate::note::note;
use crate::selftest::SelfTest;
use crate::timer::moment;
use crate::{clock, namespace};
use nix::sys::wait::waitpid;
use nix::unistd::Pid;
use proto::fence::wire::Message;
use proto::time::MonoTime;
use std::time::Duration;

/// The pause between two self-tests. It starts at the minimum when the host becomes slow, and doubles.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// On a fast host whose load has not grown, this many tests in a row are left out. The worst case: a cause that no
/// figure of [`Load`] shows is noticed after five minutes.
const SKIPS_MAX: u32 = 9;

/// The fencing time is this multiple of the measured time. The rest is a margin for higher load, and for the witness,
/// which starts again if the kernel timer kills a slow guardian.
const MARGIN: u32 = 2;

/// No test is started this close to the deadline, so that it does not compete with the real fencing.
const CLEARANCE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Grade {
    /// The configured fencing time is enough.
    Fast,
    Slow,
    Failed,
}

/// The results of the self-tests, and when the next one is due.
#[derive(Debug, Default)]
pub(super) struct Fitness {
    /// The configured fencing time.
    bound: Duration,
    /// The guardian's real-time priority.
    priority: Option<i32>,
    /// A PID namespace is required, and could not be created yet.
    lacks_namespace: bool,
    /// The latest measurements. The longest counts, because a single test may be lucky.
    recent: [Duration; 3],
    grade: Option<Grade>,
    running: Option<SelfTest>,
    due: MonoTime,
    pause: Duration,
    /// The load at the end of the last test.
    load: Option<Load>,
    skipped: u32,
}

impl Fitness {
    /// Runs the first self-test, and waits for its result.
    pub fn measure(bound: Duration, priority: Option<i32>, namespace: bool) -> Self {
        let mut fitness = Self {
            bound,
            priority,
            lacks_namespace: namespace,
            ..Self::default()
        };
        let test = SelfTest::start(priority);
        fitness.record(test.and_then(|test| {
            waitpid(test.pid, None).ok()?;
            test.took()
        }));
        fitness
    }

    /// The longest of the latest measurements.
    pub fn measured(&self) -> Duration {
        self.recent.into_iter().max().unwrap_or_default()
    }

    /// The fencing time that this host needs; `None` if fencing does not work.
    pub fn fencing(&self) -> Option<Duration> {
        (self.grade != Some(Grade::Failed)).then(|| self.measured() * MARGIN)
    }

    /// Whether the configured fencing time is enough.
    pub fn is_fast(&self) -> bool {
        self.grade == Some(Grade::Fast)
    }

    /// A test that has waited for a whole [`CLEARANCE`] shows that the lease itself is shorter than that.
    fn clearance(&self, now: MonoTime) -> Duration {
        match now < self.due + CLEARANCE {
            true => CLEARANCE,
            false => CLEARANCE / 4,
        }
    }

    /// Postpones a test that is due, if the last ones had time to spare and the host is unchanged.
    fn skips(&mut self, now: MonoTime) -> bool {
        let has_room = self.is_fast() && self.measured() * MARGIN * MARGIN <= self.bound;
        let is_unchanged = || Some(!Load::now()?.has_grown(self.load?));
        let skips = has_room && self.skipped < SKIPS_MAX && is_unchanged() == Some(true);
        if skips {
            self.skipped += 1;
            self.due = now + self.pause;
        }
        skips
    }

    fn record(&mut self, took: Option<Duration>) {
        self.load = Load::now();
        self.skipped = 0;
        self.lacks_namespace = self.lacks_namespace && !namespace::is_possible();
        if let Some(took) = took {
            if took > self.measured() * MARGIN {
                // An outlier may bar this member from leading until three further tests have replaced it.
                self.pause = Duration::ZERO;
            }
            self.recent = [took, self.recent[0], self.recent[1]];
        }
        let grade = if took.is_none() || self.lacks_namespace {
            Grade::Failed
        } else if self.measured() * MARGIN > self.bound {
            Grade::Slow
        } else {
            Grade::Fast
        };
        if self.grade.replace(grade) != Some(grade) {
            self.pause = Duration::ZERO;
            self.log(grade);
        }
        self.pause = match grade {
            Grade::Fast => PAUSE_MAX,
            Grade::Slow | Grade::Failed => (self.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX),
        };
        self.due = clock::now() + self.pause;
    }

    fn log(&self, grade: Grade) {
        let (took, needed) = (
            self.measured().as_millis(),
            (self.measured() * MARGIN).as_millis(),
        );
        match grade {
            Grade::Fast => note!(
                "INFO",
                "self-test passed: fencing (killing all processes) takes {took} ms"
            ),
            Grade::Slow => note!(
                "INFO",
                "this host is slow: the self-test took {took} ms, so it needs a fencing time of {needed} ms. The test is repeated"
            ),
            Grade::Failed if self.lacks_namespace => note!(
                "ERROR",
                "not fit to lead: cannot create a PID namespace on this machine"
            ),
            Grade::Failed => note!(
                "ERROR",
                "not fit to lead: the self-test could not start and kill its processes. The test is repeated"
            ),
        }
    }
}

impl Guardian {
    /// Starts a self-test if one is due. The agent's requests wake the loop often enough for this.
    pub(super) fn measure_again(&mut self) {
        let (fitness, now) = (&mut self.fitness, moment());
        let settled = fitness.is_fast() && fitness.priority.is_some();
        let clearance = fitness.clearance(now.boot);
        let urgent = self.sweep.is_some()
            || self
                .clock
                .remaining(now)
                .is_some_and(|left| left < clearance);
        if settled || urgent || fitness.running.is_some() || now.boot < fitness.due {
            return;
        }
        if fitness.skips(now.boot) {
            return;
        }
        fitness.running = SelfTest::start(fitness.priority);
        match &fitness.running {
            Some(test) => self.spared.push(test.pid.as_raw()),
            None => self.report_test(None),
        }
    }

    /// Takes the result of the self-test, if `ended` was its process.
    pub(super) fn finish_test(&mut self, ended: Pid) {
        if let Some(test) = self.fitness.running.take_if(|test| test.pid == ended) {
            self.spared.retain(|pid| *pid != ended.as_raw());
            self.report_test(test.took());
        }
    }

    fn report_test(&mut self, took: Option<Duration>) {
        self.fitness.record(took);
        let greeting = self.greeting();
        self.agents.tell(&Message::Hello(greeting));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outlier_on_a_slow_host_is_measured_again_soon() {
        let mut fitness = Fitness::default();
        let pauses = [400, 400, 400, 5000].map(|took| {
            fitness.record(Some(Duration::from_millis(took)));
            fitness.pause.as_secs()
        });
        assert_eq!(pauses, [2, 4, 8, 2]);
    }

    #[test]
    fn the_shortest_lease_delays_a_test_but_does_not_prevent_it() {
        let (fitness, lease) = (Fitness::default(), Duration::from_secs(1));
        assert!(fitness.clearance(fitness.due) > lease);
        assert!(fitness.clearance(fitness.due + PAUSE_MAX) < lease);
    }

    #[test]
    fn the_fencing_time_rises_at_once_and_falls_after_three_faster_tests() {
        let mut fitness = Fitness::default();
        let found = [Some(5), Some(700), None, Some(5), Some(5), Some(5)].map(|took| {
            fitness.record(took.map(Duration::from_millis));
            fitness.fencing().map(|time| time.as_millis())
        });
        assert_eq!(
            found,
            [Some(10), Some(1400), None, Some(1400), Some(1400), Some(10)]
        );
    }
}
