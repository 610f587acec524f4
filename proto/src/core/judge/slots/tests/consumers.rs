//! Slots that the agents have not created, and what keeps their consumers safe.

use super::*;
use crate::core::seen::SlotHistory;

/// Everything that is dropped or logged at this second.
fn at(node: &Node, history: &mut SlotHistory, second: u64) -> Review {
    let tags = Tags::default();
    let input = SlotInput {
        me: &node.me,
        tags: &tags,
        view: &node.view,
        sample: &node.sample,
        config: &node.config,
    };
    let mut review = history.review(&input, MonoTime(0) + Duration::from_secs(second));
    review.drop.extend(plan(&input).drop);
    review
}

const YEAR: u64 = 365 * 86_400;

#[test]
fn an_unknown_slot_is_dropped_only_after_a_warning_and_a_long_time_without_use() {
    for (me, row) in [("pg1", physical("other", 5)), ("pg2", logical("other", 5))] {
        let (mut node, mut history) = (node(me), SlotHistory::default());
        node.row(row);
        assert_eq!(at(&node, &mut history, 0), Review::default());
        let warnings = at(&node, &mut history, 60).warnings;
        assert!(
            warnings.concat().contains("unused for 30 min"),
            "{warnings:?}"
        );
        assert_eq!(at(&node, &mut history, 1799), Review::default());
        assert_eq!(at(&node, &mut history, 1800).drop, ["other"]);
    }
}

#[test]
fn each_use_or_gap_in_the_observation_starts_the_time_again() {
    let events: [fn(&mut SlotRow, &mut SlotHistory); 3] = [
        |row, _| row.active = true,
        |row, _| row.restart_lsn = Lsn(6),
        |_, history| history.interrupt(),
    ];
    for event in events {
        let (mut node, mut history) = (node("pg1"), SlotHistory::default());
        node.row(physical("other", 5));
        at(&node, &mut history, 0);
        at(&node, &mut history, 60);
        event(&mut node.sample.slots[0], &mut history);
        at(&node, &mut history, 1700);
        node.sample.slots[0].active = false;
        for second in [1701, 1800, 3400] {
            assert!(at(&node, &mut history, second).drop.is_empty());
        }
        assert_eq!(at(&node, &mut history, 3501).drop, ["other"]);
    }
}

#[test]
fn an_undeclared_logical_slot_on_the_leader_is_never_dropped() {
    let (mut node, mut history) = (node("pg1"), SlotHistory::default());
    node.row(SlotRow {
        active: true,
        ..logical("cdc", 5)
    });
    assert_eq!(at(&node, &mut history, 0), Review::default());
    node.sample.slots[0].active = false;
    for second in [2, 62, YEAR] {
        assert_eq!(at(&node, &mut history, second), Review::default());
    }
}

#[test]
fn slots_of_postgresql_and_ignored_ones_are_left_alone() {
    for me in ["pg1", "pg2"] {
        let (mut node, mut history) = (node(me), SlotHistory::default());
        node.configure(json!({"ignore_slots": [{"name": "ignored"}]}));
        node.row(logical("pg_16394_sync_16385_7268616322854375442", 5));
        for name in [
            "pg_conflict_detection",
            "pg_basebackup_77",
            "ignored",
            "pg_9",
        ] {
            node.row(physical(name, 5));
        }
        node.row(SlotRow {
            failover: true,
            synced: me != "pg1",
            ..logical("native", 5)
        });
        node.row(SlotRow {
            temporary: true,
            ..physical("session", 5)
        });
        at(&node, &mut history, 0);
        assert_eq!(at(&node, &mut history, 60).warnings.len(), 1);
        assert_eq!(
            at(&node, &mut history, YEAR).drop,
            ["pg_9"],
            "a former member's"
        );
    }
}

#[test]
fn a_slot_that_the_cluster_gives_up_is_dropped_at_once_unless_it_is_in_use() {
    let (mut node, mut history) = (node("pg1"), SlotHistory::default());
    node.row(physical("gone", 5)).row(SlotRow {
        active: true,
        ..logical("lg", 5)
    });
    assert_eq!(at(&node, &mut history, 0), Review::default());
    node.configure(json!({}));
    node.view.status = Default::default();
    assert_eq!(at(&node, &mut history, 1).drop, ["gone"]);
    node.sample.slots[1].active = false;
    assert_eq!(at(&node, &mut history, 2).drop, ["gone"]);
}

#[test]
fn an_invalidated_slot_is_not_published_and_a_new_one_is_due() {
    let mut node = node("pg1");
    node.view.status.slots.clear();
    node.row(logical("lg", 5));
    assert!(node.ask(has_unpublished));
    node.sample.slots[0].lost = true;
    assert!(!node.ask(status_slots).contains_key("lg"));
    node.view.status.logical_slots = node.ask(status_records);
    assert!(!node.ask(has_unpublished));
}

#[test]
fn consumers_wait_for_each_standby_that_may_be_promoted() {
    let cluster = |me: &str| {
        let mut node = node(me);
        let standby = node.view.members[&MemberName::from("pg2")].clone();
        node.view.members.insert("pg6".into(), standby);
        for (name, entry) in &mut node.view.members {
            let role = if name.as_str() == "pg1" {
                "primary"
            } else {
                "replica"
            };
            entry.record.state = Some("running".into());
            entry.record.role = Some(role.into());
            node.sample.slots.push(physical(name.as_str(), 5));
        }
        node
    };
    let list = |node: &Node| synchronized_standby_slots(&node.view, &node.me, Some(&node.sample));
    let mut leader = cluster("pg1");
    assert_eq!(
        list(&leader),
        ["pg2", "pg6"],
        "no nofailover, cascade or nostream"
    );
    assert_eq!(list(&cluster("pg2")), ["pg6"], "ready for its promotion");
    for entry in leader.view.members.values_mut() {
        let mut tags = Tags(entry.record.tags.clone());
        tags.abstain();
        entry.record.tags = tags.published();
    }
    assert_eq!(list(&leader), ["pg2", "pg6"], "they only abstain");
    leader.view.members.remove(&MemberName::from("pg6"));
    assert_eq!(list(&leader), ["pg2"], "lost");
    leader.view.sync.standbys = vec!["pg6".into()];
    assert_eq!(list(&leader), ["pg2", "pg6"], "lost, but still a voter");
    leader.sample.slots.retain(|row| row.name != "pg2");
    assert_eq!(list(&leader), ["pg6"], "a missing slot");
}

#[test]
fn a_standby_leader_drops_a_copied_logical_slot_unless_it_was_used() {
    for used in [false, true] {
        let (mut node, mut history) = (node("pg1"), SlotHistory::default());
        node.config = ClusterConfig::parse(
            json!({"standby_cluster": {"host": "x"}})
                .as_object()
                .unwrap(),
        );
        node.sample.in_recovery = true;
        node.row(SlotRow {
            active: used,
            ..logical("cdc", 5)
        });
        at(&node, &mut history, 0);
        node.sample.slots[0].active = false;
        at(&node, &mut history, 1);
        at(&node, &mut history, 100);
        assert_eq!(at(&node, &mut history, YEAR).drop.is_empty(), used);
    }
}
