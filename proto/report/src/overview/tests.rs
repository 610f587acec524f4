use super::*;
use crate::rest::MemberReport;
use crate::rest::fixture::{self, NOW, object};
use crate::rest::live;
use proto::config::ClusterConfig;
use serde_json::{Value, json};
use std::sync::Arc;

/// A cluster with the leader `a` and the streaming standbys `b` and `c`. Each entry of `changes` is
/// merged into the etcd key of that name; null deletes the key.
pub(super) fn cluster(changes: &Value) -> Facts {
    let standby = json!({"state": "running", "role": "replica", "timeline": 2,
        "replication_state": "streaming", "receive_lsn": 9_000_000, "replay_lsn": 8_999_000});
    let mut keys = object(json!({
        "initialize": "7268616322854375442", "leader": "a", "config": {"ttl": 30}, "status": {"optime": 9_000_000},
        "members/a": {"state": "running", "role": "primary", "timeline": 2, "xlog_location": 9_000_000},
        "members/b": standby, "members/c": standby,
    }));
    for (key, change) in object(changes.clone()) {
        match (keys.get_mut(&key), change) {
            (Some(Value::Object(old)), Value::Object(new)) => old.extend(new),
            (_, change) => drop(keys.insert(key, change)),
        }
    }
    keys.retain(|_, value| !value.is_null());
    let text = |value: &Value| value.as_str().map_or(value.to_string(), str::to_owned);
    let texts: Vec<_> = keys.iter().map(|(k, v)| (k.as_str(), text(v))).collect();
    let entries: Vec<_> = texts.iter().map(|(k, v)| (*k, v.as_str())).collect();
    let view = fixture::view(&entries);
    Facts {
        scope: "demo".into(),
        config: ClusterConfig::parse(view.config.document().expect("a configuration")),
        view,
        ..Facts::default()
    }
}

