//! Finds settings that are stored, but are not in force.

use super::Patient;
use super::notes::Notes;
use garden_config::accepted::{accepted, oversized};
use garden_config::limits;
use garden_report::diagnosis::Check;
use serde_json::Map;
use std::collections::BTreeMap;

const CHECK: Check = Check::Dynamic;

/// Adds a finding for each such setting. Returns the problems of the stored document that it has reported.
pub fn check(patient: &Patient<'_>, notes: &mut Notes) -> Vec<String> {
    // Only a warning with Patroni members, so that it does not stop a migration halfway.
    let level = patient.exposure();
    let mut invalid: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, report) in patient.reports().members {
        for parameter in report.invalid_values.iter().flatten() {
            invalid.entry(parameter).or_default().push(name.as_str());
        }
        if let Some(keys) = &report.not_applied {
            let text = format!(
                "{name} does not apply /config, which comes from a backup of etcd and differs in {}. Unless a leader writes \
                 the newer settings back, run `gardenctl edit-config --replace` with patroni.dynamic.json from the data \
                 directory of {name}",
                keys.join(", ")
            );
            notes.fail(CHECK, text);
        }
    }
    for (parameter, members) in invalid {
        let text = format!(
            "the value of the parameter {parameter} is invalid on {}, so the last accepted value, if any, stays in force: \
             correct it with `gardenctl edit-config`, or in postgresql.parameters of patroni.yml",
            members.join(", ")
        );
        notes.add(CHECK, level, text);
    }
    let Some(document) = patient.cluster.complete_config() else {
        return Vec::new();
    };
    if let Some(excess) = limits::excess(document).filter(|_| oversized(document).is_empty()) {
        let text = format!("{excess}, so it cannot grow. `gardenctl edit-config` can reduce it");
        notes.warn(CHECK, text);
    }
    let (_, problems) = accepted(document, &Map::new());
    for problem in &problems {
        let text = format!(
            "{problem}. The last accepted value, if any, stays in force; `gardenctl edit-config` corrects it"
        );
        notes.add(CHECK, level, text);
    }
    problems
}
