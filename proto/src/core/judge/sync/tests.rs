use super::world::{World, world};
use super::*;
use crate::core::judge::standby_names::parse_names;
use crate::ids::STRICT_PLACEHOLDER;
use crate::wal::Lsn;
use serde_json::{Value, json};

fn key(names: &[&str]) -> SyncStep {
    SyncStep::WriteKey {
        standbys: names.iter().map(|n| (*n).to_owned()).collect(),
        quorum: 0,
    }
}

fn names(text: &str) -> SyncStep {
    SyncStep::SetNames(text.into())
}

const ON: fn() -> Value = || json!({"synchronous_mode": true});
const STRICT: fn() -> Value = || json!({"synchronous_mode": true, "synchronous_mode_strict": true});

#[test]
fn a_first_standby_is_waited_for_before_it_is_listed() {
    let mut w = world(ON(), &["a"]);
    assert_eq!(w.run(), [key(&[]), names("a"), key(&["a"])]);
    assert_eq!(w.step(), SyncStep::Settled);
}

#[test]
fn without_standbys_the_key_becomes_active_and_commits_pass() {
    let mut w = world(ON(), &[]);
    assert_eq!(w.run(), [key(&[])]);
    let mut strict = world(STRICT(), &[]);
    assert_eq!(strict.run(), [key(&[]), names(STRICT_PLACEHOLDER)]);
}

#[test]
fn a_key_of_another_leader_is_taken_over_empty() {
    let mut w = world(ON(), &["a"]);
    w.key(&["p"], 0);
    w.view.sync.leader = Some("a".into());
    assert_eq!(w.step(), key(&[]));
}

#[test]
fn a_standby_that_has_reconnected_is_waited_for_before_its_first_reply() {
    let mut w = world(ON(), &["a"]);
    w.run();
    w.sender("a").flush_lsn = Lsn::NONE;
    assert_eq!(w.step(), SyncStep::Wait(SyncWait::Return(vec!["a".into()])));
}

#[test]
fn a_new_synchronous_standby_that_disconnects_before_catching_up_is_waited_for() {
    let mut w = world(ON(), &["a"]);
    w.key(&[], 0);
    w.names("a");
    w.lose("a");
    assert_eq!(w.step(), SyncStep::Wait(SyncWait::Return(vec!["a".into()])));
}

#[test]
fn the_last_standby_is_waited_for_until_ttl() {
    let mut w = world(ON(), &["a"]);
    w.run();
    w.lose("a");
    for _ in 0..2 {
        assert_eq!(w.step(), SyncStep::Wait(SyncWait::Return(vec!["a".into()])));
        w.pass(w.config.timing.ttl() / 2);
    }
    assert_eq!(
        w.run(),
        [key(&[]), names("")],
        "first the key, then PostgreSQL"
    );
}

#[test]
fn a_standby_that_streams_has_time_to_renew_a_revoked_key() {
    let mut w = world(ON(), &["a"]);
    w.run();
    w.view.members.remove(&"a".into());
    assert_eq!(w.step(), SyncStep::Wait(SyncWait::Return(vec!["a".into()])));
    w.pass(w.config.native.patience.duration());
    assert_eq!(w.run(), [key(&[]), names("")]);
}

#[test]
fn a_lost_standby_is_replaced_by_another() {
    let mut w = world(ON(), &["a", "b"]);
    w.run();
    assert_eq!(w.view.sync.standbys, ["a"]);
    w.lose("a");
    assert_eq!(w.run(), [key(&[]), names("b"), key(&["b"])]);
}

#[test]
fn commits_stop_waiting_only_after_a_new_sample_shows_no_other_standby() {
    let mut w = world(ON(), &["a"]);
    w.member("b", json!({}));
    w.run();
    w.member("a", json!({"nosync": true}));
    w.sample_age = Duration::from_millis(200);
    assert_eq!(w.step(), SyncStep::Wait(SyncWait::NewSample));
    w.sample_age = Duration::ZERO;
    assert_eq!(w.clone().run(), [key(&[]), names("")]);
    w.connect("b");
    assert_eq!(w.run(), [key(&[]), names("b"), key(&["b"])]);
}