#[test]
#[rustfmt::skip]
fn the_verdict_the_forecast_and_the_severity_agree() {
    use Severity::{Critical, Ok, Warning};
    let (yes, no) = (Some(true), Some(false));
    let (on, only_c) = (json!({"synchronous_mode": true}), json!({"leader": "a", "sync_standby": "c"}));
    let (quorum, both) = (json!({"synchronous_mode": "quorum"}), json!({"leader": "a", "sync_standby": "b,c", "quorum": 1}));
    let local = json!({"synchronous_mode": true, "postgresql": {"parameters": {"synchronous_commit": "local"}}});
    let (silent, barred) = (json!({"state": "no answer"}), json!({"tags": {"nofailover": true}}));
    let behind = json!({"receive_lsn": 1, "replay_lsn": 1});
    let table = [
        (json!({}), yes, Ok, "a leads. If it is lost, b or c takes over in about 30 s; commits are asynchronous, so the last ones may be lost."),
        (json!({"config": on, "sync": only_c}), yes, Ok, "a leads. If it is lost, c takes over in about 30 s and nothing is lost."),
        (json!({"config": quorum, "sync": both}), yes, Ok, "b or c takes over in about 30 s and nothing is lost."),
        (json!({"config": local, "sync": only_c}), yes, Ok, "the last ones may be lost."),
        (json!({"config": on}), yes, Ok, "the last ones may be lost."),
        (json!({"members/a": {"timeline": 3}}), yes, Warning, "but without the commits of timeline 3."),
        (json!({"config": {"standby_cluster": {"host": "x"}}, "members/a": {"replication_state": "streaming"}}), yes, Ok, "a leads this standby cluster. If it is lost, b or c takes over in about 30 s."),
        (json!({"members/b": silent}), yes, Warning, "If it is lost, c takes over"),
        (json!({"config": on, "sync": only_c, "members/c": silent}), no, Critical, "no member can take over. Repair a standby."),
        (json!({"config": quorum, "sync": both, "members/c": silent}), no, Critical, "no member can take over"),
        (json!({"members/b": barred, "members/c": barred}), no, Critical, "no member can take over. Every standby has the tag nofailover"),
        (json!({"members/b": barred, "members/c": behind}), no, Critical, "no member can take over"),
        (json!({"members/b": barred, "members/c": {"state": "starting"}}), None, Warning, "it is not known whether"),
        (json!({"members/b": null, "members/c": null}), no, Ok, "because there is no standby."),
        (json!({"members/b": null, "status": {"retain_slots": ["b"]}}), yes, Warning, "c takes over"),
        (json!({"config": {"pause": true}}), no, Warning, "a leads. No member can take over, because the cluster is paused."),
        (json!({"members/a": {"state": "stopping"}, "failover": {"leader": "a", "member": "b"}}), yes, Warning, "Switching over to b. Writes pause"),
        (json!({"members/a": silent, "failover": {"leader": "a", "member": "b"}}), yes, Critical, "is not working"),
        (json!({"config": {"standby_cluster": {"host": "x"}}}), yes, Critical, "a leads this standby cluster"),
        (json!({"leader": null, "members/b": null, "members/c": null, "members/a": {"role": "replica", "xlog_location": 1}, "sync": {"leader": "a"}}), no, Critical, "The last leader runs"),
        (json!({"record": "nonsense"}), no, Critical, "because /record in etcd cannot be read"),
        (json!({"members/a": silent}), yes, Critical, "a is the leader, but is not working. b or c takes over within about 30 s, unless a recovers first."),
        (json!({"members/a": {"state": "stopped"}}), yes, Critical, "It keeps the lock while its agent runs"),
        (json!({"leader": null, "members/a": null}), yes, Critical, "The cluster has no leader. b or c can take over"),
        (json!({"leader": null, "members/a": null, "members/c": null, "config": on, "sync": only_c}), no, Critical,
            "Start a or c again. If that is impossible, run `gardenctl failover demo --candidate b`"),
        (json!({"leader": null, "members/a": null, "members/c": null, "config": {"synchronous_mode": "quorum"},
            "sync": {"leader": "a", "sync_standby": "b,c", "quorum": 1}}), no, Critical, "Start a or c again."),
        (json!({"leader": null, "members/a": null, "initialize": null}), no, Critical, "Only the last leader resumes by itself"),
    ];
    for (changes, ready, severity, text) in table {
        let found = Overview::of(&cluster(&changes));
        assert_eq!((found.forecast.is_ready(), found.severity), (ready, severity), "{changes}: {found:?}");
        assert!(found.verdict().contains(text), "{changes}: {}", found.verdict());
    }
    for (etcd, blocker) in [(EtcdState::Unavailable, Blocker::EtcdUnavailable), (EtcdState::Full, Blocker::EtcdFull)] {
        let found = Overview::of(&Facts { etcd, ..cluster(&json!({})) });
        assert_eq!((found.forecast, found.severity, found.problems.len()), (Forecast::None(blocker), Critical, 1));
    }
}

#[test]
fn a_command_comes_from_the_action_and_has_nothing_that_a_shell_interprets() {
    let report = json!({"not_reloaded": "run `gardenctl remove demo`"});
    for (name, command) in [("b", Some("gardenctl reload demo b")), ("b;id", None)] {
        let problem = problems::not_reloaded("demo", &name.into(), &MemberReport::parse(&report))
            .expect("a problem");
        assert_eq!(problem.command().map(str::to_owned).as_deref(), command);
    }
}

#[test]
fn the_tree_has_every_member_below_its_source() {
    let from = |name: &str| json!({"tags": {"replicatefrom": name}});
    let shape = |changes: Value| {
        let tree = Overview::of(&cluster(&changes)).tree;
        let nodes = tree.iter().map(|n| format!("{}{}", n.name, n.depth));
        nodes.collect::<Vec<_>>().join(" ")
    };
    assert_eq!(shape(json!({"members/b": from("c")})), "a0 c1 b2");
    let circle = json!({"members/b": from("c"), "members/c": from("b")});
    assert_eq!(shape(circle), "a0 b1 c1");
    assert_eq!(shape(json!({"leader": null, "members/a": null})), "b0 c0");
    let mut tree = Overview::of(&cluster(&json!({"members/b": from("c")}))).tree;
    let b = tree.pop().expect("b");
    assert_eq!((b.receive_lag, b.replay_lag), (Some(0), Some(1000)));
    assert_eq!(b.place, "follows c, and could take over");
}

