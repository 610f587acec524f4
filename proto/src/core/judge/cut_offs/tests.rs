//! Which timelines count as created by a leader.

use super::*;
use crate::dcs::{Entry, LeaseRecord, RECORD_VERSION, RecordState, Snapshot};
use crate::ids::{LeaseId, Revision};
use serde_json::json;

fn view(keys: &[(String, String)]) -> ClusterView {
    let mut snapshot = Snapshot::default();
    for (key, value) in keys {
        let entry = Entry {
            value: value.clone(),
            lease: LeaseId(1),
            created: Revision(1),
            modified: Revision(5),
        };
        snapshot.apply_put(key, entry);
    }
    ClusterView::read(&snapshot)
}

/// Members `a`, `b` and `c`, all garden-agent or all Patroni. `owner` leads on the timeline `published`.
fn members(owner: &str, published: u32, ours: bool) -> Vec<(String, String)> {
    let member = |name: &str| {
        let timeline = if name == owner { published } else { 1 };
        let mut member = json!({
            "api_url": format!("http://{name}:8008/patroni"), "timeline": timeline,
        });
        if ours {
            member["garden"] = json!({"protocol": 1, "record": true, "fence": true});
        }
        (format!("members/{name}"), member.to_string())
    };
    ["a", "b", "c"].map(member).into()
}

fn native(record_owner: &str, history: &str, published: u32) -> ClusterView {
    let record = LeaseRecord {
        v: RECORD_VERSION,
        epoch: Epoch(3),
        owner: record_owner.into(),
        session: "s".into(),
        seq: 1,
        state: RecordState::Held,
        l_ms: 8000,
        w_ms: 8600,
        members: vec!["a".into(), "b".into()],
        challenge_ms: None,
        vouch_ms: None,
        api_url: None,
        challenger: None,
        final_position: None,
        aborts: 0,
    };
    let mut keys = members(record_owner, published, true);
    keys.push(("record".into(), record.to_value()));
    keys.push(("history".into(), history.into()));
    view(&keys)
}

/// According to `/history`, the leader is on timeline 2. A manual promotion has created timeline 3.
#[test]
fn an_unreserved_timeline_does_not_count_as_a_leaders_timeline() {
    let history = r#"[[1,100,"claimed for a promotion","2026-01-01T00:00:00+00:00","a"]]"#;
    let view = native("a", history, 2);
    assert!(
        view.members
            .values()
            .all(|m| m.record.capabilities.is_some())
    );
    for (timeline, leaders) in [(1, true), (2, true), (3, false)] {
        assert_eq!(
            of_a_leader(&view, Timeline(timeline)),
            leaders,
            "{timeline}"
        );
    }
    // The leader publishes its timeline before `/history` is written.
    let view = native("a", history, 3);
    assert!(of_a_leader(&view, Timeline(3)));
    assert!(!of_a_leader(&view, Timeline(4)));
}

/// Patroni does not reserve timeline numbers, so every timeline is accepted if a Patroni member may
/// have been the leader.
#[test]
fn with_patroni_members_no_timeline_is_rejected() {
    let history = r#"[[1,100,"no recovery target specified","2026-01-01T00:00:00+00:00","a"]]"#;
    let mut keys = members("a", 1, false);
    keys.push(("leader".into(), "a".into()));
    keys.push(("history".into(), history.into()));
    let view = view(&keys);
    assert!(of_a_leader(&view, Timeline(7)));
}
