//! `/failsafe` as the list of members: who is in it, whose grant a leader needs, and who may take over (S20).

use crate::fixture::*;
use proto::core::judge::failsafe;
use proto::core::judge::grant;
use proto::dcs::{Compare, FailoverRecord, Key};

fn url(name: &str) -> String {
    format!("http://{name}:8008/patroni")
}

fn list(names: &[&str]) -> String {
    let members = names
        .iter()
        .map(|name| ((*name).to_owned(), json!(url(name))));
    Value::Object(members.collect()).to_string()
}

/// node1's `/record` after another member has asked for its renewal, with these fields changed.
fn record(changes: Value) -> String {
    let mut record = object(
        json!({"v": 1, "owner": "node1", "epoch": 4, "state": "held", "seq": 3,
        "session": "other", "api_url": url("node1"), "members": ["node1", "node2"], "w_ms": 5_600,
        "l_ms": 5_000, "challenge_ms": 5_600, "challenger": "node2"}),
    );
    record.extend(object(changes));
    Value::Object(record).to_string()
}

fn agent(name: &str, address: &str) -> String {
    let mut record: Value = serde_json::from_str(&member(name, "replica").1).expect("JSON");
    record["api_url"] = json!(url(address));
    record["garden"] = json!({"protocol": 1, "record": true, "fence": true});
    record.to_string()
}

/// node2 has seen node1's `/record` unchanged for a minute. Only node2 has a member key.
fn abandoned(dynamic: Value, listed: &[&str]) -> Fixture {
    scene("node2", dynamic, json!({}))
        .key("leader", None)
        .key("members/node1", None)
        .key("members/node3", None)
        .key("members/node2", Some(&agent("node2", "node2")))
        .key("record", Some(&record(json!({}))))
        .key("failsafe", Some(&list(listed)))
        .with(|scene| {
            scene.o.dcs.record_seen = Some(RecordSeen {
                modified: Revision(5),
                since: NOW - Duration::from_secs(60),
            });
            scene.o.postgres.stored_grant = StoredGrant::Nothing;
            // The wait for a silent leader has its own test.
            scene.s.cluster.native.patience.0 = 3_999;
            sample(scene).receiver = None;
            for peer in ["node1", "node3"] {
                let (asked_at, status) = (NOW, None);
                let silence = PeerAnswer {
                    asked_at,
                    status,
                    ..PeerAnswer::default()
                };
                scene.o.peers.insert(peer.into(), silence);
            }
        })
}

fn sample(scene: &mut Fixture) -> &mut SqlSample {
    match &mut scene.o.postgres.sql {
        Sql::Sample(sample) => sample,
        other => panic!("{other:?}"),
    }
}

fn view(scene: &Fixture) -> ClusterView {
    scene.seen().dcs.view.expect("a view")
}

fn rule(scene: &Fixture) -> String {
    scene.job().0
}

fn granted(scene: &mut Fixture) {
    scene.o.failsafe_caller = Some(FailsafeCaller {
        name: "node1".into(),
        at: NOW,
        conn_url: conn_url("node1"),
        api_url: url("node1"),
        slots: Default::default(),
        grant_length: Some(Duration::from_millis(5_600)),
    });
}

fn grants(scene: &Fixture) -> bool {
    grant::answer(&scene.seen(), &scene.m, &scene.s, &"node1".into()).is_ok()
}

const FAILOVER: &str = r#"{"member": "node2"}"#;

#[test]
fn the_list_shrinks_only_if_the_owner_has_set_failsafe_mode() {
    let written = |mode: Value| {
        let leader = scene("node1", json!({"failsafe_mode": mode}), json!({}))
            .key("members/node3", None)
            .key("failsafe", Some(&list(&["node1", "node3"])));
        let txn = failsafe::update_list(&view(&leader), &leader.s, &Default::default());
        let txn = txn.expect("node2 is missing");
        let new = Compare::OnLease(Key::Member("node2".into()), LeaseId(1));
        assert!(txn.when.contains(&new), "{txn:?}");
        txn.then
    };
    let all = [Op::put(Key::Failsafe, list(&["node1", "node2", "node3"]))];
    assert_eq!(written(json!(null)), all);
    let present = [Op::put(Key::Failsafe, list(&["node1", "node2"]))];
    assert_eq!(written(json!(true)), present);
    assert_eq!(written(json!(false)), present);
}

