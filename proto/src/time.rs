//! Two kinds of time that are never mixed: the boot clock for deadlines, and wall-clock time for
//! display and schedules. This crate reads no clock; callers pass in the time.

use serde::{Deserialize, Serialize};
use std::ops::{Add, Sub};
use std::time::Duration;

/// Nanoseconds on one machine's boot clock (`CLOCK_BOOTTIME`). A value is never sent to another
/// machine or compared with another machine's value. The clock advances during suspend, and is not
/// affected by wall-clock jumps.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct MonoTime(pub u64);

impl MonoTime {
    /// Time passed since `earlier`; zero when `earlier` lies ahead.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// Time left until `later`; zero when it has passed.
    pub fn until(self, later: Self) -> Duration {
        later.since(self)
    }
}

impl Add<Duration> for MonoTime {
    type Output = Self;
    fn add(self, rhs: Duration) -> Self {
        Self(
            self.0
                .saturating_add(u64::try_from(rhs.as_nanos()).unwrap_or(u64::MAX)),
        )
    }
}

impl Sub<Duration> for MonoTime {
    type Output = Self;
    fn sub(self, rhs: Duration) -> Self {
        Self(
            self.0
                .saturating_sub(u64::try_from(rhs.as_nanos()).unwrap_or(u64::MAX)),
        )
    }
}

/// Milliseconds since 1970 in UTC. For schedules, histories and display; never for a deadline.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct WallTime(pub i64);

impl WallTime {
    /// Parses ISO 8601 with an offset or `Z`; `T` or a blank between date and time. Text without a
    /// zone is ambiguous, and gives `None`.
    pub fn parse(text: &str) -> Option<Self> {
        let stamp: jiff::Timestamp = text.trim().parse().ok()?;
        // Round down to milliseconds, also before 1970, which equals dropping digits from the text.
        let millis = stamp.as_nanosecond().div_euclid(1_000_000);
        i64::try_from(millis).ok().map(Self)
    }

    /// ISO 8601 in UTC with microseconds and a numeric offset, as Patroni's readers parse it.
    pub fn to_iso(self) -> String {
        match jiff::Timestamp::from_millisecond(self.0) {
            Ok(stamp) => {
                let text = stamp.to_string();
                format!("{}+00:00", text.trim_end_matches('Z'))
            }
            Err(_) => String::from("1970-01-01T00:00:00+00:00"),
        }
    }

    /// Signed milliseconds from `self` to `later`.
    pub fn millis_until(self, later: Self) -> i64 {
        later.0.saturating_sub(self.0)
    }
}

/// A duration for a message: `64 ms`, `1.5 s` or `30 s`, rounded down.
pub fn human(duration: Duration) -> String {
    match (duration.as_secs(), duration.subsec_millis()) {
        (0, millis) => format!("{millis} ms"),
        (seconds, 0..100) => format!("{seconds} s"),
        (seconds, millis) => format!("{seconds}.{} s", millis / 100),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_printed_with_a_unit() {
        for (micros, text) in [
            (64_483, "64 ms"),
            (1_570_000, "1.5 s"),
            (30_020_000, "30 s"),
        ] {
            assert_eq!(human(Duration::from_micros(micros)), text);
        }
    }

    #[test]
    fn wall_time_needs_a_zone() {
        assert_eq!(
            WallTime::parse("1970-01-01T00:00:01+00:00"),
            Some(WallTime(1000))
        );
        assert_eq!(
            WallTime::parse("1970-01-01 01:00:01+01:00"),
            Some(WallTime(1000))
        );
        assert_eq!(
            WallTime::parse("1970-01-01T00:00:01Z"),
            Some(WallTime(1000))
        );
        assert_eq!(WallTime::parse("2030-01-01T00:00:00"), None);
        assert_eq!(WallTime::parse("soon"), None);
    }

    #[test]
    fn mono_time_saturates() {
        let t = MonoTime(5);
        assert_eq!(t - Duration::from_secs(1), MonoTime(0));
        assert_eq!(MonoTime(3).since(t), Duration::ZERO);
        assert_eq!(t + Duration::from_nanos(2), MonoTime(7));
    }
}
