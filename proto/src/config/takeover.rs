//! How soon a leader can be replaced, as far as the configuration determines that. Times count from its last sign of life.

use super::ClusterConfig;
use serde_json::{Map, Value};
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
    /// would be lost. Patroni replaces no leader sooner. Zero if the operator has chosen a timing.
    pub fn silence_tolerated(&self) -> Duration {
        match self.native.default_timing && !self.is_synchronous() && self.standby_cluster.is_none()
        {
            true => self.timing.ttl().saturating_sub(self.timing.loop_wait()),
            false => Duration::ZERO,
        }
    }
}

/// A warning if this dynamic configuration asks for a longer lease, and so makes a takeover come sooner than by default.
pub fn shortened_takeover(document: &Map<String, Value>) -> Option<String> {
    let garden = document.get("garden")?.as_object()?;
    if garden
        .get("suspect_ms")
        .is_some_and(|value| !value.is_null())
    {
        return None;
    }
    let (mut plain, mut rest) = (document.clone(), garden.clone());
    rest.retain(|name, _| name != "profile" && !name.ends_with("_ms"));
    plain.insert("garden".into(), rest.into());
    let (chosen, plain) = (ClusterConfig::parse(document), ClusterConfig::parse(&plain));
    let (now, otherwise) = (chosen.earliest_takeover(), plain.earliest_takeover());
    (chosen.native.lease_ms >= plain.native.lease_ms && now < otherwise).then(|| {
        format!(
            "with garden.profile or a garden setting in milliseconds, the standbys replace a silent leader after {:.1} s \
             instead of {:.1} s. Remove those settings, as with `-s garden.profile=`, and use garden.patience; \
             or add `-s garden.quorum_failover=false`",
            now.as_secs_f64(),
            otherwise.as_secs_f64()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn document(mode: &Value, garden: &Value) -> Map<String, Value> {
        [
            ("synchronous_mode".into(), mode.clone()),
            ("garden".into(), garden.clone()),
        ]
        .into_iter()
        .collect()
    }

    #[test]
    fn a_longer_lease_that_shortens_the_takeover_is_reported() {
        for (garden, millis, warns) in [
            (json!({}), 4_625, false),
            (json!({"patience": "2s"}), 2_625, false),
            (json!({"profile": "tuned"}), 1_500, false),
            (json!({"profile": "safe"}), 1_500, true),
            (json!({"profile": "ttl"}), 1_500, true),
            (json!({"lease_ms": 20_000, "wait_ms": 21_000}), 1_500, true),
            (json!({"fence_ms": 1_000}), 1_500, true),
            (
                json!({"profile": "safe", "suspect_ms": 1_500}),
                1_500,
                false,
            ),
            (
                json!({"profile": "ttl", "quorum_failover": false}),
                30_000,
                false,
            ),
            (json!({"record_lease": false}), 30_000, false),
        ] {
            let quorum = document(&json!("quorum"), &garden);
            let found = ClusterConfig::parse(&quorum)
                .earliest_takeover()
                .as_millis();
            assert_eq!(
                (found, shortened_takeover(&quorum).is_some()),
                (millis, warns),
                "{garden}"
            );
            assert_eq!(
                shortened_takeover(&document(&json!(false), &garden)),
                None,
                "{garden}"
            );
        }
    }

    #[test]
    fn only_asynchronous_commits_with_the_default_timing_wait_as_long_as_patroni() {
        for (mode, garden, seconds) in [
            (json!(false), json!({}), 20),
            (json!(false), json!({"prewarm_timeout": 0}), 20),
            (json!(true), json!({}), 0),
            (json!(false), json!({"patience": "4s"}), 0),
            (json!(false), json!({"profile": "fast"}), 0),
            (json!(false), json!({"wait_ms": 9_000}), 0),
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
