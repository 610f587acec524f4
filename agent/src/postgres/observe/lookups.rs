//! Looks up the members' host names in advance, so that a failover does not depend on DNS.
//!
//! A standby that streams gets a pinned address when its stream ends. The worst case: the upstream moves while its address
//! is pinned, and the standby reconnects [`INTERVAL`] later.

use crate::postgres::connect::hosts::host_of;
use crate::postgres::shared::Shared;
use garden_client::dns;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// The time between two lookups of each name.
const INTERVAL: Duration = Duration::from_secs(5);

/// Pinning an address costs a reload, so a routine lookup may take much longer than [`dns::LATE`].
const ROUTINE_LIMIT: Duration = Duration::from_secs(1);

/// Looks up the members' names when they appear and periodically, until `stop`.
pub(crate) async fn watch(shared: Arc<Shared>, stop: CancellationToken) {
    let mut names = shared.hosts.subscribe();
    let mut before = (None, 0);
    while !stop.is_cancelled() {
        let mut hosts = names.borrow_and_update().clone();
        // The key of a lost upstream expires.
        let upstream = host_of(&shared.upstream()).filter(|host| dns::is_name(host));
        hosts.extend(upstream.clone());
        let lookup = |host: String| async move { dns::pinned(&host, ROUTINE_LIMIT).await };
        let lookups: JoinSet<_> = hosts.iter().cloned().map(lookup).collect();
        lookups.join_all().await;
        // Writing the configuration can pin an address, too, and that pin may be over by now.
        let changes = upstream.as_deref().map_or(0, dns::pin_changes);
        if changes > 0 && (&upstream, changes) != (&before.0, before.1) {
            if let Some(host) = upstream.as_ref().filter(|_| changes % 2 == 1) {
                tracing::warn!(
                    "a DNS lookup of {host} was slow or has failed: replication uses its last known address"
                );
            }
            shared.unread();
        }
        before = (upstream, changes);
        tokio::select! {
            () = tokio::time::sleep(INTERVAL), if !hosts.is_empty() => {}
            _ = names.changed() => {}
            () = shared.ctx.stream.due() => shared.unread(),
            () = stop.cancelled() => {}
        }
    }
}
