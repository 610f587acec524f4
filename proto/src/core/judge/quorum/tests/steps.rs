//! Single steps of a leader, in the situations that operators know.

use super::*;
use crate::core::judge::sync::world::{World, world};
use serde_json::json;

fn quorum_world(standbys: &[&str], strict: bool) -> World {
    world(
        json!({"synchronous_mode": "quorum", "synchronous_mode_strict": strict}),
        standbys,
    )
    .ruled_by(step_quorum)
}

fn key(standbys: &[&str], quorum: u32) -> SyncStep {
    write_key(standbys.iter().map(|n| (*n).to_owned()).collect(), quorum)
}

fn set(text: &str) -> SyncStep {
    SyncStep::SetNames(text.into())
}

#[test]
fn first_standbys_are_waited_for_then_listed() {
    let mut w = quorum_world(&["a", "b"], false);
    let steps = w.run();
    assert_eq!(steps[..2], [key(&[], 0), set("ANY 1 (a,b)")]);
    assert_eq!(steps.last(), Some(&key(&["a", "b"], 1)));
    assert_eq!(w.step(), SyncStep::Settled);
}

#[test]
fn a_lost_standby_leaves_and_comes_back() {
    let mut w = quorum_world(&["a", "b"], false);
    w.run();
    w.lose("b");
    assert_eq!(w.run().first(), Some(&set("ANY 1 (a)")));
    assert_eq!(
        (w.view.sync.standbys.join(","), w.view.sync.quorum),
        ("a".into(), 0)
    );
    w.connect("b");
    w.run();
    assert_eq!(
        (w.view.sync.standbys.join(","), w.view.sync.quorum),
        ("a,b".into(), 1)
    );
    w.lose("a");
    w.lose("b");
    assert!(matches!(w.step(), SyncStep::Wait(SyncWait::Return(_))));
    w.pass(w.config.timing.ttl());
    assert_eq!(w.run(), [key(&[], 0), set("")]);
}

#[test]
fn strict_mode_holds_the_last_names() {
    let mut w = quorum_world(&["a", "b"], true);
    w.run();
    w.lose("a");
    w.run();
    w.lose("b");
    assert_eq!(w.step(), SyncStep::Wait(SyncWait::NoStandby));
    assert_eq!(w.written, "ANY 1 (b)");
    w.connect("a");
    let steps = w.run();
    assert_eq!(steps[..2], [key(&[], 0), set("ANY 1 (a)")]);
    assert_eq!(w.view.sync.standbys, ["a"]);
    let mut alone = quorum_world(&[], true);
    assert_eq!(alone.run(), [key(&[], 0), set(&placeholder())]);
}

#[test]
fn the_first_form_is_turned_into_any() {
    let mut w = quorum_world(&["a"], false);
    w.key(&["a"], 0);
    w.names("a");
    assert_eq!(w.run(), [set("ANY 1 (a)")]);
}

#[test]
fn mode_on_becomes_quorum() {
    let mut w = quorum_world(&["a", "b"], false);
    w.key(&["a", "b"], 0);
    w.names("2 (a,b)");
    w.run();
    assert_eq!(w.written, "ANY 1 (a,b)");
    assert_eq!(w.view.sync.quorum, 1);
}

#[test]
fn the_voters_are_kept_while_the_placeholder_blocks_commits() {
    let mut w = quorum_world(&["a"], true);
    w.key(&["a", "b"], 1);
    w.names(&placeholder());
    assert_eq!(w.step(), set("ANY 1 (a,b)"));
}

#[test]
fn nofailover_standbys_are_used_only_to_reach_the_wanted_count() {
    let mut w = quorum_world(&["a", "b"], false);
    w.member("b", json!({"nofailover": true}));
    w.run();
    assert_eq!(w.written, "ANY 1 (a)");
    w.config.synchronous_node_count = 2;
    w.run();
    assert_eq!(w.written, "ANY 2 (a,b)");
}

#[test]
fn a_new_primary_takes_the_key_and_gives_standbys_time_to_come_back() {
    let mut w = quorum_world(&[], false);
    w.member("o", json!({}));
    w.member("b", json!({}));
    w.key(&["p", "b"], 1);
    w.view.sync.leader = Some("o".into());
    let me = "p".into();
    let before = pre_promotion(&w.view, &me, false);
    assert_eq!(before, "ANY 1 (b,o)");
    w.names(&before);
    let step = w.step();
    assert_eq!(step, key(&["b", "o"], 1));
    w.apply(&step);
    assert_eq!(w.step(), SyncStep::Wait(SyncWait::NoStandby));
    let mut alone = w.clone();
    alone.pass(RECONNECT_TIME);
    assert_eq!(alone.run(), [key(&[], 0), set("")]);
    w.connect("b");
    assert_eq!(w.run().first(), Some(&set("ANY 1 (b)")));
    assert_eq!(w.view.sync.standbys, ["b"]);
}

#[test]
fn a_new_primary_without_names_sets_them_before_it_takes_the_key() {
    let mut w = quorum_world(&["b"], false);
    w.key(&["p", "b"], 1);
    w.view.sync.leader = Some("o".into());
    assert_eq!(w.step(), set("ANY 1 (b,o)"));
}

#[test]
fn before_a_promotion_the_names_list_the_other_members_of_the_sync_key() {
    let mut w = quorum_world(&["b", "c"], false);
    let me = "p".into();
    assert_eq!(pre_promotion(&w.view, &me, false), "");
    assert_eq!(pre_promotion(&w.view, &me, true), placeholder());
    w.key(&["b", "c"], 1);
    w.view.sync.leader = Some("o".into());
    assert_eq!(
        pre_promotion(&w.view, &me, false),
        "ANY 2 (b,c,o)",
        "not among them"
    );
    w.key(&["b", "p"], 2);
    w.view.sync.leader = Some("o".into());
    assert_eq!(pre_promotion(&w.view, &me, false), "");
    assert_eq!(pre_promotion(&w.view, &me, true), "ANY 1 (b,o)");
}
