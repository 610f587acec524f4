//! The times that follow from the dynamic configuration.

use proptest::prelude::*;
use proto::config::ClusterConfig;
use proto::core::judge::{cut_offs, fencing};
use serde_json::{Value, json};
use std::time::Duration;

/// `ttl`, `garden.patience` in milliseconds, and `garden.fence_ms`. The last two may be left out.
type Chosen = (u64, Option<u64>, Option<u64>);

fn config(rest: &Value, (ttl, patience, fence_ms): Chosen) -> ClusterConfig {
    let mut document = rest.clone();
    document["ttl"] = json!(ttl);
    if let Some(ms) = patience {
        document["garden"]["patience"] = json!(format!("{ms}ms"));
    }
    if let Some(ms) = fence_ms {
        document["garden"]["fence_ms"] = json!(ms);
    }
    ClusterConfig::parse(document.as_object().expect("an object"))
}

/// Each derived time in milliseconds, on a host whose guardian has measured this fencing time.
fn times(config: &ClusterConfig, measured_ms: u64) -> Vec<(&'static str, u128)> {
    let (native, ms) = (&config.native, Duration::from_millis);
    let fencing = ms(measured_ms.max(native.fence_ms));
    let (lease, wait) = fencing::record_times(config, native.lease_ms, fencing);
    let silent = config.earliest_takeover().max(config.silence_tolerated());
    let times = [
        ("lease", ms(native.lease_ms)),
        ("takeover wait", ms(native.wait_ms)),
        ("lease in /record", ms(lease)),
        ("takeover wait in /record", ms(wait)),
        ("fencing time", ms(native.fence_ms)),
        ("cut-off", cut_offs::silence_limit(native.lease_ms, config)),
        ("extension", native.extend_every()),
        ("earliest takeover", config.earliest_takeover()),
        ("takeover from a silent leader", silent),
        ("giving way", native.primary_stall_timeout.duration()),
    ];
    Vec::from(times.map(|(name, time)| (name, time.as_millis())))
}

fn other_settings() -> impl Strategy<Value = Value> {
    let mode = prop::sample::select(vec![json!(false), json!(true), json!("quorum")]);
    let flags = (any::<Option<bool>>(), any::<bool>(), any::<bool>());
    (mode, flags).prop_map(|(mode, (failsafe, record, quorum))| {
        json!({
            "synchronous_mode": mode,
            "failsafe_mode": failsafe,
            "garden": {"record_lease": record, "quorum_failover": quorum},
        })
    })
}

fn chosen() -> impl Strategy<Value = Chosen> {
    let patience = prop_oneof![1_000..=8_000_u64, 1_000..=300_000_u64];
    let fence_ms = prop_oneof![0..=2_000_u64, 0..=700_000_u64];
    (
        20..400_u64,
        prop::option::of(patience),
        prop::option::of(fence_ms),
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 5_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn raising_a_setting_makes_nothing_happen_sooner(
        rest in other_settings(),
        low in chosen(),
        setting in 0..3,
        by in 0..20_000_u64,
        measured_ms in 0..6_000_u64,
    ) {
        let (ttl, patience, fence_ms) = low;
        let high = match setting {
            0 => (ttl + by / 100, patience, fence_ms),
            1 => (ttl, Some((patience.unwrap_or(4_000) + by).min(300_000)), fence_ms),
            _ => (ttl, patience, Some(fence_ms.unwrap_or(500) + by)),
        };
        let [before, after] = [low, high].map(|chosen| times(&config(&rest, chosen), measured_ms));
        for ((name, before), (_, after)) in before.into_iter().zip(after) {
            prop_assert!(after >= before, "{name}: {before} ms with {low:?}, {after} ms with {high:?}");
        }
    }
}
