//! The local and dynamic `garden` sections, which Patroni preserves and ignores. Each setting is declared once, here.
//! The struct, default, JSON schema, list of known keys and reference table are derived from the declaration.

mod former;

pub use former::FORMER_KEYS;

use super::parse_bool;
use crate::typed::{self, Unit};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::time::Duration;

/// The description of a setting for the JSON schema and the reference page.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// The name of the key.
    pub name: &'static str,
    /// The type of the value.
    pub kind: Kind,
    /// The default, as the reference page shows it.
    pub default: &'static str,
    /// The description of the setting.
    pub meaning: &'static str,
}

impl Setting {
    /// The minimum and maximum of this setting, if it is a duration.
    pub fn limits(&self) -> (Millis, Millis) {
        match self.name {
            "patience" => PATIENCE_LIMITS,
            _ => (Millis(0), DAY),
        }
    }

    /// The unit of this setting, if it is a number that has one.
    pub fn unit(&self) -> Option<Unit> {
        unit_of(self.name)
    }
}

fn unit_of(name: &str) -> Option<Unit> {
    match name.rsplit('_').next()? {
        "ms" => Some(Unit::Milliseconds),
        "interval" => Some(Unit::Seconds),
        "days" => Some(Unit::Days),
        "mb" => Some(Unit::Megabytes),
        _ => None,
    }
}

/// The value of a setting. A text with a unit becomes a number, if the setting's name has a unit.
fn value_of(section: &Map<String, Value>, name: &str) -> Option<Value> {
    let value = section.get(name).filter(|value| !value.is_null())?;
    let count = unit_of(name).and_then(|unit| unit.count(value.as_str()?));
    Some(count.map_or_else(|| value.clone(), Value::from))
}

const PATIENCE_LIMITS: (Millis, Millis) = (Millis(1_000), Millis(300_000));
/// The default of `garden.patience`.
pub const DEFAULT_PATIENCE: Millis = Millis(4_000);
const DAY: Millis = Millis(86_400_000);

/// What the value of a setting looks like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `true` or `false`.
    Flag,
    /// A whole number, not below zero.
    Number,
    /// Seconds, or a [duration](typed::duration).
    Time,
}

/// A time in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Millis(pub u64);

impl Millis {
    /// Converts to a `Duration`.
    pub fn duration(self) -> Duration {
        Duration::from_millis(self.0)
    }

    /// Whether `value` is a time within these limits.
    pub fn is_within(value: &Value, (least, most): (Self, Self)) -> bool {
        Self::read(value).is_some_and(|time| (least..=most).contains(&time))
    }
}

impl std::fmt::Display for Millis {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}s", self.duration().as_secs_f64())
    }
}

/// A type that a setting can have.
trait Readable: Copy + std::fmt::Display {
    const KIND: Kind;
    const EXPECTED: &str;
    fn read(value: &Value) -> Option<Self>;
}

impl Readable for bool {
    const KIND: Kind = Kind::Flag;
    const EXPECTED: &str = "true or false";
    fn read(value: &Value) -> Option<Self> {
        parse_bool(value)
    }
}

impl Readable for u64 {
    const KIND: Kind = Kind::Number;
    const EXPECTED: &str = "a whole number";
    fn read(value: &Value) -> Option<Self> {
        match value {
            Value::String(text) => text.trim().parse().ok(),
            value => value.as_u64(),
        }
    }
}

impl Readable for Millis {
    const KIND: Kind = Kind::Time;
    const EXPECTED: &str = "a time of at most a day, such as 4s or 1500ms";
    fn read(value: &Value) -> Option<Self> {
        let text = match value {
            Value::String(text) => text.trim().to_owned(),
            value => value.as_number()?.to_string(),
        };
        let millis = u64::try_from(typed::duration_or_seconds(&text)?.as_millis()).ok()?;
        (millis <= DAY.0).then_some(Self(millis))
    }
}

/// Reads one setting of a section. An invalid value adds a warning, and `otherwise` is used.
fn read<T: Readable>(
    section: &Map<String, Value>,
    name: &str,
    otherwise: T,
    notes: &mut Vec<String>,
) -> T {
    let Some(value) = value_of(section, name) else {
        return otherwise;
    };
    T::read(&value).unwrap_or_else(|| {
        let expected = unit_of(name).map_or(T::EXPECTED, Unit::expected);
        notes.push(format!(
            "garden.{name}: expected {expected}; using {otherwise}"
        ));
        otherwise
    })
}