#[test]
fn strict_mode_goes_on_waiting_for_a_lost_standby() {
    let mut w = world(STRICT(), &["a"]);
    w.run();
    w.lose("a");
    assert_eq!(w.step(), SyncStep::Wait(SyncWait::NoStandby));
    assert_eq!(w.written, "a");
    w.member("b", json!({}));
    w.connect("b");
    assert_eq!(w.run(), [key(&[]), names("b"), key(&["b"])]);
}

#[test]
fn strict_mode_holds_on_to_the_members_of_the_key_after_promotion() {
    let mut w = world(STRICT(), &[]);
    w.key(&["a", "b"], 0);
    w.names(STRICT_PLACEHOLDER);
    assert_eq!(w.run(), [names("2 (a,b)")]);
}

#[test]
fn the_old_standby_stays_synchronous_until_its_replacement_has_caught_up() {
    let mut w = world(ON(), &["a"]);
    w.run();
    w.member("b", json!({"sync_priority": 2}));
    w.connect("b");
    assert_eq!(w.run(), [names("2 (a,b)"), key(&["b"]), names("b")]);
}

#[test]
fn a_lagging_standby_is_dropped_and_replaced() {
    let mut w = world(
        json!({"synchronous_mode": true, "maximum_lag_on_syncnode": 50}),
        &["a", "b"],
    );
    w.run();
    w.sender("a").flush_lsn.0 -= 60;
    assert_eq!(w.step(), key(&[]));
}

#[test]
fn the_standbys_follow_a_change_of_synchronous_node_count() {
    let mut w = world(ON(), &["a", "b"]);
    w.run();
    w.config.synchronous_node_count = 2;
    assert_eq!(w.run(), [names("2 (a,b)"), key(&["a", "b"])]);
    w.config.synchronous_node_count = 1;
    assert_eq!(w.run(), [key(&["a"]), names("a")]);
}

#[test]
fn a_standby_with_more_wal_does_not_displace_a_listed_one() {
    let mut w = world(ON(), &["a", "b"]);
    w.run();
    w.sender("b").flush_lsn.0 += 10;
    w.sender("b").sync_state = "sync".into();
    assert_eq!(w.step(), SyncStep::Settled);
}

#[test]
fn sync_state_alone_does_not_put_a_standby_into_the_key() {
    let mut w = world(ON(), &["a", "b"]);
    w.run();
    w.config.synchronous_node_count = 2;
    assert_eq!(w.step(), names("2 (a,b)"));
    w.apply(&names("2 (a,b)"));
    assert_eq!(w.sender("b").sync_state.as_str(), "sync");
    w.sender("a").busy = true;
    let wait = SyncStep::Wait(SyncWait::Proof(vec!["b".into()]));
    assert_eq!(w.step(), wait, "no WAL has passed since the change");
    let primary = w.sample.flush_lsn.0 + 100;
    w.sample.flush_lsn.0 = primary;
    w.sender("b").flush_lsn.0 = primary;
    assert_eq!(
        w.step(),
        wait,
        "the sender of `a` may still release by the old rule"
    );
    w.sender("a").flush_lsn.0 = primary;
    assert_eq!(w.step(), key(&["a", "b"]));
}

#[test]
fn an_idle_cluster_settles_without_new_wal() {
    let mut w = world(ON(), &["a"]);
    w.key(&[], 0);
    assert_eq!(w.step(), names("a"));
    w.apply(&names("a"));
    assert_eq!(w.step(), key(&["a"]));
}

