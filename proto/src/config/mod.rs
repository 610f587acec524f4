//! The settings that the decision rules read: the dynamic configuration kept in etcd, the member's
//! tags, and the few local facts that a decision depends on.
//!
//! Parsing always gives a valid configuration. An invalid value is replaced by its default, and inconsistent timeouts
//! are adjusted (see [`Timing`]).

mod choices;
pub mod garden;
mod poolers;
mod slots;
mod standby;
mod tags;
mod takeover;
mod timing;

pub use choices::{Choice, Choices, MODE_KEY, OwnChoices, STRICT_KEY, Unset, is_missing};
pub use garden::{GardenConfig, NativeConfig};
pub use poolers::{EVERY_DATABASE, Pooler, host_and_port};
pub use slots::{PermanentSlot, SlotMatcher};
pub use standby::StandbyCluster;
pub use tags::Tags;
pub use timing::{SECONDS_MAX, Timing};

use crate::ids::MemberName;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::time::Duration;
use timing::{integer, seconds};

/// `synchronous_mode`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SyncMode {
    /// Asynchronous.
    #[default]
    Off,
    /// Named standbys acknowledge; only they may be promoted.
    On,
    /// Quorum commit: any `n` of the listed standbys must acknowledge a commit.
    Quorum,
}

/// `synchronous_cross_site`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CrossSite {
    /// Sites do not matter for commits.
    #[default]
    Any,
    /// Standbys in other sites are synchronous. Local ones fill in while too few of those keep up.
    PreferRemote,
    /// Only standbys in other sites become synchronous.
    RemoteOnly,
    /// Standbys in the leader's site are synchronous. Remote ones fill in while too few of those keep up.
    PreferLocal,
    /// Only standbys in the leader's site become synchronous.
    LocalOnly,
    /// In mode `on`, the sites supply synchronous standbys in turn, the leader's site last.
    Balanced,
}

impl CrossSite {
    /// The key in the dynamic configuration.
    pub const KEY: &str = "synchronous_cross_site";

    /// Reads a value; `None` if it is invalid.
    pub fn parse(value: &Value) -> Option<Self> {
        Self::deserialize(Value::from(value.as_str()?.to_lowercase())).ok()
    }

    /// Whether commits should wait for the leader's own site.
    pub fn wants_local(self) -> bool {
        matches!(self, Self::PreferLocal | Self::LocalOnly)
    }
}

/// The part of the dynamic configuration that the decision rules use.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClusterConfig {
    /// `ttl`, `loop_wait` and `retry_timeout`.
    pub timing: Timing,
    /// A standby that lags by more than this many bytes is not a failover candidate.
    pub maximum_lag_on_failover: u64,
    /// A synchronous standby that lags by more than this many bytes is replaced. `None`: no limit.
    pub maximum_lag_on_syncnode: Option<u64>,
    /// Lines kept in `/history`; zero keeps all.
    pub max_timelines_history: usize,
    /// How long a crashed primary may take to restart. Zero: fail over at once if possible.
    pub primary_start_timeout: Duration,
    /// Whether `primary_start_timeout` is set explicitly. If it is unset, a crash of the primary
    /// causes an immediate failover, which is faster than crash recovery. That default requires
    /// synchronous replication, and garden-agent on every member.
    pub primary_start_timeout_chosen: bool,
    /// The timeout for stopping PostgreSQL in a switchover, manual failover or agent shutdown.
    /// Zero: no limit, except that an unresponsive server gets a default timeout in a switchover or
    /// manual failover.
    pub primary_stop_timeout: Duration,
    /// How long a standby waits before it joins the leader race, in case the old primary is still running.
    pub primary_race_backoff: Duration,
    /// The replication mode. Always off in a standby cluster.
    pub synchronous_mode: SyncMode,
    /// Block commits while no synchronous standby is available.
    pub synchronous_mode_strict: bool,
    /// Which of these two keys are missing. Their values above are then off, until
    /// [`in_force`](crate::core::judge::defaults::in_force) has applied the defaults.
    #[serde(default)]
    pub unset: Unset,
    /// Wanted number of synchronous standbys.
    pub synchronous_node_count: u32,
    /// Whether the synchronous standbys are chosen by their sites.
    #[serde(default)]
    pub synchronous_cross_site: CrossSite,
    /// Whether the primary continues during an etcd outage if every member responds. `None` if not set; see
    /// [`failsafe::is_on`](crate::core::judge::failsafe::is_on).
    pub failsafe_mode: Option<bool>,
    /// Candidates must be on the newest known timeline.
    pub check_timeline: bool,
    /// Maintenance mode: automatic failover is disabled.
    pub pause: bool,
    /// How long a member's replication slot is kept after its key has disappeared from etcd. Zero:
    /// the slot is dropped at once.
    pub member_slots_ttl: Duration,
    /// Permanent slots by name.
    pub slots: Vec<(String, PermanentSlot)>,
    /// Replication slots that the agent must not drop.
    pub ignore_slots: Vec<SlotMatcher>,
    /// `postgresql.use_slots`.
    pub use_slots: bool,
    /// The `standby_cluster` section; `None` if this is not a standby cluster.
    pub standby_cluster: Option<StandbyCluster>,
    /// The `garden` section: the lease and failover settings of a cluster in which every member runs garden-agent.
    pub native: NativeConfig,
    /// `garden.poolers`: the PgBouncers that are paused during a planned change of the primary.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub poolers: Vec<Pooler>,
    /// Warnings about values that were adjusted or refused, for the log.
    pub notes: Vec<String>,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self::parse(&Map::new())
    }
}

