//! Estimates when WAL that cannot be archived fills the disk.

use proto::time::MonoTime;
use std::collections::VecDeque;
use std::time::Duration;

/// The rate is measured over this period, so that one burst does not decide it.
const WINDOW: Duration = Duration::from_secs(3600);

/// Samples are kept this far apart, which limits their number.
const SPACING: Duration = Duration::from_secs(30);

/// There is no estimate before the WAL has been watched for this long.
const SHORTEST: Duration = Duration::from_secs(10);

/// How much WAL has waited recently, since the last time that none did.
#[derive(Clone, Debug, Default)]
pub struct Growth(VecDeque<(MonoTime, u64)>);

impl Growth {
    /// Records that `waiting` bytes wait now. Returns the seconds until `free` more bytes wait; `None` unless it grows.
    pub fn note(&mut self, now: MonoTime, waiting: u64, free: u64) -> Option<u64> {
        // A backlog that has shrunk and grows again is measured from its lowest point.
        while let Some((at, bytes)) = self.0.front()
            && (waiting == 0 || waiting < *bytes || now.since(*at) > WINDOW)
        {
            self.0.pop_front();
        }
        if self
            .0
            .back()
            .is_none_or(|(at, _)| now.since(*at) >= SPACING)
        {
            self.0.push_back((now, waiting));
        }
        let (since, before) = self.0.front()?;
        let span = Some(now.since(*since)).filter(|span| *span >= SHORTEST)?;
        let millis =
            (u128::from(free) * span.as_millis()).checked_div((waiting - before).into())?;
        u64::try_from(millis / 1000).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_follows_the_growth_of_the_last_hour() {
        let mut growth = Growth::default();
        let mut at = |seconds, waiting| {
            growth.note(MonoTime(0) + Duration::from_secs(seconds), waiting, 1000)
        };
        assert_eq!(at(0, 0), None);
        assert_eq!(at(5, 50), None, "too early");
        assert_eq!(at(10, 100), Some(100));
        assert_eq!(at(100, 100), Some(1000));
        assert_eq!(at(3650, 100), None, "nothing was written for an hour");
        assert_eq!(at(3700, 40), None, "the archiver catches up");
        assert_eq!(at(3720, 60), Some(1000));
    }
}
