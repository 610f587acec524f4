//! Notices that commits wait for standbys which still seem to stream, as after a silent failure of the network.

use proto::core::judge::standby_names::parse_names;
use proto::core::seen::{CommitWait, LocalPostgres, Sql};
use proto::time::MonoTime;
use proto::wal::Lsn;
use serde::{Deserialize, Serialize};

/// A shorter wait is not reported.
const SECONDS_MIN: u64 = 3;

/// The oldest sampled position of a primary that its synchronous standbys have not confirmed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unconfirmed(Option<(Lsn, MonoTime)>);

impl Unconfirmed {
    /// The state after another sample.
    pub fn after(self, postgres: &LocalPostgres) -> Self {
        let Sql::Sample(sample) = &postgres.sql else {
            return Self(None);
        };
        let names = parse_names(&sample.synchronous_standby_names)
            .filter(|names| !names.names.is_empty() && !sample.in_recovery);
        // Until the checkpointer has loaded an empty setting, commits wait for a standby that does not exist.
        let lingers = sample.commit_wait == CommitWait::Lingering && !sample.in_recovery;
        let needed = names.map_or(usize::from(lingers), |names| names.count as usize);
        let waits = |(position, _): &(Lsn, MonoTime)| {
            sample
                .wal_senders
                .iter()
                .filter(|sender| !sender.sync_state.is_async() && sender.flush_lsn >= *position)
                .count()
                < needed
        };
        Self(
            self.0
                .filter(waits)
                .or(Some((sample.flush_lsn, postgres.sql_at)).filter(waits)),
        )
    }

    /// For how long commits had waited at the last sample, if that is long.
    pub fn seconds(self, postgres: &LocalPostgres) -> Option<u64> {
        Some(postgres.sql_at.since(self.0?.1).as_secs()).filter(|seconds| *seconds >= SECONDS_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::core::seen::{SqlSample, WalSender};

    #[test]
    fn a_wait_for_the_checkpointer_is_reported() {
        let at = |second: u64| LocalPostgres {
            sql: Sql::Sample(Box::new(SqlSample {
                commit_wait: CommitWait::Lingering,
                ..SqlSample::default()
            })),
            sql_at: MonoTime(second * 1_000_000_000),
            ..LocalPostgres::default()
        };
        let state = Unconfirmed::default().after(&at(1)).after(&at(6));
        assert_eq!(state.seconds(&at(6)), Some(5));
    }

    #[test]
    fn a_standby_that_trails_is_no_wait_but_one_that_stands_still_is() {
        let mut state = Unconfirmed::default();
        for (second, written, flushed, waited) in [
            (0, 10, 5, None),
            (5, 20, 15, None),
            (9, 30, 15, Some(4)),
            (10, 40, 40, None),
        ] {
            let sender = WalSender {
                sync_state: "quorum".into(),
                flush_lsn: Lsn(flushed),
                ..WalSender::default()
            };
            let sample = SqlSample {
                synchronous_standby_names: "ANY 1 (b)".into(),
                flush_lsn: Lsn(written),
                wal_senders: vec![sender],
                ..SqlSample::default()
            };
            let postgres = LocalPostgres {
                sql: Sql::Sample(Box::new(sample)),
                sql_at: MonoTime(second * 1_000_000_000),
                ..LocalPostgres::default()
            };
            state = state.after(&postgres);
            assert_eq!(state.seconds(&postgres), waited);
        }
    }
}
