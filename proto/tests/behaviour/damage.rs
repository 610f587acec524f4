//! Members with damaged pages are avoided where that costs nothing, and a damaged standby is rebuilt.

use crate::fixture::*;
use crate::requests::{FAILOVER, SWITCHOVER, asked};
use proto::core::judge::election::{self, Race, Verdict};
use proto::core::judge::remedy::auto_reinit;
use proto::core::judge::{cut_offs, damage, protocol};

const QUORUM: &str = r#"{"leader": "node1", "sync_standby": "node2,node3", "quorum": 1}"#;
const ONLY_NODE3: &str = r#"{"leader": "node1", "sync_standby": "node3"}"#;

/// Merges fields into the key of a member.
fn says(scene: Fixture, name: &str, fields: Value) -> Fixture {
    let key = format!("members/{name}");
    let (_, record) = scene.keys.iter().find(|(it, _)| *it == key).expect("a key");
    let mut record = object(serde_json::from_str(record).expect("JSON"));
    record.extend(object(fields));
    scene.key(&key, Some(&json!(record).to_string()))
}

/// All members run this version, the standbys stream, and these members are damaged.
fn damaged(mut scene: Fixture, names: &[&str]) -> Fixture {
    for name in ["node1", "node2", "node3"] {
        let streams = (name != "node1").then_some("streaming");
        let fields = json!({"garden": protocol::capabilities(), "replication_state": streams, "garden_damaged": names.contains(&name)});
        scene = says(scene, name, fields);
    }
    scene.o.postgres.damaged = names.contains(&scene.s.me.as_str());
    scene
}

/// The leader's lock is `/leader`, because one member runs Patroni.
fn leading(request: &str, names: &[&str]) -> Fixture {
    says(
        damaged(asked(request, json!({})), names),
        "node3",
        json!({"garden": null}),
    )
}

fn written(scene: &Fixture, wanted: Task) -> Value {
    let value = |action: Action| match action {
        Action::Write { task, txn } if task == wanted => match txn.then.first()? {
            Op::Put { value, .. } => serde_json::from_str(value).ok(),
            _ => None,
        },
        _ => None,
    };
    let actions = scene.decide().0.actions;
    actions.into_iter().find_map(value).unwrap_or_default()
}

#[test]
fn a_switchover_to_a_damaged_member_is_refused_unless_it_accepts_that() {
    let scheduled =
        r#"{"leader":"node1","member":"node2","scheduled_at":"2026-07-24T10:12:12+00:00"}"#;
    for request in [SWITCHOVER, scheduled, r#"{"leader":"node1"}"#] {
        let why = leading(request, &["node2", "node3"])
            .decide()
            .0
            .reason
            .to_string();
        assert!(why.contains("--accept-damage"), "{request}: {why}");
    }
    for request in [
        FAILOVER,
        r#"{"leader":"node1","member":"node2","accept_damage":true}"#,
    ] {
        let rule = leading(request, &["node2"]).job().0;
        assert!(
            ["handover-prepare", "handover-stop"].contains(&rule.as_str()),
            "{request}: {rule}"
        );
    }
}

#[test]
fn the_leader_chooses_the_sound_standby_and_keeps_the_permission() {
    let chosen = |request, names| written(&leading(request, names), Task::Failover);
    let (plain, accepting) = (
        r#"{"leader":"node1"}"#,
        r#"{"leader":"node1","accept_damage":true}"#,
    );
    for request in [plain, accepting] {
        assert_eq!(chosen(request, &["node2"])["member"], "node3");
        assert_eq!(chosen(request, &["node3"])["member"], "node2");
    }
    assert_eq!(
        chosen(accepting, &["node2", "node3"])["accept_damage"],
        true
    );
}

#[test]
fn a_leader_that_knows_no_damage_needs_a_named_candidate() {
    let refusal = |scene: &Fixture, candidate: Option<&str>| {
        let view = scene.seen().dcs.view.expect("a view");
        damage::refusal_of_request(&view, candidate.map(Into::into).as_ref()).is_some()
    };
    let ours = damaged(scene("node1", json!({}), json!({})), &["node2"]);
    let patroni = says(ours.clone(), "node1", json!({"garden": null}));
    let candidates = [None, Some("node2"), Some("node3")];
    assert_eq!(
        candidates.map(|name| refusal(&ours, name)),
        [false, true, false]
    );
    assert_eq!(
        candidates.map(|name| refusal(&patroni, name)),
        [true, true, false]
    );
}

fn electing(names: &[&str]) -> Fixture {
    damaged(
        scene("node2", json!({"synchronous_mode": "quorum"}), json!({})),
        names,
    )
    .key("sync", Some(QUORUM))
}

fn released() -> Value {
    json!({"garden": {"protocol": 1, "record": true, "fence": true, "defaults": true}})
}

