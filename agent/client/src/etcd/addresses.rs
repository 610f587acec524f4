//! Whether the configured addresses lead to one etcd cluster.
//!
//! Servers that were started with a package's defaults have equal IDs and member lists without forming a cluster, and a
//! proxy has another address than its server. So the keys are compared: one cluster has the same keys at the same
//! revision, whichever address is asked. Nothing is written.

use super::endpoints::Endpoints;
use super::error::Fault;
use super::{EtcdClient, store};
use etcd_client::{Client, GetOptions};
use proto::core::seen::EtcdAddresses;
use proto::dcs::{Keyspace, Snapshot};
use proto::ids::Revision;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// An address that does not respond within this time is left out of the comparison.
const LIMIT: Duration = Duration::from_secs(4);

impl EtcdClient {
    /// Compares the configured addresses that respond. Call it after a successful read, which has fixed the ID of our
    /// etcd cluster.
    pub async fn compare_addresses(&self) -> EtcdAddresses {
        match self.compare_once().await {
            // A single stale read is no proof (etcd issue 20418).
            EtcdAddresses::Split { .. } => self.compare_once().await,
            other => other,
        }
    }

    async fn compare_once(&self) -> EtcdAddresses {
        let directory = &self.endpoints.directory;
        let urls = directory.configured();
        if urls.len() < 2 {
            return EtcdAddresses::One;
        }
        // Separate connections, so that a failure here does not move the other requests to another server.
        let reader = Reader {
            endpoints: Arc::new(Endpoints::new(directory.clone())),
            keyspace: self.keyspace.clone(),
        };
        let (mut found, mut foreign) = (Vec::new(), Vec::new());
        let reads = urls.into_iter().map(|url| {
            let reader = reader.clone();
            async move { (reader.read(&url, None).await, url) }
        });
        for (read, url) in JoinSet::from_iter(reads).join_all().await {
            match read {
                Ok(snapshot) => found.push((url, snapshot)),
                Err(Fault::Other { .. }) => foreign.push(url),
                Err(_) => {}
            }
        }
        found.sort_by_key(|(url, snapshot)| (snapshot.revision, url.clone()));
        let Some((reference, newest)) = found.pop() else {
            return EtcdAddresses::Uncompared;
        };
        for (url, _) in &found {
            if reader.differs(url, &newest).await {
                foreign.push(url.clone());
            }
        }
        foreign.sort();
        if !foreign.is_empty() {
            let addresses = format!("{reference} has other keys than {}", foreign.join(" and "));
            return EtcdAddresses::Split { addresses };
        }
        // Empty servers look alike. An agent writes its member key at once.
        match newest.entries.is_empty() && !found.is_empty() {
            true => EtcdAddresses::Uncompared,
            false => EtcdAddresses::One,
        }
    }
}

#[derive(Clone)]
struct Reader {
    endpoints: Arc<Endpoints>,
    keyspace: Keyspace,
}

impl Reader {
    /// A linearizable read of the cluster's keys, without their values.
    async fn read(&self, url: &Arc<str>, at: Option<Revision>) -> Result<Snapshot, Fault> {
        let ask = |mut client: Client| {
            let prefix = self.keyspace.prefix().to_owned();
            let options = GetOptions::new().with_prefix().with_keys_only();
            let options = options.with_revision(at.map_or(0, |revision| revision.0));
            async move { client.get(prefix, Some(options)).await }
        };
        let response = self.endpoints.attempt(url, LIMIT, &ask).await?;
        Ok(store::snapshot(&response, &self.keyspace))
    }

    /// Whether this address is known to lack `earlier`, which another address has returned before this call.
    async fn differs(&self, url: &Arc<str>, earlier: &Snapshot) -> bool {
        match self.read(url, None).await {
            Ok(now) if now.revision < earlier.revision => true,
            Ok(_) => {
                let then = self.read(url, Some(earlier.revision)).await;
                then.is_ok_and(|then| then.entries != earlier.entries)
            }
            Err(_) => false,
        }
    }
}