#[test]
fn a_leader_asks_listed_and_present_members_and_continues_alone_only_if_the_owner_says_so() {
    let asked = |mode: Value, listed: &[&str]| {
        let leader = scene("node1", json!({"failsafe_mode": mode}), json!({}))
            .key("members/node3", None)
            .key("record", Some(&record(json!({"vouch_ms": 1}))))
            .key("failsafe", Some(&list(listed)));
        let members = failsafe::members_to_ask(&view(&leader), &leader.s)?;
        let names: Vec<_> = members.keys().map(|name| name.as_str()).collect();
        Some(names.join(" "))
    };
    let both = Some("node2 node3".into());
    assert_eq!(asked(json!(null), &["node1", "node3"]), both);
    assert_eq!(asked(json!(null), &["node1"]), None);
    assert_eq!(asked(json!(true), &["node1"]), Some("node2".into()));
    assert_eq!(asked(json!(true), &["node2"]), None);
}

#[test]
fn an_unlisted_member_leads_only_if_the_last_leader_cannot_be_continuing() {
    let after = |listed: &[&str], changes: Value| {
        rule(&abandoned(json!({}), listed).key("record", Some(&record(changes))))
    };
    let others = ["node1", "node3"];
    assert_eq!(after(&others, json!({})), "race-not-best");
    assert_eq!(after(&others, json!({"state": "released"})), "race-claim");
    assert_eq!(after(&["node1"], json!({})), "race-claim");
    let older_version = json!({"api_url": null});
    assert_eq!(after(&["node1"], older_version), "race-not-best");
}

#[test]
fn no_request_makes_a_second_primary_unless_the_operator_overrides() {
    let later =
        r#"{"leader": "node1", "member": "node2", "scheduled_at": "2099-01-01T00:00:00+00:00"}"#;
    let overriding = FailoverRecord::overriding(&"node2".into());
    let (unlisted, listed) = (["node1", "node3"], ["node1", "node2"]);
    for (dynamic, listed, request, expected) in [
        (json!({}), unlisted, later, "race-not-best"),
        (json!({}), unlisted, FAILOVER, "handover-refused"),
        (
            json!({}),
            unlisted,
            r#"{"member": "node3"}"#,
            "race-not-best",
        ),
        (json!({}), unlisted, &overriding, "race-candidate"),
        (json!({}), listed, later, "race-claim"),
        (json!({}), listed, FAILOVER, "race-candidate"),
        (paused(), listed, FAILOVER, "handover-refused"),
        (paused(), listed, &overriding, "race-candidate"),
    ] {
        let scene = abandoned(dynamic.clone(), &listed).key("failover", Some(request));
        assert_eq!(rule(&scene), expected, "{dynamic} {listed:?} {request}");
    }
}

#[test]
fn a_named_member_stops_granting_and_waits_for_its_last_grant_also_in_pause() {
    let overriding = FailoverRecord::overriding(&"node2".into());
    let scene = abandoned(paused(), &["node1", "node2"]).with(granted);
    assert!(grants(&scene));
    let named = scene.key("failover", Some(&overriding));
    assert!(!grants(&named));
    assert!(!rule(&named).starts_with("race-"), "{}", rule(&named));
    let by_leader_key = named.key("record", None);
    assert_eq!(rule(&by_leader_key), "race-not-allowed");
}

#[test]
fn a_standby_follows_the_leader_to_which_it_grants_time() {
    let scene = abandoned(json!({}), &["node1", "node2"]).down();
    assert_eq!(rule(&scene), "start-alone");
    let (rule, job) = scene.with(granted).job();
    assert_eq!(rule, "start-standby");
    let follows_it =
        |job| matches!(job, Job::StartStandby { follow, .. } if follow == follows("node1"));
    assert!(job.is_some_and(follows_it));
}

#[test]
fn a_synchronous_standby_with_etcd_grants_time_only_while_it_streams() {
    let sync = r#"{"leader": "node1", "sync_standby": "node2"}"#;
    let scene = abandoned(json!({"synchronous_mode": true}), &["node1", "node2"]);
    assert!(grants(&scene), "no commit waits for it");
    let scene = scene.key("sync", Some(sync));
    assert!(!grants(&scene));
    assert!(grants(&scene.clone().with(|s| s.o.dcs.confirmed = false)));
    assert!(grants(&scene.with(|scene| {
        sample(scene).receiver = Some(Receiver {
            status: "streaming".into(),
            ..Receiver::default()
        });
    })));
}

