//! Tests the thread that renews the leases (the keeper) with a real etcd: what happens to the member's etcd lease,
//! `/leader` and `/record` when servers die or hang, or when another client writes these keys.

use garden_agent::clock;
use garden_agent::lease::keeper::Guardian;
use garden_agent::lease::{EtcdEvent, LeaseEvent};
use proto::core::decision::LeaseGoal;
use proto::core::judge::fencing::COMPATIBLE_MARGIN;
use proto::core::seen::HeldRecord;
use proto::dcs::{Key, LeaseRecord, Op, RecordEntry, Txn};
use proto::ids::Epoch;
use proto::time::MonoTime;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use support::etcd::PATIENCE;
use support::etcd::{Cluster, config, free_port, stays_quiet, wait_for};
use support::keeper::*;
use tokio::sync::mpsc;

#[tokio::test]
async fn a_session_is_kept_alive_and_replaced_when_etcd_loses_it() {
    let cluster = Cluster::start(1).await;
    let mut agent = Agent::start(&cluster.config());
    let first = agent.short_session().await;
    assert!(clock::now().since(first.sent_at) < LIMIT);
    agent
        .commit(Txn::always(vec![Op::put_leased(
            Key::Member("a".into()),
            "{}",
        )]))
        .await;
    tokio::time::sleep(TTL + Duration::from_secs(1)).await;
    assert_eq!(
        agent.entry("members/a").await.map(|entry| entry.lease),
        Some(first.id)
    );
    cluster
        .admin()
        .await
        .lease_revoke(first.id.0)
        .await
        .expect("revoke");
    let lost = wait_for(&mut agent.events, "loss", |event| match event {
        EtcdEvent::Lease(LeaseEvent::SessionLost(id)) => Some(*id),
        _ => None,
    });
    assert_eq!(lost.await, first.id);
    let second = agent.session().await;
    assert!(second.id != first.id && agent.etcd.keeper().session_id() == second.id);
}

fn refused(event: &EtcdEvent) -> bool {
    matches!(event, EtcdEvent::Lease(LeaseEvent::Refused(_)))
}

