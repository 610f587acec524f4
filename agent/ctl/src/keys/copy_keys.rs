//! `copy-keys`: copies the keys of a paused cluster between the v2 and v3 stores of etcd, while its agents are
//! replaced.

use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::args::{CopyKeys, StoreVersion};
use crate::error::{CtlError, CtlResult, says};
use crate::say;
use garden_client::etcd::old_store::{Found, OldStore, OldStoreError};
use proto::dcs::txn::Compare;
use proto::dcs::{Key, Op, Txn};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long each etcd server has to respond.
const LIMIT: Duration = Duration::from_secs(5);

/// The keys that are copied: system identifier, configuration, timeline history and synchronous
/// standbys. The leader key and the member keys are not copied, because the agents write them.
const COPIED: [Key; 4] = [Key::Initialize, Key::Config, Key::History, Key::Sync];

type Keys = BTreeMap<Key, String>;

impl From<OldStoreError> for CtlError {
    fn from(error: OldStoreError) -> Self {
        Self::Says {
            text: format!("etcd's v2 store: {}", crate::error::chain(&error)),
            advice: String::from("check that etcd runs, and section etcd3 of the configuration"),
        }
    }
}

/// Copies the keys, unless the cluster already has a leader in the target store.
pub async fn copy_keys(session: &Session, args: CopyKeys) -> CtlResult<()> {
    let cluster = session
        .cluster_or(args.cluster_name.as_deref(), args.group)
        .await?;
    let old = session.old_store(&cluster)?;
    let there = match old.read(LIMIT).await? {
        Found::Keys(keys) => keys,
        Found::NotServed => {
            return says(
                "this etcd serves no v2 store",
                "start etcd 3.4 or 3.5 with --enable-v2; later releases have no v2 store",
            );
        }
    };
    let here = copied_from(&cluster);
    let (from, to) = match args.to {
        StoreVersion::V3 => (&there, &here),
        StoreVersion::V2 => (&here, &there),
    };
    let leads = match args.to {
        StoreVersion::V3 => cluster.leader().map(ToString::to_string),
        StoreVersion::V2 => there.get(&Key::Leader).cloned(),
    };
    if let Some(leader) = leads {
        say!(
            "{leader} leads {} in the other store already: nothing was copied",
            cluster.scope
        );
        return Ok(());
    }
    let copy = plan(&cluster.scope, from, to)?;
    match args.to {
        StoreVersion::V3 => commit(&cluster, &copy).await?,
        StoreVersion::V2 => write(&old, &copy).await?,
    }
    let names: Vec<String> = copy.keys().map(ToString::to_string).collect();
    say!("Copied {} of {}", names.join(", "), cluster.scope);
    Ok(())
}

fn copied_from(cluster: &Cluster) -> Keys {
    let value = |key: Key| {
        let entry = cluster.snapshot.entries.get(&key.to_string())?;
        Some((key, entry.value.clone()))
    };
    COPIED.into_iter().filter_map(value).collect()
}

/// The keys to write. Fails if the source has no such cluster or the cluster is not paused, or if
/// the target has a different cluster.
fn plan(scope: &str, from: &Keys, to: &Keys) -> CtlResult<Keys> {
    let system = from
        .get(&Key::Initialize)
        .filter(|system| !system.is_empty());
    let Some(system) = system else {
        return says(
            format!("the store to copy from has no cluster {scope}"),
            "check the name of the cluster, and the namespace of the configuration",
        );
    };
    if let Some(other) = to.get(&Key::Initialize).filter(|other| *other != system) {
        return says(
            format!(
                "the other store has another cluster {scope}: its data has the system identifier {other}, not {system}"
            ),
            "find out which of them is the right one, and remove the other one first",
        );
    }
    let config = from.get(&Key::Config).map(String::as_str).unwrap_or("{}");
    let document: Map<String, Value> = serde_json::from_str(config).unwrap_or_default();
    super::edit::within_limits(garden_config::limits::excess(&document))?;
    if !proto::config::ClusterConfig::parse(&document).pause {
        return says(
            format!("{scope} is not paused, so there could be two leaders after the copy"),
            "pause it first, with the control tool of its agents",
        );
    }
    Ok(COPIED
        .into_iter()
        .filter_map(|key| Some((key.clone(), from.get(&key)?.clone())))
        .collect())
}

/// Writes the keys to the v3 store in one transaction, which fails if any of them or the leader key
/// has changed since it was read.
async fn commit(cluster: &Cluster, copy: &Keys) -> CtlResult<()> {
    let unchanged = |key: &Key| match cluster.snapshot.entries.get(&key.to_string()) {
        Some(entry) => Compare::Unchanged(key.clone(), entry.modified),
        None => Compare::Absent(key.clone()),
    };
    let when = copy.keys().chain([&Key::Leader]).map(unchanged).collect();
    let then = copy
        .iter()
        .map(|(key, value)| Op::put(key.clone(), value))
        .collect();
    match cluster.commit(&Txn::when(when, then)).await? {
        true => Ok(()),
        false => says(
            "the keys were changed concurrently: nothing was copied",
            "check the cluster with `gardenctl list`, then repeat the command",
        ),
    }
}

/// Writes the keys to the v2 store, which has no transactions. `/config` goes first, because it pauses the cluster.
async fn write(old: &OldStore, copy: &Keys) -> CtlResult<()> {
    let first = copy.get_key_value(&Key::Config);
    let others = copy.iter().filter(|(key, _)| **key != Key::Config);
    for (key, value) in first.into_iter().chain(others) {
        old.write(key, value, LIMIT).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn keys(system: &str, pause: bool) -> Keys {
        [
            (Key::Initialize, system.to_owned()),
            (Key::Config, json!({"ttl": 30, "pause": pause}).to_string()),
            (Key::Leader, String::from("a")),
            (Key::Status, String::from("{}")),
        ]
        .into()
    }

    #[test]
    fn only_persistent_keys_are_copied_and_only_while_paused() {
        let none = Keys::new();
        let copied = plan("demo", &keys("7", true), &none).expect("paused");
        assert_eq!(
            copied.keys().collect::<Vec<_>>(),
            [&Key::Initialize, &Key::Config]
        );
        assert_eq!(
            plan("demo", &keys("7", true), &keys("7", false)).expect("the same cluster"),
            copied
        );

        let refused = |from: &Keys, to: &Keys| {
            let refusal = plan("demo", from, to).expect_err("refused");
            refusal.to_string()
        };
        assert!(refused(&keys("7", false), &none).contains("not paused"));
        assert!(refused(&keys("7", true), &keys("8", true)).contains("another cluster"));
        assert!(refused(&none, &none).contains("no cluster demo"));
        assert!(refused(&keys("", true), &none).contains("no cluster demo"));
    }
}
