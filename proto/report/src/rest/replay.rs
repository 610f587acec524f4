//! Estimates how long a standby needs to replay the WAL that it has received.

use proto::core::judge::lag;
use proto::core::seen::{LocalPostgres, Sql};
use proto::time::MonoTime;
use proto::wal::Lsn;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Bytes per second until a rate was measured: about that of random updates on a cloud disk.
const ASSUMED_RATE: u64 = 32 << 20;

/// The time over which a rate is measured.
const WINDOW: Duration = Duration::from_secs(3);

/// The speed of replay. It can be measured only while there is a backlog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replay {
    window: Option<(MonoTime, Lsn)>,
    /// Bytes per second.
    rate: Option<u64>,
    backlog: u64,
}

impl Replay {
    /// The estimate after another sample.
    pub fn after(self, postgres: &LocalPostgres) -> Self {
        match &postgres.sql {
            Sql::Sample(sample) if sample.in_recovery => {
                self.at(postgres.sql_at, sample.replay_lsn, lag::backlog(sample))
            }
            _ => Self::default(),
        }
    }

    fn at(mut self, now: MonoTime, replayed: Lsn, backlog: u64) -> Self {
        if backlog < lag::NOTICEABLE_BACKLOG {
            return Self::default();
        }
        let (since, from) = *self.window.get_or_insert((now, replayed));
        if now.since(since) >= WINDOW {
            let rate =
                u128::from(replayed.bytes_ahead_of(from)) * 1000 / now.since(since).as_millis();
            // A promotion terminates a query that blocks replay, so a standstill predicts nothing.
            self.rate = u64::try_from(rate).ok().filter(|rate| *rate > 0);
            self.window = Some((now, replayed));
        }
        Self { backlog, ..self }
    }

    /// The seconds by which replay would delay a promotion; `None` for less than one.
    pub fn seconds(&self) -> Option<u64> {
        self.backlog
            .checked_div(self.rate.unwrap_or(ASSUMED_RATE))
            .filter(|seconds| *seconds > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_uses_the_measured_rate_unless_replay_is_blocked() {
        let (start, megabyte) = (MonoTime(0), 1 << 20);
        let first = Replay::default().at(start, Lsn(0), 320 * megabyte);
        let later = |replayed, backlog| {
            first
                .at(start + WINDOW, Lsn(replayed * megabyte), backlog * megabyte)
                .seconds()
        };
        assert_eq!(first.seconds(), Some(10));
        assert_eq!(later(30, 290), Some(29));
        assert_eq!(later(0, 640), Some(20));
        assert_eq!(later(319, 1), None);
    }
}
