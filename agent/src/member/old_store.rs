//! Polls etcd's v2 store every few seconds, if the configuration has Patroni's section `etcd`. The
//! v2 store may still contain this cluster's keys, which must be moved to v3 first. `proto` decides
//! how the agent reacts.

use crate::log::Pauses;
use garden_client::etcd::old_store::{Found, OldStore as Store, OldStoreError};
use garden_config::{EtcdConfig, EtcdSection};
use proto::core::seen::OldStore;
use proto::dcs::{Key, Keyspace};
use std::time::Duration;
use tokio::sync::watch;

/// How long each etcd server may take to respond.
const LIMIT: Duration = Duration::from_secs(2);
/// The polling interval. The leader key in the v2 store expires only `ttl` after the last renewal,
/// so this is often enough.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// The pause between the first two log lines about the same failure; it doubles each time.
const COMPLAIN_AFTER: Duration = Duration::from_secs(10);

/// Polls etcd's v2 store and sends what it finds to the returned receiver, until the receiver is dropped.
///
/// # Errors
/// The TLS files that the section names cannot be used.
pub(super) fn watch(
    config: &EtcdConfig,
    keyspace: Keyspace,
) -> Result<watch::Receiver<OldStore>, OldStoreError> {
    if config.section != EtcdSection::V2 {
        return Ok(watch::channel(OldStore::Empty).1);
    }
    let store = Store::new(config, keyspace)?;
    let (seen, receiver) = watch::channel(OldStore::Unread);
    tokio::spawn(async move {
        let mut problems = Pauses::default();
        while !seen.is_closed() {
            match store.read(LIMIT).await {
                Ok(found) => {
                    seen.send_replace(meaning(found));
                }
                Err(error) => {
                    let text = format!(
                        "etcd's v2 store cannot be read: {}",
                        garden_guardian::note::chain(&error)
                    );
                    if problems.problem(&text, crate::clock::now(), COMPLAIN_AFTER) {
                        tracing::warn!("{text}");
                    }
                }
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    });
    Ok(receiver)
}

fn meaning(found: Found) -> OldStore {
    match found {
        Found::Keys(keys) if keys.contains_key(&Key::Initialize) => OldStore::Cluster {
            leader: keys.get(&Key::Leader).map(|name| name.as_str().into()),
        },
        Found::Keys(_) | Found::NotServed => OldStore::Empty,
    }
}
