//! The progress of a clone or rewind: the field `progress` of `GET /garden`, and its text.

use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

/// The work that is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// The source is read before a clone removes the data. Nothing is copied.
    Check,
    /// The data directory is filled by `pg_basebackup` or a custom replica method.
    Clone,
    /// `pg_rewind` runs.
    Rewind,
}

/// A clone or rewind that is running or has failed. `Display` gives one line, such as
/// `clone: 120 MB of 480 MB (25%), about 3 min left`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// What is being done.
    pub kind: Kind,
    /// Bytes that this attempt has copied.
    pub done_bytes: u64,
    /// Bytes to copy, as the program estimates them. Unknown at first, and with a custom replica method.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total_bytes: Option<u64>,
    /// Estimated seconds until all bytes are copied. Unknown without a total, at first, and while nothing arrives.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seconds_left: Option<u64>,
    /// The error, if the clone or rewind has failed and is no longer running. A new attempt clears
    /// the error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

impl Progress {
    /// The part that is done, from 0 to 100 and rounded down. `None` without a total.
    pub fn percent(&self) -> Option<u8> {
        let part = (u128::from(self.done_bytes) * 100).checked_div(self.total_bytes?.into())?;
        u8::try_from(part.min(100)).ok()
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            Kind::Check => "check of the source",
            Kind::Clone => "clone",
            Kind::Rewind => "rewind",
        };
        let done = size(self.done_bytes);
        let amount = match self.total_bytes.zip(self.percent()) {
            Some((total, percent)) => format!("{done} of {} ({percent}%)", size(total)),
            None => done,
        };
        match (&self.failure, self.done_bytes, self.seconds_left) {
            (Some(why), 0, _) => write!(f, "{kind} failed: {why}"),
            (Some(why), ..) => write!(f, "{kind} failed after {amount}: {why}"),
            (None, 0, _) if self.kind == Kind::Check => write!(f, "{kind}: nothing read yet"),
            (None, 0, _) => write!(f, "{kind}: nothing copied yet"),
            (None, _, Some(left)) => write!(f, "{kind}: {amount}, about {} left", time(left)),
            (None, _, None) => write!(f, "{kind}: {amount}"),
        }
    }
}

/// Formats a size. As in `pg_size_pretty`, the unit changes at 10 MB and at 10 GB.
pub fn size(bytes: u64) -> String {
    match bytes {
        ..0xA0_0000 => format!("{} kB", bytes >> 10),
        0xA0_0000..0x2_8000_0000 => format!("{} MB", bytes >> 20),
        _ => format!("{} GB", bytes >> 30),
    }
}

/// A duration for a message, in seconds, minutes, or hours and minutes.
pub fn time(seconds: u64) -> String {
    let minutes = seconds.saturating_add(30) / 60;
    match (seconds, minutes) {
        (..90, _) => format!("{seconds} s"),
        (_, ..90) => format!("{minutes} min"),
        _ => format!("{} h {} min", minutes / 60, minutes % 60),
    }
}

/// Bytes done and in total, from a progress line of `pg_basebackup` or `pg_rewind`: ` 8230/22942 kB (35%), 0/1 tablespace`.
/// `None` for any other line. Translations change the unit's name and what follows the percentage, so neither is read.
pub fn parse_line(line: &str) -> Option<(u64, u64)> {
    let mut words = line.split_whitespace();
    let (done, total) = words.next()?.split_once('/')?;
    let (percent, _) = words.nth(1)?.strip_prefix('(')?.split_once("%)")?;
    percent.parse::<u8>().ok()?;
    let bytes = |kilobytes: &str| kilobytes.parse::<u64>().ok()?.checked_mul(1024);
    Some((bytes(done)?, bytes(total)?))
}

/// The rate is measured over this period, so that the estimate follows a network that becomes faster or slower.
const WINDOW: Duration = Duration::from_secs(60);

/// The remaining time is estimated only after the rate has been measured for this long.
const SHORTEST: Duration = Duration::from_millis(1500);

/// A copy that has not advanced for this long has no estimate.
const STALLED: Duration = Duration::from_secs(30);

/// Estimates the time left from the recent rate. All times count from any one fixed moment.
#[derive(Clone, Debug, Default)]
pub struct Estimate {
    /// The time and the new byte count of each increase, oldest first.
    samples: VecDeque<(Duration, u64)>,
}

impl Estimate {
    /// Records that `done` bytes were copied at the time `at`. A lower count than before begins a new measurement.
    pub fn note(&mut self, at: Duration, done: u64) {
        match self.samples.back() {
            Some((_, last)) if *last == done => return,
            Some((_, last)) if *last > done => self.samples.clear(),
            _ => {}
        }
        self.samples.push_back((at, done));
        let old = |(then, _): &(Duration, u64)| at.saturating_sub(*then) >= WINDOW;
        while self.samples.get(1).is_some_and(old) {
            self.samples.pop_front();
        }
    }