/// A new leader writes `/leader` shortly after it tells the lease renewal thread to maintain that key.
#[tokio::test]
async fn a_missing_leader_key_is_reported_only_after_a_grace_period() {
    let cluster = Cluster::start(1).await;
    let mut agent = Agent::start(&cluster.config());
    agent.short_session().await;
    let began = clock::now();
    agent.etcd.keeper().set(LeaseGoal::Leader { ttl: TTL });
    let wake = async {
        loop {
            agent.etcd.keeper().reach_members(in_memory(&[]));
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        () = wake => {}
        () = wait_for(&mut agent.events, "refusal", |event| refused(event).then_some(())) => {}
    }
    let after = clock::now().since(began);
    assert!(after >= Duration::from_millis(500), "told after {after:?}");
}

#[tokio::test]
async fn a_leader_gets_new_deadlines_only_while_its_key_is_on_its_lease() {
    let cluster = Cluster::start(1).await;
    let mut agent = Agent::start(&cluster.config());
    let session = agent.short_session().await;
    agent.lead().await;
    agent.etcd.keeper().set(LeaseGoal::Leader { ttl: TTL });
    for _ in 0..3 {
        let (epoch, deadline) = agent.renewal().await;
        let left = clock::now().until(deadline);
        assert_eq!(epoch, Epoch(0));
        assert!(
            left <= TTL - COMPATIBLE_MARGIN && left > Duration::from_secs(1),
            "{left:?}"
        );
    }
    let revision = agent.entry("leader").await.map(|entry| entry.modified);
    let leader = agent.entry("leader").await.expect("it is there");
    assert_eq!(
        (leader.lease, Some(leader.modified)),
        (session.id, revision)
    );
    let mut admin = cluster.admin().await;
    admin
        .put("/service/demo/leader", "a", None)
        .await
        .expect("put");
    let complaint = |event: &EtcdEvent| refused(event).then_some(());
    wait_for(&mut agent.events, "refusal", complaint).await;
    agent.forget_renewals();
    stays_quiet(&mut agent.events, Duration::from_secs(1), |event| {
        self::session(event).is_some()
    })
    .await;
    assert!(agent.renewals.try_recv().is_err());
    agent.etcd.keeper().set(LeaseGoal::Session { ttl: TTL });
    let lost = wait_for(&mut agent.events, "lost session", |event| match event {
        EtcdEvent::Lease(LeaseEvent::SessionLost(id)) => Some(*id),
        EtcdEvent::Lease(LeaseEvent::Session(session)) => panic!("{session:?} counts"),
        _ => None,
    })
    .await;
    assert_eq!(lost, session.id);
    assert_ne!(agent.session().await.id, session.id);
}

#[tokio::test]
async fn a_changed_ttl_moves_the_leader_key_to_the_new_lease() {
    let cluster = Cluster::start(1).await;
    let mut agent = Agent::start(&cluster.config());
    let first = agent.short_session().await;
    agent.lead().await;
    let longer = TTL * 2;
    agent.etcd.keeper().set(LeaseGoal::Leader { ttl: longer });
    let pick = |event: &EtcdEvent| session(event).filter(|s| s.ttl == longer);
    let second = wait_for(&mut agent.events, "longer session", pick).await;
    assert_ne!(first.id, second.id);
    let (_, deadline) = agent.renewal().await;
    assert!(clock::now().until(deadline) > TTL);
    let leader = agent.entry("leader").await.expect("it is there");
    assert_eq!((leader.value.as_str(), leader.lease), ("a", second.id));
}

/// A mock guardian that records requests to shorten its deadline, and confirms them only when the test says so.
struct Stalled {
    confirmed: Mutex<MonoTime>,
    ordered: mpsc::UnboundedSender<MonoTime>,
}

impl Guardian for Stalled {
    fn deadline(&self) -> Option<MonoTime> {
        Some(*self.confirmed.lock().expect("no panic"))
    }

    fn shorten(&self, deadline: MonoTime) {
        let _ = self.ordered.send(deadline);
    }
}

#[tokio::test]
async fn the_leader_key_stays_on_the_longer_lease_until_the_guardian_has_the_shorter_deadline() {
    let cluster = Cluster::start(1).await;
    let mut agent = Agent::start(&cluster.config());
    let first = agent.session().await;
    agent.lead().await;
    let (ordered, mut orders) = mpsc::unbounded_channel();
    let confirmed = Mutex::new(clock::now() + Duration::from_secs(600));
    let guardian = Arc::new(Stalled { confirmed, ordered });
    agent.etcd.keeper().guarded_by(guardian.clone());
    let ttl = Duration::from_secs(20);
    agent.etcd.keeper().set(LeaseGoal::Leader { ttl });
    let order = tokio::time::timeout(PATIENCE, orders.recv()).await;
    let deadline = order.expect("an order").expect("the keeper lives");
    assert_eq!(
        agent.entry("leader").await.map(|key| key.lease),
        Some(first.id)
    );
    assert_eq!(agent.etcd.keeper().session_id(), first.id);
    *guardian.confirmed.lock().expect("no panic") = deadline;
    let shorter = |event: &EtcdEvent| session(event).filter(|s| s.ttl == ttl);
    let second = wait_for(&mut agent.events, "shorter session", shorter).await;
    assert!(deadline <= second.sent_at + (ttl - COMPATIBLE_MARGIN));
    assert_eq!(
        agent.entry("leader").await.map(|key| key.lease),
        Some(second.id)
    );
}

#[tokio::test]
async fn renewals_of_the_record_count_from_the_request_and_write_the_leader_key() {
    let cluster = Cluster::start(1).await;
    let mut agent = Agent::start(&cluster.config());
    let session = agent.short_session().await;
    let (length, every) = (Duration::from_secs(3), Duration::from_millis(200));
    agent.hold_record(length, every).await;
    let mut last: Option<HeldRecord> = None;
    for _ in 0..4 {
        let (epoch, deadline) = agent.renewal().await;
        let held = wait_for(&mut agent.events, "renewal", held).await;
        assert_eq!((epoch, deadline), (Epoch(5), held.sent_at + length));
        if let Some(last) = last {
            assert_eq!(held.seq, last.seq + 1);
            assert!(held.modified > last.modified && held.sent_at >= last.sent_at + every);
        }
        last = Some(held);
    }
    agent.etcd.keeper().set(LeaseGoal::Session { ttl: TTL });
    tokio::time::sleep(every).await;
    agent.forget_renewals();
    let before = agent.entry("record").await.expect("it is there");
    tokio::time::sleep(every * 4).await;
    assert!(agent.renewals.try_recv().is_err());
    assert_eq!(agent.entry("record").await, Some(before.clone()));
    let stands = RecordEntry::parse(&before.value, before.modified)
        .expect("a record")
        .record;
    assert_eq!((stands.l_ms, stands.members.len()), (millis(length), 2));
    let leader = agent.entry("leader").await.expect("it is there");
    assert_eq!((leader.value.as_str(), leader.lease), ("a", session.id));
}

#[tokio::test]
async fn a_record_that_another_member_took_is_not_renewed() {
    let cluster = Cluster::start(1).await;
    let mut agent = Agent::start(&cluster.config());
    agent.short_session().await;
    let length = Duration::from_secs(3);
    agent.hold_record(length, Duration::from_millis(200)).await;
    agent.renewal().await;
    let thief = LeaseRecord {
        epoch: Epoch(6),
        owner: "b".into(),
        ..record(length)
    };
    let thief = thief.to_value();
    let mut admin = cluster.admin().await;
    admin
        .put("/service/demo/record", thief.as_str(), None)
        .await
        .expect("put");
    let lost = wait_for(&mut agent.events, "loss", |event| match event {
        EtcdEvent::Lease(LeaseEvent::RecordLost { epoch, why }) => Some((*epoch, why.clone())),
        _ => None,
    });
    let (epoch, why) = lost.await;
    assert_eq!(epoch, Epoch(5));
    assert!(why.contains("holds epoch 6 of b"), "{why}");
    agent.forget_renewals();
    stays_quiet(&mut agent.events, Duration::from_secs(1), |event| {
        held(event).is_some()
    })
    .await;
    assert!(agent.renewals.try_recv().is_err());
    assert_eq!(
        agent.entry("record").await.map(|entry| entry.value),
        Some(thief)
    );
}

#[tokio::test]
async fn a_lost_session_does_not_delay_the_record() {
    let cluster = Cluster::start(1).await;
    let mut agent = Agent::start(&cluster.config());
    let first = agent.short_session().await;
    let length = Duration::from_secs(3);
    agent.hold_record(length, Duration::from_millis(200)).await;
    agent.renewal().await;
    cluster
        .admin()
        .await
        .lease_revoke(first.id.0)
        .await
        .expect("revoke");
    let second = loop {
        let session = agent.session().await;
        if session.id != first.id {
            break session;
        }
    };
    for _ in 0..3 {
        let (_, deadline) = agent.renewal().await;
        assert!(deadline > clock::now() + length / 2);
    }
    agent.forget_renewals();
    agent.renewal().await;
    agent.renewal().await;
    assert_eq!(
        agent.entry("leader").await.map(|entry| entry.lease),
        Some(second.id)
    );
}

#[tokio::test]
async fn a_member_loop_that_hangs_loses_the_record_but_not_the_session() {
    let cluster = Cluster::start(1).await;
    let mut agent = Agent::start(&cluster.config());
    agent.short_session().await;
    let length = Duration::from_secs(3);
    agent.hold_record(length, Duration::from_millis(200)).await;
    agent.renewal().await;
    agent.hung.store(true, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_millis(2400)).await;
    agent.forget_renewals();
    let at = clock::now();
    let later = |event: &EtcdEvent| session(event).filter(|s| s.sent_at > at);
    wait_for(&mut agent.events, "keepalive", later).await;
    assert!(agent.renewals.try_recv().is_err());
    agent.hung.store(false, Ordering::Relaxed);
    agent.renewal().await;
}

#[tokio::test]
async fn renewals_go_on_with_one_dead_endpoint_and_one_server_that_hangs() {
    let cluster = Cluster::start(3).await;
    let dead = format!("http://127.0.0.1:{}", free_port());
    let mut endpoints = cluster.config().endpoints;
    endpoints.insert(0, dead);
    let mut agent = Agent::start(&config(endpoints));
    agent.short_session().await;
    let (length, every) = (Duration::from_secs(5), Duration::from_millis(500));
    agent.hold_record(length, every).await;
    let mut deadline = agent.renewal().await.1;
    for frozen in &cluster.servers {
        frozen.freeze();
        let end = clock::now() + Duration::from_secs(4);
        while clock::now() < end {
            let (_, next) = agent.renewal().await;
            assert!(clock::now() < deadline, "the lease ran out");
            assert!(next > deadline);
            deadline = next;
        }
        frozen.thaw();
        cluster.ready(&config([frozen.url()])).await;
    }
    let (_, last) = agent.renewal().await;
    assert!(last > deadline);
}

#[tokio::test]
async fn a_renewal_with_a_lost_answer_counts_from_its_first_attempt() {
    let cluster = Cluster::start(1).await;
    let mut agent = Agent::start(&cluster.config());
    agent.short_session().await;
    let length = Duration::from_secs(6);
    agent.hold_record(length, Duration::from_millis(50)).await;
    agent.renewal().await;
    for _ in 0..3 {
        let frozen_at = clock::now();
        cluster.servers[0].freeze();
        tokio::time::sleep(Duration::from_millis(1500)).await;
        let thawed_at = clock::now();
        cluster.servers[0].thaw();
        // If the response to a renewal is lost, the lease counts from the first attempt, at about the time etcd was
        // suspended.
        let late = |event: &EtcdEvent| {
            held(event).filter(|h| h.sent_at + Duration::from_millis(100) > frozen_at)
        };
        let held = wait_for(&mut agent.events, "renewal", late).await;
        assert!(
            held.sent_at < frozen_at + Duration::from_millis(300),
            "counted from a later send"
        );
        let next = |event: &EtcdEvent| self::held(event).filter(|h| h.sent_at > thawed_at);
        wait_for(&mut agent.events, "next renewal", next).await;
    }
    let entry = agent.entry("record").await.expect("it is there");
    assert_eq!(
        RecordEntry::parse(&entry.value, entry.modified)
            .expect("ours")
            .record
            .epoch,
        Epoch(5)
    );
}

#[tokio::test]
async fn a_restarted_agent_renews_a_record_that_has_changed_meanwhile() {
    let cluster = Cluster::start(1).await;
    let mut agent = Agent::start(&cluster.config());
    agent.short_session().await;
    let length = Duration::from_secs(3);
    agent.hold_record(length, Duration::from_millis(100)).await;
    let held = wait_for(&mut agent.events, "renewal", held).await;
    for _ in 0..3 {
        agent.renewal().await;
    }
    drop(agent);
    // The previous agent process renewed `/record` once more than the guardian knows, so the new agent's copy is
    // outdated.
    let mut agent = Agent::start(&cluster.config());
    agent.short_session().await;
    let known = LeaseRecord {
        seq: held.seq,
        ..record(length)
    };
    agent.etcd.keeper().adopt_record(known, held);
    let start = clock::now();
    agent
        .etcd
        .keeper()
        .set(record_goal(length, Duration::from_millis(100)));
    let (epoch, deadline) = agent.renewal().await;
    assert_eq!(epoch, Epoch(5));
    assert!(deadline > start + length);
    let again = wait_for(&mut agent.events, "renewal", self::held).await;
    assert!(again.seq > held.seq + 1 && again.sent_at > start);
}
