//! `synchronous_cross_site` in both modes. The primary `p` and `a` are in one site, `x` and `y` in another.

use crate::core::judge::quorum::step_quorum;
use crate::core::judge::sites::{Sites, applies_setting};
use crate::core::judge::sync::world::{World, world};
use crate::core::judge::sync::{SyncStep, SyncWait};
use crate::dcs::MemberRecord;
use crate::ids::{MemberName, STRICT_PLACEHOLDER};
use serde_json::{Value, json};
use std::time::Duration;

fn both(setting: &str, strict: bool) -> [World; 2] {
    let of = |mode: Value| {
        let config = json!({"synchronous_mode": mode, "synchronous_mode_strict": strict, "synchronous_cross_site": setting});
        let mut w = world(config, &["a", "x", "y"]);
        for name in ["p", "a", "x", "y"] {
            member(&mut w, name, json!({}));
        }
        w
    };
    [of(json!(true)), of(json!("quorum")).ruled_by(step_quorum)]
}

fn member(w: &mut World, name: &str, tags: Value) {
    w.member(name, tags);
    let entry = w.view.members.get_mut(&MemberName::from(name)).unwrap();
    entry.record.api_url = Some("http://host/patroni".into());
    entry.record.site = Some(if name < "x" { "east" } else { "west" }.into());
}

fn stays_at_home(w: &World) -> bool {
    let sites = Sites::of(&w.view, &w.config, &"p".into()).unwrap();
    sites.stay_at_home(&w.sample.synchronous_standby_names)
}

fn is_remote(w: &World) -> bool {
    w.view.sync.is_active() && !w.view.sync.lists(&"a".into()) && !stays_at_home(w)
}

#[test]
fn no_standby_is_wanted_while_the_site_of_the_leader_is_unknown() {
    for setting in ["remote_only", "local_only"] {
        let [w, _] = both(setting, true);
        let sites =
            Sites::of(&w.view, &w.config, &"unknown".into()).expect("the members have sites");
        assert_eq!(sites.home, None);
        assert!(!sites.is_wanted("a") && !sites.is_wanted("siteless"));
    }
}

/// Runs to the end, and demands `holds` after every step.
#[track_caller]
fn run_while(w: &mut World, holds: impl Fn(&World) -> bool) {
    for _ in 0..30 {
        let step = w.step();
        w.apply(&step);
        assert!(holds(w), "{step:?}: {:?}, {}", w.view.sync, w.written);
        w.flow();
    }
    assert!(matches!(w.step(), SyncStep::Settled | SyncStep::Wait(_)));
}

#[test]
fn a_local_standby_fills_in_after_patience_and_leaves_without_emptying_the_key() {
    for mut w in both("prefer_remote", false) {
        w.run();
        assert!(is_remote(&w));
        w.lose("x");
        w.lose("y");
        w.pass(w.config.native.patience.duration() - Duration::from_millis(100));
        assert!(matches!(w.step(), SyncStep::Wait(SyncWait::Return(_))));
        w.pass(Duration::from_millis(100));
        run_while(&mut w, |w| !w.written.is_empty());
        assert_eq!(w.view.sync.standbys, ["a"]);
        w.connect("y");
        run_while(&mut w, |w| !w.view.sync.standbys.is_empty());
        assert_eq!(w.view.sync.standbys, ["y"]);
    }
}

#[test]
fn a_remote_standby_that_shuts_down_or_cannot_lead_gives_way_at_once() {
    for tags in [json!({"nosync": true}), json!({"nofailover": true})] {
        for mut w in both("prefer_remote", true) {
            w.run();
            member(&mut w, "x", tags.clone());
            member(&mut w, "y", tags.clone());
            run_while(&mut w, |_| true);
            assert_eq!(w.view.sync.standbys, ["a"]);
        }
    }
}

#[test]
fn a_local_standby_makes_up_the_count() {
    for mut w in both("prefer_remote", false) {
        w.config.synchronous_node_count = 2;
        w.lose("y");
        w.run();
        assert_eq!(w.view.sync.standbys, ["a", "x"]);
        assert!(!stays_at_home(&w));
    }
}

#[test]
fn the_candidate_of_a_switchover_joins_while_commits_still_reach_the_other_site() {
    for setting in ["prefer_remote", "remote_only"] {
        for mut w in both(setting, true) {
            w.run();
            w.successor = Some("a".into());
            run_while(&mut w, |w| !stays_at_home(w));
            assert!(w.view.sync.lists(&"a".into()));
            w.successor = None;
            run_while(&mut w, |w| !stays_at_home(w));
            assert!(is_remote(&w));
        }
    }
}

#[test]
fn strict_remote_only_blocks_a_key_of_local_standbys_until_a_remote_one_streams() {
    for mut w in both("remote_only", true) {
        w.key(&["a"], 0);
        w.names("a");
        w.lose("x");
        w.lose("y");
        let is_safe = |w: &World| !stays_at_home(w) && !w.view.sync.standbys.is_empty();
        run_while(&mut w, is_safe);
        w.connect("x");
        run_while(&mut w, |w| !stays_at_home(w));
        assert_eq!(w.view.sync.standbys, ["x"]);
    }
}

#[test]
fn without_strict_mode_remote_only_commits_alone_rather_than_with_a_local_standby() {
    for mut w in both("remote_only", false) {
        w.run();
        w.lose("x");
        w.lose("y");
        w.step();
        w.pass(w.config.timing.ttl());
        w.run();
        assert_eq!(w.written, "");
    }
}

