//! How soon a leader can be replaced, as far as the configuration determines that. Times count from its last sign of life.

use super::ClusterConfig;
use super::garden::DEFAULT_PATIENCE;
use std::time::Duration;

impl ClusterConfig {
    /// Why the synchronous standbys would wait for the end of the lease instead of disconnecting from a silent leader.
    pub fn without_quorum_failover(&self) -> Option<&'static str> {
        if !self.native.quorum_failover {
            return Some("garden.quorum_failover is off");
        }
        (!self.primary_race_backoff.is_zero())
            .then_some("primary_race_backoff gives the old primary time to come back")
    }

    /// The earliest time at which another member takes over from a leader whose PostgreSQL may still run.
    pub fn earliest_takeover(&self) -> Duration {
        let native = &self.native;
        if !native.record_lease {
            return self.timing.ttl();
        }
        let cuts_off = self.is_synchronous() && self.without_quorum_failover().is_none();
        Duration::from_millis(match cuts_off {
            true => native.suspect_ms.min(native.wait_ms),
            false => native.wait_ms,
        })
    }

    /// For how long a silent leader is not replaced even if its lease is over, because its last asynchronous commits
    /// would be lost. Patroni replaces no leader sooner. Zero if the operator has lowered `garden.patience`.
    pub fn silence_tolerated(&self) -> Duration {
        let is_patient = self.native.patience >= DEFAULT_PATIENCE;
        match is_patient && !self.is_synchronous() && self.standby_cluster.is_none() {
            true => self.timing.ttl().saturating_sub(self.timing.loop_wait()),
            false => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Map, Value, json};

    fn document(mode: &Value, garden: &Value) -> Map<String, Value> {
        [
            ("synchronous_mode".into(), mode.clone()),
            ("garden".into(), garden.clone()),
        ]
        .into_iter()
        .collect()
    }

    #[test]
    fn asynchronous_commits_wait_as_long_as_patroni_unless_patience_is_lowered() {
        for (mode, garden, seconds) in [
            (json!(false), json!({}), 20),
            (json!(false), json!({"prewarm_timeout": 0}), 20),
            (json!(true), json!({}), 0),
            (json!(false), json!({"patience": "10s"}), 20),
            (json!(false), json!({"fence_ms": 1_000}), 20),
            (json!(false), json!({"patience": "3s"}), 0),
        ] {
            let config = ClusterConfig::parse(&document(&mode, &garden));
            assert_eq!(
                config.silence_tolerated().as_secs(),
                seconds,
                "{mode} {garden}"
            );
        }
    }
}
