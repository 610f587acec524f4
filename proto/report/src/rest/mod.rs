//! The status that a member publishes. REST responses, metrics and the member key are built from [`Published`] alone,
//! so that no response waits for PostgreSQL, etcd or a lock.
//!
//! The rules of the REST API are pure functions of [`Published`]: which health check passes ([`health`]), what the
//! documents contain ([`status`], [`cluster`], [`crate::metrics`]), and which requests are allowed ([`requests`],
//! [`handover`]). The server in the agent does only the I/O.

pub mod cluster;
pub mod confirmation;
pub mod failovers;
#[cfg(test)]
pub(crate) mod fixture;
pub mod handover;
pub mod health;
pub mod host;
pub mod json;
pub mod live;
pub mod member;
pub mod peer;
pub mod preflight;
pub mod profile;
pub mod progress;
mod query;
pub mod records;
pub mod replay;
pub mod requests;
pub mod size;
pub mod stamp;
pub mod status;
pub mod wraparound;

pub use cluster::cluster_document;
pub use handover::{HandoverKind, HandoverRequest};
pub use member::MemberReport;
pub use query::Query;
pub use requests::{Reply, RestartBody};
pub use status::{shown_role, shown_state, status_document};

use proto::config::Settings;
use proto::core::Observation;
use proto::core::decision::LeaseGoal;
use proto::core::decision::Standing;
use proto::core::judge::{self, sync};
use proto::core::reason::Cause;
use proto::core::seen::{LocalPostgres, OperatorRequests, PeerStatus, Preparation, Refusal, Sql};
use proto::dcs::view::ClusterView;
use proto::dcs::{PgRole, PgState, Trouble};
use proto::ids::{Epoch, SystemId};
use proto::time::{MonoTime, WallTime};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The status of a member at one moment. The agent's loop replaces it as a whole.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Published {
    /// When this status was published. It must be renewed at least every `ttl`: see [`Published::as_of`].
    pub at: MonoTime,
    /// The settings in force.
    pub settings: Arc<Settings>,
    /// The keys of the cluster in etcd; `None` unless they were confirmed within the last `ttl`.
    pub view: Option<Arc<ClusterView>>,
    /// The cluster's keys in etcd as they were last read, however long ago.
    #[serde(default)]
    pub last_view: Option<Arc<ClusterView>>,
    /// When the cached etcd keys were last known to be current; zero before the first time.
    pub dcs_last_seen: WallTime,
    /// The local PostgreSQL.
    pub postgres: Arc<LocalPostgres>,
    /// `state` as members and clients read it.
    pub state: PgState,
    /// `role` as members and clients read it.
    pub role: PgRole,
    /// Until when this member holds the leader lock. Each response compares this time with the clock (S16).
    pub leader_until: Option<MonoTime>,
    /// When this member's leader lease expires. Unlike `leader_until`, this time stays set during a
    /// switchover.
    #[serde(default)]
    pub lease_until: Option<MonoTime>,
    /// PostgreSQL accepts writes: it is not in recovery and is not being stopped.
    #[serde(default)]
    pub writable: bool,
    /// Why checks for the primary return 503 although this member holds the lock: WAL recovered after a crash has not
    /// reached a quorum yet (S9), or the leader's data is unusable or outdated.
    #[serde(rename = "hold_back")]
    pub unready: Option<String>,
    /// See [`Standing::unfit_for_reads`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unfit_for_reads: bool,
    /// Maintenance mode.
    pub paused: bool,
    /// Failsafe mode keeps the primary running without etcd. This member is that primary, or has
    /// received its `POST /failsafe`.
    pub failsafe_active: bool,
    /// The keys in which the settings in force are newer than a `/config` from a backup of etcd.
    pub newer_settings: Vec<String>,
    /// A watchdog is required and unusable.
    pub watchdog_failed: bool,
    /// The guardian's self-test forbids this member to take the lock.
    #[serde(default)]
    pub guardian_unfit: bool,
    /// The release of the guardian, which outlives an upgrade of the agent.
    #[serde(default)]
    pub guardian_version: Option<String>,
    /// The highest epoch that this member knows.
    pub epoch: Epoch,
    /// The status for the other members, without the times; see [`Published::peer_status`].
    #[serde(default)]
    pub peer: PeerStatus,
    /// The pending requests of operators.
    #[serde(rename = "wishes")]
    pub requests: OperatorRequests,
    /// The name of the running operation on PostgreSQL, as the REST API shows it.
    pub job: Option<String>,
    /// That operation is a reinitialization that has changed nothing yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_checks: bool,
    /// The last switchover or failover request that this member has refused, with the reason.
    #[serde(default)]
    pub refused: Option<Refusal>,
    /// The system identifier of the cluster.
    pub system_id: Option<SystemId>,
    /// When the next cycle of the agent's main loop is due, for `/liveness`.
    pub next_run: MonoTime,
    /// The name of the rule behind the agent's last decision, such as `leading`.
    pub rule: String,
    /// The log message of the last decision.
    pub reason: String,
    /// The cause of the failure that `reason` reports, if it is known.
    #[serde(default)]
    pub cause: Option<Cause>,
    /// The leases to renew, according to the agent's last decision.
    pub goal: Option<LeaseGoal>,
    /// Duration of the last cycle in microseconds.
    pub cycle_micros: u64,
    /// What is wrong with this member's machine.
    #[serde(default)]
    pub trouble: Option<Trouble>,
    /// The longest stall that this agent has measured since it started.
    #[serde(default)]
    pub longest_stall: Duration,
    /// The failovers that made this member the leader.
    #[serde(default)]
    pub failovers: failovers::Failovers,
    /// WAL files wait because archiving fails or hangs.
    #[serde(default)]
    pub archiving_failed: bool,
    /// The work before a planned stop of this primary.
    #[serde(default)]
    pub preparation: Option<Box<Preparation>>,
    /// How fast this standby replays its backlog.
    #[serde(default)]
    pub replay: replay::Replay,
    /// Since when commits on this primary have waited for standbys.
    #[serde(default)]
    pub unconfirmed: confirmation::Unconfirmed,
    /// The members whose names another replication connection to this primary uses, each with that client's address.
    #[serde(default)]
    pub foreign_senders: std::collections::BTreeMap<proto::ids::MemberName, String>,
}