/// Declares a section. Each setting has exactly one line of documentation, which appears on the
/// reference page. When a decision log (journal) of an older version is read, a missing setting
/// gets its default.
macro_rules! settings {
    ($(#[$about:meta])* $name:ident {
        $(#[doc = $meaning:literal] $field:ident: $kind:ty = $default:expr $(=> $shown:literal)?,)+
    } $(#[doc = $why:literal] $derived:ident: $derived_kind:ty = $usual:expr,)*) => {
        $(#[$about])*
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default)]
        pub struct $name { $(#[doc = $meaning] pub $field: $kind,)+ $(#[doc = $why] pub $derived: $derived_kind,)* }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: $default,)+ $($derived: $usual,)* }
            }
        }

        impl $name {
            /// All settings of this section.
            pub const SETTINGS: &[Setting] = &[$(Setting {
                name: stringify!($field),
                kind: <$kind as Readable>::KIND,
                default: [$($shown,)? stringify!($default)][0],
                meaning: $meaning.trim_ascii_start(),
            },)+];

            #[allow(dead_code, reason = "the local section is read through serde instead")]
            fn read(section: &Map<String, Value>, otherwise: &Self, notes: &mut Vec<String>) -> Self {
                Self { $($field: read(section, stringify!($field), otherwise.$field, notes),)+ $($derived: otherwise.$derived,)* }
            }
        }
    };
}

settings! {
    /// The dynamic `garden` section: the lease and failover settings of a cluster in which every member runs
    /// garden-agent. All times follow from `patience`, and `fence_ms` lengthens the takeover wait.
    NativeConfig {
        /// A shorter stall of the leader or of its network causes no failover. From 1s to 5min. Determines the lease and the takeover wait. With 4s or more, a silent leader with asynchronous commits gets at least `ttl - loop_wait`.
        patience: Millis = DEFAULT_PATIENCE => "4s",
        /// A healthy standby takes over from a primary that has been unable to write or to accept sessions for this long. 0 switches that off.
        primary_stall_timeout: Millis = Millis(30_000) => "ttl",
        /// How long a planned change of the leader may spend on loading the leader's cached blocks on its successor. Needs the extensions `pg_buffercache` and `pg_prewarm`. 0 switches that off.
        prewarm_timeout: Millis = Millis(15_000) => "15s",
        /// Keep the leader's lease in the `/record` key if every member runs garden-agent. With `false`, use `/leader` and `ttl`, as Patroni does.
        record_lease: bool = true,
        /// The fencing time: milliseconds from the end of the lease until the last PostgreSQL process has been killed. From 500 to 600000. It lengthens the takeover wait.
        fence_ms: u64 = 500,
        /// With synchronous replication, let the standbys disconnect from an unresponsive leader and fail over without waiting for its lease to expire.
        quorum_failover: bool = true,
        /// PostgreSQL 17 and later: keep the standbys that may be promoted in `synchronized_standby_slots`, so that no consumer of a failover slot gets ahead of them.
        manage_synchronized_standby_slots: bool = false,
        /// A member with commits that the leader lacks waits for `gardenctl lost --approve` before it is rewound or automatically reinitialized.
        rewind_needs_approval: bool = false,
        /// A standby that cannot rejoin or has damaged pages is reinitialized automatically, if the primary and another standby run, and no WAL exists on that standby alone. Does not apply in pause, in a standby cluster, or to a delayed standby. A new cluster gets `true`.
        auto_reinit: bool = false,
        /// How long all conditions of `auto_reinit` must hold before it acts. A member waits 144 times as long, a day by default, before its next automatic reinit.
        auto_reinit_after: Millis = Millis(600_000) => "10min",
        /// Megabytes of diverged WAL that a member saves before it is rewound or automatically reinitialized. With 0 the commits are only counted.
        lost_wal_max_mb: u64 = 1024,
        /// Megabytes of WAL that each member copies aside while the archive lacks it, so that a change of leader leaves no gap.
        unarchived_wal_max_mb: u64 = 4096,
        /// How long a member may take to save and read its diverged WAL.
        lost_wal_timeout: Millis = Millis(30_000) => "30s",
        /// Days after which saved WAL and its record are removed; at least 1.
        lost_wal_keep_days: u64 = 7,
    }
    /// The lease: milliseconds for which a leader may act after it has sent its last renewal.
    lease_ms: u64 = 6_000,
    /// The takeover wait: milliseconds for which a candidate that has challenged the leader must see no renewal.
    wait_ms: u64 = 6_600,
    /// Milliseconds without contact with the leader's machine after which synchronous standbys disconnect from it.
    suspect_ms: u64 = 4_625,
}

settings! {
    /// The local `garden` section, which applies to this member only.
    GardenConfig {
        /// Compact etcd's history if nothing else compacts it.
        compact_etcd: bool = true,
        /// Run PostgreSQL in its own PID namespace, so that the kernel kills all its processes together. Backends then have different process IDs inside and outside the namespace.
        pid_namespace: bool = false,
        /// Exit with status 3 instead of 1 after a failed bootstrap, so that a service manager need not repeat a restore. The shipped unit sets it.
        bootstrap_exit_status: bool = false,
        /// Seconds between the runs of `doctor` for messages and metrics. All times of the messages follow from it. More than 180 counts as 180. 0 switches the runs off, and the messages with them.
        doctor_interval: u64 = 60,
        /// Megabytes that are held back on the disk of the data, for `gardenctl release-reserve`. At most a tenth of the disk is taken. Less than 64 switches the reserve off.
        disk_reserve_mb: u64 = 512,
    }
}

/// The time within which members notice an unresponsive leader and demand, through etcd, that it renews its lease. The
/// demand does not harm a working leader, and the takeover wait starts only with it. So this time does not grow with
/// `garden.patience`.
pub const DOUBT: Duration = Duration::from_millis(1_500);

/// The longest interval between heartbeats, in milliseconds: 5/12 of [`DOUBT`].
const HEARTBEAT_MS: u64 = 625;

/// The interval between renewals while the leader writes each of them to etcd.
pub const RENEW_EVERY: Duration = Duration::from_millis(500);

/// The longest fencing time, and the longest `patience` that former keys can stand for.
const TIME_MAX_MS: u64 = 600_000;

/// The time reserved for a clean shutdown of PostgreSQL before the leader's lease expires. With `/leader` as the lock,
/// this is the minimum.
pub const RESERVE: Duration = Duration::from_millis(500);

/// How long a candidate must wait before it takes over from a leader with this lease and fencing time, all in
/// milliseconds. It exceeds their sum by more than the drift of two clocks, 1000 ppm each.
pub fn takeover_wait(lease_ms: u64, fence_ms: u64) -> u64 {
    ((lease_ms + fence_ms) * 1003 / 1000 + 80).next_multiple_of(100)
}

fn patience(section: &Map<String, Value>, notes: &mut Vec<String>) -> Millis {
    let default = NativeConfig::default().patience;
    let patience = read(section, "patience", default, notes);
    if (PATIENCE_LIMITS.0..=PATIENCE_LIMITS.1).contains(&patience) {
        return patience;
    }
    notes.push(format!(
        "garden.patience: expected 1s to 5min; using {default}"
    ));
    default
}

impl NativeConfig {
    /// Reads the dynamic `garden` section. `failsafe` is whether a primary may continue without etcd.
    pub(super) fn parse(
        section: Option<&Value>,
        (ttl, failsafe): (Duration, bool),
        notes: &mut Vec<String>,
    ) -> Self {
        let none = Map::new();
        let map = section.and_then(Value::as_object).unwrap_or(&none);
        let ttl_ms = ttl.as_secs().saturating_mul(1000);
        let usual = Self {
            patience: patience(map, notes),
            primary_stall_timeout: Millis(ttl_ms),
            ..Self::default()
        };
        let mut rest = map.clone();
        rest.remove("patience");
        let mut read = Self::read(&rest, &usual, notes);
        let fence_ms = read.fence_ms.clamp(usual.fence_ms, TIME_MAX_MS);
        if fence_ms != std::mem::replace(&mut read.fence_ms, fence_ms) {
            notes.push(format!(
                "garden.fence_ms: expected {} to {TIME_MAX_MS}; using {fence_ms}",
                usual.fence_ms
            ));
        }
        let (patience, warning) = former::patience(map, &read, (ttl_ms, failsafe)).unzip();
        notes.extend(warning);
        read.with_patience(patience.unwrap_or(usual.patience), failsafe)
    }

    /// Derives the times. Without failsafe mode the lease is longer, so that an election in etcd does not stop the primary.
    fn with_patience(self, patience: Millis, failsafe: bool) -> Self {
        let lease_ms = patience.0 + if failsafe { 2_000 } else { 4_000 };
        Self {
            patience,
            lease_ms,
            wait_ms: self.wait_for(lease_ms),
            // The stall may begin just before the leader's next heartbeat.
            suspect_ms: patience.0 + HEARTBEAT_MS,
            ..self
        }
    }

    /// The [`takeover_wait`] for a lease of this length and the configured fencing time, in milliseconds.
    pub fn wait_for(&self, lease_ms: u64) -> u64 {
        takeover_wait(lease_ms, self.fence_ms)
    }

    /// The interval at which the leader extends its lease if it does not write each renewal to etcd. The lease must
    /// cover this interval, a tolerated stall (`patience`), the recovery from that stall, and a clean shutdown.
    pub fn extend_every(&self) -> Duration {
        let lease = Duration::from_millis(self.lease_ms);
        let spare = lease.saturating_sub(RESERVE + self.patience.duration());
        (spare * 5 / 12).max(RENEW_EVERY)
    }
}

#[cfg(test)]
mod tests;