#[test]
fn a_standby_is_listed_only_with_the_wal_from_before_the_checkpointer_reloaded() {
    for unproved in [CommitWait::Pending, CommitWait::Unknown] {
        let mut w = world(ON(), &["a"]);
        w.key(&[], 0);
        w.names("a");
        w.sample.commit_wait = unproved;
        let wait = SyncStep::Wait(SyncWait::Proof(vec!["a".into()]));
        for _ in 0..3 {
            assert_eq!(w.step(), wait);
            w.flow();
            w.pass(Duration::from_secs(600));
        }
        assert_eq!(
            commits_alone(&w.config, &w.sample),
            unproved == CommitWait::Pending
        );
        w.sample.flush_lsn.0 += 10;
        w.sample.commit_wait = CommitWait::Proved;
        assert_eq!(w.step(), wait, "the last commit has not waited");
        w.flow();
        assert_eq!(w.step(), key(&["a"]));
    }
}

#[test]
fn the_first_checkpoint_waits_for_a_synchronous_standby_or_a_rewind() {
    let allows = |w: &World| {
        allows_checkpoint(
            &w.view,
            &"p".into(),
            &w.config,
            (&w.sample, None),
            std::time::Duration::ZERO,
        )
    };
    assert!(allows(&world(ON(), &[])), "no standby is expected");
    let mut w = world(ON(), &["a"]);
    assert!(allows(&w), "Patroni may wait for it");
    for (state, allowed) in [("stopped", true), ("running", false)] {
        for entry in w.view.members.values_mut() {
            entry.record.capabilities = Some(crate::core::judge::protocol::capabilities());
            entry.record.state = Some(state.into());
        }
        assert_eq!(allows(&w), allowed, "{state}");
    }
    w.names("a");
    w.sample.commit_wait = CommitWait::Pending;
    assert!(!allows(&w));
    w.sample.commit_wait = CommitWait::Proved;
    assert!(allows(&w));
    w.lose("a");
    assert!(!allows(&w), "the setting may have to be emptied");
}

#[test]
fn a_standby_that_is_behind_the_change_is_not_listed_however_long_it_takes() {
    let mut w = world(ON(), &["a"]);
    w.key(&[], 0);
    w.sender("a").flush_lsn.0 -= 10;
    w.step();
    w.apply(&names("a"));
    w.step();
    w.pass(Duration::from_secs(20));
    assert!(matches!(w.step(), SyncStep::Wait(SyncWait::Proof(_))));
}

#[test]
fn nothing_is_concluded_from_a_sample_that_shows_other_names() {
    let mut w = world(ON(), &["a"]);
    w.run();
    w.written = "b".to_owned();
    assert_eq!(w.step(), SyncStep::Wait(SyncWait::NamesNotShown));
    w.pass(REWRITE_AFTER);
    assert_eq!(w.step(), names("b"));
    w.in_flight.insert(Task::Configure);
    assert_eq!(w.step(), SyncStep::Wait(SyncWait::Busy));
}

#[test]
fn a_listed_standby_that_is_not_waited_for_leaves_the_key_first() {
    for strict in [ON(), STRICT()] {
        let mut w = world(strict, &["a"]);
        w.key(&["a"], 0);
        assert_eq!(
            w.step(),
            key(&[]),
            "names are empty: commits may have passed it by"
        );
    }
}

#[test]
fn mode_on_empties_and_rebuilds_a_quorum_key() {
    let mut w = world(ON(), &["a", "b"]);
    w.key(&["a", "b"], 1);
    w.names("ANY 1 (a,b)");
    let step = w.step();
    assert_eq!(step, key(&[]));
    w.apply(&step);
    assert_eq!(w.run().last(), Some(&key(&["a"])));
    assert_eq!(w.written, "a");
}

#[test]
fn a_star_is_replaced_by_names() {
    let mut w = world(ON(), &["a"]);
    w.key(&[], 0);
    w.names("*");
    assert_eq!(w.run(), [names("a"), key(&["a"])]);
}

