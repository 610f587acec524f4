//! The local and dynamic `garden` sections, which Patroni preserves and ignores. Each setting is declared once, here.
//! The struct, default, JSON schema, list of known keys and reference table are derived from the declaration.

use super::parse_bool;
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
}

const PATIENCE_LIMITS: (Millis, Millis) = (Millis(1_000), Millis(300_000));
const DAY: Millis = Millis(86_400_000);

/// What the value of a setting looks like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `true` or `false`.
    Flag,
    /// A whole number, not below zero.
    Number,
    /// Seconds, or a number with the unit `ms`, `s` or `min`.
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
        let units = [("ms", 0.001), ("min", 60.0), ("s", 1.0), ("", 1.0)];
        let split = |(unit, seconds)| Some((text.strip_suffix(unit)?, seconds));
        let (number, unit) = units.into_iter().find_map(split)?;
        let time = Duration::try_from_secs_f64(number.trim().parse::<f64>().ok()? * unit).ok()?;
        let millis = u64::try_from((time.as_micros() + 500) / 1000).ok()?;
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
    let Some(value) = section.get(name).filter(|value| !value.is_null()) else {
        return otherwise;
    };
    T::read(value).unwrap_or_else(|| {
        let expected = T::EXPECTED;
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
    } $(#[doc = $why:literal] $derived:ident: $derived_kind:ty,)*) => {
        $(#[$about])*
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default)]
        pub struct $name { $(#[doc = $meaning] pub $field: $kind,)+ $(#[doc = $why] pub $derived: $derived_kind,)* }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: $default,)+ $($derived: Default::default(),)* }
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
    /// garden-agent. The times must satisfy `wait_ms > (lease_ms + fence_ms) * 1.001 / 0.999`.
    NativeConfig {
        /// A shorter stall of the leader or of its network has no effect. From 1s to 5min. Determines the settings that end in `_ms`, unless `profile` is set. Once it is set, it also applies to a silent leader with asynchronous commits, which otherwise gets `ttl - loop_wait`.
        patience: Millis = Millis(4000) => "4s",
        /// A healthy standby takes over from a primary that has been unable to write or to accept sessions for this long. 0 switches that off.
        primary_stall_timeout: Millis = Millis(30_000) => "ttl",
        /// How long a planned change of the leader may spend on loading the leader's cached blocks on its successor. Needs the extensions `pg_buffercache` and `pg_prewarm`. 0 switches that off.
        prewarm_timeout: Millis = Millis(15_000) => "15s",
        /// Keep the leader's lease in the `/record` key if every member runs garden-agent. With `false`, use `/leader` and `ttl`, as Patroni does.
        record_lease: bool = true,
        /// The lease: milliseconds for which a leader may act after it has sent its last renewal.
        lease_ms: u64 = 5000 => "6000",
        /// The fencing time: milliseconds from the end of the lease until the last PostgreSQL process has been killed.
        fence_ms: u64 = 500,
        /// The takeover wait: milliseconds for which a candidate that has challenged the leader must see no renewal before it takes over.
        wait_ms: u64 = 5600 => "6600",
        /// Milliseconds between lease renewals while the leader writes each renewal to etcd (see `quiet_lease`).
        renew_ms: u64 = 500,
        /// Write lease renewals to etcd only when a member suspects that the leader has failed. Without it, failsafe mode is off by default.
        quiet_lease: bool = true,
        /// With synchronous replication, let the standbys disconnect from an unresponsive leader and fail over without waiting for its lease to expire.
        quorum_failover: bool = true,
        /// Milliseconds without contact with the leader's machine after which the standbys disconnect from it. With `quiet_lease`, the leader sends at least two heartbeats in that time.
        suspect_ms: u64 = 1500 => "4625",
        /// PostgreSQL 17 and later: keep the standbys that may be promoted in `synchronized_standby_slots`, so that no consumer of a failover slot gets ahead of them.
        manage_synchronized_standby_slots: bool = false,
        /// A member with commits that the leader lacks waits for `gardenctl lost --approve` before it is rewound or reinitialized.
        rewind_needs_approval: bool = false,
        /// A standby that cannot rejoin is reinitialized automatically, while two other copies run and nothing exists on it alone. A new cluster gets `true`.
        auto_reinit: bool = false,
        /// How long all conditions of `auto_reinit` must hold before it acts. A member waits 144 times as long, a day by default, before its next automatic reinit.
        auto_reinit_after: Millis = Millis(600_000) => "10min",
        /// Megabytes of diverged WAL that a member saves before it is rewound or reinitialized. With 0 the commits are only counted.
        lost_wal_max_mb: u64 = 1024,
        /// Megabytes of WAL that each member copies aside while the archive lacks it, so that a change of leader leaves no gap.
        unarchived_wal_max_mb: u64 = 4096,
        /// How long a member may take to save and read its diverged WAL.
        lost_wal_timeout: Millis = Millis(30_000) => "30s",
        /// Days after which saved WAL and its record are removed; at least 1.
        lost_wal_keep_days: u64 = 7,
    }
    /// Neither a profile nor a time is configured, so the times are derived from `patience` and the lease can grow.
    adaptive: bool,
    /// Nor is `patience` configured, so a silent leader with asynchronous commits gets as long as with Patroni.
    default_timing: bool,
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
    }
}

/// The values of `garden.profile`. Each names a consistent set of lease times.
pub const PROFILES: &[&str] = &["safe", "fast", "tuned", "ttl"];

/// Milliseconds within which members notice an unresponsive leader; see [`NativeConfig::doubt`].
const DOUBT_MS: u64 = 1_500;

/// The longest lease, and the longest fencing time from which a takeover wait is derived.
const TIME_MAX_MS: u64 = 600_000;

/// The minimum time reserved for a clean shutdown of PostgreSQL before the leader lease expires.
pub const RESERVE_MIN: Duration = Duration::from_millis(500);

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

/// See the methods of [`NativeConfig`] with these names.
struct Pace {
    doubt: Duration,
    reserve: Duration,
    extend_every: Duration,
}

impl NativeConfig {
    /// Reads the dynamic `garden` section. Inconsistent times fall back to the `safe` profile with
    /// a warning, because too short a wait before a takeover (`wait_ms`) could allow two primaries.
    /// `failsafe` is whether a primary may continue without etcd.
    pub(super) fn parse(
        section: Option<&Value>,
        (ttl, failsafe): (Duration, bool),
        notes: &mut Vec<String>,
    ) -> Self {
        let (safe, none) = (Self::safe(), Map::new());
        let map = section.and_then(Value::as_object).unwrap_or(&none);
        let chosen = map.get("profile").and_then(Value::as_str);
        let patience = patience(map, notes);
        if chosen.is_some() && map.contains_key("patience") {
            notes.push(String::from(
                "garden.patience does not delay a failover while garden.profile is set; remove the profile",
            ));
        }
        let profile = match chosen {
            None => Self::unchosen(map, patience, failsafe),
            Some(name) => Self::profile(name, ttl).unwrap_or_else(|| {
                notes.push(format!(
                    "garden.profile={name}: expected safe, fast, tuned or ttl; using safe"
                ));
                safe.clone()
            }),
        };
        let profile = Self {
            patience,
            primary_stall_timeout: Millis(ttl.as_secs().saturating_mul(1000)),
            ..profile
        };
        let mut rest = map.clone();
        rest.remove("patience");
        let mut read = Self::read(&rest, &profile, notes);
        let is_derived = map.get("wait_ms").is_none_or(Value::is_null);
        if is_derived
            && read.fence_ms > profile.fence_ms
            && read.fence_ms.max(read.lease_ms) <= TIME_MAX_MS
        {
            read.wait_ms = read.wait_ms.max(read.wait_for(read.lease_ms));
        }
        match read.problem() {
            None => read,
            Some(problem) => {
                notes.push(format!("garden: {problem}; using the safe profile"));
                Self {
                    lease_ms: safe.lease_ms,
                    fence_ms: safe.fence_ms,
                    wait_ms: safe.wait_ms,
                    renew_ms: safe.renew_ms,
                    suspect_ms: safe.suspect_ms,
                    adaptive: false,
                    default_timing: false,
                    ..read
                }
            }
        }
    }

    /// The default lease timeouts if `garden.profile` is not set. They are derived from
    /// `garden.patience`, the tolerated stall of the leader. Without failsafe mode the lease is
    /// longer, so that an etcd election does not stop the primary. Exception: if a timeout is
    /// configured but `patience` is not, the defaults are those of the `safe` profile.
    fn unchosen(map: &Map<String, Value>, patience: Millis, failsafe: bool) -> Self {
        let times = ["lease_ms", "fence_ms", "wait_ms", "renew_ms", "suspect_ms"];
        let adaptive = !times.iter().any(|name| map.contains_key(*name));
        if !adaptive && !map.contains_key("patience") {
            return Self::safe();
        }
        let visible = map.get("quiet_lease").and_then(parse_bool) == Some(false);
        let lease_ms = patience.0 + if visible || !failsafe { 4_000 } else { 2_000 };
        let default = Self::default();
        Self {
            lease_ms,
            wait_ms: default.wait_for(lease_ms),
            // Add one heartbeat interval to the tolerated stall, because the stall may begin just
            // before the leader's next heartbeat.
            suspect_ms: patience.0 + DOUBT_MS * 5 / 12,
            adaptive,
            default_timing: adaptive
                && !map
                    .get("patience")
                    .is_some_and(|value| Millis::is_within(value, PATIENCE_LIMITS)),
            ..default
        }
    }

    /// How long a candidate must wait before it takes over from a leader with a lease of this length, in milliseconds.
    pub fn wait_for(&self, lease_ms: u64) -> u64 {
        ((lease_ms + self.fence_ms) * 1003 / 1000 + 80).next_multiple_of(100)
    }

    /// The time within which members notice an unresponsive leader and demand, through etcd, that
    /// it renews its lease. The demand does not harm a working leader, and the wait before a
    /// takeover starts only with the demand. So this time does not grow with `garden.patience`, the
    /// tolerated stall of the leader.
    pub fn doubt(&self) -> Duration {
        self.pace(Duration::from_millis(self.lease_ms)).doubt
    }

    /// How long before the end of a lease of this `length` the agent begins a clean shutdown of PostgreSQL.
    pub fn reserve(&self, length: Duration) -> Duration {
        self.pace(length).reserve
    }

    /// The interval at which the leader extends its lease if it does not write each renewal to etcd
    /// (`quiet_lease`). The lease must cover this interval, a tolerated stall (`patience`), the
    /// recovery from that stall, and a clean shutdown.
    pub fn extend_every(&self) -> Duration {
        let every = self.pace(Duration::from_millis(self.lease_ms)).extend_every;
        every.max(Duration::from_millis(self.renew_ms))
    }

    /// The times that follow from the settings, for a lease of this `length`. They are not stored, because the journals
    /// of released versions have only the settings.
    fn pace(&self, length: Duration) -> Pace {
        match self.adaptive {
            true => Pace {
                doubt: Duration::from_millis(DOUBT_MS),
                reserve: RESERVE_MIN,
                extend_every: length.saturating_sub(RESERVE_MIN + self.patience.duration()) * 5
                    / 12,
            },
            false => Pace {
                doubt: Duration::from_millis(self.suspect_ms),
                reserve: (length / 5).max(RESERVE_MIN),
                extend_every: length / 4,
            },
        }
    }

    fn safe() -> Self {
        Self {
            lease_ms: 8_000,
            wait_ms: 8_600,
            ..Self::default()
        }
    }

    /// The lease timeouts of a `garden.profile`; `None` for an unknown name.
    fn profile(name: &str, ttl: Duration) -> Option<Self> {
        let safe = Self::safe();
        Some(match name {
            "safe" => safe,
            "fast" => Self::default(),
            "tuned" => Self {
                lease_ms: 2_500,
                fence_ms: 300,
                wait_ms: 2_900,
                renew_ms: 400,
                ..safe
            },
            // Behaves like Patroni: an etcd outage of nearly `ttl` has no effect, and a failover without synchronous
            // replication takes `ttl`.
            "ttl" => {
                let wait_ms = u64::try_from(ttl.as_millis()).unwrap_or(safe.wait_ms);
                let lease_ms = wait_ms * 998 / 1000 - safe.fence_ms - 10;
                Self {
                    lease_ms,
                    wait_ms,
                    ..safe
                }
            }
            _ => return None,
        })
    }

    /// Describes the constraint that the lease timeouts violate, if any. A violation resets all
    /// timeouts to the `safe` profile. So when adding a setting, make sure that its default meets
    /// the constraints in every existing cluster.
    fn problem(&self) -> Option<String> {
        let bound = self
            .lease_ms
            .saturating_add(self.fence_ms)
            .saturating_mul(1001);
        if self.wait_ms.saturating_mul(999) <= bound {
            return Some(format!(
                "wait_ms={} must exceed (lease_ms + fence_ms) * 1.001 / 0.999",
                self.wait_ms
            ));
        }
        if self.renew_ms == 0 || self.renew_ms.saturating_mul(3) > self.lease_ms {
            return Some(format!(
                "renew_ms={} must be above 0 and at most lease_ms / 3",
                self.renew_ms
            ));
        }
        if self.suspect_ms < self.renew_ms.saturating_mul(3) {
            return Some(format!(
                "suspect_ms={} must be at least 3 * renew_ms",
                self.suspect_ms
            ));
        }
        if !(1_000..=TIME_MAX_MS).contains(&self.lease_ms) || self.fence_ms < 100 {
            return Some(String::from(
                "lease_ms must be 1000..600000 and fence_ms at least 100",
            ));
        }
        None
    }
}

#[cfg(test)]
mod tests;
