//! What all requests share: the state of the agent as the server sees it, and the caller.

use super::access::Allowlist;
use super::lost_commits::Covers;
use super::maintenance::Maintenance;
use super::recent::Recent;
use super::{RestRequest, RestState, heartbeats, read};
use crate::clock;
use garden_config::AgentConfig;
use garden_report::metrics::targets::Roster;
use garden_report::rest::Published;
use proto::dcs::{ClusterView, FailsafeRecord};
use proto::time::MonoTime;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

/// What the connection reveals about the sender of a request. Attached to every request as an
/// extension.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    /// The source address. An IPv4-mapped IPv6 address is converted to IPv4.
    pub(super) address: IpAddr,
    /// The connection uses TLS.
    pub(super) secure: bool,
    /// The client has presented a certificate that passed verification.
    pub(super) certificate: bool,
}

/// What all connections share; axum's state of the handlers.
pub(super) struct Shared {
    /// The status and channels that the agent provides.
    pub(super) state: RestState,
    allowlist: watch::Sender<Arc<Allowlist>>,
    /// When the certificate in use expires, in seconds since 1970; `None` without TLS.
    pub(super) certificate_end: watch::Sender<Option<u64>>,
    /// The last response to `/garden/logins`. The lock is held while the next response is computed.
    pub(super) logins: tokio::sync::Mutex<Option<Tried>>,
    /// Held while this member's profile is collected.
    pub(super) databases: tokio::sync::Mutex<crate::preflight::profile::Databases>,
    /// One permit for each connection of heartbeats.
    pub(super) heartbeats: Arc<Semaphore>,
    /// For the requests of `gardenctl roll`.
    pub(super) maintenance: Maintenance,
    /// Runs the steps of an upgrade or a restore; `None` once this process is ending for one of them.
    pub(super) procedure: tokio::sync::Mutex<Option<crate::procedure::Worker>>,
    /// The copy of `gardenctl restore --copy`.
    pub(super) copies: crate::backup::copy::Copies,
    /// Which failovers synchronous replication protected, for the metric `garden_lost_commits`.
    pub(super) covers: Covers,
    /// The last responses of the costly checks.
    pub(super) recent: Recent,
    /// The members that Prometheus should scrape.
    pub(super) roster: std::sync::Mutex<Roster>,
    /// The proxies that check this member.
    pub(super) checkers: super::checkers::Checkers,
    /// One permit for each health check that waits while its server is down.
    pub(super) waiting_checks: Semaphore,
    /// Cancelled when the server stops accepting requests.
    pub(super) stop: CancellationToken,
}

/// The result of the login checks.
#[derive(Clone)]
pub(super) struct Tried {
    /// The JSON body of the response.
    pub(super) document: String,
    /// When the checks were completed.
    pub(super) at: MonoTime,
}

impl Shared {
    pub(super) fn new(state: RestState, allowlist: Allowlist) -> Self {
        Self {
            state,
            allowlist: watch::Sender::new(Arc::new(allowlist)),
            certificate_end: watch::Sender::new(None),
            logins: tokio::sync::Mutex::new(None),
            databases: tokio::sync::Mutex::default(),
            heartbeats: Arc::new(Semaphore::new(heartbeats::CONNECTIONS_MAX)),
            maintenance: Maintenance::default(),
            procedure: tokio::sync::Mutex::new(Some(Default::default())),
            copies: Default::default(),
            covers: Covers::default(),
            recent: Recent::default(),
            roster: Default::default(),
            checkers: super::checkers::Checkers::new(clock::now()),
            waiting_checks: Semaphore::new(read::WAITING_CHECKS_MAX),
            stop: CancellationToken::new(),
        }
    }

    /// The published status, adjusted for its age and for a `/garden/drain` in effect.
    pub(super) fn published(&self) -> Arc<Published> {
        let now = clock::now();
        let published = self.state.published.borrow().as_of(now);
        self.maintenance.apply(published, now)
    }

    /// The configuration in force.
    pub(super) fn config(&self) -> Arc<AgentConfig> {
        self.state.config.borrow().clone()
    }

    /// How long one exchange with etcd may take.
    pub(super) fn etcd_limit(&self) -> Duration {
        self.state
            .published
            .borrow()
            .settings
            .cluster
            .timing
            .retry_timeout()
    }

    /// Wakes the HA loop. If its queue is full, the loop is about to run anyway.
    pub(super) fn wake(&self) {
        let _ = self.state.requests.try_send(RestRequest::Wake);
    }

    /// The last `/failsafe` that was seen.
    pub(super) fn failsafe(&self) -> Option<FailsafeRecord> {
        self.last_seen()?.failsafe.clone()
    }

    /// The cluster's etcd keys as they were last seen, however long ago.
    pub(super) fn last_seen(&self) -> Option<Arc<ClusterView>> {
        self.state.published.borrow().last_view.clone()
    }

    /// Applies a new allowlist. That is the last step of a reload.
    pub(super) fn allow(&self, allowlist: Allowlist) {
        self.allowlist.send_replace(Arc::new(allowlist));
    }

    /// Who may send requests that change something.
    pub(super) fn allowlist(&self) -> Arc<Allowlist> {
        self.allowlist.borrow().clone()
    }

    /// Returns when passwords, certificates and the allowlist have been read again.
    pub(super) async fn reloaded(&self) {
        let _ = self.allowlist.subscribe().changed().await;
    }
}