/// The winner of a quorum failover, if node2 and node3 have disconnected with these positions and backlogs.
fn winner(scene: Fixture, ends: [(u64, u64); 2]) -> String {
    let mut view = scene.seen().dcs.view.expect("a view");
    for (name, (lsn, backlog)) in ["node2", "node3"].into_iter().zip(ends) {
        let cut_off = json!({"v": 1, "epoch": 1, "wal_epoch": 1, "timeline": 1, "lsn": lsn, "backlog": backlog});
        let entry = proto::dcs::FenceEntry {
            cut_off: serde_json::from_value(cut_off).expect("a cut-off"),
            modified: Revision(9),
        };
        view.fences.insert(name.into(), entry);
    }
    let set = cut_offs::takeover_set(&view, &scene.s.cluster, Epoch(1), 0);
    set.expect("a quorum")[0].to_string()
}

#[test]
fn damage_only_breaks_a_tie_and_only_if_all_members_know_of_it() {
    let (sick, tie) = (|| electing(&["node2"]), [(100, 0); 2]);
    assert_eq!(winner(electing(&[]), tie), "node2");
    assert_eq!(winner(sick(), tie), "node3");
    let preferred = says(sick(), "node2", json!({"tags": {"failover_priority": 9}}));
    assert_eq!(winner(preferred, tie), "node3");
    for (why, scene, ends) in [
        ("more WAL", sick(), [(101, 0), (100, 0)]),
        ("a replay would delay", sick(), [(100, 0), (100, 8 << 20)]),
        ("both are damaged", electing(&["node2", "node3"]), tie),
        (
            "node3 would wait for node2",
            says(sick(), "node3", released()),
            tie,
        ),
        (
            "node3 must not lead",
            says(sick(), "node3", json!({"tags": {"nofailover": true}})),
            tie,
        ),
    ] {
        assert_eq!(winner(scene, ends), "node2", "{why}");
    }
}

#[test]
fn a_free_lock_is_left_only_to_a_sound_member_that_can_take_it_at_once() {
    let verdict = |scene: Fixture, change: fn(&mut PeerStatus)| {
        let mut status = PeerStatus {
            position: Lsn(100),
            timeline: Some(Timeline(1)),
            reaches_etcd: true,
            ..PeerStatus::default()
        };
        change(&mut status);
        let answer = PeerAnswer {
            status: Some(status),
            ..PeerAnswer::default()
        };
        election::stand(&Race {
            me: &scene.s.me,
            tags: &scene.s.tags,
            position: Lsn(100),
            backlog: 0,
            timeline: Some(Timeline(1)),
            by_hand: false,
            view: &scene.seen().dcs.view.expect("a view"),
            last: &LastLocked::default(),
            answers: &[("node3".into(), answer)].into(),
            config: &scene.s.cluster,
        })
    };
    let sick = || electing(&["node2"]);
    assert_eq!(
        verdict(sick(), |_| {}),
        Verdict::PeerIsSound {
            peer: "node3".into()
        }
    );
    let changes: [fn(&mut PeerStatus); 4] = [
        |peer| peer.reaches_etcd = false,
        |peer| peer.position = Lsn(99),
        |peer| peer.backlog = 8 << 20,
        |peer| peer.watchdog_failed = true,
    ];
    for change in changes {
        assert_eq!(verdict(sick(), change), Verdict::Best);
    }
    for other in [released(), json!({"garden": null})] {
        assert_eq!(verdict(says(sick(), "node3", other), |_| {}), Verdict::Best);
    }
}

#[test]
fn a_clone_prefers_a_sound_source_that_has_our_commits() {
    let scene = |names, node3: Value, sync| says(electing(names), "node3", node3).key("sync", sync);
    let of_reinit = |scene: Fixture| {
        let request = RequestedReinit {
            id: 9,
            from_leader: false,
            skip_source_check: false,
        };
        match scene
            .with(|scene| scene.o.requests.reinitialize = Some(request))
            .job()
            .1
        {
            Some(Job::Reinitialize { source, .. }) => source,
            other => panic!("{other:?}"),
        }
    };
    let of_empty = |scene: Fixture| {
        let empty = scene.down().with(|scene| {
            (scene.o.postgres.data_dir, scene.o.postgres.control) = (DataDir::Empty, None);
        });
        match empty.job().1 {
            Some(Job::Clone {
                source: Some(source),
                ..
            }) => source,
            other => panic!("{other:?}"),
        }
    };
    let (tagged, plain) = (json!({"tags": {"clonefrom": true}}), json!({}));
    let stalled = json!({"replication_state": null});
    for (names, node3, sync, expected) in [
        (&["node3"][..], &tagged, None, ["node1", "node1"]),
        (&["node1", "node3"], &tagged, None, ["node1", "node1"]),
        (&["node1"], &tagged, Some(QUORUM), ["node3", "node3"]),
        (&["node1"], &plain, None, ["node3", "node3"]),
        (&["node1"], &stalled, None, ["node1", "node1"]),
        // node3 may lack commits that we have confirmed, or will confirm before we stop.
        (&["node1"], &plain, Some(QUORUM), ["node1", "node1"]),
        (&["node1"], &plain, Some(ONLY_NODE3), ["node3", "node1"]),
    ] {
        let scene = scene(names, node3.clone(), sync);
        let sources = [of_empty(scene.clone()), of_reinit(scene)];
        assert_eq!(sources, expected.map(follows), "{names:?} {node3} {sync:?}");
    }
}

