//! The etcd transactions that give a stopped cluster other data. `/record` keeps its owner and epoch, so the usual rules decide when the
//! next leader may start.

use super::Procedure;
use crate::config::{ClusterConfig, STRICT_KEY};
use crate::core::judge::failsafe;
use crate::dcs::{ClusterView, Compare, Key, Op, RecordState, Snapshot, SyncRecord, Txn};
use crate::ids::{MemberName, SystemId};
use crate::wal::Timeline;
use serde_json::Value;
use std::collections::BTreeMap;

/// The etcd keys that an upgrade invalidates: they describe the old WAL, and the upgraded cluster starts on timeline 1.
const OUTDATED: [Key; 6] = [
    Key::History,
    Key::Timeline,
    Key::Status,
    Key::LegacyOptime,
    Key::Sync,
    Key::Failover,
];

/// The keys on which a transaction is based.
#[derive(Clone, Copy)]
pub struct Keys<'a> {
    /// Their values and revisions.
    pub snapshot: &'a Snapshot,
    /// The same, parsed.
    pub view: &'a ClusterView,
    /// The dynamic configuration.
    pub config: &'a ClusterConfig,
}

impl Keys<'_> {
    /// The condition that `key` is still as it was read.
    pub fn unchanged(self, key: Key) -> Compare {
        match self.snapshot.entries.get(&key.to_string()) {
            Some(entry) => Compare::Unchanged(key, entry.modified),
            None => Compare::Absent(key),
        }
    }
}

/// The writes that give a stopped cluster this identifier, and delete what describes its previous data.
pub fn new_identity(view: &ClusterView, system: SystemId) -> Vec<Op> {
    let mut writes = vec![Op::put(Key::Initialize, system.to_string())];
    writes.extend(OUTDATED.map(Op::Delete));
    writes.extend(
        view.members
            .keys()
            .cloned()
            .map(Key::Member)
            .map(Op::Delete),
    );
    writes
}

/// Why the new data must not replace the old, now that all members are parked.
pub fn objection(
    view: &ClusterView,
    procedure: &Procedure,
    timeline: Timeline,
) -> Option<&'static str> {
    let record = view.record.as_ref().map(|entry| &entry.record);
    if record.map(|record| record.epoch) != procedure.stopped {
        return Some("another member has taken over while the cluster was being stopped");
    }
    if procedure.goal.is_upgrade() {
        let is_last = record.is_some_and(|record| {
            record.state == RecordState::Released && record.owner == procedure.origin
        });
        return (!is_last).then_some(
            "the upgraded member was not the last leader, or has not shut down cleanly",
        );
    }
    (view.highest_timeline() >= Some(timeline)).then_some("the cluster has used the timeline of the restored copy: the leader has changed since, or the archive lacks a history file")
}

/// The commit of an upgrade or a restore.
///
/// # Errors
/// There is an [`objection`].
pub fn forward(
    keys: Keys<'_>,
    procedure: &Procedure,
    (system, timeline): (SystemId, Timeline),
) -> Result<Txn, &'static str> {
    if let Some(why) = objection(keys.view, procedure, timeline) {
        return Err(why);
    }
    Ok(adopt(
        keys,
        system,
        (&procedure.origin, &procedure.members),
        procedure.strict_meanwhile.map(Value::Bool),
    ))
}

/// Gives the cluster this identifier, and forgets the previous WAL. `leader` is the only member with all commits, and
/// `urls` has its REST URL.
pub fn adopt(
    keys: Keys<'_>,
    system: SystemId,
    (leader, urls): (&MemberName, &BTreeMap<MemberName, String>),
    strict: Option<Value>,
) -> Txn {
    let mut txn = set_strict(keys, strict);
    txn.when
        .extend([keys.unchanged(Key::Record), Compare::Absent(Key::Leader)]);
    txn.then.extend(new_identity(keys.view, system));
    // The end of the last leader's WAL belongs to the replaced data, and `leader` would wait for that member. The record
    // of `leader` itself must stay older than `/initialize`, which lets upgraded data start without recovery.
    let record = keys.view.record.as_ref().map(|entry| &entry.record);
    if let Some(record) =
        record.filter(|last| last.owner != *leader && last.final_position.is_some())
    {
        let mut record = record.clone();
        (record.seq, record.final_position) = (record.seq.saturating_add(1), None);
        txn.then.push(Op::put(Key::Record, record.to_value()));
    }
    if keys.config.is_synchronous() {
        txn.then.retain(|op| *op != Op::Delete(Key::Sync));
        txn.then
            .push(Op::put(Key::Sync, SyncRecord::value(leader, &[], 0)));
    }
    // With `failsafe_mode: true`, a parked member leaves the list, and an unlisted one may not lead. That must stay so
    // while the last leader may be continuing without etcd (guarantee S20).
    if let (Some(mut list), Some(url)) = (keys.view.failsafe.clone(), urls.get(leader))
        && !failsafe::may_continue_without(keys.view, keys.config, leader)
        && list.members.insert(leader.clone(), url.clone()).is_none()
    {
        txn.then.push(Op::put(Key::Failsafe, list.to_value()));
    }
    txn
}

/// Sets `synchronous_mode_strict` in the dynamic configuration. Null removes the key, and `None` changes nothing.
pub fn set_strict(keys: Keys<'_>, strict: Option<Value>) -> Txn {
    let (Some(strict), Some(mut document)) = (strict, keys.view.config.document().cloned()) else {
        return Txn::when(Vec::new(), Vec::new());
    };
    match strict {
        Value::Null => document.shift_remove(STRICT_KEY),
        value => document.insert(STRICT_KEY.into(), value),
    };
    Txn::when(
        vec![keys.unchanged(Key::Config)],
        vec![Op::put(Key::Config, Value::Object(document).to_string())],
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dcs::Entry;
    use crate::ids::Revision;
    use crate::wal::Lsn;
    use serde_json::json;

    #[test]
    fn another_leader_does_not_wait_for_the_wal_of_the_replaced_data() {
        let mut record = json!({"v": 1, "epoch": 3, "owner": "a", "session": "s", "seq": 1, "state": "released",
            "l_ms": 1000, "w_ms": 2000, "members": ["a", "b"], "final": [1, Lsn(1 << 30)]});
        let mut snapshot = Snapshot::default();
        let entry = Entry {
            value: record.to_string(),
            created: Revision(1),
            modified: Revision(5),
            lease: Default::default(),
        };
        snapshot.apply_put("record", entry);
        let keys = Keys {
            snapshot: &snapshot,
            view: &ClusterView::read(&snapshot),
            config: &ClusterConfig::default(),
        };
        let written = |leader: &str| {
            let txn = adopt(keys, SystemId(7), (&leader.into(), &BTreeMap::new()), None);
            txn.then.into_iter().find_map(|op| match op {
                Op::Put {
                    key: Key::Record,
                    value,
                    ..
                } => serde_json::from_str::<Value>(&value).ok(),
                _ => None,
            })
        };
        assert_eq!(written("a"), None);
        record["seq"] = 2.into();
        record.as_object_mut().expect("a map").remove("final");
        assert_eq!(written("b"), Some(record));
    }
}
