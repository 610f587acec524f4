//! How to get rid of a replication slot. The agents create their own slots again after a drop in SQL.

use proto::config::ClusterConfig;
use proto::dcs::ClusterView;

/// What makes this slot release its WAL and its old rows for good, as a clause.
pub fn release(scope: &str, view: &ClusterView, config: &ClusterConfig, slot: &str) -> String {
    let member = view.members.keys().find(|name| name.slot_name() == slot);
    let is_declared = config.slots.iter().any(|(name, _)| name == slot);
    let is_retained = view.status.retain_slots.iter().any(|name| name == slot);
    match member {
        Some(name) if config.use_slots => {
            format!("it belongs to the member {name}, so see `gardenctl explain {name}`")
        }
        _ if config.use_slots && is_declared => format!(
            "start its consumer, or remove it with `gardenctl edit-config {scope} --set slots.{slot}=null`"
        ),
        _ if config.use_slots && is_retained => {
            String::from("start the member of that name, or remove it with `gardenctl forget`")
        }
        _ if view.status.slots.contains_key(slot) => {
            format!(
                "start its consumer, or run SELECT pg_drop_replication_slot('{slot}') on the leader"
            )
        }
        _ => format!("start its consumer, or run SELECT pg_drop_replication_slot('{slot}') there"),
    }
}
