//! Makes a standby retry seldom while the cluster has no leader and its upstream is unreachable.
//!
//! Each attempt of PostgreSQL logs three lines, starts a WAL receiver and runs `restore_command`. So the agent watches
//! the upstream's port instead, and more often than PostgreSQL would. The long interval is in the file only until the
//! startup process has read it. Any later SIGHUP therefore ends that process's sleep and restores the short interval,
//! and a failover needs nothing from this module.
//!
//! The worst case: the agent exits meanwhile, or the configuration files get an error. The standby then connects up to
//! 30 s later, until the next successful reload or the next agent's [`PATIENCE`] ends that. WAL that reaches the archive
//! meanwhile is replayed that much later, too.

use super::conf::retry;
use super::connect::target;
use super::context::chain;
use super::pgdata::children;
use super::shared::{ProcessSet, Shared};
use futures_util::future::join_all;
use garden_client::dns;
use proto::core::seen::Upstream;
use rustix::process::Signal;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// How long the cluster must lack a leader, and the standby keep its configuration. An election is shorter.
const PATIENCE: Duration = Duration::from_secs(10);

/// How long the startup process gets to read the long interval. If it is later, it keeps the short one.
const READ_TIME: Duration = Duration::from_secs(1);

/// The pause between two probes of the upstream's port.
const PROBE_PAUSE: Duration = Duration::from_millis(200);

/// A probe without a response is replaced after this time, when TCP would begin to back off.
const PROBE_LIMIT: Duration = Duration::from_secs(1);

/// Runs until `stop`.
pub(super) async fn watch(shared: Arc<Shared>, stop: CancellationToken) {
    while stop.run_until_cancelled(round(&shared)).await.is_some() {}
}

/// Waits for a lasting time without a leader, and keeps the standby quiet until something changes.
async fn round(shared: &Shared) {
    let mut leaderless = shared.leaderless.subscribe();
    // The senders are in `shared`, so no wait fails.
    let _ = leaderless.wait_for(|is_so| *is_so).await;
    let mut applied = shared.applied.subscribe();
    let mut news = pin!(async {
        tokio::select! {
            _ = leaderless.changed() => {}
            _ = applied.changed() => {}
        }
    });
    if timeout(PATIENCE, &mut news).await.is_ok() {
        return;
    }
    let ProcessSet::Alive(postmaster) = shared.process_set() else {
        return;
    };
    let Some(startup) = children::titled(postmaster, "startup") else {
        return;
    };
    let upstream = (shared.applied.borrow().as_ref()).map(|conf| conf.upstream.clone());
    let Some(upstream) = upstream else {
        // An earlier agent may have left the long interval, and this one knows no port to watch.
        set_long(shared, false).await;
        startup.signal(Signal::HUP);
        return news.await;
    };
    if may_respond(&upstream).await {
        return;
    }
    if !set_long(shared, true).await {
        // The interval is not the agent's, or the file cannot be written.
        return news.await;
    }
    // A reload of the whole server would also apply what the owner has edited and not yet reloaded.
    startup.signal(Signal::HUP);
    tracing::info!("there is no leader: PostgreSQL seldom looks for WAL, until that changes");
    let mut end = pin!(async {
        tokio::select! {
            () = news => {}
            () = responds(&upstream) => {}
        }
    });
    let lasts = timeout(READ_TIME, &mut end).await.is_err();
    set_long(shared, false).await;
    if lasts {
        end.await;
    }
    startup.signal(Signal::HUP);
}

/// Returns whether the file has changed. The lock is held even while the disk hangs, because a late write could undo a
/// cut-off (S19).
async fn set_long(shared: &Shared, is_long: bool) -> bool {
    let _writer = shared.files.lock().await;
    let config = shared.ctx.config();
    let edit = tokio::task::spawn_blocking(move || retry::set_long(&config.postgresql, is_long));
    let edited = edit.await.map_err(|err| chain(&err));
    let edited = edited.and_then(|edited| edited.map_err(|err| chain(&err)));
    edited.unwrap_or_else(|error| {
        tracing::warn!(error, "could not change wal_retrieve_retry_interval");
        false
    })
}

async fn responds(upstream: &Upstream) {
    while !may_respond(upstream).await {
        sleep(PROBE_PAUSE).await;
    }
}

/// Whether the upstream's port accepts a connection, or is not probed. The source of a standby cluster does not depend
/// on this cluster's leader.
async fn may_respond(upstream: &Upstream) -> bool {
    let hosts = match upstream {
        Upstream::None => return false,
        Upstream::Remote { .. } => return true,
        Upstream::Member { .. } | Upstream::Voter { .. } => target::remote(upstream),
    };
    let Ok(hosts) = hosts else {
        return true;
    };
    let probes = hosts.into_iter().map(|(host, port)| accepts(host, port));
    join_all(probes).await.contains(&true)
}

async fn accepts(host: String, port: u16) -> bool {
    if host.starts_with('/') {
        return true;
    }
    let connect = async {
        let found = dns::lookup(&host, port).await?;
        TcpStream::connect(found.addresses.as_slice()).await
    };
    matches!(timeout(PROBE_LIMIT, connect).await, Ok(Ok(_)))
}
