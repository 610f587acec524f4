//! Predicts from the keys in etcd which member would take over if the leader failed now. This is for display;
//! [`super::election`] makes the real decision.

use super::election::{self, Obstacle, Race, Verdict};
use crate::config::{ClusterConfig, Tags};
use crate::core::seen::{LastLocked, PeerAnswer, PeerStatus};
use crate::dcs::{ClusterView, MemberRecord};
use crate::ids::MemberName;
use crate::time::MonoTime;
use std::collections::BTreeMap;

/// What each running standby would decide if the leader were gone. `unfit`: the obstacles that the members
/// have reported.
pub fn without_leader(
    view: &ClusterView,
    config: &ClusterConfig,
    unfit: &BTreeMap<MemberName, Vec<Obstacle>>,
) -> BTreeMap<MemberName, Verdict> {
    let leader = view.leader_name();
    let standbys: BTreeMap<&MemberName, &MemberRecord> = view
        .members
        .iter()
        .map(|(name, entry)| (name, &entry.record))
        .filter(|(name, record)| Some(*name) != leader && record.is_running())
        .collect();
    let answers: BTreeMap<MemberName, PeerAnswer> = standbys
        .iter()
        .map(|(name, record)| {
            (
                (*name).clone(),
                answer(record, unfit.get(*name).map_or(&[], Vec::as_slice)),
            )
        })
        .collect();
    let last = LastLocked {
        leader: leader.cloned(),
        timeline: leader.and_then(|name| view.member(name)?.timeline),
        ..LastLocked::default()
    };
    let mut after = view.clone();
    (after.leader, after.failover) = (None, None);
    if leader.is_some() {
        // While there are writes, the members' positions may simply be older than the leader's.
        after.status.confirmed = None;
    }
    let decides = |(name, record): (&&MemberName, &&MemberRecord)| {
        let verdict = election::stand(&Race {
            me: name,
            tags: &Tags(record.tags.clone()),
            backlog: 0,
            position: record.position().unwrap_or_default(),
            timeline: record.timeline,
            by_hand: false,
            view: &after,
            last: &last,
            answers: &answers,
            config,
        });
        ((*name).clone(), verdict)
    };
    standbys.iter().map(decides).collect()
}

/// Builds from a member key the status response that the member would give.
fn answer(record: &MemberRecord, obstacles: &[Obstacle]) -> PeerAnswer {
    let status = PeerStatus {
        is_primary: matches!(record.role.as_deref(), Some("primary" | "master")),
        position: record.position().unwrap_or_default(),
        timeline: record.timeline,
        tags: record.tags.clone(),
        watchdog_failed: obstacles.contains(&Obstacle::CannotFence),
        locked_out: obstacles.contains(&Obstacle::LockedOut),
        forked: obstacles.contains(&Obstacle::Forked),
        ..PeerStatus::default()
    };
    PeerAnswer {
        asked_at: MonoTime::default(),
        status: Some(status),
        ..PeerAnswer::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dcs::{Entry, Snapshot};
    use crate::ids::{LeaseId, Revision};
    use serde_json::{Value, json};

    /// What b and c would decide; a leads.
    fn decide(
        config: &Value,
        b: &Value,
        c: &Value,
        more: &[(&str, Value)],
    ) -> [Option<Verdict>; 2] {
        let mut snapshot = Snapshot::default();
        let mut put = |key: &str, value: String| {
            let entry = Entry {
                value,
                lease: LeaseId(1),
                created: Revision(1),
                modified: Revision(1),
            };
            snapshot.apply_put(key, entry);
        };
        let status = json!({"state": "running", "role": "replica", "timeline": 2, "receive_lsn": 5_000_000,
            "xlog_location": 5_000_000});
        for (key, change) in [
            ("members/a", &json!({"role": "primary"})),
            ("members/b", b),
            ("members/c", c),
        ] {
            let mut record = status.as_object().cloned().expect("an object");
            record.extend(change.as_object().cloned().expect("an object"));
            put(key, Value::Object(record).to_string());
        }
        put("leader", String::from("a"));
        put("status", json!({"optime": 5_000_000}).to_string());
        for (key, value) in more {
            put(key, value.to_string());
        }
        let config = ClusterConfig::parse(config.as_object().expect("an object"));
        let found = without_leader(&ClusterView::read(&snapshot), &config, &BTreeMap::new());
        assert!(!found.contains_key(&"a".into()));
        ["b", "c"].map(|name| found.get(&name.into()).cloned())
    }

    #[test]
    fn the_forecast_matches_the_election_after_the_loss_of_the_leader() {
        let (none, best) = (json!({}), Some(Verdict::Best));
        assert_eq!(
            decide(&none, &none, &none, &[]),
            [best.clone(), best.clone()]
        );
        let stopped = json!({"state": "stopped"});
        assert_eq!(decide(&none, &stopped, &none, &[]), [None, best.clone()]);
        let behind = json!({"receive_lsn": 1_000_000, "xlog_location": 1_000_000});
        let [b, _] = decide(&none, &behind, &stopped, &[]);
        assert!(matches!(b, Some(Verdict::Lagging { .. })), "{b:?}");
        let sync = json!({"leader": "a", "sync_standby": "c"});
        let found = decide(
            &json!({"synchronous_mode": true}),
            &none,
            &none,
            &[("sync", sync)],
        );
        assert_eq!(found, [Some(Verdict::NotSynchronous), best]);
        let voters = json!({"leader": "a", "sync_standby": "b,c", "quorum": 1});
        let quorum = json!({"synchronous_mode": "quorum"});
        let [b, _] = decide(&quorum, &none, &stopped, &[("sync", voters)]);
        assert!(matches!(b, Some(Verdict::NotEnoughVotes { .. })), "{b:?}");
    }
}