#[test]
fn under_prefer_local_a_remote_standby_fills_in_only_after_patience() {
    for mut w in both("prefer_local", false) {
        w.run();
        assert_eq!(w.view.sync.standbys, ["a"]);
        w.lose("a");
        w.pass(w.config.native.patience.duration() - Duration::from_millis(100));
        assert!(matches!(w.step(), SyncStep::Wait(SyncWait::Return(_))));
        w.pass(Duration::from_millis(100));
        run_while(&mut w, |w| !w.written.is_empty());
        assert!(is_remote(&w));
        w.connect("a");
        run_while(&mut w, |w| !w.view.sync.standbys.is_empty());
        assert_eq!(w.view.sync.standbys, ["a"]);
    }
}

#[test]
fn under_prefer_local_other_sites_supply_only_what_the_count_lacks() {
    for mut w in both("prefer_local", false) {
        w.config.synchronous_node_count = 2;
        w.run();
        assert_eq!(w.view.sync.standbys, ["a", "x"]);
    }
    for mut w in both("prefer_local", false) {
        member(&mut w, "a", json!({"nofailover": true}));
        without_site(&mut w, "x");
        w.run();
        assert_eq!(w.view.sync.standbys, ["y"]);
    }
}

fn without_site(w: &mut World, name: &str) {
    let entry = w.view.members.get_mut(&MemberName::from(name)).unwrap();
    entry.record.site = None;
}

#[test]
fn under_local_only_no_remote_standby_fills_in() {
    for (strict, names) in [(false, ""), (true, "a")] {
        for mut w in both("local_only", strict) {
            w.run();
            assert_eq!(w.view.sync.standbys, ["a"]);
            w.lose("a");
            w.step();
            w.pass(w.config.timing.ttl());
            run_while(&mut w, |w| !w.written.contains(['x', 'y']));
            assert_eq!(w.view.sync.standbys.concat(), names);
        }
    }
}

#[test]
fn strict_local_only_blocks_a_key_of_remote_standbys_until_a_local_one_streams() {
    for mut w in both("local_only", true) {
        w.key(&["x"], 0);
        w.names("x");
        w.lose("a");
        run_while(&mut w, |w| w.written.contains(STRICT_PLACEHOLDER));
        w.connect("a");
        run_while(&mut w, |_| true);
        assert_eq!(w.view.sync.standbys, ["a"]);
    }
}

#[test]
fn a_remote_candidate_of_a_switchover_joins_the_local_standbys() {
    for setting in ["prefer_local", "local_only"] {
        for mut w in both(setting, true) {
            w.run();
            w.successor = Some("y".into());
            run_while(&mut w, |w| w.view.sync.lists(&"a".into()));
            assert_eq!(w.view.sync.standbys, ["a", "y"]);
        }
    }
}

#[test]
fn balanced_takes_the_sites_in_turn() {
    let chosen = |count: u32, change: fn(&mut World)| {
        let [mut w, _] = both("balanced", false);
        w.config.synchronous_node_count = count;
        change(&mut w);
        w.run();
        w.view.sync.standbys.concat()
    };
    assert_eq!([1, 2, 3].map(|n| chosen(n, |_| ())), ["x", "ax", "axy"]);
    assert_eq!(chosen(2, |w| without_site(w, "a")), "xy");
    assert_eq!(
        chosen(2, |w| member(w, "a", json!({"nofailover": true}))),
        "xy"
    );
    let [_, mut quorum] = both("balanced", false);
    quorum.run();
    assert_eq!(quorum.view.sync.standbys, ["a", "x", "y"]);
}

#[test]
fn patroni_applies_the_setting_since_version_5() {
    let applies = |version: &str| {
        let record = MemberRecord::parse(&json!({"version": version}).to_string());
        applies_setting(&record.unwrap())
    };
    assert!(applies("5.0.0") && applies("10.1") && !applies("4.1.6") && !applies("x"));
}

/// For this time, the standby stays connected and confirms nothing.
fn stall(w: &mut World, name: &str, time: Duration) {
    let (stuck, end) = (w.sender(name).flush_lsn, w.now + time);
    while w.now < end {
        w.flow();
        w.sender(name).flush_lsn = stuck;
        let step = w.step();
        w.apply(&step);
        w.pass(Duration::from_millis(100));
    }
}

/// Guarantee L13: a standby that is never chosen is no reason to give a stalled one up before `ttl`.
#[test]
fn a_stalled_standby_gives_way_after_patience_only_to_one_that_the_setting_may_choose() {
    for (setting, has_site, after_patience, after_ttl) in [
        ("prefer_local", true, "x", "x"),
        ("prefer_local", false, "a", ""),
        ("local_only", true, "a", ""),
    ] {
        for mut w in both(setting, false) {
            w.lose("y");
            if !has_site {
                without_site(&mut w, "x");
            }
            w.run();
            let (patience, ttl) = (w.config.native.patience.duration(), w.config.timing.ttl());
            for (time, expected) in [(2 * patience, after_patience), (2 * ttl, after_ttl)] {
                stall(&mut w, "a", time);
                let row = format!("{setting}, {has_site}, {time:?}");
                assert_eq!(w.view.sync.standbys.concat(), expected, "{row}");
                assert_eq!(w.written.is_empty(), expected.is_empty(), "{row}");
            }
        }
    }
}