#[test]
fn work_names_the_switchover_the_schedules_and_the_jobs() {
    let mut facts = cluster(&json!({"failover": {"leader": "a", "member": "b"},
        "members/b": {"scheduled_restart": {"schedule": "2030-01-01T00:00:00+00:00"}}}));
    let report = json!({"job": "clone", "progress": {"kind": "clone", "done_bytes": 5}});
    facts
        .reports
        .insert("c".into(), Ok(MemberReport::parse(&report)));
    let work = Overview::of(&facts).work;
    let kinds: Vec<_> = work
        .iter()
        .map(|w| (w.kind, w.progress.is_some()))
        .collect();
    let (change, restart) = ((WorkKind::Switchover, false), (WorkKind::Scheduled, false));
    assert_eq!(kinds, [change, restart, (WorkKind::Job, true)]);
    let text = work.first().map(|w| w.text.as_str());
    assert_eq!(text, Some("switchover from a to b"));
}

/// The leader of the fixture is gd-a, and has a WAL sender for gd-b only.
#[test]
#[rustfmt::skip]
fn the_metric_trusts_a_record_only_as_far_as_replication_confirms_it() {
    let standby = json!({"state": "running", "role": "replica", "timeline": 2, "receive_lsn": 9_000_000});
    let stale = json!({"state": "running", "role": "replica", "timeline": 2, "receive_lsn": 1});
    let barred = json!({"state": "running", "receive_lsn": 9_000_000, "tags": {"nofailover": true}});
    for (b, c, flushed, expected) in [
        (&standby, &standby, 9_000_000, Some(true)),
        (&stale, &Value::Null, 9_000_000, Some(true)),
        (&standby, &Value::Null, 1, Some(false)),
        (&barred, &Value::Null, 9_000_000, Some(false)),
        (&barred, &standby, 9_000_000, None),
        (&Value::Null, &Value::Null, 0, Some(false)),
    ] {
        let keys = json!({"leader": "gd-a", "members/a": null, "members/b": null, "members/c": null,
            "members/gd-b": b, "members/gd-c": c});
        let mut published = fixture::leader();
        published.view = Some(Arc::new(cluster(&keys).view));
        fixture::edit_sample(&mut published, |sample| {
            sample.wal_senders.iter_mut().for_each(|s| s.flush_lsn = proto::wal::Lsn(flushed));
        });
        assert_eq!(local::failover_ready(&published, NOW), expected, "{keys}");
        let page = crate::metrics::page(&published, true, 0, NOW);
        let line = page.lines().find(|line| line.starts_with("garden_failover_ready{"));
        assert_eq!(line.map(|line| line.ends_with(" 1")), expected);
        published.failsafe_active = true;
        assert_eq!(local::failover_ready(&published, NOW), None);
    }
    assert_eq!(local::failover_ready(&fixture::replica(), NOW), None);
}

#[test]
#[rustfmt::skip]
fn the_failover_line_keeps_the_phrases_that_scripts_match() {
    for (changes, start) in [
        (json!({}), "if a is lost, b or c can take over, within about 30 s"),
        (json!({"members/b": null, "members/c": null}), "if a is lost, there is no other member that can take over"),
        (json!({"record": "nonsense"}), "impossible, because /record in etcd cannot be read"),
        (json!({"config": {"pause": true}}), "switched off, because the cluster is paused"),
        (json!({"leader": null, "members/a": null}), "nobody leads. b or c can take over"),
        (json!({"members/a": {"state": "no answer"}}), "a is the leader and does not work. b or c takes over within"),
    ] {
        let line = verdict::failover_line(&cluster(&changes));
        assert!(line.starts_with(start), "{changes}: {line}");
    }
    let line = verdict::no_leader_line(&cluster(&json!({"leader": null, "config": {"pause": true}})));
    assert!(line.starts_with("nobody leads, and a failover is switched off"), "{line}");
}

#[test]
fn remote_write_does_not_guarantee_that_nothing_is_lost() {
    let parameters = json!({"parameters": {"synchronous_commit": "remote_write"}});
    let config = json!({"synchronous_mode": true, "postgresql": parameters});
    let facts = cluster(&json!({"config": config, "sync": {"leader": "a", "sync_standby": "c"}}));
    assert!(Overview::of(&facts).outlook.ends_with("may be lost."));
}