#[test]
fn names_are_compared_without_case_and_written_as_the_members_spell_them() {
    let mut w = world(ON(), &["Alpha"]);
    w.key(&["ALPHA"], 0);
    w.names("alpha");
    w.sender("Alpha").application_name = "ALPHA".into();
    w.states();
    assert_eq!(w.step(), SyncStep::Settled);
}

#[test]
fn only_running_connected_and_eligible_standbys_are_candidates() {
    let mut w = world(ON(), &["a", "b", "c", "d", "e"]);
    w.member("b", json!({"nosync": true}));
    w.member("d", json!({"replicatefrom": "a"}));
    w.view
        .members
        .get_mut(&MemberName::from("c"))
        .expect("exists")
        .record
        .state = None;
    w.sender("e").state = "catchup".into();
    w.connect("stranger");
    let me = "p".into();
    let names = |w: &World| -> Vec<String> {
        let list = candidates(&w.view, &me, &w.sample, &w.config);
        list.into_iter().map(|c| c.name).collect()
    };
    assert_eq!(names(&w), ["a"]);
    w.member("a", json!({"replicatefrom": "d"}));
    assert_eq!(names(&w), ["a", "d"], "in a circle both follow the leader");
    w.member("a", json!({}));
    w.lose("a");
    assert_eq!(
        names(&w),
        ["d"],
        "its source is not connected, so it counts itself"
    );
}

#[test]
fn candidates_are_ordered_by_use_priority_state_and_position() {
    let mut w = world(ON(), &["a", "b", "c", "d"]);
    w.member("a", json!({"nofailover": true, "sync_priority": 9}));
    w.member("d", json!({"sync_priority": 2}));
    w.sender("c").sync_state = "sync".into();
    let me = "p".into();
    let list = candidates(&w.view, &me, &w.sample, &w.config);
    let names: Vec<&str> = list.iter().map(|c| c.name.as_str()).collect();
    assert_eq!(names, ["d", "c", "b", "a"]);
    w.sample.synchronous_commit = "remote_apply".into();
    w.sender("b").replay_lsn = Lsn(2000);
    let list = candidates(&w.view, &me, &w.sample, &w.config);
    assert_eq!(list[2].lsn, Lsn(2000), "applied, not flushed");
}

#[test]
fn a_new_primary_waits_for_the_previous_standbys_only_in_strict_mode() {
    let mut w = world(ON(), &["a", "b"]);
    w.key(&["a", "b"], 0);
    let me = "a".into();
    let plain = pre_promotion(&w.view, &me, false);
    assert_eq!(
        plain,
        PrePromotion {
            standbys: vec![],
            names: String::new()
        }
    );
    let strict = pre_promotion(&w.view, &me, true);
    assert_eq!(strict.standbys, ["b", "p"]);
    assert_eq!(strict.names, "2 (b,p)");
    // A voter of quorum mode may lack commits, and would need no votes once it is listed.
    w.key(&["a", "b"], 1);
    assert!(pre_promotion(&w.view, &me, true).standbys.is_empty());
    w.view.sync = SyncRecord::default();
    assert_eq!(pre_promotion(&w.view, &me, true).names, STRICT_PLACEHOLDER);
}

#[test]
fn a_primary_starts_with_the_standby_names_from_the_sync_key() {
    let record = |list: &[&str], quorum| SyncRecord {
        standbys: list.iter().map(|n| (*n).to_owned()).collect(),
        quorum,
        ..SyncRecord::default()
    };
    assert_eq!(names_of_key(&record(&["a", "b"], 0), false), "2 (a,b)");
    assert_eq!(
        names_of_key(&record(&["a", "b", "c"], 1), true),
        "ANY 2 (a,b,c)"
    );
    assert_eq!(names_of_key(&record(&["a"], 1), true), "ANY 1 (a)");
    assert_eq!(names_of_key(&record(&[], 0), false), "");
    assert_eq!(names_of_key(&record(&[], 0), true), STRICT_PLACEHOLDER);
}

