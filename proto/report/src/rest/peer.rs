//! [`PeerStatus`] as a response to `GET /patroni`. What Patroni does not report travels in headers, or in fields that
//! appear only with a fault, because programs compare the document with Patroni's.

use proto::core::seen::PeerStatus;
use proto::ids::Epoch;
use proto::wal::{Lsn, Timeline};
use serde_json::{Map, Value};
use std::time::Duration;

/// How old the positions were when the request came, in milliseconds. A candidate subtracts it from the time of its
/// request, to detect a position from before the leader lock was free (S3).
const POSITION_AGE: &str = "garden-position-age-ms";
/// It shows a primary that finds etcd empty whether another member has led since (S23).
const EPOCH: &str = "garden-epoch";
const ETCD_OUTDATED: &str = "garden-etcd-outdated";
const ETCD_REACHED: &str = "garden-etcd-reached";
const ATTACHED: &str = "garden-attached";
const BY_HAND: &str = "garden-promoted-by-hand";
/// In milliseconds. It shows that the lease is valid without a renewal in etcd.
const LEASE_LEFT: &str = "garden-lease-ms";

/// The headers of the response. The age is rounded up, and the lease down.
pub fn headers(status: &PeerStatus) -> impl Iterator<Item = (&'static str, u64)> {
    let number = |millis: u128| u64::try_from(millis).unwrap_or(u64::MAX);
    let all = [
        (
            POSITION_AGE,
            Some(number(status.age.as_nanos().div_ceil(1_000_000))),
        ),
        (EPOCH, Some(status.epoch.0)),
        (ETCD_OUTDATED, status.etcd_outdated.then_some(1)),
        (ETCD_REACHED, status.reaches_etcd.then_some(1)),
        (ATTACHED, status.attached.then_some(1)),
        (BY_HAND, status.by_hand.then_some(1)),
        (
            LEASE_LEFT,
            status.lease_left.map(|left| number(left.as_millis())),
        ),
    ];
    all.into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
}

/// Parses a status document and its numeric headers. If `xlog` is missing, the agent has responded but its PostgreSQL
/// has not.
pub fn parse(doc: &Map<String, Value>, header: impl Fn(&str) -> Option<u64>) -> PeerStatus {
    let flag = |key: &str| doc.get(key) == Some(&Value::Bool(true));
    let text = |key: &str| doc.get(key).and_then(Value::as_str);
    let of_agent = PeerStatus {
        tags: doc
            .get("tags")
            .and_then(Value::as_object)
            .cloned()
            .unwrap_or_default(),
        watchdog_failed: flag("watchdog_failed"),
        forked: flag("forked"),
        age: header(POSITION_AGE)
            .map(Duration::from_millis)
            .unwrap_or_default(),
        epoch: header(EPOCH).map(Epoch).unwrap_or_default(),
        etcd_outdated: header(ETCD_OUTDATED).is_some(),
        reaches_etcd: header(ETCD_REACHED).is_some(),
        attached: header(ATTACHED).is_some(),
        by_hand: header(BY_HAND).is_some(),
        lease_left: header(LEASE_LEFT).map(Duration::from_millis),
        ..PeerStatus::default()
    };
    let Some(xlog) = doc
        .get("xlog")
        .or_else(|| doc.get("wal"))
        .and_then(Value::as_object)
    else {
        return PeerStatus {
            agent_only: true,
            starting: text("state") == Some("starting"),
            ..of_agent
        };
    };
    let position = |key: &str| xlog.get(key).and_then(Value::as_u64).unwrap_or(0);
    let standby = position("received_location").max(position("replayed_location"));
    let timeline = doc
        .get("timeline")
        .and_then(Value::as_u64)
        .and_then(|n| u32::try_from(n).ok());
    PeerStatus {
        is_primary: position("location") != 0 || matches!(text("role"), Some("primary" | "master")),
        position: Lsn(position("location").max(standby)),
        backlog: standby - position("replayed_location"),
        lower_bound: xlog.get("lower_bound") == Some(&Value::Bool(true)),
        locked_out: flag("locked_out"),
        timeline: timeline.filter(|n| *n != 0).map(Timeline),
        streaming: text("replication_state") == Some("streaming"),
        ..of_agent
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{NOW, leader, replica};
    use super::super::{Published, status_document};
    use super::*;
    use proto::core::decision::Standing;
    use proto::core::judge::status;
    use proto::core::seen::{Sql, SqlSample};
    use proto::core::{Memory, Observation, decide};
    use proto::dcs::PgState;
    use std::collections::BTreeMap;

    fn sample(seen: &mut Observation) -> &mut SqlSample {
        match &mut seen.postgres.sql {
            Sql::Sample(sample) => sample,
            other => panic!("{other:?}"),
        }
    }

    const CHANGES: [fn(&mut Observation, &mut Standing); 12] = [
        |_, _| {},
        |seen, _| seen.watchdog_failed = true,
        |seen, _| seen.guardian.fit = false,
        |seen, _| seen.dcs.confirmed = true,
        |seen, _| seen.postgres.sql = Sql::Silent,
        |seen, _| sample(seen).locked_out = true,
        |seen, _| sample(seen).lower_bound = true,
        |seen, _| (sample(seen).receiver, sample(seen).receive_lsn) = (None, Lsn::NONE),
        |seen, standing| (seen.postgres.sql, standing.state) = (Sql::Rejecting, PgState::Starting),
        |_, standing| standing.state = PgState::Stopping,
        |_, standing| (standing.forked, standing.epoch) = (true, Epoch(7)),
        |_, standing| (standing.by_hand, standing.etcd_outdated) = (true, true),
    ];

    #[test]
    fn a_peer_reads_the_status_that_the_member_has_derived() {
        for member in [leader(), replica()] {
            for (number, change) in CHANGES.iter().enumerate() {
                let mut seen = Observation::default();
                let mut standing = decide(&seen, &Memory::default(), &member.settings)
                    .0
                    .standing;
                (seen.postgres, seen.guardian.fit) = ((*member.postgres).clone(), true);
                (standing.state, standing.role) = (PgState::Running, member.role);
                standing.lease_until = Some(NOW + Duration::from_secs(5));
                seen.postgres.sql_at = NOW - Duration::from_millis(30);
                change(&mut seen, &mut standing);
                let published = Published::after(&seen, member.settings.clone(), &standing);
                let sent: BTreeMap<_, _> = headers(&published.peer_status(NOW, NOW)).collect();
                let read = parse(&status_document(&published), |name| sent.get(name).copied());
                let derived = standing.status(&seen, &member.settings);
                let expected = status::timed(
                    derived,
                    seen.postgres.sql_at,
                    standing.lease_until,
                    NOW,
                    NOW,
                );
                assert_eq!(read, expected, "change {number} of a {:?}", member.role);
            }
        }
    }
}