#[test]
fn a_newer_sample_of_the_leader_does_not_make_standbys_lag() {
    let mut facts = cluster(&json!({"members/a": {"xlog_location": 90_000_000}}));
    facts.heard = live::refresh(&mut facts.view, &std::collections::BTreeMap::new());
    assert_eq!(Forecast::of(&facts).is_ready(), Some(true));

    // In this case even the leader's position in `/status` is newer than the positions that the
    // standbys have reported.
    let mut facts = cluster(&json!({"status": {"optime": 90_000_000}}));
    for (flushed, ready) in [(90_000_000, true), (10_000_000, false)] {
        let mut leader = fixture::leader();
        fixture::edit_sample(&mut leader, |sample| {
            sample.wal_senders[0].application_name = "b".into();
            sample.wal_senders[0].flush_lsn = proto::wal::Lsn(flushed);
        });
        let report = json!({"standby_flush_lsn": live::standby_flush_lsn(&leader)});
        facts
            .reports
            .insert("a".into(), Ok(MemberReport::parse(&report)));
        assert_eq!(Forecast::of(&facts).is_ready(), Some(ready));
    }
}

#[test]
fn the_forecast_is_unknown_if_other_members_may_reach_etcd() {
    let mut facts = cluster(&json!({}));
    facts.etcd = EtcdState::Unavailable;
    facts
        .reports
        .insert("b".into(), Ok(MemberReport::default()));
    for (report, ready) in [
        (Ok(MemberReport::parse(&json!({"view_revision": 7}))), None),
        (Err(NoReport::default()), None),
        (Ok(MemberReport::default()), Some(false)),
    ] {
        facts.reports.insert("a".into(), report);
        assert_eq!(Forecast::of(&facts).is_ready(), ready);
    }
}

#[test]
fn a_state_of_postgres_reads_as_a_predicate() {
    assert_eq!(forecast::is("creating replica"), "is being cloned");
    assert_eq!(forecast::is("stopped"), "is stopped");
}

#[test]
fn a_dead_member_has_a_row_and_counts_against_the_quorum_of_etcd() {
    let facts = cluster(&json!({"members/b": null, "status": {"retain_slots": ["b"]}}));
    let found = Overview::of(&Facts {
        etcd_needs_leader: true,
        ..facts
    });
    let row = found.tree.last().unwrap();
    assert_eq!((row.name.as_str(), row.severity), ("b", Severity::Critical));
    assert_eq!(found.forecast, Forecast::None(Blocker::EtcdQuorum));
}

#[test]
fn no_takeover_is_promised_until_etcd_was_counted_again() {
    let mut facts = cluster(&json!({}));
    assert_eq!(Forecast::of(&facts).is_ready(), Some(true));
    facts.etcd_count_is_outdated = true;
    assert_eq!(Forecast::of(&facts), Forecast::Unknown);
}

#[test]
fn only_a_certificate_name_that_applications_may_use_is_missed() {
    let mut facts = cluster(&json!({}));
    for (name, names) in [
        ("a", json!(["a.test", "host1", "db.test"])),
        ("b", json!(["b.test", "db.test"])),
        ("c", json!(["c.test"])),
    ] {
        facts.profiles.insert(
            name.into(),
            serde_json::from_value(json!({"certificate_names": names})).unwrap(),
        );
    }
    let [found] = <[_; 1]>::try_from(differences::all(&facts)).unwrap();
    assert!(
        found
            .text
            .starts_with("if c led, clients that verify db.test would"),
        "{found:?}"
    );
}

#[test]
fn a_planned_change_that_is_stuck_is_critical() {
    let mut facts = cluster(&json!({"members/a": {"state": "restarting"}}));
    for (seconds, severity) in [(1, Severity::Warning), (60, Severity::Critical)] {
        facts.reports.insert(
            "a".into(),
            Ok(MemberReport::parse(
                &json!({"job": "restart", "rule_seconds": seconds}),
            )),
        );
        assert_eq!(Overview::of(&facts).severity, severity);
    }
}