#[test]
fn a_distant_standby_that_does_not_stream_counts_while_it_is_asked_again() {
    let grants_beside = |streaming: bool| {
        let sync = r#"{"leader": "node1", "sync_standby": "node2,node3"}"#;
        let scene = abandoned(json!({"synchronous_mode": true}), &["node1", "node2"]);
        grants(&scene.key("sync", Some(sync)).with(|scene| {
            sample(scene).receiver = Some(Receiver {
                status: "streaming".into(),
                ..Receiver::default()
            });
            let late = PeerAnswer {
                asked_at: NOW - Duration::from_secs(1),
                status: Some(PeerStatus {
                    streaming,
                    ..PeerStatus::default()
                }),
                ..PeerAnswer::default()
            };
            let open = PeerAnswer {
                asked_at: NOW,
                open: true,
                previous: Some(Box::new(late)),
                ..PeerAnswer::default()
            };
            scene.o.peers.insert("node3".into(), open);
        }))
    };
    assert!(grants_beside(true));
    assert!(!grants_beside(false));
}

#[test]
fn no_failsafe_grant_is_given_while_an_unlisted_member_exists() {
    let beside = |name: &str, address: &str| {
        let scene = abandoned(json!({}), &["node1", "node2"]);
        grants(&scene.key(&format!("members/{name}"), Some(&agent(name, address))))
    };
    assert!(beside("node1", "node1"));
    assert!(!beside("node1", "copy"));
    assert!(!beside("node3", "node3"));
}

#[test]
fn a_record_with_our_name_from_another_address_is_waited_for() {
    let after = |address: &str, seconds: u64| {
        let record = record(json!({"owner": "node2", "api_url": url(address)}));
        let scene = abandoned(json!({}), &["node2"]).key("record", Some(&record));
        rule(&scene.with(|scene| {
            let seen = scene.o.dcs.record_seen.as_mut().expect("seen");
            seen.since = NOW - Duration::from_secs(seconds);
        }))
    };
    assert_eq!(after("node2", 0), "race-claim");
    assert_eq!(after("elsewhere", 6), "race-not-allowed");
    assert_eq!(after("elsewhere", 7), "race-claim");
}