#[test]
fn switching_off_deletes_the_key_before_anything_else() {
    let mut w = world(json!({}), &["a"]).ruled_by(|input, _| switch_off(input));
    w.key(&["a"], 0);
    w.names("a");
    w.in_flight.insert(Task::Checkpoint);
    assert_eq!(w.step(), SyncStep::DeleteKey);
    w.view.sync = SyncRecord::default();
    assert_eq!(w.step(), SyncStep::Wait(SyncWait::Checkpoint));
    w.in_flight.clear();
    assert_eq!(w.step(), SyncStep::Settled);
}

/// Wherever a sequence is interrupted by a restart of the agent, and whichever standbys are running, it reaches the
/// same final state and keeps the invariant.
#[test]
fn interrupted_sequences_resume_from_any_state() {
    let all = ["a", "b", "c"];
    for strict in [ON(), STRICT()] {
        for before in 0..8_u8 {
            for after in 0..8_u8 {
                for cut in 0..8 {
                    resume(&strict, &all, before, after, cut);
                }
            }
        }
    }
}

fn resume(config: &Value, all: &[&str; 3], before: u8, after: u8, cut: usize) {
    let living = |mask: u8| move |i: usize| mask & (1 << i) != 0;
    let mut w = world(config.clone(), &[]);
    w.config.synchronous_node_count = 2;
    for name in all {
        w.member(name, json!({}));
    }
    let set = |w: &mut World, mask: u8| {
        for (i, name) in all.iter().enumerate() {
            w.lose(name);
            if living(mask)(i) {
                w.connect(name);
            }
        }
    };
    set(&mut w, before);
    for _ in 0..cut {
        let step = w.step();
        w.apply(&step);
        w.flow();
    }
    set(&mut w, after);
    w.memory = SyncMemory::default();
    if after == 0 {
        // The primary also waits for a standby that is in `synchronous_standby_names` but not in `/sync`.
        w.step();
        w.pass(w.config.timing.ttl());
    }
    w.run();
    let expected: Vec<&&str> = all
        .iter()
        .enumerate()
        .filter(|(i, _)| living(after)(*i))
        .map(|(_, n)| n)
        .collect();
    let enough = expected.len().min(2);
    let strict_hold = enough == 0 && w.config.synchronous_mode_strict;
    if strict_hold {
        assert_ne!(w.written, "", "strict mode is never without a name");
    } else {
        assert_eq!(
            w.view.sync.standbys.len(),
            enough,
            "{before:03b} {after:03b} {cut}"
        );
        assert!(
            w.view
                .sync
                .standbys
                .iter()
                .all(|s| expected.iter().any(|e| *e == s))
        );
        let names = parse_names(&w.written).expect("our own");
        assert_eq!(names.names, w.view.sync.standbys);
    }
}

/// An unanswered write of `/sync` may commit after `synchronous_standby_names` has changed, and the two would then
/// disagree.
#[test]
fn standby_names_do_not_change_while_the_outcome_of_a_sync_write_is_unknown() {
    let me = "p".into();
    let key = SyncRecord {
        leader: Some("p".into()),
        standbys: vec!["b".into(), "c".into()],
        quorum: 1,
        modified: Some(crate::ids::Revision(1)),
    };
    let names = || SyncStep::SetNames("ANY 1 (b,c)".into());
    assert_eq!(unless_in_doubt(names(), &key, &me, true), names());
    let again = SyncStep::WriteKey {
        standbys: key.standbys.clone(),
        quorum: 1,
    };
    assert_eq!(unless_in_doubt(names(), &key, &me, false), again);
    // Another member's delayed write cannot commit, because it requires that member's name in `/leader`.
    let other = "q".into();
    assert_eq!(unless_in_doubt(names(), &key, &other, false), names());
}
