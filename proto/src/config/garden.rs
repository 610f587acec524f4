//! The sections `garden`, which are ours alone; Patroni keeps them and ignores them. Each setting is declared
//! once, here: the structure, its default, how it is read, the schema for editors, the list of known keys and the
//! table of the reference page follow from the declaration.

use crate::dcs::records::parse_bool;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::time::Duration;

/// One setting, as the schema and the reference page tell it.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// Its key.
    pub name: &'static str,
    /// What its value looks like.
    pub kind: Kind,
    /// Without it.
    pub default: &'static str,
    /// What it does.
    pub meaning: &'static str,
}

/// What the value of a setting looks like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `true` or `false`.
    Flag,
    /// A whole number, not below zero.
    Number,
}

/// A type that settings have.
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

/// One value of a section. An invalid value adds a note, and `otherwise` is used.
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

/// Each setting has one line of documentation, which is its meaning on the reference page. Journals hold the settings of
/// the version that wrote them: one that is missing there has its default.
macro_rules! settings {
    ($(#[$about:meta])* $name:ident {
        $(#[doc = $meaning:literal] $field:ident: $kind:ty = $default:literal,)+
    }) => {
        $(#[$about])*
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default)]
        pub struct $name { $(#[doc = $meaning] pub $field: $kind,)+ }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: $default,)+ }
            }
        }

        impl $name {
            /// All settings of this section.
            pub const SETTINGS: &[Setting] = &[$(Setting {
                name: stringify!($field),
                kind: <$kind as Readable>::KIND,
                default: stringify!($default),
                meaning: $meaning.trim_ascii_start(),
            },)+];

            fn read(section: &Map<String, Value>, otherwise: &Self, notes: &mut Vec<String>) -> Self {
                Self { $($field: read(section, stringify!($field), otherwise.$field, notes),)+ }
            }
        }
    };
}

settings! {
    /// `garden` of the dynamic configuration, which all members share: how leadership is held when all members
    /// are ours. The lengths must keep `wait_ms > (lease_ms + fence_ms) * 1.001 / 0.999`.
    NativeConfig {
        /// Lead by the key `/record` when every member is a garden-agent; `false`: by `/leader` and `ttl`, as Patroni.
        record_lease: bool = true,
        /// L: milliseconds for which a leader may act after it has sent its last renewal.
        lease_ms: u64 = 5000,
        /// F: milliseconds after that until the last process of PostgreSQL has ended.
        fence_ms: u64 = 500,
        /// W: milliseconds for which a candidate must see no renewal, after it has challenged the leader, before it takes over.
        wait_ms: u64 = 5600,
        /// Milliseconds between two renewals of a record that is not quiet. The lease of a quiet one is extended four times in L.
        renew_ms: u64 = 500,
        /// Write the leader's record into etcd only when a member doubts the leader.
        quiet_lease: bool = true,
        /// With synchronous replication, let the standbys cut a silent leader off and take over at once.
        quorum_failover: bool = true,
        /// Milliseconds without a renewal after which a standby suspects the leader. A leader with a quiet record sends at least two heartbeats in that time.
        suspect_ms: u64 = 1500,
    }
}

settings! {
    /// `garden` of the file, which is about this member alone.
    GardenConfig {
        /// Remove old history from an etcd that nobody else compacts.
        compact_etcd: bool = true,
        /// Run PostgreSQL in a PID namespace of its own, which the kernel ends as a whole. Backends then have other pids inside than outside.
        pid_namespace: bool = false,
    }
}

impl GardenConfig {
    /// Reads the section; also returns sentences about values that cannot be used.
    pub fn parse(section: &Map<String, Value>) -> (Self, Vec<String>) {
        let mut notes = Vec::new();
        let read = Self::read(section, &Self::default(), &mut notes);
        (read, notes)
    }
}

/// Values of `garden.profile`, each a set of lengths that fit together.
pub const PROFILES: &[&str] = &["safe", "fast", "tuned", "ttl"];