/// node2, when `garden.auto_reinit_after` has passed.
fn due(names: &[&str]) -> Fixture {
    let mut scene = electing(names);
    scene.s.cluster.native.auto_reinit = true;
    scene.o.postgres.last_reinit = LastReinit::Never;
    scene.m = scene.decide().1;
    scene.o.now = scene.o.now + Duration::from_secs(600);
    (scene.o.dcs.confirmed_at, scene.o.postgres.sql_at) = (scene.o.now, scene.o.now);
    scene
}

#[test]
fn a_damaged_standby_publishes_that_and_is_rebuilt() {
    for names in [&["node2"][..], &["node2", "node3"]] {
        assert_eq!(written(&due(names), Task::Member)["garden_damaged"], true);
        assert_eq!(due(names).job().0, "auto-reinit");
    }
}

#[test]
fn nothing_is_removed_beside_a_damaged_leader_or_without_another_standby() {
    let sick = || due(&["node2"]);
    for (missing, scene) in [
        (
            "the leader has damaged pages",
            says(sick(), "node1", json!({"garden_damaged": true})),
        ),
        (
            "still examining",
            says(sick(), "node1", json!({"garden_scans": true})),
        ),
        ("two other copies", sick().key("members/node3", None)),
        (
            "could confirm the commits",
            says(sick(), "node3", json!({"tags": {"nosync": true}})),
        ),
    ] {
        let scene = scene.key("sync", Some(ONLY_NODE3));
        let outlook = auto_reinit::outlook(&scene.seen(), &scene.decide().1.rejoin);
        let said = outlook.expect("it needs a clone").expect_err(missing);
        assert!(said.contains(missing), "{said}");
        assert_eq!(scene.job().1, None);
    }
}

/// The job that this scene starts is reading its source.
fn checking(mut scene: Fixture) -> Fixture {
    let job = scene.job().1.expect("a job");
    scene.m = scene.decide().1;
    scene.o.job = Some(RunningJob {
        id: JobId(5),
        job,
        started: scene.o.now,
        phase: Phase::CheckingSource,
        cancelled: false,
        ended: None,
    });
    scene
}

#[test]
fn a_repair_is_cancelled_if_its_conditions_end_while_the_source_is_read() {
    let scene = || checking(due(&["node2"]));
    assert_eq!(scene().job().0, "job-running");
    for changed in [
        scene().key("members/node3", None),
        scene().key("procedure", Some("{}")),
        scene().with(|scene| scene.o.postgres.damaged = false),
        says(scene(), "node1", json!({"garden_damaged": true})),
        says(scene(), "node1", json!({"garden_scans": true})),
    ] {
        assert_eq!(changed.job().0, "job-cancel");
    }
}

#[test]
fn damage_of_the_leader_cancels_a_requested_reinit_unless_the_check_is_skipped() {
    for (skip_source_check, rule) in [(false, "job-cancel"), (true, "job-running")] {
        let request = RequestedReinit {
            id: 9,
            from_leader: true,
            skip_source_check,
        };
        let asked = electing(&[]).with(|scene| scene.o.requests.reinitialize = Some(request));
        let scene = says(checking(asked), "node1", json!({"garden_damaged": true}));
        assert_eq!(scene.job().0, rule);
    }
}

#[test]
fn no_setting_removes_data_beside_a_damaged_leader() {
    let standby = |names| {
        damaged(scene("node2", json!({}), json!({})), names)
            .down()
            .with(|scene| {
                (scene.s.use_pg_rewind, scene.s.wipe_on_divergence) = (false, true);
            })
    };
    for (names, removes) in [(&[][..], true), (&["node1"], false)] {
        let half_rewound = standby(names)
            .with(|scene| scene.o.postgres.data_dir = DataDir::Unfinished("rewind".into()));
        for scene in [standby(names).doubts().diverged_from("node1"), half_rewound] {
            let (rule, job) = scene.job();
            assert_eq!(
                matches!(job, Some(Job::Reinitialize { .. })),
                removes,
                "{rule}"
            );
        }
    }
}
