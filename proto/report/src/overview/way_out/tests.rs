use super::*;
use crate::overview::problems;
use crate::overview::tests::cluster;
use crate::overview::{Overview, verdict};
use serde_json::{Value, json};

/// A cluster whose leader `a` and its keys are gone, with these further changes.
fn without_leader(changes: &Value) -> Facts {
    let mut all = json!({"leader": null, "members/a": null});
    for (key, value) in changes.as_object().expect("an object") {
        all[key.as_str()] = value.clone();
    }
    cluster(&all)
}

fn record(state: &str) -> Value {
    json!({"v": 1, "epoch": 1, "owner": "a", "session": "s", "seq": 7, "state": state,
        "l_ms": 2500, "w_ms": 2900, "members": ["a", "b", "c"]})
}

fn reporting(mut facts: Facts, name: &str, rule: &str) -> Facts {
    let report = MemberReport::parse(&json!({"rule": rule}));
    facts.reports.insert(name.into(), Ok(report));
    facts
}

fn actions(facts: &Facts) -> Vec<Action> {
    let steps = steps(facts, Goal::Writes).into_iter();
    steps.map(|step| step.action).collect()
}

fn failover_to(name: &str) -> Action {
    Action::Failover {
        candidate: name.into(),
        lacks_standby: false,
    }
}

fn listing(name: &str) -> Value {
    json!({"leader": "a", "sync_standby": name})
}

#[test]
fn a_healthy_cluster_needs_no_step_and_a_paused_one_only_resume() {
    let paused = cluster(&json!({"config": {"pause": true}}));
    for goal in [Goal::Writes, Goal::EndOfPause] {
        assert!(steps(&cluster(&json!({})), goal).is_empty());
    }
    assert!(actions(&paused).is_empty());
    let text = advice(&paused, Goal::EndOfPause);
    assert_eq!(text, "`gardenctl resume demo` ends the pause");
}

#[test]
fn only_a_leader_that_works_is_expected_to_finish_its_promotion() {
    let promotes = |a: Value| {
        let wait = Action::Wait(Awaited::Promotion("a".into()));
        actions(&cluster(&json!({"members/a": a}))).contains(&wait)
    };
    assert!(promotes(json!({"role": "replica"})) && promotes(json!({"role": "promoted"})));
    assert!(!promotes(json!({})));
    for state in ["no answer", "stopped"] {
        assert!(!promotes(json!({"role": "replica", "state": state})));
    }
}

#[test]
fn a_sick_leader_is_repaired_if_its_standby_cannot_get_its_wal() {
    let last = |state: Value| {
        let sick = json!({"garden_trouble": "no_sessions"});
        let changes = json!({"config": {"synchronous_mode": true}, "sync": listing("c"),
            "members/a": sick, "members/c": {"replication_state": state}});
        actions(&cluster(&changes)).pop()
    };
    assert_eq!(last(json!("streaming")), Some(failover_to("c")));
    let repair = Action::StartMembers(vec!["a".into()]);
    assert_eq!(last(json!("in archive recovery")), Some(repair));
}

#[test]
fn an_election_is_awaited_before_a_failover() {
    let changes = json!({"config": {"synchronous_mode": true}, "sync": listing("c")});
    let wanted = [Action::Wait(Awaited::Election), failover_to("c")];
    assert_eq!(actions(&without_leader(&changes)), wanted);
}

/// The candidate would refuse a plain failover, and no member takes over by itself.
#[test]
fn a_primary_without_its_agent_must_be_stopped_before_a_failover() {
    let facts = without_leader(&json!({"record": record("released")}));
    let needs_stop = |facts: &Facts| {
        (
            actions(facts).first() == Some(&Action::StartAgent("a".into())),
            advice(facts, Goal::Writes).contains("--old-primary-is-down"),
            verdict::failover_line(facts).contains("when PostgreSQL of the last leader has stop"),
        )
    };
    assert_eq!(needs_stop(&facts), (false, false, false));
    let facts = reporting(facts, "b", "race-unattended");
    assert_eq!(needs_stop(&facts), (true, true, true));
}