impl NativeConfig {
    /// Reads the section; values that break the arithmetic fall back to the profile `safe` with a
    /// note, since a wrong `wait_ms` would be two primaries. `failsafe`: whether a primary may go on without etcd.
    pub(super) fn parse(
        section: Option<&Value>,
        (ttl, failsafe): (Duration, bool),
        notes: &mut Vec<String>,
    ) -> Self {
        let (safe, none) = (Self::safe(), Map::new());
        let map = section.and_then(Value::as_object).unwrap_or(&none);
        let chosen = map.get("profile").and_then(Value::as_str);
        let name = chosen.unwrap_or_else(|| Self::unchosen(map, failsafe));
        let profile = Self::profile(name, ttl).unwrap_or_else(|| {
            notes.push(format!(
                "garden.profile={name}: expected safe, fast, tuned or ttl; using safe"
            ));
            safe.clone()
        });
        let read = Self::read(map, &profile, notes);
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
                    ..read
                }
            }
        }
    }

    /// The profile where nobody has chosen one. A short lease is for primaries that may go on without etcd, or an election
    /// in etcd would stop them. If any time is set, the others default to those of `safe`.
    fn unchosen(map: &Map<String, Value>, failsafe: bool) -> &'static str {
        let times = ["lease_ms", "fence_ms", "wait_ms", "renew_ms", "suspect_ms"];
        let visible = map.get("quiet_lease").and_then(parse_bool) == Some(false);
        match times.iter().any(|name| map.contains_key(*name)) || visible || !failsafe {
            true => "safe",
            false => "fast",
        }
    }

    fn safe() -> Self {
        Self {
            lease_ms: 8_000,
            wait_ms: 8_600,
            ..Self::default()
        }
    }

    /// The lengths of a profile.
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
            // As patient as Patroni: an etcd outage of nearly `ttl` changes nothing, and without
            // synchronous commits the loss of a node costs `ttl`.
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

    /// Why these lengths do not fit together. The whole lease falls back to the profile `safe` then, so a condition on a
    /// new setting must hold for every cluster that has not set it.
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
        if !(1_000..=600_000).contains(&self.lease_ms) || self.fence_ms < 100 {
            return Some(String::from(
                "lease_ms must be 1000..600000 and fence_ms at least 100",
            ));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ClusterConfig;
    use serde_json::json;

    fn parse(document: Value) -> ClusterConfig {
        ClusterConfig::parse(document.as_object().expect("an object"))
    }

    #[test]
    fn every_profile_keeps_the_safety_condition() {
        for profile in PROFILES {
            for ttl in [20, 30, 31, 300] {
                let read = parse(json!({"ttl": ttl, "garden": {"profile": profile}}));
                assert_eq!(read.native.problem(), None, "{profile}, ttl {ttl}");
                assert!(
                    read.notes.iter().all(|n| !n.contains("garden")),
                    "{:?}",
                    read.notes
                );
            }
        }
        let patient = parse(json!({"garden": {"profile": "ttl"}})).native;
        assert_eq!((patient.wait_ms, patient.lease_ms), (30_000, 29_430));
    }

    #[test]
    fn a_lease_is_short_only_for_primaries_that_may_go_on_without_etcd() {
        let lease = |document: Value| parse(document).native.lease_ms;
        assert_eq!(lease(json!({})), 5_000);
        assert_eq!(lease(json!({"failsafe_mode": true})), 5_000);
        assert_eq!(lease(json!({"failsafe_mode": false})), 8_000);
        assert_eq!(lease(json!({"garden": {"quiet_lease": false}})), 8_000);
        assert_eq!(lease(json!({"garden": {"wait_ms": 9_000}})), 8_000);
        assert_eq!(
            lease(json!({"garden": {"profile": "fast", "quiet_lease": false}})),
            5_000
        );
    }

    #[test]
    fn lengths_that_would_be_two_primaries_are_not_used() {
        let read = parse(json!({"garden": {"wait_ms": 8_500}}));
        assert_eq!(read.native, NativeConfig::safe());
        assert!(
            read.notes.iter().any(|note| note.contains("wait_ms=8500")),
            "{:?}",
            read.notes
        );
    }

    #[test]
    fn wrong_lengths_change_no_other_setting() {
        let read = parse(json!({"garden": {"wait_ms": 1, "quiet_lease": false}})).native;
        assert_eq!((read.wait_ms, read.quiet_lease), (8_600, false));
    }

    #[test]
    fn a_value_that_cannot_be_used_is_told_and_changes_nothing_else() {
        let read = parse(json!({"garden": {
            "record_lease": "perhaps", "suspect_ms": "2000", "renew_ms": [], "quorum_failover": "off",
        }}));
        let expected = NativeConfig {
            suspect_ms: 2_000,
            quorum_failover: false,
            ..NativeConfig::safe()
        };
        assert_eq!(read.native, expected);
        assert_eq!(
            read.notes,
            [
                "garden.record_lease: expected true or false; using true",
                "garden.renew_ms: expected a whole number; using 500",
            ]
        );
    }
}