#[test]
fn the_forecast_names_a_logical_slot_that_the_successor_lacks() {
    let slot = json!({"database": "db", "plugin": "p", "fate": "kept", "confirmed": 90, "declared": false});
    for (copies, end) in [
        (json!(["cdc"]), "and nothing is lost"),
        (json!([]), "these logical slots may be: cdc"),
    ] {
        let facts = cluster(&json!({
            "config": {"synchronous_mode": true},
            "sync": {"leader": "a", "sync_standby": "c"},
            "status": {"garden_logical_slots": {"cdc": slot}},
            "members/c": {"garden_logical_slots": copies},
        }));
        let line = verdict::failover_line(&facts);
        assert!(line.ends_with(end), "{line}");
    }
}

#[test]
fn an_older_minor_release_is_a_difference() {
    let told = |running: u32, installed: Option<u32>| {
        let mut facts = cluster(&json!({}));
        for (name, version, newer) in [("a", 150_020, None), ("b", running, installed)] {
            let report = json!({"status": {"server_version": version}, "newer_postgres": newer});
            facts
                .reports
                .insert(name.into(), Ok(MemberReport::parse(&report)));
        }
        differences::all(&facts).pop().map(|one| one.text)
    };
    let text = told(150_018, None).expect("a difference");
    assert!(
        text.starts_with("if b led, PostgreSQL would go back from 15.20 to 15.18"),
        "{text}"
    );
    assert_eq!(told(150_021, None), None, "the standbys are upgraded first");
    assert_eq!(
        told(150_018, Some(150_020)),
        None,
        "it only needs its restart"
    );
}

#[test]
fn a_certificate_need_not_name_a_replaced_host() {
    let told = |more: &[&str]| {
        let at = |host: &str| json!({"conn_url": format!("postgres://{host}:5432/postgres")});
        let mut facts = cluster(
            &json!({"members/a": at("10.0.0.2"), "members/node4": at("10.0.0.4"), "forgotten": {"node1": 1}}),
        );
        for (name, more) in [("a", more), ("b", more), ("node4", &[][..])] {
            let names = ["a", "10.0.0.2"].iter().chain(more);
            let profile = facts.profiles.entry(name.into()).or_default();
            profile.certificate_names = names.map(ToString::to_string).collect();
        }
        differences::all(&facts).pop().map(|one| one.text)
    };
    assert_eq!(told(&["node1", "10.0.0.1"]), None);
    for (more, named) in [
        (
            &["node1", "10.0.0.1", "db.test"][..],
            "verify db.test would",
        ),
        (&["node1", "10.0.0.1", "10.0.0.9"], "10.0.0.9 would"),
        (&["10.0.0.9"], "verify 10.0.0.9 would"),
    ] {
        assert!(
            told(more).is_some_and(|text| text.contains(named)),
            "{more:?}"
        );
    }
}

#[test]
fn a_slot_that_the_agents_would_create_again_is_not_dropped_in_sql() {
    let facts = cluster(&json!({
        "config": {"slots": {"sample": {"type": "physical"}}},
        "status": {"retain_slots": ["b", "gone"], "slots": {"cdc": 1}},
    }));
    for (slot, advice) in [
        (
            "sample",
            "`gardenctl edit-config demo --set slots.sample=null`",
        ),
        ("b", "`gardenctl explain b`"),
        ("gone", "`gardenctl forget`"),
        ("cdc", "pg_drop_replication_slot('cdc') on the leader"),
        ("other", "pg_drop_replication_slot('other') there"),
    ] {
        let text = slots::release("demo", &facts.view, &facts.config, slot);
        assert!(text.ends_with(advice), "{text}");
    }
}

#[test]
fn with_an_expired_certificate_no_member_is_called_down() {
    let facts = cluster(&json!({"members/b": null, "status": {"retain_slots": ["b"]}}));
    let expired = Finding::new(Check::Certificates, Level::Fail, "x").from(Origin::Cause);
    let diagnosis = Diagnosis {
        findings: vec![expired],
        sight: Sight::LockedOut,
        ..Diagnosis::default()
    };
    let overview = Overview::of(&facts).with(Some(&diagnosis));
    assert_eq!(
        (overview.severity, overview.problems.len()),
        (Severity::Critical, 1)
    );
    assert!(overview.tree.iter().all(|node| node.state == "unknown"));
}
