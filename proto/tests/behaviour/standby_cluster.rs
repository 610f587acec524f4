//! The beginning of a standby cluster, and its leader.

use crate::fixture::*;

fn sample(scene: &mut Fixture) -> &mut SqlSample {
    match &mut scene.o.postgres.sql {
        Sql::Sample(sample) => sample,
        other => panic!("{other:?}"),
    }
}

/// A restored backup runs as a standby with `bootstrap.dcs.standby_cluster`. etcd has been empty for four seconds.
fn seeded() -> Fixture {
    let mut scene = scene("node2", far(), json!({}));
    scene.keys.clear();
    scene.o.no_stored_config = true;
    scene.o.dcs.watching_since = Some(NOW - Duration::from_secs(4));
    scene.o.postgres.conf.get_or_insert_default().upstream = Upstream::None;
    sample(&mut scene).receiver = None;
    scene
}

#[test]
fn a_standby_cluster_begins_with_an_existing_data_directory() {
    assert_eq!(seeded().job().0, "race-claim");
    let former_primary = seeded().with(|scene| scene.m.leading.was_primary());
    assert_eq!(former_primary.job().0, "race-claim");
}

/// etcd is lost for a cluster that was promoted long ago, and the files still have `standby_cluster`. A standby that led
/// now would write that section to `/config`, and the real primary would be rewound.
#[test]
fn a_standby_cluster_section_from_the_past_does_not_let_a_standby_lead() {
    let (key, primary) = member("node1", "primary");
    let traces = [
        seeded().with(|scene| scene.o.no_stored_config = false),
        seeded().with(|scene| scene.s = settings("node2", json!({}), json!({}))),
        seeded().with(|scene| scene.m.last_locked = Some(LastLocked::default().into())),
        seeded().key(&key, Some(&primary)),
        seeded().with(|scene| scene.o.dcs.watching_since = Some(NOW)),
    ];
    for (index, scene) in traces.iter().enumerate() {
        assert_eq!(scene.job().0, "race-not-allowed", "{index}");
    }
}

#[test]
fn no_slot_is_dropped_in_pause_or_before_the_cluster_is_known() {
    let drops = |scene: Fixture| {
        let mut scene = scene;
        sample(&mut scene).slots = vec![SlotRow {
            name: "old".into(),
            ..SlotRow::default()
        }];
        [0, 60, 3600].into_iter().any(|second| {
            let now = NOW + Duration::from_secs(second);
            (
                scene.o.now,
                scene.o.dcs.confirmed_at,
                scene.o.postgres.sql_at,
            ) = (now, now, now);
            let (decision, memory) = scene.decide();
            scene.m = memory;
            let drops = |a: &Action| matches!(a, Action::Slots(plan) if !plan.drop.is_empty());
            decision.actions.iter().any(drops)
        })
    };
    assert!(drops(scene("node2", far(), json!({}))));
    assert!(!drops(scene("node2", paused(), json!({}))));
    assert!(!drops(seeded()));
}

#[test]
fn a_standby_leader_resumes_a_paused_replay() {
    let mut leader = scene("node1", far(), json!({}));
    let resumes = |scene: &Fixture| scene.decide().0.actions.contains(&Action::ResumeReplay);
    assert!(!resumes(&leader));
    sample(&mut leader).replay_paused = true;
    assert!(resumes(&leader));
    leader.s.cluster.pause = true;
    assert!(!resumes(&leader));
}

#[test]
fn a_standby_leader_whose_rewind_failed_keeps_its_data() {
    let leader = scene("node1", far(), json!({})).doubts();
    let leader = leader.diverged_from("remote member").with(|scene| {
        scene.s.wipe_on_rewind_failure = true;
        scene.remember("rewind", RewindState::Failed);
    });
    assert_eq!(leader.job(), ("diverged".into(), None));
}

/// The lock of a paused standby cluster has expired.
fn paused_without_leader(me: &str, tags: Value) -> Fixture {
    let mut dynamic = far();
    dynamic["pause"] = true.into();
    scene(me, dynamic, tags).key("leader", None)
}

#[test]
fn in_pause_only_the_member_that_follows_the_source_takes_the_lock_again() {
    let leader = || paused_without_leader("node1", json!({}));
    let restarted = |host: &str| {
        leader().with(|scene| {
            scene.o.postgres.conf = None;
            sample(scene).receiver.get_or_insert_default().sender = Some((host.into(), 5432));
        })
    };
    assert_eq!(leader().job().0, "race-claim");
    assert_eq!(restarted("far").job().0, "race-claim");
    let others = [
        restarted("node2"),
        paused_without_leader("node2", json!({})),
        paused_without_leader("node1", json!({"nostream": true})),
        leader().key("initialize", Some("7")),
        leader().key(
            "failover",
            Some(r#"{"leader": "node1", "member": "node2"}"#),
        ),
    ];
    for (index, scene) in others.iter().enumerate() {
        assert_ne!(scene.job().0, "race-claim", "{index}");
    }
}

/// A scheduled switchover is never carried out in pause, so waiting for it would leave the cluster without a leader.
#[test]
fn in_pause_a_scheduled_switchover_does_not_keep_the_standby_leader_from_the_lock() {
    for (scheduled_at, claims) in [
        (Some("2099-01-01T00:00:00+00:00"), true),
        (Some("2001-01-01T00:00:00+00:00"), true),
        (None, false),
    ] {
        let request = json!({"leader": "node1", "member": "node2", "scheduled_at": scheduled_at});
        let scene = paused_without_leader("node1", json!({}));
        let rule = scene.key("failover", Some(&request.to_string())).job().0;
        assert_eq!(rule == "race-claim", claims, "{scheduled_at:?}: {rule}");
    }
}
