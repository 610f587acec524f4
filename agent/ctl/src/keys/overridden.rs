//! After `edit-config`: the changed settings that have no effect on a member, because the member's
//! local configuration file overrides them.

use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::output::console::note;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The change is stored already, so a member that does not respond must not delay the command for long.
const ASK_LIMIT: Duration = Duration::from_secs(2);

/// Prints a note for each changed setting that a member's file overrides. Patroni and older agents do not report
/// overrides.
pub(crate) async fn report(
    session: &Session,
    cluster: &Cluster,
    before: &Map<String, Value>,
    after: &Map<String, Value>,
) {
    let changed = changed_settings(before, after);
    if changed.is_empty() {
        return;
    }
    let contacts = cluster.contacts();
    let reports = session.reports(&cluster.scope, &contacts, ASK_LIMIT);
    let mut members: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (name, report) in reports.await {
        let local = report.local_settings.iter().flatten();
        for key in local.filter_map(|key| changed.get(key)) {
            members.entry(key).or_default().push(name.to_string());
        }
    }
    for (key, names) in members {
        note(&format!(
            "the change of {key} has no effect on {}, because a member's own file takes precedence. Remove the \
             setting from the file there, and run `gardenctl reload {}`",
            names.join(", "),
            cluster.scope
        ));
    }
}

/// The keys below `postgresql` that were added, removed or changed, spelled as the members report them.
fn changed_settings(before: &Map<String, Value>, after: &Map<String, Value>) -> BTreeSet<String> {
    let (before, after) = (settings(before), settings(after));
    let keys = before.keys().chain(after.keys());
    keys.filter(|key| before.get(*key) != after.get(*key))
        .cloned()
        .collect()
}

fn settings(document: &Map<String, Value>) -> BTreeMap<String, &Value> {
    let section = document.get("postgresql").and_then(Value::as_object);
    let mut found = BTreeMap::new();
    for (key, value) in section.into_iter().flatten() {
        if key != "parameters" {
            found.insert(format!("postgresql.{key}"), value);
            continue;
        }
        for (name, value) in value.as_object().into_iter().flatten() {
            found.insert(
                format!("postgresql.parameters.{}", name.to_lowercase()),
                value,
            );
        }
    }
    found
}
