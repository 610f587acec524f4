//! A member's WAL position and replication lag.

use crate::config::ClusterConfig;
use crate::core::seen::{LocalPostgres, Sql, SqlSample};
use crate::dcs::ClusterView;
use crate::time::MonoTime;
use crate::wal::Lsn;

/// A replay backlog of this many bytes delays a promotion noticeably.
pub const NOTICEABLE_BACKLOG: u64 = 4 << 20;

/// The smallest lag so far in bytes, and when it was first seen.
pub fn least(before: Option<(u64, MonoTime)>, bytes: u64, now: MonoTime) -> (u64, MonoTime) {
    before
        .filter(|(least, _)| *least <= bytes)
        .unwrap_or((bytes, now))
}

/// The WAL position that is compared in an election: what a primary has flushed, or the larger of
/// what a standby has received and replayed. Replay can be ahead of the receiver when WAL comes
/// from an archive.
pub fn position(sample: &SqlSample) -> Lsn {
    if sample.in_recovery {
        sample.receive_lsn.max(sample.replay_lsn)
    } else {
        sample.flush_lsn
    }
}

/// [`position`] of the local server; `None` while it does not answer or has no position yet.
pub fn local_position(postgres: &LocalPostgres) -> Option<Lsn> {
    match &postgres.sql {
        Sql::Sample(sample) => position(sample).some(),
        Sql::None | Sql::Refused | Sql::Rejecting | Sql::Silent => None,
    }
}

/// The position that the last leader published.
pub fn published(view: &ClusterView) -> Lsn {
    view.status.optime.unwrap_or(Lsn::NONE)
}

/// Bytes between the position that the last leader published and `position`; zero when it published
/// none. The published position is a sample, so the true lag can be larger by what the leader wrote
/// after it.
pub fn behind_cluster(view: &ClusterView, position: Lsn) -> u64 {
    published(view).bytes_ahead_of(position)
}

/// The lag in bytes, when it is above `maximum_lag_on_failover`. WAL that the synchronous standbys had not received
/// does not count, because it holds no synchronous commit.
pub fn excessive(view: &ClusterView, config: &ClusterConfig, position: Lsn) -> Option<u64> {
    (position < required(view, config)).then(|| behind_cluster(view, position))
}

/// The lowest position with which a member is promoted automatically.
fn required(view: &ClusterView, config: &ClusterConfig) -> Lsn {
    let limit = Lsn(published(view)
        .0
        .saturating_sub(config.maximum_lag_on_failover));
    let replicated = view
        .status
        .replicated
        .filter(|_| config.is_synchronous() && view.sync.is_active());
    replicated.map_or(limit, |replicated| replicated.min(limit))
}

/// The value of [`replicated`](crate::dcs::StatusRecord::replicated) that a running primary publishes. The worst case:
/// a session that has lowered its own `synchronous_commit` loses more than `maximum_lag_on_failover`.
pub fn replicated(view: &ClusterView, config: &ClusterConfig, sample: &SqlSample) -> Option<Lsn> {
    if !config.is_synchronous() || sample.commits_locally() {
        return None;
    }
    let senders = sample
        .wal_senders
        .iter()
        .filter(|sender| !sender.sync_state.is_async() && sender.flush_lsn != Lsn::NONE);
    let is_absent = |name: &String| {
        !senders
            .clone()
            .any(|sender| sender.application_name.eq_ignore_ascii_case(name))
    };
    let earlier = replicated_before(view, config, sample.flush_lsn)
        .filter(|_| view.sync.standbys.iter().any(is_absent));
    let lowest = senders
        .clone()
        .map(|sender| sender.flush_lsn)
        .chain(earlier)
        .min();
    // Without a quorum each listed standby has the confirmed position, unless its disk went back in time.
    let confirmed = super::confirmed::published(view, config).filter(|_| view.sync.quorum == 0);
    let lowest = lowest.map(|lsn| confirmed.map_or(lsn, |point| point.lsn.max(lsn)));
    lowest.filter(|lsn| sample.flush_lsn.bytes_ahead_of(*lsn) > config.maximum_lag_on_failover)
}

/// As [`replicated`], for a primary at `end` whose synchronous standbys are not connected.
pub fn replicated_before(view: &ClusterView, config: &ClusterConfig, end: Lsn) -> Option<Lsn> {
    // Zero would mean that nothing is published.
    let before = required(view, config).max(Lsn(1));
    (!view.sync.standbys.is_empty() && end.bytes_ahead_of(before) > config.maximum_lag_on_failover)
        .then_some(before)
}

/// The bytes of WAL that a standby has received, and must replay before a promotion ends.
pub fn backlog(sample: &SqlSample) -> u64 {
    sample.receive_lsn.bytes_ahead_of(sample.replay_lsn)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_position_is_the_flush_lsn_or_the_larger_of_received_and_replayed() {
        let mut sample = SqlSample {
            flush_lsn: Lsn(7),
            receive_lsn: Lsn(20),
            replay_lsn: Lsn(30),
            ..SqlSample::default()
        };
        assert_eq!(position(&sample), Lsn(7));
        sample.in_recovery = true;
        assert_eq!(position(&sample), Lsn(30));
        sample.replay_lsn = Lsn(10);
        assert_eq!(position(&sample), Lsn(20));
    }

    #[test]
    fn a_lag_equal_to_the_limit_is_allowed() {
        let mut view = ClusterView::default();
        let config = ClusterConfig::default();
        assert_eq!(
            excessive(&view, &config, Lsn(5)),
            None,
            "nothing was published"
        );
        view.status.optime = Some(Lsn(5 + config.maximum_lag_on_failover));
        assert_eq!(excessive(&view, &config, Lsn(5)), None);
        assert_eq!(
            excessive(&view, &config, Lsn(4)),
            Some(config.maximum_lag_on_failover + 1)
        );
    }

    #[test]
    fn a_server_that_does_not_answer_has_no_position() {
        let mut postgres = LocalPostgres {
            sql: Sql::Silent,
            ..LocalPostgres::default()
        };
        assert_eq!(local_position(&postgres), None);
        postgres.sql = Sql::Sample(Box::default());
        assert_eq!(local_position(&postgres), None, "0/0 is no position");
    }
}
