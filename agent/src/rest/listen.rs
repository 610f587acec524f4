//! The running server: it starts, applies a changed configuration without losing a connection, and stops.

use super::RestState;
use super::access::Allowlist;
use super::certificates::{self, Version};
use super::connections::Connections;
use super::conversation::{Door, open};
use super::routes::router;
use super::shared::Shared;
use super::sockets::{bind, rebind};
use garden_client::tls::TlsError;
use garden_config::{AgentConfig, RestApiConfig};
use rustls::ServerConfig;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Why the server could not start.
#[derive(Debug, thiserror::Error)]
pub enum RestError {
    /// The address cannot be bound.
    #[error("listen on {host}:{port} for the REST API")]
    Bind {
        /// The host in `restapi.listen`.
        host: String,
        /// The port in `restapi.listen`.
        port: u16,
        /// The underlying error.
        source: io::Error,
    },
    /// The certificates cannot be used.
    #[error("set up TLS of the REST API")]
    Tls(#[from] TlsError),
}

/// The running server. It stops when this handle is dropped.
#[derive(Debug)]
#[must_use = "the server stops when its handle is dropped"]
pub struct RestHandle {
    addresses: Vec<SocketAddr>,
    stop: CancellationToken,
    kill: CancellationToken,
    tasks: TaskTracker,
}

impl RestHandle {
    /// The addresses that the server bound at startup.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Stops listening at once, lets requests in progress finish, and closes the remaining connections after `limit`.
    pub async fn shutdown(self, limit: Duration) {
        self.stop.cancel();
        self.tasks.close();
        let all_gone = tokio::time::timeout(limit, self.tasks.wait()).await.is_ok();
        tracing::debug!("REST server stopped, all connections ended by themselves: {all_gone}");
    }
}

impl Drop for RestHandle {
    fn drop(&mut self) {
        self.stop.cancel();
        self.kill.cancel();
    }
}

/// Binds and starts serving. Returns once the sockets listen.
pub async fn serve(state: RestState) -> Result<RestHandle, RestError> {
    let config = state.config.borrow().clone();
    let (files, loaded) = certificates::load(&config.restapi).await;
    let (loaded, certificate_end) = loaded?;
    let (tls, current_tls) = watch::channel(loaded);
    let listeners = bind(&config.restapi).await?;
    // A second agent of this member would have failed to bind.
    crate::backup::copy::remove_leftover(&state.postgres);
    let addresses = listeners
        .iter()
        .filter_map(|l| l.local_addr().ok())
        .collect();
    let shared = Arc::new(Shared::new(
        state,
        Allowlist::resolve(&config.restapi).await,
    ));
    shared.certificate_end.send_replace(certificate_end);
    let (stop, kill, tasks) = (
        shared.stop.clone(),
        CancellationToken::new(),
        TaskTracker::new(),
    );
    let door = Door {
        shared: shared.clone(),
        router: router(shared.clone()),
        connections: Arc::new(Connections::new()),
        tls: current_tls,
        kill: kill.clone(),
        tasks: tasks.clone(),
    };
    let configured = shared.state.config.clone();
    tasks.spawn(certificates::warn_before_end(configured, stop.clone()));
    tasks.spawn(supervise(door, listeners, tls, config, files));
    Ok(RestHandle {
        addresses,
        stop,
        kill,
        tasks,
    })
}

/// Runs the tasks that accept connections, and applies each new configuration.
async fn supervise(
    door: Door,
    listeners: Vec<TcpListener>,
    tls: watch::Sender<Option<Arc<ServerConfig>>>,
    first: Arc<AgentConfig>,
    mut files: Vec<Version>,
) {
    let mut changes = door.shared.state.config.clone();
    let mut current = first.restapi.clone();
    let mut accepting = open(&door, listeners);
    loop {
        tokio::select! {
            () = door.shared.stop.cancelled() => break,
            changed = changes.changed() => if changed.is_err() { break },
            () = certificates::change(&current, &files) => {
                tracing::info!("the TLS files of the REST API have changed: reloading them");
            }
        }
        let wanted = changes.borrow_and_update().restapi.clone();
        let loaded;
        (files, loaded) = certificates::load(&wanted).await;
        match loaded {
            Ok((loaded, end)) => {
                tls.send_replace(loaded);
                door.shared.certificate_end.send_replace(end);
            }
            Err(err) => tracing::error!("the REST API keeps its old certificate: {err}"),
        }
        door.shared.allow(Allowlist::resolve(&wanted).await);
        let place = |c: &RestApiConfig| (c.listen_host.clone(), c.listen_port);
        if place(&wanted) != place(&current) {
            accepting.shutdown().await;
            accepting = open(&door, rebind(&wanted, &current).await);
        }
        current = wanted;
    }
    door.shared.stop.cancelled().await;
    accepting.shutdown().await;
}