    /// Seconds until `total` bytes are copied, rounded up. `None` at first, during a stall, and when all bytes are
    /// copied: how long the program then needs to write them to disk is unknown.
    pub fn seconds_left(&self, now: Duration, total: u64) -> Option<u64> {
        let (&(from, first), &(to, done)) = self.samples.front().zip(self.samples.back())?;
        let span = to.saturating_sub(from);
        if span < SHORTEST || now.saturating_sub(to) >= STALLED || done >= total {
            return None;
        }
        let millis = u128::from(total - done).checked_mul(span.as_millis())?;
        let millis = millis.checked_div(done.saturating_sub(first).into())?;
        u64::try_from(millis.div_ceil(1000)).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_time_left_follows_the_recent_rate() {
        let steady = |until: u64| (0..=until).map(|at| (at, at * 10)).collect::<Vec<_>>();
        let slower = (1..=60).map(|at| (100 + at, 1000 + at));
        let slower = steady(100).into_iter().chain(slower).collect();
        for (case, samples, now, total, left) in [
            ("no sample", vec![], 5, 100, None),
            ("too early", steady(1), 1, 100, None),
            ("steady", steady(4), 4, 100, Some(6)),
            ("rounded up", steady(4), 4, 101, Some(7)),
            (
                "a long checkpoint first",
                vec![(300, 10), (302, 30)],
                302,
                100,
                Some(7),
            ),
            ("slower than before", slower, 160, 2060, Some(1000)),
            ("a short pause", steady(4), 20, 100, Some(6)),
            ("stalled", steady(4), 34, 100, None),
            (
                "stalled, but reporting",
                vec![(0, 0), (4, 40), (34, 40)],
                34,
                100,
                None,
            ),
            ("all copied", steady(10), 10, 100, None),
            ("more than estimated", steady(11), 11, 100, None),
            (
                "a second attempt",
                vec![(0, 0), (4, 80), (9, 0), (11, 2)],
                11,
                100,
                Some(98),
            ),
            ("beyond any number", vec![(0, 0), (9, 1)], 9, u64::MAX, None),
        ] {
            let mut estimate = Estimate::default();
            for (at, done) in samples {
                estimate.note(Duration::from_secs(at), done);
            }
            assert_eq!(
                estimate.seconds_left(Duration::from_secs(now), total),
                left,
                "{case}"
            );
        }
    }

    /// The lines are those of PostgreSQL 15 and its translations.
    #[test]
    fn progress_lines_are_read_in_any_language_and_errors_are_not() {
        for line in [
            " 8230/22942 kB (35%), 0/1 tablespace\n",
            " 8230/22942 kB (35%), 0/1 tablespace (b/base/1/1249      )\r",
            " 8230/22942 Ko (35%), 0/1 tablespace",
            " 8230/22942 КБ (35%), табличное пространство 0/1",
            " 8230/22942 kB (35%) copied",
        ] {
            assert_eq!(parse_line(line), Some((8230 << 10, 22942 << 10)), "{line}");
        }
        for line in [
            "",
            "0/3000028 on timeline 1",
            "pg_rewind: need to copy 35 MB (total source directory size is 54 MB)",
            "pg_basebackup: error: could not write 1/2 kB (50%)",
            "1/18446744073709551615 kB (0%)",
        ] {
            assert_eq!(parse_line(line), None, "{line}");
        }
    }

    #[test]
    fn the_text_has_what_is_known() {
        const MB: u64 = 1 << 20;
        for (done, total, left, failure, text) in [
            (0, None, None, None, "clone: nothing copied yet"),
            (5 * MB, None, None, None, "clone: 5120 kB"),
            (MB, Some(0), None, None, "clone: 1024 kB"),
            (
                120 * MB,
                Some(480 * MB),
                Some(170),
                None,
                "clone: 120 MB of 480 MB (25%), about 3 min left",
            ),
            (
                20480 * MB,
                Some(40960 * MB),
                Some(7260),
                None,
                "clone: 20 GB of 40 GB (50%), about 2 h 1 min left",
            ),
            (0, None, None, Some("refused"), "clone failed: refused"),
            (
                10 * MB,
                Some(40 * MB),
                None,
                Some("disk full"),
                "clone failed after 10 MB of 40 MB (25%): disk full",
            ),
        ] {
            let document = json!({"progress": {
                "kind": "clone", "done_bytes": done, "total_bytes": total, "seconds_left": left, "failure": failure,
            }});
            assert_eq!(
                crate::rest::MemberReport::parse(&document)
                    .progress
                    .expect("understood")
                    .to_string(),
                text
            );
        }
        assert_eq!(
            crate::rest::MemberReport::parse(
                &json!({"progress": {"kind": "new", "done_bytes": 1}})
            )
            .progress,
            None
        );
    }
}
