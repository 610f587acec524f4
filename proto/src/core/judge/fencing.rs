//! The fencing time of this member, and how the other members are made to wait for it (guarantee S2x).
//!
//! A slow host needs longer than `garden.fence_ms` to kill PostgreSQL. No other member has to know that:
//!
//! | another member waits for | so this leader |
//! |---|---|
//! | the takeover wait in `/record`, also after it has vouched or given a failsafe grant | announces a longer one: [`record_times`] |
//! | a takeover wait that cannot be raised without etcd | uses less of each grant: [`granted_for`] |
//! | `ttl`, after etcd has lost `/record` | keeps lease and fencing time within it: [`record_times`] |
//! | `ttl`, while `/leader` is the lock, also after a failsafe grant | stops earlier: [`leads_for`] |

use crate::config::garden::takeover_wait;
use crate::config::{ClusterConfig, Settings};
use crate::core::seen::{Guardian, Observation};
use crate::dcs::LeaseRecord;
use std::time::Duration;

/// The least margin between our deadline and the expiry of the etcd lease: the time to kill PostgreSQL, plus clock drift over
/// a whole `ttl` (1000 ppm of 30 s).
pub const COMPATIBLE_MARGIN: Duration = Duration::from_secs(1);

/// The part of [`COMPATIBLE_MARGIN`] that is for clock drift.
const DRIFT: Duration = Duration::from_millis(500);

/// Notes the fencing time that the guardian needs; `None` if its self-test has failed. A member that needs more than
/// both `garden.fence_ms` and 30 % of `ttl` must not take the lock, because too little of the lease would be left.
pub fn note_self_test(guardian: &mut Guardian, needed: Option<Duration>, config: &ClusterConfig) {
    let longest = Duration::from_millis(config.native.fence_ms).max(config.timing.ttl() * 3 / 10);
    guardian.fit = needed.is_some_and(|needed| needed <= longest);
    guardian.fencing = needed.map_or(longest, |needed| needed.min(longest));
}

/// How long after a deadline, or after an order to kill, a process of PostgreSQL may still run on this host.
pub fn time(o: &Observation, s: &Settings) -> Duration {
    Duration::from_millis(s.cluster.native.fence_ms).max(o.guardian.fencing)
}

/// The lease and the takeover wait to write to `/record`, in milliseconds, for a leader that wants a lease of
/// `lease_ms` and has this fencing time.
pub fn record_times(config: &ClusterConfig, lease_ms: u64, fencing: Duration) -> (u64, u64) {
    let native = &config.native;
    let usual = match lease_ms > native.lease_ms {
        true => native.wait_for(lease_ms),
        false => native.wait_ms,
    };
    let fence_ms = u64::try_from(fencing.as_millis()).unwrap_or(u64::MAX);
    if fence_ms <= native.fence_ms {
        return (lease_ms, usual);
    }
    let needed = takeover_wait(lease_ms, fence_ms);
    let wait = needed
        .min(config.timing.ttl().as_secs().saturating_mul(1000))
        .max(usual);
    (lease_ms.saturating_sub(needed.saturating_sub(wait)), wait)
}

/// For how long a failsafe grant lets the holder of `record` lead. Its fencing time may have risen since it wrote the key.
pub fn granted_for(record: &LeaseRecord, config: &ClusterConfig, fencing: Duration) -> Duration {
    let lease = Duration::from_millis(record.l_ms);
    if fencing <= Duration::from_millis(config.native.fence_ms) {
        return lease;
    }
    let wait = Duration::from_millis(record.wait_ms());
    let drift = wait / 500;
    lease.min(wait.saturating_sub(drift + fencing))
}

/// For how long a member with this fencing time may lead, if the others wait for `ttl`. Half of `ttl` remains even
/// with an excessive `garden.fence_ms`; a measured fencing time is always shorter than the other half.
pub fn leads_for(ttl: Duration, fencing: Duration) -> Duration {
    ttl.saturating_sub(
        fencing
            .saturating_add(DRIFT)
            .min(ttl / 2)
            .max(COMPATIBLE_MARGIN),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn config(document: &Value) -> ClusterConfig {
        ClusterConfig::parse(document.as_object().expect("an object"))
    }

    #[test]
    fn a_slow_leader_is_dead_before_any_wait_of_the_others_ends() {
        let sections = [
            json!({}),
            json!({"patience": "1s"}),
            json!({"patience": "17s"}),
            json!({"patience": "1min"}),
        ];
        for (garden, ttl) in sections
            .iter()
            .flat_map(|garden| [(garden, 20), (garden, 300)])
        {
            let config = config(&json!({"ttl": ttl, "garden": garden}));
            let (native, ttl_ms) = (&config.native, ttl * 1000);
            for fence_ms in (native.fence_ms..=ttl_ms * 3 / 10).step_by(37) {
                let fencing = Duration::from_millis(fence_ms);
                for wanted in [native.lease_ms, native.lease_ms.max(ttl_ms * 2 / 3)] {
                    let (lease, wait) = record_times(&config, wanted, fencing);
                    assert!(
                        wait * 999 > (lease + fence_ms) * 1001,
                        "{garden} {ttl} {fence_ms}"
                    );
                    assert!(wait <= native.wait_ms.max(ttl_ms) && lease > wanted * 2 / 3);
                }
                let ttl = config.timing.ttl();
                assert!(leads_for(ttl, fencing) + fencing + DRIFT <= ttl);
            }
        }
    }

    #[test]
    fn a_grant_ends_in_time_after_the_fencing_time_has_risen() {
        let record = json!({
            "v": 1, "epoch": 1, "owner": "a", "session": "s", "seq": 1, "state": "held",
            "l_ms": 6000, "w_ms": 6600, "members": ["a", "b"],
        });
        let record = serde_json::from_value(record).expect("a record");
        let lengths = [500, 3000, 9000].map(|ms| {
            granted_for(&record, &config(&json!({})), Duration::from_millis(ms)).as_millis()
        });
        assert_eq!(lengths, [6000, 3586, 0]);
    }

    #[test]
    fn only_a_host_that_cannot_fence_within_a_part_of_ttl_is_unfit() {
        let fit = [Some(1), Some(9), Some(10), None].map(|seconds| {
            let mut guardian = Guardian::default();
            note_self_test(
                &mut guardian,
                seconds.map(Duration::from_secs),
                &config(&json!({})),
            );
            guardian.fit
        });
        assert_eq!(fit, [true, true, false, false]);
    }
}