#[test]
fn an_absent_member_is_forgotten_with_its_slot() {
    let status = |slots: &str| format!(r#"{{"optime":100,"retain_slots":[{slots}]}}"#);
    let leader = scene("node1", json!({}), json!({}))
        .key("members/node3", None)
        .key("status", Some(&status(r#""node2","node3""#)))
        .key("failsafe", Some(&list(&["node1", "node2", "node3"])));
    let forget = |scene: &Fixture, name: &str| failsafe::forget(&view(scene), &name.into());
    let missing = failsafe::missing(&view(&leader), &leader.s.cluster);
    assert_eq!(missing, ["node3".into()]);
    let rest = [
        Op::put(Key::Failsafe, list(&["node1", "node2"])),
        Op::put(Key::Status, status(r#""node2""#)),
    ];
    assert_eq!(forget(&leader, "node3").expect("absent").then, rest);
    assert!(forget(&leader, "node2").is_err_and(|why| why.contains("still has its key")));
    assert!(forget(&leader, "node9").is_err_and(|why| why.contains("knows no member")));
    let leaderless = leader.clone().key("leader", None);
    assert!(forget(&leaderless, "node3").is_err_and(|why| why.contains("no leader")));

    let (mut memory, config) = (SlotMemory::default(), &leader.s.cluster);
    let mut retained = |scene: &Fixture| memory.retain(&view(scene), &scene.s.me, config, NOW);
    assert_eq!(retained(&leader), ["node1", "node2", "node3"]);
    let forgotten = leader.clone().key("status", Some(&status(r#""node2""#)));
    assert_eq!(retained(&forgotten), ["node1", "node2"]);
}

#[test]
fn a_cut_off_is_withdrawn_when_quorum_failover_is_disabled() {
    let sync = r#"{"leader": "node1", "sync_standby": "node2"}"#;
    for (dynamic, expected) in [
        (json!({"synchronous_mode": true}), "wait-promises"),
        (json!({"synchronous_mode": true, "pause": true}), "withdraw"),
        (json!({"synchronous_mode": false}), "withdraw"),
    ] {
        let scene = abandoned(dynamic, &["node1", "node2"]).key("sync", Some(sync));
        let disconnected = scene.with(|scene| {
            scene.o.dcs.record_seen = None;
            scene.o.postgres.cut_off_epoch = Some(Epoch(4));
        });
        assert_eq!(rule(&disconnected), expected);
    }
}

/// `/record` has epoch 4, and etcd shows no promotion.
#[test]
fn after_a_restore_of_etcd_only_the_last_leader_leads_by_itself() {
    let after = |epoch: u64, timeline: u32, led: bool| {
        rule(&abandoned(json!({}), &["node1", "node2"]).with(|scene| {
            let (epoch, native) = (Epoch(epoch), true);
            scene.o.postgres.wal_epoch = epoch;
            scene.o.postgres.led = led.then_some(Led { epoch, native });
            sample(scene).timeline = Some(Timeline(timeline));
        }))
    };
    assert_eq!(after(5, 2, false), "race-not-allowed");
    assert_eq!(after(5, 2, true), "race-claim");
    assert_eq!(
        after(5, 1, false),
        "race-claim",
        "an epoch of another cluster"
    );
    assert_eq!(after(4, 2, false), "race-claim", "a promotion by hand");
}

/// node2 has restarted, and `/record` names it as the leader of epoch 4. node3 has a member key, and is not in `/sync`.
fn restored_owner() -> Fixture {
    let own = record(json!({"owner": "node2", "api_url": url("node2")}));
    let sync = r#"{"leader": "node2", "sync_standby": "node1"}"#;
    abandoned(
        json!({"synchronous_mode": true}),
        &["node1", "node2", "node3"],
    )
    .key("record", Some(&own))
    .key("sync", Some(sync))
    .key("members/node3", Some(&agent("node3", "node3")))
    .with(|scene| {
        let (epoch, native) = (Epoch(4), true);
        scene.o.postgres.led = Some(Led { epoch, native });
    })
}

#[test]
fn a_leader_that_has_restarted_also_asks_members_outside_sync() {
    let unasked = restored_owner().with(|scene| scene.o.peers.clear());
    let (decision, _) = unasked.decide();
    let asks = |action: &Action| matches!(action, Action::AskPeers { peers, .. } if peers.contains_key(&"node3".into()));
    assert!(decision.actions.iter().any(asks), "{decision:?}");
}

#[test]
fn a_later_leader_that_a_peer_has_reported_is_remembered_when_the_peer_falls_silent() {
    let silent = restored_owner();
    assert_eq!(rule(&silent), "race-claim");
    let informed = silent.clone().with(|scene| {
        scene
            .o
            .peers
            .get_mut(&"node3".into())
            .expect("asked")
            .status = Some(PeerStatus {
            timeline: Some(Timeline(2)),
            epoch: Epoch(5),
            ..PeerStatus::default()
        });
    });
    let (_, memory) = informed.decide();
    assert_eq!(
        rule(&silent.with(|scene| scene.m = memory)),
        "race-not-allowed"
    );
}

#[test]
fn while_a_listed_member_is_absent_the_record_is_still_rewritten_and_the_lease_is_longer() {
    let terms = |listed: &[&str]| {
        let visible = record(json!({"challenge_ms": null, "challenger": null}));
        let scene = abandoned(json!({}), listed)
            .key("record", Some(&visible))
            .key("members/node1", Some(&agent("node1", "node1")));
        let leader = scene.with(|scene| {
            scene.s = settings("node1", json!({}), json!({}));
            scene.o.dcs.held = Some(HeldRecord {
                epoch: Epoch(4),
                sent_at: NOW,
                length: Duration::from_secs(5),
                modified: Revision(5),
                seq: 3,
                unvouched: false,
            });
        });
        match leader.decide().0.standing.goal {
            proto::core::decision::LeaseGoal::Record { quiet, length, .. } => {
                (quiet, length.as_secs())
            }
            goal => panic!("{goal:?}"),
        }
    };
    assert_eq!(terms(&["node1", "node2"]), (true, 6));
    assert_eq!(terms(&["node1", "node2", "node3"]), (false, 20));
}

#[test]
fn a_leader_continues_only_after_it_has_announced_that() {
    let leader = scene("node1", json!({"failsafe_mode": true}), json!({}))
        .key("record", Some(&record(json!({}))))
        .key("failsafe", Some(&list(&["node1", "node2"])));
    assert_eq!(failsafe::members_to_ask(&view(&leader), &leader.s), None);
    assert!(!failsafe::announcement(&view(&leader), &leader.s).is_zero());
}

#[test]
fn the_announcement_bars_an_unlisted_member_whatever_the_setting_is_now() {
    for mode in [json!(false), json!(null)] {
        let after = |listed: &[&str], changes: Value| {
            let scene = abandoned(json!({"failsafe_mode": mode}), listed);
            rule(&scene.key("record", Some(&record(changes))))
        };
        assert_eq!(after(&["node1"], json!({})), "race-claim");
        assert_eq!(after(&["node1"], json!({"vouch_ms": 1})), "race-not-best");
        assert_eq!(
            after(&["node1", "node2"], json!({"vouch_ms": 1})),
            "race-claim"
        );
        let released = json!({"vouch_ms": 1, "state": "released"});
        assert_eq!(after(&["node1"], released), "race-claim");
    }
}

/// `etcdutl snapshot restore --bump-revision` hides the restore from the watch.
#[test]
fn a_record_whose_counter_has_fallen_is_waited_out_for_ttl() {
    let rule_after = |seq: u64| {
        let earlier = abandoned(json!({}), &["node1", "node2"]);
        let mut scene = earlier.clone();
        let earlier = earlier.key("record", Some(&record(json!({ "seq": seq }))));
        scene.m.etcd = earlier.decide().1.etcd;
        scene.job().0
    };
    assert_eq!(rule_after(3), "race-claim");
    assert_eq!(rule_after(4), "race-not-allowed");
}

/// A late write of the old leader may change the quorum, and the new leader takes its names from its copy of the key.
#[test]
fn a_claim_in_quorum_mode_fails_if_the_sync_key_has_changed() {
    let sync = r#"{"leader": "node1", "sync_standby": "node2", "quorum": 0}"#;
    let scene = abandoned(json!({"synchronous_mode": "quorum"}), &["node1", "node2"]);
    let actions = scene.key("sync", Some(sync)).decide().0.actions;
    let claim = actions.iter().find_map(|action| match action {
        Action::Write { task, txn } if *task == Task::Lock => Some(txn),
        _ => None,
    });
    let unchanged = Compare::Unchanged(Key::Sync, Revision(5));
    assert!(claim.expect("a claim").when.contains(&unchanged));
}

/// The leader may be continuing on the grants of node3, which cannot reach etcd either.
#[test]
fn deleting_the_record_does_not_free_an_unlisted_member() {
    let is_barred = |dynamic: Value, listed: &[&str]| {
        let scene = abandoned(dynamic, listed).key("record", None);
        let (view, config, me) = (view(&scene), &scene.s.cluster, &scene.s.me);
        assert!(!failsafe::bars(&view, config, me), "its WAL still counts");
        let barred = scene.job().0 == "race-not-best";
        assert_eq!(
            failsafe::second_primary(&view, config, me).is_some(),
            barred
        );
        barred
    };
    assert!(is_barred(json!({}), &["node1", "node3"]));
    assert!(!is_barred(json!({}), &["node1", "node2"]));
    assert!(!is_barred(json!({}), &["node1"]), "it stops without etcd");
    let off = json!({"failsafe_mode": false});
    assert!(!is_barred(off, &["node1", "node3"]));
}

#[test]
fn a_renamed_leader_is_recognized_by_its_address_and_its_wal() {
    for (state, address, timeline, position, barred) in [
        ("released", "node1", 2, 100, false),
        ("released", "node1", 2, 99, true),
        ("released", "node1", 1, 100, true),
        ("released", "node2", 2, 100, true),
        ("held", "node1", 2, 100, true),
    ] {
        let last = record(json!({"state": state, "final": [2, 100]}));
        let member =
            json!({"api_url": url(address), "timeline": timeline, "xlog_location": position});
        let scene = abandoned(json!({"failsafe_mode": true}), &["node1"])
            .key("record", Some(&last))
            .key("members/node2", Some(&member.to_string()));
        let found = failsafe::bars(&view(&scene), &scene.s.cluster, &scene.s.me);
        assert_eq!(found, barred, "{state} {member}");
    }
}

/// `vouch_ms` bars unlisted members, so a joining member could not replace a leader that is lost before it lists it.
#[test]
fn a_leader_announces_nothing_until_it_has_listed_a_second_member() {
    let announces = |listed: &[&str]| {
        let scene = scene("node1", json!({}), json!({})).key("failsafe", Some(&list(listed)));
        !proto::core::judge::vouching::vouched_for(&scene.s.cluster, &view(&scene)).is_zero()
    };
    assert!(!announces(&["node1"]));
    assert!(announces(&["node1", "node2"]));
}

#[test]
fn a_member_that_has_just_been_listed_waits_out_the_grants_of_the_others() {
    let unlisted = abandoned(json!({}), &["node1", "node3"]);
    let mut memory = unlisted.decide().1;
    let mut claims_after = |millis| {
        let mut listed = abandoned(json!({}), &["node1", "node2", "node3"]);
        let now = NOW + Duration::from_millis(millis);
        (listed.o.now, listed.o.postgres.sql_at) = (now, now);
        (listed.o.peers.values_mut()).for_each(|answer| answer.asked_at = now);
        listed.m = memory.clone();
        memory = listed.decide().1;
        rule(&listed) == "race-claim"
    };
    assert_eq!(
        [1_000, 6_599, 6_600].map(&mut claims_after),
        [false, false, true]
    );
}

/// Otherwise a restarted agent would wait only for the lease in the backup.
#[test]
fn a_backup_does_not_replace_the_longer_lease_on_the_disk() {
    let stored = |lease: u64, seq: u64, known: Option<Remembered>, memory: Memory| {
        let changes = json!({"l_ms": lease, "seq": seq, "challenger": null});
        let mut scene =
            abandoned(json!({}), &["node1", "node2"]).key("record", Some(&record(changes)));
        (scene.o.remembered, scene.m) = (known.clone().map(Into::into), memory);
        scene.m.etcd.disk_differs();
        let (decision, memory) = scene.decide();
        (decision.standing.remember.map(|new| *new).or(known), memory)
    };
    let lease = |known: &Option<Remembered>| Some(known.as_ref()?.record.as_ref()?.l_ms);
    let (grown, memory) = stored(20_000, 9, None, Memory::default());
    let (restored, memory) = stored(5_000, 3, grown, memory);
    assert_eq!(lease(&restored), Some(20_000));
    let (renewed, _) = stored(5_000, 4, restored, memory);
    assert_eq!(lease(&renewed), Some(5_000));
}

#[test]
fn a_recovering_leader_that_reaches_etcd_is_awaited_before_its_key_arrives() {
    let rule_if = |reaches_etcd| {
        let mut scene = abandoned(json!({}), &["node1", "node2"]);
        let answer = scene.o.peers.get_mut(&"node1".into()).expect("asked");
        answer.status = Some(PeerStatus {
            agent_only: true,
            starting: true,
            reaches_etcd,
            ..PeerStatus::default()
        });
        rule(&scene)
    };
    assert_eq!([true, false].map(rule_if), ["race-not-best", "race-claim"]);
}

#[test]
fn a_silent_leader_with_asynchronous_commits_gets_as_long_as_with_patroni() {
    let waits = |seconds, change: fn(&mut PeerAnswer)| {
        let mut scene = abandoned(json!({}), &["node1", "node2"]);
        scene.s.cluster.native.patience.0 = 4_000;
        change(scene.o.peers.get_mut(&"node1".into()).expect("asked"));
        scene.m = scene.decide().1;
        scene.o.now = NOW + Duration::from_secs(seconds);
        (scene.o.dcs.confirmed_at, scene.o.postgres.sql_at) = (scene.o.now, scene.o.now);
        scene.o.dcs.session.as_mut().expect("a session").sent_at = scene.o.now;
        scene
            .o
            .peers
            .values_mut()
            .for_each(|answer| answer.asked_at = scene.o.now);
        rule(&scene) != "race-claim"
    };
    // The takeover wait of 5.6 s has passed before.
    assert_eq!(
        [14, 15].map(|seconds| waits(seconds, |_| {})),
        [true, false]
    );
    assert!(waits(1, |answer| answer.host = Host::Accepts));
    assert!(!waits(1, |answer| answer.host = Host::Refuses));
}
