//! Each decision about leadership is made in one place. The agent and the models need these actions and transactions,
//! so Rust's privacy cannot keep other rules from using them.

use super::{files, none, read, root, shown};

/// Code without white space, and the only paths below `rules/` that may contain it.
const PLACES: &[(&[&str], &[&str])] = &[
    (
        &["Action::Arm", "Action::Disarm"],
        &["steps/fence/deadline.rs"],
    ),
    (
        &["Reason::LostLock{", "Reason::NoLock", "StopReason::Offline"],
        &["steps/fence/mod.rs"],
    ),
    (
        &["stop_for("],
        &[
            "steps/fence/mod.rs",
            "steps/stop.rs",
            "steps/release.rs",
            "rejoin.rs",
        ],
    ),
    (&["seen.peers", "Action::AskPeers"], &["steps/peers.rs"]),
    (&["successor::search("], &["give_way/mod.rs"]),
    (
        &["transactions::release(", "stepping_down=Some"],
        &["steps/release.rs"],
    ),
    (
        &[
            "transactions::claim(",
            "transactions::fenced_claim(",
            "transactions::inherit(",
            "transactions::finish_bootstrap(",
        ],
        &["steps/claim/mod.rs"],
    ),
    (
        &["start(Job::Stop", "stop::abort(", "Action::Fence"],
        &[
            "steps/fence/mod.rs",
            "steps/stop.rs",
            "steps/release.rs",
            "handover",
            "shutdown.rs",
            "empty.rs",
            "finished.rs",
            "reverted.rs",
            "lead/standby_cluster.rs",
        ],
    ),
    (&["start(Job::Rewind"], &["rejoin.rs"]),
    (&["memory.handover"], &["handover"]),
    (&["Action::Configure"], &["steps/configure.rs"]),
    (
        &[
            "start(Job::StartStandby",
            "start(Job::Follow",
            "start(Job::Restart",
            "start(Job::CopySlots",
            "start(Job::Clone",
            "start(Job::Reinitialize",
        ],
        &["steps/upstream.rs"],
    ),
];

#[test]
fn each_decision_has_one_place() {
    let rules = root().join("proto/src/core/rules");
    let only_reads = |name: &str| {
        ["tests.rs", "fixture.rs", "invariants.rs"]
            .iter()
            .any(|end| name.ends_with(end))
    };
    let mut sources = Vec::new();
    for path in files(&["rs"]) {
        if path.starts_with(&rules) && !only_reads(&shown(&path)) {
            let text = read(&path);
            let shipped = text.split("#[cfg(test)]").next().unwrap_or_default();
            sources.push((path, shipped.split_whitespace().collect::<String>()));
        }
    }
    let mut found = Vec::new();
    for (patterns, places) in PLACES {
        for pattern in *patterns {
            let users: Vec<_> = sources
                .iter()
                .filter(|(_, code)| code.contains(pattern))
                .collect();
            assert!(
                !users.is_empty(),
                "{pattern} was renamed: update this table"
            );
            for (path, _) in users {
                if !places
                    .iter()
                    .any(|place| path.starts_with(rules.join(place)))
                {
                    found.push(format!("{}: {pattern} belongs in {places:?}", shown(path)));
                }
            }
        }
    }
    none(&found, "decided in a second place");
}
