//! A fault that all members share: each leader that gives way without having worked doubles the limits.

use super::requests::{FAILOVER, asked};
use crate::fixture::*;
use proto::dcs::{Key, RecordEntry};

fn record(owner: &str, state: &str) -> Value {
    json!({"v": 1, "owner": owner, "epoch": 3, "state": state, "seq": 3, "session": "life",
        "members": ["node1", "node2", "node3"], "l_ms": 5000, "w_ms": 5600})
}

/// What node1 remembers of a lock that node2 has released. Version 0.5.0 writes no count.
fn after(aborts: Option<u32>) -> Aborts {
    let mut released = record("node2", "released");
    if let Some(aborts) = aborts {
        released["aborts"] = json!(aborts);
    }
    let standby = scene("node3", json!({}), json!({})).key("leader", None);
    let standby = standby.key("record", Some(&released.to_string()));
    standby.decide().1.aborts
}

/// node1 holds `/record`, and both standbys could take over.
fn leader(aborts: Aborts, request: &str, dynamic: Value) -> Fixture {
    let held = record("node1", "held").to_string();
    let leader = asked(request, dynamic).key("record", Some(&held));
    leader.with(|scene| {
        scene.m.aborts = aborts;
        scene.o.dcs.held = Some(HeldRecord {
            epoch: Epoch(3),
            sent_at: NOW,
            length: Duration::from_secs(5),
            modified: Revision(5),
            seq: 3,
            unvouched: false,
        });
        scene.o.guardian.armed = Some(Armed {
            epoch: Epoch(3),
            deadline: NOW + Duration::from_secs(5),
        });
    })
}

fn ago(seconds: u64) -> MonoTime {
    NOW - Duration::from_secs(seconds)
}

fn promotes(scene: &mut Fixture, seconds: u64) {
    if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
        sample.in_recovery = true;
    }
    scene.m.promotion = Some(Promotion::new(ago(seconds), Lsn(100)));
}

fn stalls(scene: &mut Fixture, seconds: u64) {
    scene.o.health.cannot_write_since = Some(ago(seconds));
}

fn starts(scene: &mut Fixture, seconds: u64) {
    scene.o.postgres.sql = Sql::Rejecting;
    scene.remember("starting_since", ago(seconds));
}

fn cannot_read(scene: &mut Fixture, seconds: u64) {
    scene.o.postgres.data_dir = DataDir::Unreadable("permission denied".into());
    scene.remember("unreadable_since", ago(seconds));
}

#[test]
fn each_abort_doubles_the_limit_of_every_cause() {
    type Fault = fn(&mut Fixture, u64);
    let causes: [(Fault, &str, [u64; 3]); 4] = [
        (promotes, "promotion-stuck", [30, 60, 120]),
        (stalls, "step-aside", [30, 60, 120]),
        (starts, "start-too-slow", [100, 200, 400]),
        (cannot_read, "release-no-data", [2, 8, 16]),
    ];
    for (fault, rule, limits) in causes {
        for (aborts, limit) in [None, Some(1), Some(2)].into_iter().zip(limits) {
            let gives_way = |seconds| {
                let leader = leader(after(aborts), "{}", json!({"primary_start_timeout": 100}));
                leader.with(|scene| fault(scene, seconds)).job().0 == rule
            };
            let found = [limit - 1, limit].map(gives_way);
            assert_eq!(found, [false, true], "{rule} after {aborts:?} aborts");
        }
    }
}

#[test]
fn after_an_abort_a_crashed_leader_recovers_in_place() {
    let hands_over = |aborts| {
        let leader = leader(after(aborts), "{}", json!({"primary_start_timeout": 0}));
        leader.down().job().0 == "crash-failover"
    };
    assert_eq!([None, Some(1)].map(hands_over), [true, false]);
}

#[test]
fn a_leader_that_cannot_log_in_to_prepare_its_promotion_gives_way_at_once() {
    let gives_way = |locked_out| {
        let sync = r#"{"leader": "node1", "sync_standby": "node2"}"#;
        let leader = leader(Aborts::default(), "{}", json!({"synchronous_mode": true}));
        let leader = leader.key("sync", Some(sync)).with(|scene| {
            promotes(scene, 1);
            if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                sample.locked_out = locked_out;
            }
        });
        leader.job().0 == "promotion-stuck"
    };
    assert_eq!([false, true].map(gives_way), [false, true]);
}

