//! Reads the timing keys that a `/config` from version 0.5.0 or earlier may have.

use super::{Millis, NativeConfig, Readable, TIME_MAX_MS, takeover_wait};
use serde_json::{Map, Value};

/// The keys of the dynamic `garden` section that `patience` has replaced.
pub const FORMER_KEYS: &[&str] = &[
    "profile",
    "lease_ms",
    "wait_ms",
    "renew_ms",
    "suspect_ms",
    "quiet_lease",
];

/// The times that those versions used, in milliseconds.
#[derive(Clone, Copy)]
struct Times {
    lease: u64,
    fence: u64,
    wait: u64,
    renew: u64,
    suspect: u64,
}

/// The profile `safe`, which also replaced inconsistent times.
const SAFE: Times = Times {
    lease: 8_000,
    fence: 500,
    wait: 8_600,
    renew: 500,
    suspect: 1_500,
};

/// The smallest `patience` with which no takeover comes sooner than it did with the former keys, and a warning. `None`
/// if the section has none of them. `read` has the other settings of the section.
pub(super) fn patience(
    section: &Map<String, Value>,
    read: &NativeConfig,
    (ttl_ms, failsafe): (u64, bool),
) -> Option<(Millis, String)> {
    let is_set = |key: &str| section.get(key).is_some_and(|value| !value.is_null());
    let found = FORMER_KEYS.iter().filter(|key| is_set(key));
    let found = Vec::from_iter(found.map(|key| format!("garden.{key}")));
    if found.is_empty() {
        return None;
    }
    let old = chosen(section, base(section, read.patience, ttl_ms, failsafe));
    let least = match is_set("patience") {
        true => read.patience.0,
        false => super::PATIENCE_LIMITS.0.0,
    };
    let is_enough = |ms: &u64| {
        let new = read.clone().with_patience(Millis(*ms), failsafe);
        new.wait_ms >= old.wait && new.suspect_ms >= old.suspect
    };
    let smallest = (least..TIME_MAX_MS).step_by(100).find(is_enough);
    let patience = Millis(smallest.unwrap_or(TIME_MAX_MS));
    let warning = format!(
        "{}: replaced by garden.patience, and read as garden.patience={patience}. Set garden.patience and remove \
         the old settings with `gardenctl edit-config`",
        found.join(", ")
    );
    Some((patience, warning))
}

/// The times before the keys that end in `_ms` were applied.
fn base(section: &Map<String, Value>, patience: Millis, ttl_ms: u64, failsafe: bool) -> Times {
    let with = |lease, wait| Times {
        lease,
        wait,
        ..SAFE
    };
    let is_time = |key: &&str| key.ends_with("_ms") && section.contains_key(*key);
    let has_times = FORMER_KEYS.iter().any(is_time) || section.contains_key("fence_ms");
    match section.get("profile").and_then(Value::as_str) {
        Some("fast") => with(5_000, 5_600),
        Some("tuned") => Times {
            fence: 300,
            renew: 400,
            ..with(2_500, 2_900)
        },
        Some("ttl") => with((ttl_ms * 998 / 1000).saturating_sub(510), ttl_ms),
        Some(_) => SAFE,
        None if has_times && !section.contains_key("patience") => SAFE,
        None => {
            let is_quiet = section.get("quiet_lease").and_then(bool::read) != Some(false);
            let lease = patience.0 + if is_quiet && failsafe { 2_000 } else { 4_000 };
            Times {
                suspect: patience.0 + 625,
                ..with(lease, takeover_wait(lease, SAFE.fence))
            }
        }
    }
}

/// The times that were in force.
fn chosen(section: &Map<String, Value>, base: Times) -> Times {
    let number = |key| u64::read(&super::value_of(section, key)?);
    let lease = number("lease_ms").unwrap_or(base.lease);
    let fence = number("fence_ms").unwrap_or(base.fence);
    let usual = match fence > base.fence && fence.max(lease) <= TIME_MAX_MS {
        true => base.wait.max(takeover_wait(lease, fence)),
        false => base.wait,
    };
    let times = Times {
        lease,
        fence,
        wait: number("wait_ms").unwrap_or(usual),
        renew: number("renew_ms").unwrap_or(base.renew),
        suspect: number("suspect_ms").unwrap_or(base.suspect),
    };
    let is_consistent = times.wait.saturating_mul(999)
        > lease.saturating_add(fence).saturating_mul(1001)
        && (1..=lease.min(times.suspect) / 3).contains(&times.renew)
        && (1_000..=TIME_MAX_MS).contains(&lease)
        && fence >= 100;
    if is_consistent { times } else { SAFE }
}
