//! When a standby leaves the reads, and when a former primary gets its archive.

use super::fixture::*;

fn sample(scene: &mut Fixture) -> &mut SqlSample {
    match &mut scene.o.postgres.sql {
        Sql::Sample(sample) => sample,
        other => panic!("no sample: {other:?}"),
    }
}

/// A standby at position 100 whose leader has published `optime`.
fn standby(dynamic: Value, tags: Value, optime: u64) -> Fixture {
    let status = json!({ "optime": optime }).to_string();
    scene("node2", dynamic, tags).key("status", Some(&status))
}

fn behind() -> Fixture {
    standby(json!({}), json!({}), 900)
}

fn after(seconds: u64, scene: Fixture) -> Fixture {
    (0..seconds).fold(scene, |scene, _| scene.after_tasks())
}

fn is_unfit(scene: &Fixture) -> bool {
    scene.decide().0.standing.unfit_for_reads
}

#[test]
fn a_standby_leaves_the_reads_after_ttl_without_wal_and_returns_with_the_first() {
    for dynamic in [json!({}), paused(), far()] {
        let almost = after(29, standby(dynamic.clone(), json!({}), 900));
        assert!(!is_unfit(&almost), "{dynamic}");
        let starved = after(1, almost);
        assert!(is_unfit(&starved), "{dynamic}");
        let fed = starved.with(|scene| sample(scene).receive_lsn = Lsn(108));
        assert!(!is_unfit(&fed), "{dynamic}");
    }
}

#[test]
fn a_standby_that_lacks_nothing_or_is_not_meant_to_stream_keeps_its_readers() {
    let delayed = behind().with(|scene| sample(scene).receive_lsn = Lsn(900));
    let replays_own_wal = behind().with(|scene| sample(scene).lower_bound = true);
    for (name, scene) in [
        ("idle leader", standby(json!({}), json!({}), 100)),
        (
            "nostream",
            standby(json!({}), json!({"nostream": true}), 900),
        ),
        ("delayed", delayed),
        ("restarted and delayed", replays_own_wal),
    ] {
        assert!(!is_unfit(&after(60, scene)), "{name}");
    }
}

#[test]
fn the_loss_of_the_leader_neither_removes_a_standby_nor_brings_one_back() {
    for (waited, unfit) in [(20, false), (31, true)] {
        let alone = after(waited, behind()).key("leader", None);
        assert_eq!(is_unfit(&after(60, alone)), unfit, "after {waited} s");
    }
}

#[test]
fn without_etcd_only_a_running_primary_shows_that_wal_is_missing() {
    for is_primary in [true, false] {
        let mut blind = after(1, standby(json!({}), json!({}), 100));
        blind.o.dcs.confirmed = false;
        sample(&mut blind).receiver = None;
        blind.o.now = blind.o.now + Duration::from_secs(60);
        let asks = |action: &Action| matches!(action, Action::AskPeers { .. });
        assert!(blind.decide().0.actions.iter().any(asks));
        let status = PeerStatus {
            is_primary,
            position: Lsn(900),
            ..PeerStatus::default()
        };
        let answer = PeerAnswer {
            asked_at: blind.o.now,
            status: Some(status),
            ..PeerAnswer::default()
        };
        blind.o.peers.insert("node1".into(), answer);
        assert_eq!(is_unfit(&after(31, blind)), is_primary);
    }
}

#[test]
fn a_diverged_standby_leaves_the_reads_at_once_and_stays_out_during_a_retry() {
    for (dynamic, source) in [(json!({}), "node1"), (far(), "remote member")] {
        let doubting = standby(dynamic, json!({}), 100).doubts();
        let doubting = doubting.with(|scene| scene.s.use_pg_rewind = false);
        assert!(!is_unfit(&doubting), "{source}");
        let diverged = doubting.diverged_from(source);
        assert!(is_unfit(&diverged), "{source}");
        let retried = after(5, diverged).doubts();
        assert!(is_unfit(&retried), "{source}");
    }
}

const SECOND_TIMELINE: &str = r#"[[1,80,"no recovery target specified"]]"#;

/// node2 has crashed as the primary of timeline 1.
fn crashed(dynamic: Value) -> Fixture {
    scene("node2", dynamic, json!({})).down().with(|scene| {
        scene.m = Memory::default();
        (scene.o.postgres.conf, scene.o.postgres.signal_file) = (None, false);
        let control = scene.o.postgres.control.as_mut().expect("given");
        control.state = ControlState::InProduction;
        (control.min_recovery_end, control.min_recovery_timeline) = (Lsn::NONE, Timeline(0));
    })
}

fn archive_is_off(scene: &Fixture) -> bool {
    scene.decide().0.standing.archive_off
}

#[test]
fn a_crashed_primary_starts_without_the_archive_if_there_may_be_a_later_timeline() {
    let alone = crashed(json!({})).key("leader", None);
    let backup = crashed(json!({})).with(|scene| {
        scene.o.postgres.control.as_mut().expect("given").is_backup = true;
    });
    let blind = crashed(json!({})).with(|scene| scene.o.dcs.confirmed = false);
    for (name, scene, off) in [
        ("another leader", crashed(json!({})), true),
        ("a remote primary", crashed(far()), true),
        ("no etcd", blind, true),
        (
            "a lost successor",
            alone.clone().key("history", Some(SECOND_TIMELINE)),
            true,
        ),
        ("no successor", alone, false),
        ("a base backup", backup, false),
    ] {
        assert_eq!(archive_is_off(&scene), off, "{name}");
    }
}

#[test]
fn a_former_primary_gets_neither_archive_nor_readers_before_the_comparison() {
    let recovered = scene("node2", json!({}), json!({})).doubts().with(|scene| {
        let conf = scene.o.postgres.conf.get_or_insert_default();
        (conf.upstream, conf.archive_off) = (Upstream::None, true);
        let (epoch, native) = (Epoch(1), true);
        scene.o.postgres.led = Some(Led { epoch, native });
    });
    let successor = json!({"conn_url": conn_url("node1"), "state": "running", "role": "primary", "timeline": 2});
    let recovered = recovered.key("members/node1", Some(&successor.to_string()));
    assert!(archive_is_off(&recovered) && is_unfit(&recovered));
    let compared = recovered.clone().diverged_from("node1").with(|scene| {
        (sample(scene).receive_lsn, sample(scene).replay_lsn) = (Lsn::NONE, Lsn(80));
    });
    let follow = follows("node1");
    assert_eq!(compared.job().1, Some(Job::Follow { follow }));
    let connected = compared.with(|scene| {
        scene.o.postgres.conf.get_or_insert_default().upstream = follows("node1");
    });
    assert!(!is_unfit(&connected));
    let alone = recovered.key("leader", None);
    assert!(!archive_is_off(&alone) && !is_unfit(&alone));
    let diverged = alone.key("history", Some(SECOND_TIMELINE));
    assert!(archive_is_off(&diverged) && is_unfit(&diverged));
}
