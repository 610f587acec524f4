//! The conditions of `garden.auto_reinit`.

use crate::fixture::*;
use proto::config::Choice;
use proto::core::judge::remedy::auto_reinit;

const WAIT: u64 = 600;

fn peer(name: &str, change: Value) -> String {
    let mut record = object(serde_json::from_str(&member(name, "replica").1).expect("JSON"));
    record.insert("replication_state".into(), "streaming".into());
    record.extend(object(change));
    Value::Object(record).to_string()
}

/// node2 of three members; node3 streams.
fn standby() -> Fixture {
    scene("node2", json!({"garden": {"auto_reinit": true}}), json!({}))
        .key("members/node3", Some(&peer("node3", json!({}))))
        .with(|scene| scene.o.postgres.last_reinit = LastReinit::Never)
}

fn without_wal() -> Fixture {
    standby().with(|scene| {
        scene.o.wal_removed = Some(true);
        sample(scene).receiver = None;
    })
}

fn unfinished(what: &str) -> Fixture {
    let dir = DataDir::Unfinished(what.into());
    standby().down().with(|s| s.o.postgres.data_dir = dir)
}

fn sample(scene: &mut Fixture) -> &mut SqlSample {
    match &mut scene.o.postgres.sql {
        Sql::Sample(sample) => sample,
        other => panic!("{other:?}"),
    }
}

/// Decides now, and lets this many seconds pass.
fn after(mut scene: Fixture, seconds: u64) -> Fixture {
    scene.m = scene.decide().1;
    scene.o.now = scene.o.now + Duration::from_secs(seconds);
    scene.o.dcs.confirmed_at = scene.o.now;
    scene.o.postgres.sql_at = scene.o.now;
    scene
}

fn clones(scene: &Fixture) -> bool {
    matches!(scene.job().1, Some(Job::Reinitialize { .. }))
}

fn outlook(scene: &Fixture) -> Result<String, String> {
    auto_reinit::outlook(&scene.seen(), &scene.decide().1.rejoin).expect("it needs a clone")
}

#[test]
fn each_cause_leads_to_a_clone_after_the_wait() {
    let diverged = standby().down().doubts().diverged_from("node1");
    let failed = |times: u32| {
        standby().down().with(|scene| {
            scene.remember("rewind", RewindState::Failed);
            scene.remember("failed_rewinds", times);
        })
    };
    let impossible = diverged.with(|scene| scene.s.use_pg_rewind = false);
    for scene in [without_wal(), unfinished("rewind"), failed(3), impossible] {
        assert_eq!(outlook(&scene), Ok("10 min".into()));
        assert!(!clones(&after(scene.clone(), WAIT - 1)));
        let (rule, job) = after(scene.clone(), WAIT).job();
        let Some(Job::Reinitialize { second_copies, .. }) = job else {
            panic!("{rule}");
        };
        assert_eq!(
            (rule.as_str(), second_copies),
            ("auto-reinit", vec![follows("node3")])
        );
        let off = scene.with(|scene| scene.s.cluster.native.auto_reinit = false);
        assert!(!clones(&after(off, WAIT)));
    }
    let kept = [
        "no global/pg_control",
        "changed after an interrupted use",
        "a recovery to a target",
    ];
    for scene in kept
        .map(unfinished)
        .into_iter()
        .chain([failed(2), standby()])
    {
        assert!(!clones(&after(scene, 10 * WAIT)));
    }
}

#[test]
fn a_missing_or_unknown_condition_is_named_and_starts_the_wait_again() {
    fn node3(scene: Fixture, change: Value) -> Fixture {
        scene.key("members/node3", Some(&peer("node3", change)))
    }
    type Change = fn(Fixture) -> Fixture;
    let cases: [(&str, Change); 12] = [
        ("two other copies", |s| s.key("members/node3", None)),
        ("two other copies", |s| {
            node3(s, json!({"replication_state": null}))
        }),
        ("two other copies", |s| node3(s, json!({"timeline": 2}))),
        ("two other copies", |s| node3(s, json!({"timeline": null}))),
        ("as the primary", |s| s.key("members/node1", None)),
        ("node4 is being cloned", |s| {
            s.key("members/node4", Some(r#"{"state": "creating replica"}"#))
        }),
        ("upgrade or a restore", |s| s.key("procedure", Some("{}"))),
        ("paused", |s| s.with(|s| s.s.cluster.pause = true)),
        ("etcd", |s| s.with(|s| s.o.dcs.confirmed = false)),
        ("delayed", |s| {
            s.with(|s| s.s.own.commits = [Choice::Delayed].into())
        }),
        ("cannot be read", |s| {
            s.with(|s| s.o.postgres.last_reinit = LastReinit::Unknown)
        }),
        ("standby cluster", |s| {
            let remote = ClusterConfig::parse(&object(far())).standby_cluster;
            s.with(|s| s.s.cluster.standby_cluster = remote)
        }),
    ];
    for (missing, change) in cases {
        for stuck in [without_wal(), unfinished("rewind")] {
            let due = after(stuck, WAIT);
            let blocked = change(due.clone());
            let said = outlook(&blocked).expect_err(missing);
            assert!(said.contains(missing), "{missing}: {said:?}");
            assert!(!clones(&blocked), "{missing}");
            let again = due.with(|scene| scene.m = blocked.decide().1);
            assert!(!clones(&after(again, WAIT - 1)), "{missing}");
        }
    }
}

#[test]
fn replay_another_leadership_and_an_unknown_cause_prevent_the_clone() {
    let due = after(without_wal(), WAIT);
    assert!(!clones(
        &due.clone().with(|s| sample(s).replay_lsn = Lsn(101))
    ));
    let promoted = peer("node1", json!({"role": "primary", "timeline": 2}));
    let follower = peer("node3", json!({"timeline": 2}));
    let later = due.clone().key("members/node1", Some(&promoted));
    assert!(!clones(&later.key("members/node3", Some(&follower))));
    let unknown = due.with(|scene| scene.o.wal_removed = None);
    assert!(!clones(&unknown));
    let known = after(unknown, 1).with(|s| s.o.wal_removed = Some(true));
    assert!(clones(&known));
}

#[test]
fn the_next_automatic_reinit_needs_144_waits() {
    for (minutes, allowed) in [(1_439, false), (1_440, true), (-5, false)] {
        let scene = without_wal().with(|scene| {
            scene.o.postgres.last_reinit =
                LastReinit::At(WallTime(scene.o.wall.0 - minutes * 60_000));
        });
        assert_eq!(clones(&after(scene, WAIT)), allowed, "{minutes}");
    }
}

#[test]
fn members_that_are_stuck_together_take_turns() {
    let stuck = peer("node0", json!({"replication_state": null}));
    let second = without_wal().key("members/node0", Some(&stuck));
    assert!(!clones(&after(second.clone(), WAIT)));
    assert!(clones(&after(second, WAIT + 10)));
}
