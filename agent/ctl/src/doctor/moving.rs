//! Warns of behaviour that changes when the remaining Patroni members are replaced by garden-agent.
//! `docs/compatibility.md` lists all differences; this check reports those that affect this cluster's configuration.

use super::Patient;
use super::notes::Notes;
use garden_report::diagnosis::Check;
use proto::config::ClusterConfig;
use proto::dcs::MemberRecord;
use serde_json::{Map, Value};

/// Reports the differences if the cluster has a Patroni member.
pub fn check(patient: &Patient<'_>, notes: &mut Notes) {
    let cluster = patient.cluster;
    let ours = |(_, record): (_, &MemberRecord)| record.capabilities.is_some_and(|c| c.record);
    if cluster.members().all(ours) {
        return;
    }
    for text in differences(&cluster.config, cluster.view.config.document()) {
        notes.warn(Check::Moving, text);
    }
}

/// The differences that matter with this dynamic configuration.
fn differences(config: &ClusterConfig, document: Option<&Map<String, Value>>) -> Vec<String> {
    let mut found = Vec::new();
    // An operator who has configured the lease explicitly needs no warning.
    let garden = document.and_then(|document| document.get("garden"));
    let chosen = garden.is_some_and(|garden| garden.get("patience").is_some());
    if config.native.record_lease && !chosen {
        found.push(format!(
            "without Patroni members a leader that is silent for longer than {} may be replaced, although ttl is {} s. \
             Choose with `gardenctl edit-config --set garden.patience=4s`, or with a longer time",
            config.native.patience,
            config.timing.ttl().as_secs()
        ));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_default_patience_is_reported_until_it_is_configured() {
        for (document, count) in [(json!({}), 1), (json!({"garden": {"patience": "4s"}}), 0)] {
            let document = document.as_object().expect("an object");
            let found = differences(&ClusterConfig::parse(document), Some(document));
            assert_eq!(found.len(), count, "{found:?}");
        }
    }
}