#[test]
fn an_operators_failover_does_not_wait_for_a_doubled_limit() {
    let leader = leader(after(Some(5)), FAILOVER, json!({}));
    let (decision, memory) = leader.with(|scene| promotes(scene, 3)).decide();
    assert_eq!(decision.reason.rule(), "promotion-stuck");
    assert_eq!(memory.aborts.total(), 5);
}

#[test]
fn the_release_counts_an_abort_unless_the_primary_has_worked() {
    let released_with = |worked: u64| {
        let mut aborts = after(Some(2));
        aborts.watch(Some(&"node1".into()), ago(worked));
        let leader = leader(aborts, "{}", json!({}));
        let stuck = leader.clone().with(|scene| promotes(scene, 120));
        let stopped = leader.down().with(|scene| scene.m = stuck.decide().1);
        let writes = stopped.decide().0.actions.into_iter();
        let mut changes = writes.flat_map(|action| match action {
            Action::Write { txn, .. } => txn.then,
            _ => Vec::new(),
        });
        changes.find_map(|change| match change {
            Op::Put {
                key: Key::Record,
                value,
                ..
            } => Some(RecordEntry::parse(&value, Revision(6)).ok()?.record.aborts),
            _ => None,
        })
    };
    assert_eq!([7, 8].map(released_with), [Some(3), Some(0)]);
}

#[test]
fn a_standby_leader_that_runs_ends_a_series_of_aborts() {
    let mut standby = scene("node3", far(), json!({}));
    standby.m.aborts = after(Some(2));
    let counts = [0, 8].map(|seconds| {
        standby.o.now = NOW + Duration::from_secs(seconds);
        standby.m = standby.decide().1;
        standby.m.aborts.total()
    });
    assert_eq!(counts, [2, 0]);
}

#[test]
fn a_crashed_leader_recovers_in_place_if_its_successor_could_not_commit_without_it() {
    let hands_over = |(setting, site_of_node3)| {
        let dynamic = json!({"synchronous_mode": "quorum", "synchronous_mode_strict": true,
            "synchronous_cross_site": setting});
        let sync = r#"{"leader":"node1","sync_standby":"node2,node3","quorum":1}"#;
        let mut leader = leader(Aborts::default(), "{}", dynamic).key("sync", Some(sync));
        for (name, role, site) in [
            ("node1", "primary", "west"),
            ("node2", "replica", "east"),
            ("node3", "replica", site_of_node3),
        ] {
            let (key, record) = member(name, role);
            let mut record: Value = serde_json::from_str(&record).expect("JSON");
            record["site"] = json!(site);
            leader = leader.key(&key, Some(&record.to_string()));
        }
        leader.down().job().0 == "crash-failover"
    };
    let layouts = [
        ("remote_only", "east"),
        ("remote_only", "north"),
        ("prefer_remote", "east"),
    ];
    assert_eq!(layouts.map(hands_over), [false, true, true]);
}

/// node1's lease has run out in a pause, whose end it saw this many seconds ago.
fn resumed(seconds: u64) -> Fixture {
    leader(Aborts::default(), "{}", json!({})).with(|scene| {
        scene.o.guardian.armed = None;
        scene.o.dcs.held.as_mut().expect("a lease").sent_at = ago(40);
        scene.m.paused_at = Some(ago(seconds));
    })
}

#[test]
fn a_primary_without_a_rival_takes_the_lock_again_when_a_pause_ends() {
    let (decision, _) = resumed(0).decide();
    let written = |key: Key| {
        let mut writes = decision.actions.iter().filter_map(|action| match action {
            Action::Write { txn, .. } => Some(txn),
            _ => None,
        });
        let txn = writes.find(|txn| txn.then.iter().any(|op| *op.key() == key));
        format!("{:?}", txn.expect("a write"))
    };
    assert!(written(Key::Record).contains("Unchanged(Record"));
    // Otherwise a standby could win the race for the lock while our primary has no deadline.
    assert!(written(Key::Member("node1".into())).contains(r#"\"pause\":true"#));

    let is_stopped = |scene: Fixture| matches!(scene.job().1, Some(Job::Stop { .. }));
    assert_eq!([3, 4].map(resumed).map(is_stopped), [false, true]);
    assert!(!is_stopped(
        resumed(0).with(|scene| scene.o.dcs.confirmed = false)
    ));
    let rival = record("node2", "held").to_string();
    assert!(is_stopped(resumed(0).key("record", Some(&rival))));
    // etcd was restored, and names us again.
    assert!(is_stopped(
        resumed(0).with(|scene| scene.m.epoch_seen = Epoch(4))
    ));
}
