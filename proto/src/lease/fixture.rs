//! Values for the tests of this folder.

use super::watch::Watch;
use crate::core::decision::LeaseGoal;
use crate::dcs::{Entry, Key, LeaseRecord, RECORD_VERSION, RecordState, Snapshot};
use crate::ids::{Epoch, LeaseId, Revision};
use crate::time::MonoTime;
use std::time::Duration;

pub fn second(seconds: u64) -> MonoTime {
    MonoTime(0) + Duration::from_secs(seconds)
}

/// A lease record of 8 s in epoch 3. Member `a` is the leader, and `b` the other member.
pub fn record() -> LeaseRecord {
    LeaseRecord {
        v: RECORD_VERSION,
        epoch: Epoch(3),
        owner: "a".into(),
        session: String::from("s"),
        seq: 5,
        state: RecordState::Held,
        l_ms: 8_000,
        w_ms: 8_600,
        members: vec!["a".into(), "b".into()],
        challenge_ms: None,
        vouch_ms: None,
        api_url: None,
        challenger: None,
        final_position: None,
        aborts: 0,
    }
}

/// A leader lease that is extended every 2 s without a write to etcd.
pub fn goal(length_s: u64, members: &[&str]) -> LeaseGoal {
    let length = Duration::from_secs(length_s);
    LeaseGoal::Record {
        ttl: Duration::from_secs(30),
        epoch: Epoch(3),
        length,
        wait: length + Duration::from_millis(600),
        every: Duration::from_secs(2),
        members: members.iter().map(|name| (*name).into()).collect(),
        quiet: true,
        challenged: Revision(0),
        heartbeat: Duration::from_millis(500),
        vouched: Duration::ZERO,
    }
}

pub fn entry(record: &LeaseRecord, modified: i64) -> Entry {
    Entry {
        value: record.to_value(),
        lease: LeaseId(0),
        created: Revision(1),
        modified: Revision(modified),
    }
}

/// A snapshot of etcd cluster 7 whose only key is this lease record.
pub fn snapshot(record: &LeaseRecord, modified: i64) -> Snapshot {
    Snapshot {
        cluster_id: 7,
        revision: Revision(modified),
        entries: [(Key::Record.to_string(), entry(record, modified))].into(),
    }
}

/// A watch that has read [`record`] at revision 10 and time zero.
pub fn watch() -> Watch {
    let mut watch = Watch::default();
    watch.listed(snapshot(&record(), 10), true, second(0), 0);
    watch
}
