//! What a member publishes. REST, metrics and the member key are all made from [`Published`] and from nothing else, so
//! that no answer ever waits for PostgreSQL, etcd or a lock.
//!
//! The rules of the interface are here, as plain functions over [`Published`]: which health check answers 200
//! ([`health`]), what the documents hold ([`status`], [`cluster`], [`metrics`]), and which requests are allowed
//! ([`requests`], [`handover`]). The server in the agent only moves bytes.

pub mod cluster;
pub mod failovers;
#[cfg(test)]
pub(crate) mod fixture;
pub mod handover;
pub mod health;
pub mod json;
pub mod live;
pub mod preflight;
mod query;
pub mod records;
pub mod requests;
pub mod size;
pub mod stamp;
pub mod status;

pub use cluster::cluster_document;
pub use handover::{HandoverKind, HandoverRequest};
pub use query::Query;
pub use requests::{Reply, RestartBody};
pub use status::{shown_role, shown_state, status_document};

use crate::config::Settings;
use crate::core::decision::LeaseGoal;
use crate::core::judge::sync;
use crate::core::reason::Cause;
use crate::core::seen::{LocalPostgres, OperatorRequests, Refusal, Sql};
use crate::dcs::view::ClusterView;
use crate::dcs::{PgRole, PgState, Trouble};
use crate::ids::{Epoch, SystemId};
use crate::time::{MonoTime, WallTime};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The status of a member at one moment. The agent's loop replaces it as a whole.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Published {
    /// When it was taken. Must be renewed at least every `ttl`: see [`Published::as_of`].
    pub at: MonoTime,
    /// The settings in force.
    pub settings: Arc<Settings>,
    /// The records of the cluster, when they were current less than `ttl` ago.
    pub view: Option<Arc<ClusterView>>,
    /// The records as they were last read, however long ago.
    #[serde(default)]
    pub last_view: Option<Arc<ClusterView>>,
    /// When the records were last known to be current; zero before the first time.
    pub dcs_last_seen: WallTime,
    /// The local PostgreSQL.
    pub postgres: Arc<LocalPostgres>,
    /// `state` as members and clients read it.
    pub state: PgState,
    /// `role` as members and clients read it.
    pub role: PgRole,
    /// This member holds the lock until then. Compared with the clock when an answer is written (S16).
    pub leader_until: Option<MonoTime>,
    /// Its lease ends then, also while it is handing the lock over.
    #[serde(default)]
    pub lease_until: Option<MonoTime>,
    /// PostgreSQL takes writes: it is out of recovery, and nobody stops it.
    #[serde(default)]
    pub writable: bool,
    /// Why checks for the primary answer 503 although this member holds the lock: what was recovered is not on a quorum
    /// yet (S9), or the lock can neither be renewed nor can anybody commit.
    pub hold_back: Option<String>,
    /// Maintenance mode.
    pub paused: bool,
    /// Failsafe mode keeps this member, or the primary that has asked it, in service.
    pub failsafe_active: bool,
    /// A watchdog is required and unusable.
    pub watchdog_failed: bool,
    /// The highest epoch that is known here.
    pub epoch: Epoch,
    /// What operators have asked for.
    pub wishes: OperatorRequests,
    /// The job under way, as REST names it.
    pub job: Option<String>,
    /// The last request for another leader that this member has refused, and why.
    #[serde(default)]
    pub refused: Option<Refusal>,
    /// The cluster's identifier.
    pub system_id: Option<SystemId>,
    /// When the next cycle is due, for `/liveness`.
    pub next_run: MonoTime,
    /// The rule of the last decision.
    pub rule: String,
    /// Its sentence.
    pub reason: String,
    /// The cause of the failure that the sentence reports, if it is known.
    #[serde(default)]
    pub cause: Option<Cause>,
    /// How leadership is held.
    pub goal: Option<LeaseGoal>,
    /// Duration of the last cycle in microseconds.
    pub cycle_micros: u64,
    /// What is wrong with this member's machine.
    #[serde(default)]
    pub trouble: Option<Trouble>,
    /// The longest stall that this agent has survived.
    #[serde(default)]
    pub longest_stall: Duration,
    /// The failovers that made this member the leader.
    #[serde(default)]
    pub failovers: failovers::Failovers,
    /// WAL files wait because archiving fails or hangs.
    #[serde(default)]
    pub archiving_failed: bool,
}

impl Published {
    /// Whether this primary acknowledges commits without a standby, although synchronous mode is on.
    pub fn commits_alone(&self) -> bool {
        matches!(&self.postgres.sql, Sql::Sample(sample) if sync::commits_alone(&self.settings.cluster, sample))
    }

    /// The status before the first decision: nothing is known.
    pub fn starting(settings: Arc<Settings>, at: MonoTime) -> Self {
        Self {
            at,
            settings,
            view: None,
            last_view: None,
            dcs_last_seen: WallTime::default(),
            postgres: Arc::default(),
            state: PgState::Stopped,
            role: PgRole::Uninitialized,
            leader_until: None,
            lease_until: None,
            writable: false,
            hold_back: None,
            paused: false,
            failsafe_active: false,
            watchdog_failed: false,
            epoch: Epoch::default(),
            wishes: OperatorRequests::default(),
            job: None,
            refused: None,
            system_id: None,
            next_run: at,
            failovers: failovers::Failovers::default(),
            archiving_failed: false,
            rule: String::new(),
            reason: String::new(),
            cause: None,
            goal: None,
            cycle_micros: 0,
            trouble: None,
            longest_stall: Duration::ZERO,
        }
    }

    /// Whether this member holds the lock at `now`. Only the time counts, so that a loop that stands still cannot keep
    /// `/primary` at 200 after the lease (S16).
    pub fn holds_lock(&self, now: MonoTime) -> bool {
        self.leader_until.is_some_and(|until| now < until)
    }

    /// What still counts at `now`. The loop publishes in every cycle, so a status older than `ttl` means that the loop
    /// stands still. Then the records and the last answer of PostgreSQL are left out, so that a member that cannot
    /// decide does not look healthy. The lock has its own deadline and stays.
    pub fn as_of(self: &Arc<Self>, now: MonoTime) -> Arc<Self> {
        if now.since(self.at) < self.settings.cluster.timing.ttl() {
            return self.clone();
        }
        let mut aged = Self::clone(self);
        aged.view = None;
        Arc::make_mut(&mut aged.postgres).sql = Sql::None;
        Arc::new(aged)
    }
}