/// The dynamic document, with a default for each value that is missing or cannot be used.
struct Reader<'a>(&'a Map<String, Value>);

impl Reader<'_> {
    fn int(&self, key: &str, default: i64, min: i64) -> i64 {
        let read = self.0.get(key).and_then(integer);
        read.filter(|n| *n >= min).unwrap_or(default)
    }

    fn choice(&self, key: &str) -> Option<bool> {
        self.0.get(key).and_then(parse_bool)
    }

    fn flag(&self, key: &str) -> bool {
        self.choice(key).unwrap_or(false)
    }

    /// Reads a duration from a key or from its legacy name.
    fn time(&self, names: [&str; 2], default: u64) -> Duration {
        let value = names.iter().find_map(|name| self.0.get(*name));
        Duration::from_secs(value.and_then(seconds).unwrap_or(default))
    }

    fn timing(&self) -> (Timing, Vec<String>) {
        let raw = |key: &str, default| self.int(key, default, i64::MIN);
        Timing::new(
            raw("ttl", 30),
            raw("loop_wait", 10),
            raw("retry_timeout", 10),
        )
    }

    fn synchronous_mode(&self) -> SyncMode {
        match self.0.get("synchronous_mode") {
            Some(Value::String(s)) if s.eq_ignore_ascii_case("quorum") => SyncMode::Quorum,
            Some(other) if parse_bool(other) == Some(true) => SyncMode::On,
            _ => SyncMode::Off,
        }
    }

    /// The section `garden`. Patroni has one of its keys at the top level, which applies unless the section sets it.
    fn garden(&self) -> Value {
        const SHARED: &str = "manage_synchronized_standby_slots";
        let section = self.0.get("garden").and_then(Value::as_object);
        let mut section = section.cloned().unwrap_or_default();
        if let Some(is_on) = self.choice(SHARED).filter(|_| is_missing(&section, SHARED)) {
            section.insert(SHARED.into(), is_on.into());
        }
        section.into()
    }

    fn use_slots(&self) -> bool {
        let value = self.0.get("postgresql").and_then(|p| p.get("use_slots"));
        value.and_then(parse_bool).unwrap_or(true)
    }
}

const START_TIMEOUT: [&str; 2] = ["primary_start_timeout", "master_start_timeout"];
const STOP_TIMEOUT: [&str; 2] = ["primary_stop_timeout", "master_stop_timeout"];