/// An election keeps the synchronous commits, and a failover in pause may not.
#[test]
fn in_pause_resume_precedes_a_failover_if_an_election_would_follow() {
    let resumes = |pause: bool, synchronous: bool, sync: Value| {
        let config = json!({"pause": pause, "synchronous_mode": synchronous});
        let facts = without_leader(&json!({"config": config, "sync": sync}));
        actions(&facts).first() == Some(&Action::Resume)
    };
    assert!(resumes(true, true, listing("c")) && resumes(true, false, Value::Null));
    assert!(!resumes(false, true, listing("c")));
    assert!(!resumes(true, true, listing("lost")) && !resumes(true, true, Value::Null));
}

#[test]
fn the_advice_to_resume_does_not_wait_for_the_lease_of_a_lost_leader() {
    let resumes = |state: &str| {
        let facts = cluster(&json!({"members/a": {"state": state}, "sync": listing("c"),
            "config": {"pause": true, "synchronous_mode": true}}));
        actions(&facts).contains(&Action::Resume)
    };
    assert!(resumes(SILENT));
    // This leader's agent keeps the lock, so no election would follow.
    assert!(!resumes("stopped"));
}

#[test]
fn a_synchronous_standby_that_is_stopped_in_pause_is_started_before_commits_are_given_up() {
    let stopped = json!({"state": "stopped", "receive_lsn": null, "replay_lsn": null});
    let facts = without_leader(&json!({"members/c": stopped, "sync": listing("c"),
        "config": {"pause": true, "synchronous_mode": true}}));
    let wanted = [
        Action::Resume,
        Action::StartMembers(vec!["a".into()]),
        failover_to("b"),
    ];
    assert_eq!(actions(&reporting(facts, "c", "paused-down")), wanted);
}

/// A primary without its agent continues in pause, and until that agent learns that the pause has ended.
#[test]
fn a_primary_that_may_still_work_gets_its_agent_back_before_it_is_replaced() {
    let starts_agent = |pause: bool, state: &str, sends_wal: bool| {
        let mut facts =
            cluster(&json!({"members/a": {"state": state}, "config": {"pause": pause}}));
        if sends_wal {
            facts.heard.without_agent.insert("a".into());
        }
        actions(&facts).first() == Some(&Action::StartAgent("a".into()))
    };
    assert!(starts_agent(true, SILENT, false) && starts_agent(false, SILENT, true));
    assert!(!starts_agent(false, SILENT, false) && !starts_agent(true, "stopped", false));
}

#[test]
fn the_keys_in_a_full_etcd_do_not_hide_a_leader_that_fails() {
    let advised = |report: Value| {
        let mut facts = cluster(&json!({}));
        facts.etcd = EtcdState::Full;
        let report = Ok(MemberReport::parse(&report));
        facts.reports.insert("a".into(), report);
        actions(&facts) == [Action::RepairEtcd]
    };
    let mut report = json!({"rule": "leading", "lease_remaining_ms": 900});
    assert!(!advised(report.clone()));
    report["trouble"] = json!("cannot_write");
    assert!(advised(report) && advised(json!({"rule": "inherit"})));
}

/// The leader is then a Patroni whose lock the agents cannot see.
#[test]
fn nothing_advises_to_resume_a_cluster_that_moves_out_of_the_v2_store() {
    let paused = json!({"config": {"pause": true, "synchronous_mode": true}, "sync": listing("c")});
    for facts in [without_leader(&paused), cluster(&paused)] {
        let facts = reporting(facts, "b", "lives-in-v2");
        for text in [
            verdict::no_leader_line(&facts),
            Overview::of(&facts).verdict(),
            problems::pause(&facts).expect("a pause").text(),
            advice(&facts, Goal::EndOfPause),
        ] {
            assert!(!text.contains("gardenctl resume"), "{text}");
            assert!(text.contains("`migrate-node`"), "{text}");
        }
    }
}

#[test]
fn every_tool_names_the_same_candidate() {
    let barred = json!({"tags": {"nofailover": true}});
    let tagged =
        json!({"leader": null, "members/a": null, "members/b": barred, "members/c": barred});
    let synchronous = json!({"synchronous_mode": true});
    let candidate = |text: String| text.split_once("--candidate ")?.1.chars().next();
    for (changes, wanted) in [
        (json!({"members/a": {"state": "stopped"}}), Some('c')),
        (tagged, None),
        (
            json!({"members/a": {"state": "stopped"}, "members/c": {"receive_lsn": 9_000_001},
            "config": synchronous, "sync": listing("b")}),
            Some('b'),
        ),
    ] {
        let facts = cluster(&changes);
        let texts = [advice(&facts, Goal::Writes), Overview::of(&facts).outlook];
        assert_eq!(texts.map(candidate), [wanted; 2]);
    }
    let facts =
        without_leader(&json!({"members/c": null, "config": synchronous, "sync": listing("c")}));
    let wanted = "Start a or c again. If that is impossible, run `gardenctl failover demo --candidate b`. \
        Acknowledged commits may be lost";
    let note = problems::notes(&facts).remove(0).text();
    for text in [note, verdict::no_leader_line(&facts)] {
        assert!(text.ends_with(wanted), "{text}");
    }
}

