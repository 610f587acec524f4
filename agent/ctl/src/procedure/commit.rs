//! The etcd transactions that give a stopped cluster other data. `/record` stays, so the usual rules decide when the
//! next leader may start.

use super::run::unchanged;
use crate::access::cluster::Cluster;
use crate::error::{CtlResult, says};
use crate::keys::adopt_upgrade;
use garden_client::procedure::Procedure;
use proto::core::judge::failsafe;
use proto::dcs::{ClusterView, Compare, Key, Op, RecordState, SyncRecord, Txn};
use proto::ids::{MemberName, SystemId};
use proto::wal::Timeline;
use serde_json::Value;
use std::collections::BTreeMap;

/// Why the new data must not replace the old, now that all members are parked.
fn objection(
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
pub fn forward(
    cluster: &Cluster,
    procedure: &Procedure,
    (system, timeline): (SystemId, Timeline),
) -> CtlResult<Txn> {
    if let Some(why) = objection(&cluster.view, procedure, timeline) {
        return says(why, "check the cluster with `gardenctl timeline`");
    }
    Ok(adopt(
        cluster,
        system,
        (&procedure.origin, &procedure.members),
        procedure.strict_meanwhile,
    ))
}

/// Gives the cluster this identifier, and forgets the previous WAL. `leader` is the only member with all commits, and
/// `urls` has its REST URL.
pub fn adopt(
    cluster: &Cluster,
    system: SystemId,
    (leader, urls): (&MemberName, &BTreeMap<MemberName, String>),
    strict: Option<bool>,
) -> Txn {
    let mut txn = set_strict(cluster, strict);
    txn.when.extend([
        unchanged(cluster, Key::Record),
        Compare::Absent(Key::Leader),
    ]);
    txn.then
        .extend(adopt_upgrade::new_identity(&cluster.view, system));
    if cluster.config.is_synchronous() {
        txn.then.retain(|op| *op != Op::Delete(Key::Sync));
        txn.then
            .push(Op::put(Key::Sync, SyncRecord::value(leader, &[], 0)));
    }
    // With `failsafe_mode: true`, a parked member leaves the list, and an unlisted one may not lead. That must stay so
    // while the last leader may be continuing without etcd (guarantee S20).
    if let (Some(mut list), Some(url)) = (cluster.view.failsafe.clone(), urls.get(leader))
        && !failsafe::may_continue_without(&cluster.view, &cluster.config, leader)
        && list.members.insert(leader.clone(), url.clone()).is_none()
    {
        txn.then.push(Op::put(Key::Failsafe, list.to_value()));
    }
    txn
}

/// Sets `synchronous_mode_strict` in the dynamic configuration; `None` changes nothing.
pub fn set_strict(cluster: &Cluster, strict: Option<bool>) -> Txn {
    let (Some(strict), Some(mut document)) = (strict, cluster.view.config.document().cloned())
    else {
        return Txn::when(Vec::new(), Vec::new());
    };
    document.insert("synchronous_mode_strict".into(), strict.into());
    Txn::when(
        vec![unchanged(cluster, Key::Config)],
        vec![Op::put(Key::Config, Value::Object(document).to_string())],
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use garden_report::rest::records::snapshot;
    use serde_json::json;

    fn objects(goal: Value, (epoch, owner, state): (u64, &str, &str), timeline: u32) -> bool {
        let procedure = json!({"id": 1, "run": 1, "goal": goal, "stage": "stop", "back": false, "members": {},
            "origin": "a", "leader": "a", "eligible": [], "reserves": [], "stopped": 3, "system": SystemId(7), "poolers": null});
        let record = json!({"v": 1, "epoch": epoch, "owner": owner, "session": "s", "seq": 1, "state": state,
            "l_ms": 1000, "w_ms": 2000, "members": ["a"]});
        let keys = json!({"record": record.to_string(), "history": r#"[[1, 100, "no recovery target specified"]]"#});
        let view = ClusterView::read(&snapshot(keys.as_object().expect("an object")));
        objection(
            &view,
            &serde_json::from_value(procedure).expect("valid"),
            Timeline(timeline),
        )
        .is_some()
    }

    #[test]
    fn only_the_data_of_the_last_leader_is_upgraded() {
        assert!(!objects(json!({"upgrade": 18}), (3, "a", "released"), 1));
        for record in [(4, "a", "released"), (3, "b", "released"), (3, "a", "held")] {
            assert!(objects(json!({"upgrade": 18}), record, 1), "{record:?}");
        }
    }

    #[test]
    fn a_restored_copy_needs_an_unused_timeline() {
        assert!(!objects(json!({"restore": 0}), (3, "b", "released"), 3));
        assert!(objects(json!({"restore": 0}), (3, "b", "released"), 2));
    }
}
