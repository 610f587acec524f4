//! What the server needs from etcd, as a trait, so that its tests need no etcd.

use crate::lease::Etcd;
use garden_client::etcd::EtcdClient;
use garden_client::http::Stream;
use garden_report::events::Log;
use proto::dcs::txn::TxnOutcome;
use proto::dcs::{Snapshot, Txn};
use proto::ids::MemberName;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// A boxed future, so that [`Store`] can be a trait object.
pub type StoreFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Reads and writes the cluster's keys in etcd.
pub trait Store: Send + Sync {
    /// Commits an etcd transaction, with the timeout `limit`.
    fn commit<'a>(&'a self, txn: &'a Txn, limit: Duration) -> StoreFuture<'a, TxnOutcome>;

    /// Reads everything, linearizably, within `limit`. `None`: etcd did not respond.
    fn read(&self, limit: Duration) -> StoreFuture<'_, Option<Snapshot>>;

    /// The cluster's events, as this member last saw them. Nothing is sent to etcd.
    fn events(&self) -> Log {
        Log::default()
    }

    /// The members that refused this member's last heartbeat connection, each with its response.
    fn refusing_members(&self) -> BTreeMap<MemberName, String> {
        BTreeMap::new()
    }

    /// The client URLs of etcd's servers, as far as they are known.
    fn servers(&self) -> Vec<Arc<str>> {
        Vec::new()
    }

    /// Receives the leader's heartbeats and responds as `me`, until the connection closes.
    fn listen<'a>(&'a self, _me: &'a MemberName, _stream: Box<dyn Stream>) -> StoreFuture<'a, ()> {
        Box::pin(async {})
    }
}

impl Store for Etcd {
    fn commit<'a>(&'a self, txn: &'a Txn, limit: Duration) -> StoreFuture<'a, TxnOutcome> {
        Box::pin(Self::commit(self, txn, limit))
    }

    fn read(&self, limit: Duration) -> StoreFuture<'_, Option<Snapshot>> {
        Box::pin(async move { self.client().read(limit).await.ok() })
    }

    fn events(&self) -> Log {
        Log::read(&self.last_watched())
    }

    fn refusing_members(&self) -> BTreeMap<MemberName, String> {
        Self::refusing_members(self)
    }

    fn servers(&self) -> Vec<Arc<str>> {
        self.client().endpoints().directory.servers()
    }

    fn listen<'a>(&'a self, me: &'a MemberName, stream: Box<dyn Stream>) -> StoreFuture<'a, ()> {
        Box::pin(Self::listen(self, me, stream))
    }
}

/// A parked member has no lease and no watch.
impl Store for EtcdClient {
    fn commit<'a>(&'a self, txn: &'a Txn, limit: Duration) -> StoreFuture<'a, TxnOutcome> {
        Box::pin(Self::commit(self, txn, limit))
    }

    fn read(&self, limit: Duration) -> StoreFuture<'_, Option<Snapshot>> {
        Box::pin(async move { Self::read(self, limit).await.ok() })
    }
}
