//! A client of etcd for the keys of one cluster. It selects a server, logs in, and distinguishes a request that
//! failed from one whose outcome is unknown.

mod addresses;
pub mod connect;
pub mod directory;
pub mod endpoints;
pub mod error;
pub mod failures;
pub mod login;
mod majority;
pub mod membership;
pub mod old_store;
pub mod srv;
pub mod store;
pub mod survey;

pub use error::EtcdError;
pub use survey::{EtcdMember, EtcdStatus, NoStatus, REVISIONS_MAX};

use directory::Directory;
use endpoints::Endpoints;
use garden_config::EtcdConfig;
use proto::dcs::txn::TxnOutcome;
use proto::dcs::{Key, Keyspace, Snapshot, Txn};
use proto::ids::LeaseId;
use proto::lease::ATTEMPT_LIMIT;
use std::sync::Arc;
use std::time::Duration;

/// Timeout of [`EtcdClient::delete_all`].
const DELETE_LIMIT: Duration = Duration::from_secs(10);

/// Reads and writes the keys of one cluster. Clones share their connections.
#[derive(Clone)]
pub struct EtcdClient {
    endpoints: Arc<Endpoints>,
    keyspace: Keyspace,
}

impl EtcdClient {
    /// Creates a client, which connects at its first request.
    ///
    /// # Errors
    /// Settings that cannot work, such as a missing endpoint or a file that cannot be read.
    pub fn open(config: &EtcdConfig, keyspace: Keyspace) -> Result<Self, EtcdError> {
        let directory = Arc::new(Directory::new(config, keyspace.path(&Key::Leader))?);
        let endpoints = Arc::new(Endpoints::new(directory));
        Ok(Self {
            endpoints,
            keyspace,
        })
    }

    /// The connections, for requests that this type does not offer.
    pub fn endpoints(&self) -> &Arc<Endpoints> {
        &self.endpoints
    }

    /// Sends a transaction once and waits up to `limit` for the outcome. After [`TxnOutcome::Unknown`], the
    /// transaction may have been committed.
    pub async fn commit(&self, txn: &Txn, limit: Duration) -> TxnOutcome {
        self.commit_in(txn, LeaseId(0), limit).await
    }

    /// Like [`Self::commit`], with the etcd lease to which the transaction may attach keys (0: none).
    pub async fn commit_in(&self, txn: &Txn, session: LeaseId, limit: Duration) -> TxnOutcome {
        store::commit(&self.endpoints, &self.keyspace, txn, session, limit).await
    }

    /// Reads all keys of the cluster with a linearizable read, from any endpoint that answers within `limit`.
    ///
    /// # Errors
    /// No endpoint answered, or etcd refused our credentials.
    pub async fn read(&self, limit: Duration) -> Result<Snapshot, EtcdError> {
        self.read_with(limit, ATTEMPT_LIMIT.min(limit)).await
    }

    /// Like [`Self::read`], but `each` is the timeout after which the next endpoint is tried.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn read_with(&self, limit: Duration, each: Duration) -> Result<Snapshot, EtcdError> {
        let Self {
            endpoints,
            keyspace,
        } = self;
        let ask = |client| store::range(client, keyspace.clone());
        match endpoints.repeat(limit, each, ask).await {
            Ok((response, _)) => Ok(store::snapshot(&response, keyspace)),
            Err(fault) => Err(endpoints.error(limit, fault)),
        }
    }

    /// Whether the first endpoint lets this client read the keys; `None` if it does not respond within `limit`. There
    /// is one attempt, because the timeout of a repetition would hide a refusal.
    pub async fn may_read(&self, limit: Duration) -> Option<bool> {
        let url = self.endpoints.urls().into_iter().next()?;
        let ask = |client| store::range(client, self.keyspace.clone());
        let attempt = self.endpoints.attempt(&url, 2 * limit, &ask);
        let ended = tokio::time::timeout(limit, attempt).await;
        ended.ok().map(|response| response.is_ok())
    }

    /// Removes every key of the cluster (`patronictl remove`).
    ///
    /// # Errors
    /// No endpoint confirmed the deletion in time. The keys may still have been deleted.
    pub async fn delete_all(&self) -> Result<(), EtcdError> {
        let Self {
            endpoints,
            keyspace,
        } = self;
        let done = store::delete_all(endpoints, keyspace, DELETE_LIMIT).await;
        done.map_err(|fault| endpoints.error(DELETE_LIMIT, fault))
    }

    /// Uses the user name and password of this configuration from now on.
    pub fn use_login(&self, config: &EtcdConfig) {
        let login = &self.endpoints.directory.login;
        login.change(directory::user(config));
    }

    /// The timeout to use for a request: `limit`, or longer while all etcd servers are slow.
    pub fn patient(&self, limit: Duration) -> Duration {
        self.endpoints.patient(limit)
    }

    /// The endpoint in use.
    pub fn endpoint(&self) -> String {
        self.endpoints.current().to_string()
    }
}
