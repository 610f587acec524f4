//! The REST server: Patroni's interface, answered from the published snapshot.
//!
//! ```text
//!  socket ─▶ conversation ─▶ routes ─▶ access ─▶ read | config | jobs | handover ─▶ Answer ─▶ answer
//!            TLS, limits     axum's    may the   what to say (rules: garden_report::rest)           headers
//!            lenient_http    router    caller?
//! ```
//!
//! The server decides nothing. Health checks read [`Published`] and the clock and wait for nothing,
//! so neither a PostgreSQL that hangs nor a lost etcd can delay them. Only requests of operators
//! wait: for etcd, for other members, for the HA loop, or for logins to PostgreSQL, each within a
//! limit.
//!
//! hyper serves the connections and axum routes the requests: `axum::serve` has no limits for slow
//! and idle clients, and cannot close a connection without a response.

pub(crate) mod access;
mod answer;
mod archive;
mod backup;
mod certificates;
mod checkers;
mod checkup;
mod config;
mod connections;
mod conversation;
mod copy;
mod extract;
mod handover;
mod heartbeats;
mod jobs;
mod lenient_http;
mod listen;
mod logins;
mod lost;
mod lost_commits;
mod maintenance;
mod openapi;
mod procedure;
mod profile;
mod read;
mod recent;
mod report;
mod routes;
mod shared;
mod sockets;
mod store;
mod targets;
mod ui;

pub use listen::{RestError, RestHandle, serve};
pub use store::{Store, StoreFuture};

use crate::lease::peers::Peers;
use crate::postgres::PgContext;
use garden_config::AgentConfig;
use garden_report::rest::{Published, RestartBody};
use proto::core::seen::FailsafeCaller;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot, watch};

/// What the server needs from the agent.
#[derive(Clone)]
pub struct RestState {
    /// Reads the member's configuration files, if it has any.
    pub loader: Option<garden_config::Loader>,
    /// The member is parked, so only the steps of an upgrade or a restore are served.
    pub parked: bool,
    /// The member's status, from which responses are built.
    pub published: watch::Receiver<Arc<Published>>,
    /// The queue of requests to the HA loop. A request is refused if the queue is full.
    pub requests: mpsc::Sender<RestRequest>,
    /// Access to etcd, for operators' requests such as a switchover.
    pub etcd: Arc<dyn Store>,
    /// To ask the other members whether a switchover is possible.
    pub peers: Peers,
    /// The configuration. Each update, even with an equal value, makes the server read its certificates again.
    pub config: watch::Receiver<Arc<AgentConfig>>,
    /// Why the last reload of the configuration files failed, for `/garden`.
    pub not_reloaded: watch::Receiver<Option<String>>,
    /// The recent decisions, for `/garden/journal`.
    pub journal: crate::journal::JournalReader,
    /// Access to the local PostgreSQL, for `/garden` and `/garden/logins`.
    pub postgres: PgContext,
    /// The state of backups, and the way to request one.
    pub backup: crate::backup::schedule::Handle,
    /// The diagnosis, and its messages.
    pub checkup: crate::checkup::Handle,
}

/// Where the HA loop sends the status code and the text of its answer.
pub type ReplyTo = oneshot::Sender<(u16, String)>;

/// A REST request that the HA loop must carry out. The server has checked it against the published
/// status, and the loop checks again what may have changed since.
#[derive(Debug)]
pub enum RestRequest {
    /// Read the configuration again.
    Reload,
    /// Restart PostgreSQL. Without a schedule the restart begins now, and the reply is sent when it has finished.
    Restart {
        /// The parameters of the request.
        body: RestartBody,
        /// Receives the response when the restart is done (200), scheduled (202), or refused.
        reply: ReplyTo,
    },
    /// Cancel the scheduled restart.
    CancelScheduledRestart {
        /// Receives 200, or 404 if no restart is scheduled.
        reply: ReplyTo,
    },
    /// Delete the data directory and clone it again.
    Reinitialize {
        /// The parameters of the request.
        body: garden_report::rest::requests::ReinitBody,
        /// Receives 200 as soon as the checks have passed.
        reply: ReplyTo,
    },
    /// A primary that cannot reach etcd asks whether it may continue.
    Failsafe {
        /// The requesting primary.
        caller: FailsafeCaller,
        /// Receives 200 with `Accepted`, or the reason for the refusal.
        reply: ReplyTo,
    },
    /// The REST server has written to etcd: run the loop immediately.
    Wake,
    /// Another member waits for a new sample of PostgreSQL.
    Sample,
    /// Begin or end the temporary `nofailover` of an upgrade or a restore.
    Abstain(bool),
    /// Shut down, and continue as a parked member.
    Park,
    /// Run as a member again.
    Unpark,
}
