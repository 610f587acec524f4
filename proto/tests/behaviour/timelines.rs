//! A timeline that no leader had, because somebody has promoted a server by hand.

use crate::fixture::*;

/// A standby of node1, started for timeline 1, while node1 is on timeline `leader`.
fn bound(dynamic: Value, leader: u32) -> Fixture {
    let record = json!({
        "conn_url": conn_url("node1"), "api_url": "http://node1:8008/patroni",
        "state": "running", "role": "primary", "timeline": leader,
    });
    scene("node2", dynamic, json!({}))
        .key("members/node1", Some(&record.to_string()))
        .with(|scene| {
            if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                sample.target_timeline = Some(Timeline(1));
            }
        })
}

#[test]
fn a_standby_that_was_started_for_a_timeline_is_restarted_when_the_leader_has_a_newer_one() {
    let (_, job) = bound(json!({}), 1).job();
    assert_eq!(job, None);
    let (rule, job) = bound(json!({}), 3).job();
    assert_eq!(rule, "restart-timeline");
    assert!(
        matches!(&job, Some(Job::Restart { follow, request: None, .. }) if follow.streams()),
        "{job:?}"
    );
    let (_, job) = bound(paused(), 3).job();
    assert_eq!(job, None, "nothing is restarted in pause");
}

#[test]
fn the_timeline_that_counts_is_the_leaders() {
    for leader in [1, 3] {
        let (decision, _) = bound(json!({}), leader).decide();
        assert_eq!(decision.standing.leaders_timeline, Some(Timeline(leader)));
    }
    let (decision, _) = scene("node2", far(), json!({})).decide();
    let led = decision.standing.leaders_timeline;
    assert_eq!(
        led, None,
        "a standby cluster follows whoever its source follows"
    );
}

/// The archive may hold a higher timeline, and there is no `/history` to show that no leader created it.
#[test]
fn a_leader_in_a_cluster_without_a_failover_starts_on_its_own_timeline() {
    let (decision, _) = scene("node1", json!({}), json!({})).decide();
    assert_eq!(decision.standing.leaders_timeline, Some(Timeline(1)));
}