#[test]
fn no_failover_is_advised_that_a_standby_without_etcd_would_block() {
    let last = |mode: Value, position: u64| {
        let facts = without_leader(&json!({"config": {"synchronous_mode": mode},
            "sync": {"leader": "a", "sync_standby": "b,c", "quorum": 1},
            "members/c": {"receive_lsn": position, "replay_lsn": position}}));
        actions(&reporting(facts, "c", "following-blind")).pop()
    };
    for mode in [json!("quorum"), json!(false)] {
        let stop = Action::StopAgent("c".into());
        assert_eq!(last(mode.clone(), 9_000_001), Some(stop));
        assert_eq!(last(mode, 8), Some(failover_to("b")));
    }
}

#[test]
fn in_pause_a_restart_is_advised_only_for_the_last_leaders_data() {
    let is_advised = |role: &str, timeline: u32| {
        let facts = cluster(
            &json!({"leader": null, "config": {"pause": true}, "record": record("released"),
            "history": [[1, 100, "no recovery target specified"]],
            "members/a": {"state": "stopped", "role": role}, "members/b": {"timeline": timeline}}),
        );
        actions(&reporting(facts, "a", "paused-down")).contains(&Action::Restart("a".into()))
    };
    assert!(is_advised("primary", 2));
    assert!(!is_advised("uninitialized", 2));
    assert!(!is_advised("primary", 3), "etcd was restored");
}

#[test]
fn a_member_that_has_returned_empty_is_not_called_lost() {
    let empty = json!({"state": "stopped", "role": "uninitialized", "xlog_location": null});
    let behind = json!({"receive_lsn": 1, "replay_lsn": 1});
    let mut changes = json!({"leader": null, "sync": {"leader": "a"}, "members/a": empty, "members/b": behind, "members/c": null});
    let mount = Action::MountDisks(vec!["a".into()]);
    let wanted = [mount.clone(), failover_to("b")];
    assert_eq!(actions(&cluster(&changes)), wanted);
    changes["members/b"] = Value::Null;
    assert_eq!(actions(&cluster(&changes)), [mount, Action::BeginAgain]);
}

#[test]
fn full_disks_come_first_and_get_no_advice_that_cannot_help() {
    let strict = json!({"synchronous_mode": true, "synchronous_mode_strict": true});
    let mut facts = cluster(&json!({"config": strict, "sync": listing("b"),
        "members/b": {"replication_state": null}, "members/c": {"replication_state": null}}));
    for name in ["a", "b", "c"] {
        let entry = facts.view.members.get_mut(&MemberName::from(name));
        entry.expect("a member").record.trouble = Some(Trouble::DiskFull);
        let report = json!({"rule": "following", "reason": "not streaming", "advice": "Run `gardenctl reinit demo b`"});
        facts
            .reports
            .insert(name.into(), Ok(MemberReport::parse(&report)));
    }
    let overview = Overview::of(&facts);
    let texts = Vec::from_iter(overview.problems.iter().map(|problem| problem.text()));
    assert!(texts[0].contains("is full"), "{texts:#?}");
    assert!(
        overview
            .problems
            .iter()
            .filter_map(|problem| problem.command())
            .all(|command| command == "gardenctl release-reserve"),
        "{texts:#?}"
    );
    assert!(matches!(actions(&facts)[..], [Action::FreeSpace(_)]));
}

#[test]
fn commits_are_not_called_asynchronous_if_the_configuration_was_not_read() {
    let mut facts = without_leader(&json!({}));
    (facts.etcd, facts.view.config) = (EtcdState::Unavailable, proto::dcs::ConfigRecord::Absent);
    assert!(advice(&facts, Goal::Writes).ends_with("not known whether commits were synchronous"));
}
