//! What changes for a cluster that still has members of Patroni, when they are replaced by ours. All differences are in
//! `docs/compatibility.md`; here are those that the configuration of this cluster makes matter.

use super::Patient;
use super::checks::Notes;
use proto::config::ClusterConfig;
use proto::dcs::MemberRecord;
use serde_json::{Map, Value};

/// Our defaults, where PostgreSQL has a minute, or five seconds for the last.
const SHORTER: [(&str, &str); 3] = [
    ("wal_sender_timeout", "5 s"),
    ("wal_receiver_timeout", "5 s"),
    ("wal_retrieve_retry_interval", "250 ms"),
];

/// Only for clusters with a member of Patroni.
pub fn check(patient: &Patient<'_>, notes: &mut Notes) {
    let cluster = patient.cluster;
    let ours = |(_, record): (_, &MemberRecord)| record.capabilities.is_some_and(|c| c.record);
    if cluster.members().all(ours) {
        return;
    }
    for text in differences(&cluster.config, cluster.view.config.document()) {
        notes.warn("moving from Patroni", text);
    }
}

/// The differences that matter with this dynamic configuration.
fn differences(config: &ClusterConfig, document: Option<&Map<String, Value>>) -> Vec<String> {
    let mut found = Vec::new();
    let parameters = document.and_then(|document| document.get("postgresql")?.get("parameters"));
    let unset = SHORTER
        .iter()
        .filter(|(name, _)| parameters.is_none_or(|parameters| parameters.get(name).is_none()));
    let unset: Vec<String> = unset
        .map(|(name, value)| format!("{name} {value}"))
        .collect();
    if !unset.is_empty() {
        found.push(format!(
            "parameters that are not set get other defaults: {}",
            unset.join(", ")
        ));
    }
    // Whoever has chosen the length of the lease knows it.
    let garden = document.and_then(|document| document.get("garden"));
    let chosen = garden.and_then(|garden| garden.get("profile").or(garden.get("lease_ms")));
    if config.native.record_lease && chosen.is_none() {
        found.push(format!(
            "without Patroni members a leader whose machine stands still for {} s is replaced, although ttl is {} s. \
             Choose with `gardenctl edit-config --set garden.profile=ttl` to wait as Patroni does, or with `=fast`",
            config.native.lease_ms / 1000,
            config.timing.ttl().as_secs()
        ));
    }
    if config.is_synchronous() {
        found.push(String::from(
            "without Patroni members a failover takes about 2 s, because it does not wait for ttl. That also \
             replaces a leader whose machine stands still for so long, unless you set garden.quorum_failover=false",
        ));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn found(document: Value) -> Vec<String> {
        let mut document = document.as_object().cloned().expect("an object");
        document.insert("garden".into(), json!({ "profile": "ttl" }));
        differences(&ClusterConfig::parse(&document), Some(&document))
    }

    #[test]
    fn timeouts_are_told_unless_set_and_a_logical_slot_is_no_difference() {
        let set = json!({ "wal_sender_timeout": "60s", "wal_receiver_timeout": "60s",
            "wal_retrieve_retry_interval": "5s" });
        let none: [String; 0] = [];
        assert_eq!(found(json!({ "postgresql": { "parameters": set } })), none);
        let found = found(json!({ "slots": {
            "archive": { "type": "physical" },
            "changes": { "type": "logical", "database": "app", "plugin": "pgoutput" },
        } }));
        let [timeouts] = found.as_slice() else {
            panic!("{found:?}");
        };
        assert!(timeouts.contains("wal_sender_timeout 5 s"), "{timeouts}");
    }
}