impl ClusterConfig {
    /// Reads the dynamic configuration. Never fails, because invalid values are replaced by their defaults.
    pub fn parse(doc: &Map<String, Value>) -> Self {
        let read = Reader(doc);
        let (timing, mut notes) = read.timing();
        let standby_cluster = doc.get("standby_cluster").and_then(StandbyCluster::parse);
        let strict = read.flag("synchronous_mode_strict");
        let count = read.int("synchronous_node_count", 1, 0);
        let backoff = read.int("primary_race_backoff", 0, 0).unsigned_abs();
        Self {
            timing,
            maximum_lag_on_failover: read
                .int("maximum_lag_on_failover", 1_048_576, 0)
                .unsigned_abs(),
            maximum_lag_on_syncnode: Some(read.int("maximum_lag_on_syncnode", -1, -1))
                .filter(|n| *n > 0)
                .map(i64::unsigned_abs),
            max_timelines_history: usize::try_from(read.int("max_timelines_history", 0, 0))
                .unwrap_or(0),
            primary_start_timeout: read.time(START_TIMEOUT, 300),
            primary_start_timeout_chosen: START_TIMEOUT
                .iter()
                .any(|key| doc.get(*key).is_some_and(|value| !value.is_null())),
            primary_stop_timeout: read.time(STOP_TIMEOUT, 0),
            primary_race_backoff: Duration::from_secs(backoff.min(SECONDS_MAX)),
            synchronous_mode: match standby_cluster {
                Some(_) => SyncMode::Off,
                None => read.synchronous_mode(),
            },
            synchronous_mode_strict: strict,
            unset: Unset::parse(doc),
            synchronous_node_count: u32::try_from(count.max(i64::from(strict))).unwrap_or(1),
            synchronous_cross_site: (doc.get(CrossSite::KEY).and_then(CrossSite::parse))
                .unwrap_or_default(),
            failsafe_mode: read.choice("failsafe_mode"),
            check_timeline: read.flag("check_timeline"),
            pause: read.flag("pause"),
            member_slots_ttl: read.time(["member_slots_ttl"; 2], 1800),
            slots: slots::parse_slots(doc, &mut notes),
            ignore_slots: slots::parse_ignore_slots(doc),
            use_slots: read.use_slots(),
            standby_cluster,
            poolers: poolers::parse(doc, &mut notes),
            native: NativeConfig::parse(
                Some(&read.garden()),
                (timing.ttl(), read.choice("failsafe_mode") != Some(false)),
                &mut notes,
            ),
            notes,
        }
    }

    /// Whether `synchronous_mode` is `on` or `quorum`.
    pub fn is_synchronous(&self) -> bool {
        self.synchronous_mode != SyncMode::Off
    }
}

/// The local and dynamic settings that a decision depends on.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    /// This member's name.
    pub me: MemberName,
    /// The cluster's name.
    pub scope: String,
    /// Version of the agent, dotted integers, at least 4.0.0.
    pub version: String,
    /// Our `conn_url`.
    pub conn_url: String,
    /// Our `api_url`.
    pub api_url: String,
    /// Our `proxy_url`.
    pub proxy_url: Option<String>,
    /// Our tags.
    pub tags: Tags,
    /// What else our configuration says about commits and rewinds.
    #[serde(default)]
    pub own: OwnChoices,
    /// The member's location, such as a data centre, if it is configured.
    #[serde(default)]
    pub site: Option<String>,
    /// The dynamic configuration in force.
    pub cluster: ClusterConfig,
    /// The raw dynamic configuration, which is written to `/config` if that key is missing.
    pub dynamic: Map<String, Value>,
    /// A `bootstrap` section exists, so we may initialise a cluster.
    pub can_bootstrap: bool,
    /// At least one replica method works without a running member to clone from.
    pub can_clone_without_leader: bool,
    /// `postgresql.use_pg_rewind`, and the program works.
    pub use_pg_rewind: bool,
    /// `postgresql.remove_data_directory_on_rewind_failure`.
    pub wipe_on_rewind_failure: bool,
    /// `postgresql.remove_data_directory_on_diverged_timelines`.
    pub wipe_on_divergence: bool,
    /// A `pre_promote` script is configured.
    pub has_pre_promote: bool,
    /// `watchdog.mode: required`.
    pub watchdog_required: bool,
    /// Incremented whenever an input of PostgreSQL's configuration files changes.
    pub conf_generation: u64,
}

/// Reads a Boolean as Patroni does; `None` for any other value.
pub fn parse_bool(value: &Value) -> Option<bool> {
    let shown = match value {
        Value::Bool(b) => return Some(*b),
        Value::Number(n) => n.to_string(),
        Value::String(s) => s.to_lowercase(),
        _ => return None,
    };
    match shown.as_str() {
        "on" | "true" | "yes" | "1" => Some(true),
        "off" | "false" | "no" | "0" => Some(false),
        _ => None,
    }
}
