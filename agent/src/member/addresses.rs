//! Keeps comparing the configured addresses of etcd. `proto` creates no cluster while they are not one etcd cluster.
//!
//! The worst cases: an address that hangs delays a bootstrap by the timeout of a read. An address that is down during the
//! bootstrap is compared only later, when a mismatch can merely be reported.

use garden_client::etcd::EtcdClient;
use proto::core::judge::old_store::has_moved;
use proto::core::seen::EtcdAddresses;
use proto::dcs::ClusterView;
use std::time::Duration;
use tokio::sync::watch;

/// The pause after a comparison without a result.
const AGAIN_AFTER: Duration = Duration::from_millis(500);
/// The interval while there is no cluster.
const WITHOUT_CLUSTER_EVERY: Duration = Duration::from_secs(5);
/// The interval in a cluster, which spares an etcd that many clusters share.
const EVERY: Duration = Duration::from_secs(600);

/// The connection to the task that compares.
pub(super) struct Comparer {
    found: watch::Receiver<EtcdAddresses>,
    /// Whether etcd has the cluster; `None` until etcd has been read.
    has_cluster: watch::Sender<Option<bool>>,
}

impl Comparer {
    /// Compares until the result is dropped.
    pub(super) fn spawn(etcd: EtcdClient) -> Self {
        let directory = &etcd.endpoints().directory;
        let (result, found) = watch::channel(match directory.configured().len() {
            1 if !directory.needs_dns(true) => EtcdAddresses::One,
            _ => EtcdAddresses::Uncompared,
        });
        let (has_cluster, state) = watch::channel(None);
        tokio::spawn(compare(etcd, state, result));
        Self { found, has_cluster }
    }

    /// The last result. `view` tells the task how urgent the next one is.
    pub(super) fn latest(&self, view: Option<&ClusterView>) -> EtcdAddresses {
        let now = view.map(has_moved);
        self.has_cluster
            .send_if_modified(|known| std::mem::replace(known, now) != now);
        self.found.borrow().clone()
    }
}

async fn compare(
    etcd: EtcdClient,
    mut has_cluster: watch::Receiver<Option<bool>>,
    result: watch::Sender<EtcdAddresses>,
) {
    while !result.is_closed() {
        let Ok(state) = has_cluster.wait_for(Option::is_some).await.map(|now| *now) else {
            return;
        };
        let found = etcd.compare_addresses().await;
        let pause = match (&found, state) {
            (_, Some(true)) => EVERY,
            (EtcdAddresses::Uncompared, _) => AGAIN_AFTER,
            _ => WITHOUT_CLUSTER_EVERY,
        };
        // Without a cluster, the decision logs the mismatch.
        if let (EtcdAddresses::Split { addresses }, Some(true)) = (&found, state) {
            tracing::error!(
                "the addresses in section etcd3 are not one etcd cluster: {addresses}. Members that use different \
                 addresses can both lead. Run `gardenctl doctor`"
            );
        }
        result.send_replace(found);
        // A timeout is the usual case.
        let _ = tokio::time::timeout(pause, has_cluster.changed()).await;
    }
}