impl Published {
    /// Whether this primary acknowledges commits without a standby, although synchronous mode is on and the cluster
    /// has other members.
    pub fn commits_alone(&self) -> bool {
        matches!(&self.postgres.sql, Sql::Sample(sample) if sync::commits_alone(&self.settings.cluster, sample))
            && !self.is_single()
    }

    /// Whether this primary acknowledges commits that no other site has, although `synchronous_cross_site` asks for that.
    pub fn commits_stay_in_site(&self) -> bool {
        let view = self.view.as_ref().or(self.last_view.as_ref());
        let sites = view.and_then(|view| {
            judge::sites::Sites::of(view, &self.settings.cluster, &self.settings.me)
        });
        let (Sql::Sample(sample), Some(sites)) = (&self.postgres.sql, sites) else {
            return false;
        };
        !sample.in_recovery
            && sites.stay_at_home(sync::names_in_effect(sample))
            && !sites.remote_standbys().is_empty()
    }

    /// Whether the cluster is known to have no other member.
    pub fn is_single(&self) -> bool {
        let view = self.view.as_ref().or(self.last_view.as_ref());
        view.is_some_and(|view| judge::defaults::is_single(&self.settings.cluster, view))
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
            state: PgState::Starting,
            role: PgRole::Uninitialized,
            leader_until: None,
            lease_until: None,
            writable: false,
            unready: None,
            unfit_for_reads: false,
            paused: false,
            failsafe_active: false,
            newer_settings: Vec::new(),
            watchdog_failed: false,
            guardian_unfit: false,
            guardian_version: None,
            epoch: Epoch::default(),
            peer: PeerStatus::default(),
            requests: OperatorRequests::default(),
            job: None,
            only_checks: false,
            refused: None,
            foreign_senders: Default::default(),
            system_id: None,
            next_run: at,
            failovers: failovers::Failovers::default(),
            archiving_failed: false,
            preparation: None,
            replay: replay::Replay::default(),
            unconfirmed: confirmation::Unconfirmed::default(),
            rule: String::new(),
            reason: String::new(),
            cause: None,
            goal: None,
            cycle_micros: 0,
            trouble: None,
            longest_stall: Duration::ZERO,
        }
    }

    /// The part of the status that follows from one decision and its observation. The rest is as in [`Self::starting`].
    pub fn after(seen: &Observation, settings: Arc<Settings>, standing: &Standing) -> Self {
        let system = seen
            .postgres
            .control
            .as_ref()
            .map(|control| control.system_id);
        Self {
            postgres: Arc::new(seen.postgres.clone()),
            state: standing.state,
            role: standing.role,
            leader_until: standing.leader_until,
            lease_until: standing.lease_until,
            writable: standing.writable,
            unready: standing.unready.clone(),
            unfit_for_reads: standing.unfit_for_reads,
            paused: settings.cluster.pause,
            failsafe_active: standing.failsafe_active,
            watchdog_failed: seen.watchdog_failed,
            guardian_unfit: !seen.guardian.fit,
            epoch: standing.epoch,
            peer: standing.status(seen, &settings),
            requests: seen.requests.clone(),
            job: seen.job.as_ref().map(|job| job.job.label()),
            only_checks: seen.job.as_ref().is_some_and(|job| job.only_checks()),
            system_id: system.filter(|id| id.0 != 0),
            goal: Some(standing.goal.clone()),
            ..Self::starting(settings, seen.now)
        }
    }

    /// The status for another member, whose request `came` at or before `now`.
    pub fn peer_status(&self, came: MonoTime, now: MonoTime) -> PeerStatus {
        judge::status::timed(
            self.peer.clone(),
            self.postgres.sql_at,
            self.lease_until,
            came,
            now,
        )
    }

    /// Whether this member holds the lock at `now`. This depends only on the clock, so that a stalled main loop cannot
    /// keep `/primary` at 200 after the lease has ended (S16).
    pub fn holds_lock(&self, now: MonoTime) -> bool {
        self.leader_until.is_some_and(|until| now < until)
    }

    /// The part of the status that is still valid at `now`. A status older than `ttl` means that
    /// the main loop has stalled. The cached etcd keys and PostgreSQL query results are then
    /// removed, so that the member does not look healthy. The leader lock is kept, because it has
    /// its own deadline.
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
