//! The REST server: Patroni's interface, answered from the published snapshot.
//!
//! ```text
//!  socket ─▶ conversation ─▶ routes ─▶ access ─▶ read | config | jobs | handover ─▶ Answer ─▶ answer
//!            TLS, limits     axum's    may the   what to say (rules: proto::rest)           headers
//!            lenient_http    router    caller?
//! ```
//!
//! The server decides nothing. Health checks read [`Published`] and the clock and wait for nothing, so neither a
//! PostgreSQL that hangs nor a lost etcd can delay them. Only requests of operators wait: for etcd, for other members,
//! for the member loop, or for logins to PostgreSQL, each within a limit.
//!
//! hyper serves the connections and axum routes the requests: `axum::serve` has no limits for slow and idle clients,
//! and cannot close a connection without an answer.

pub(crate) mod access;
mod answer;
mod certificates;
mod config;
mod connections;
mod conversation;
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
mod read;
mod routes;
mod shared;
mod sockets;
mod store;
mod ui;

pub use listen::{RestError, RestHandle, serve};
pub use store::{Store, StoreFuture};

use crate::lease::peers::Peers;
use crate::postgres::PgContext;
use garden_config::AgentConfig;
use proto::core::seen::FailsafeCaller;
use proto::rest::{Published, RestartBody};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot, watch};

/// What the server needs from the agent.
#[derive(Clone)]
pub struct RestState {
    /// The member's status, from which responses are built.
    pub published: watch::Receiver<Arc<Published>>,
    /// To the member loop. Bounded: a request that finds it full is refused.
    pub requests: mpsc::Sender<RestRequest>,
    /// For requests of operators.
    pub etcd: Arc<dyn Store>,
    /// To ask the other members whether a switchover is possible.
    pub peers: Peers,
    /// A new value, also an equal one, makes the server read its certificates again.
    pub config: watch::Receiver<Arc<AgentConfig>>,
    /// Why the files of the configuration cannot be used as they are now. For `/garden`.
    pub not_reloaded: watch::Receiver<Option<String>>,
    /// For `/garden/journal`.
    pub journal: crate::journal::JournalReader,
    /// For `/garden` and `/garden/logins`.
    pub postgres: PgContext,
}

/// Where the member loop sends the status code and the text of its answer.
pub type ReplyTo = oneshot::Sender<(u16, String)>;

/// What only the member loop can do. What is impossible by the published status has been refused before; the loop checks
/// again what may have changed since.
#[derive(Debug)]
pub enum RestRequest {
    /// Read the configuration again.
    Reload,
    /// Restart PostgreSQL: now when the body has no schedule, and then the reply comes at the end.
    Restart {
        /// The parameters of the request.
        body: RestartBody,
        /// Answered when it is done (200), scheduled (202), or refused.
        reply: ReplyTo,
    },
    /// Cancel the scheduled restart.
    CancelScheduledRestart {
        /// 200, or 404 when there is none.
        reply: ReplyTo,
    },
    /// Delete the data directory and clone it again.
    Reinitialize {
        /// Cancel the running job.
        force: bool,
        /// Clone from the leader.
        from_leader: bool,
        /// 200 as soon as it is under way.
        reply: ReplyTo,
    },
    /// A primary that cannot reach etcd asks whether it may continue.
    Failsafe {
        /// The requesting primary.
        caller: FailsafeCaller,
        /// 200 with `Accepted`, or why not.
        reply: ReplyTo,
    },
    /// The REST server has written to etcd: run the loop immediately.
    Wake,
    /// Another member waits for a new sample of PostgreSQL.
    Sample,
}
