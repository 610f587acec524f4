//! What a release has stored in etcd and in a standby's data directory. Each file in `stored_by/` has that of one release.

use anyhow::{Result, ensure};
use chaos_tests::Cluster;
use proto::core::seen::Remembered;
use proto::dcs::{ClusterView, Entry, Snapshot};
use proto::ids::{LeaseId, Revision};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const KEYS: [&str; 11] = [
    "config",
    "failsafe",
    "history",
    "initialize",
    "leader",
    "members/node1",
    "members/node2",
    "record",
    "status",
    "sync",
    "timeline",
];

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clusters/upgrade/stored_by")
}

pub async fn record(cluster: &Cluster, commit: &str) -> Result<()> {
    let mut keys = BTreeMap::new();
    for key in KEYS {
        keys.extend(cluster.key(key).await?.map(|value| (key, value)));
    }
    let file = std::fs::read(cluster.member(0)?.data_dir().join("garden.cluster"))?;
    let stored = json!({ "keys": keys, "garden.cluster": serde_json::from_slice::<Value>(&file)? });
    std::fs::create_dir_all(folder())?;
    let path = folder().join(format!("{commit}.json"));
    Ok(std::fs::write(path, format!("{stored:#}\n"))?)
}

fn read_keys(keys: BTreeMap<String, String>) -> ClusterView {
    let entry = |value| Entry {
        value,
        lease: LeaseId(0),
        created: Revision(1),
        modified: Revision(1),
    };
    let entries = keys.into_iter().map(|(key, value)| (key, entry(value)));
    ClusterView::read(&Snapshot {
        entries: entries.collect(),
        ..Snapshot::default()
    })
}

#[test]
fn what_a_release_has_stored_is_read_whole() -> Result<()> {
    let files: Vec<_> = std::fs::read_dir(folder())?.collect::<Result<_, _>>()?;
    ensure!(!files.is_empty(), "no release was recorded");
    for file in files {
        let stored: Value = serde_json::from_slice(&std::fs::read(file.path())?)?;
        let view = read_keys(serde_json::from_value(stored["keys"].clone())?);
        ensure!(view.garbled.is_empty(), "{:?}", view.garbled);
        let owner = view.record.as_ref().map(|entry| &entry.record.owner);
        ensure!(
            owner.is_some() && owner == view.leader_name() && view.members.len() == 2,
            "{view:?}"
        );
        let written = &stored["garden.cluster"];
        let read = json!(serde_json::from_value::<Remembered>(written.clone())?);
        for (field, value) in written.as_object().into_iter().flatten() {
            ensure!(
                read[field] == *value,
                "{field}: {value} became {}",
                read[field]
            );
        }
    }
    Ok(())
}
