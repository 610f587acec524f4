//! Polls etcd's v2 store every few seconds, if the configuration has Patroni's section `etcd`. The
//! v2 store may still contain this cluster's keys, which must be moved to v3 first. `proto` decides
//! how the agent reacts.

use crate::log::Pauses;
use garden_client::etcd::old_store::{Found, OldStore as Store, OldStoreError};
use garden_config::{EtcdConfig, EtcdSection};
use proto::core::judge::old_store::has_moved;
use proto::core::seen::OldStore;
use proto::dcs::{ClusterView, Key, Keyspace};
use std::time::Duration;
use tokio::sync::watch;

/// How long each etcd server may take to respond.
const LIMIT: Duration = Duration::from_secs(2);
/// The polling interval. The leader key in the v2 store expires only `ttl` after the last renewal,
/// so this is often enough.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// The pause between the first two log lines about the same failure; it doubles each time.
const COMPLAIN_AFTER: Duration = Duration::from_secs(10);

/// The connection to the task that polls.
pub(super) struct Poller {
    found: watch::Receiver<OldStore>,
    /// Whether the cluster lives in v3; `None` until that store has been read.
    has_moved: watch::Sender<Option<bool>>,
}

impl Poller {
    /// The last result. `view` tells the task which kind of read it needs.
    pub(super) fn latest(&self, view: Option<&ClusterView>) -> OldStore {
        let now = view.map(has_moved);
        self.has_moved
            .send_if_modified(|known| std::mem::replace(known, now) != now);
        self.found.borrow().clone()
    }
}

/// Polls etcd's v2 store until the result is dropped.
///
/// # Errors
/// The TLS files that the section names cannot be used.
pub(super) fn watch(config: &EtcdConfig, keyspace: Keyspace) -> Result<Poller, OldStoreError> {
    let (has_moved, mut moved) = watch::channel(None);
    if config.section != EtcdSection::V2 {
        let found = watch::channel(OldStore::Empty).1;
        return Ok(Poller { found, has_moved });
    }
    let store = Store::new(config, keyspace)?;
    let (seen, found) = watch::channel(OldStore::Unread);
    tokio::spawn(async move {
        let mut problems = Pauses::default();
        for turn in (0..).take_while(|_| !seen.is_closed()) {
            let has_moved = *moved.borrow_and_update();
            let needs_quorum = has_moved == Some(false) || has_leader(&seen.borrow());
            match read(&store, needs_quorum, turn).await {
                // An outdated copy must not permit a bootstrap.
                Ok(OldStore::Empty) if has_moved.is_none() => {}
                Ok(found) => drop(seen.send_replace(found)),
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
            // A timeout is the usual case.
            let _ = tokio::time::timeout(LOOK_EVERY, moved.changed()).await;
        }
    });
    Ok(Poller { found, has_moved })
}

/// Avoids quorum reads unless a Patroni leads, whose own writes are in the raft log anyway. The worst case: a Patroni
/// that has been started by mistake is noticed one poll later for each etcd server that is cut off or down.
async fn read(store: &Store, needs_quorum: bool, turn: usize) -> Result<OldStore, OldStoreError> {
    if !needs_quorum {
        let found = meaning(store.peek(turn, LIMIT).await?);
        if !has_leader(&found) {
            return Ok(found);
        }
    }
    store.read(LIMIT).await.map(meaning)
}

fn has_leader(found: &OldStore) -> bool {
    matches!(found, OldStore::Cluster { leader: Some(_) })
}

fn meaning(found: Found) -> OldStore {
    match found {
        Found::Keys(keys) if keys.contains_key(&Key::Initialize) => OldStore::Cluster {
            leader: keys.get(&Key::Leader).map(|name| name.as_str().into()),
        },
        Found::Keys(_) | Found::NotServed => OldStore::Empty,
    }
}
