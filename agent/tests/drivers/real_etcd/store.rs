//! Reads, transactions and the watch against a real etcd.

use garden_agent::lease::{Etcd, EtcdEvent, LeaseEvent};
use garden_client::etcd::EtcdClient;
use proto::config::Timing;
use proto::dcs::txn::TxnOutcome;
use proto::dcs::{Compare, Key, LeaseRef, Op, Snapshot, Txn};
use proto::ids::{LeaseId, Revision};
use std::sync::Arc;
use std::time::Duration;
use support::clock::in_virtual_time;
use support::etcd::{Cluster, Relay, config, keyspace, wait_for};
use tokio::sync::mpsc;

const LIMIT: Duration = Duration::from_secs(3);

async fn connect(config: &garden_config::EtcdConfig) -> (Etcd, mpsc::Receiver<EtcdEvent>) {
    Etcd::connect(config, keyspace(), Timing::default()).expect("the configuration is fine")
}

fn snapshot(event: &EtcdEvent) -> Option<Arc<Snapshot>> {
    match event {
        EtcdEvent::Snapshot(snapshot) => Some(snapshot.clone()),
        _ => None,
    }
}

fn value_of<'s>(snapshot: &'s Snapshot, suffix: &str) -> Option<&'s str> {
    snapshot
        .entries
        .get(suffix)
        .map(|entry| entry.value.as_str())
}

#[tokio::test]
async fn every_condition_has_the_same_meaning_in_etcd_and_in_the_snapshot() {
    let cluster = Cluster::start(1).await;
    let etcd = EtcdClient::open(&cluster.config(), keyspace()).expect("fine");
    let put = Txn::always(vec![Op::put(Key::Sync, "one"), Op::put(Key::Config, "")]);
    let TxnOutcome::Committed(at) = etcd.commit(&put, LIMIT).await else {
        panic!()
    };
    let world = etcd.read(LIMIT).await.expect("read");
    assert!(world.cluster_id != 0 && world.revision == at && world.entries.len() == 2);
    let mut compares = Vec::new();
    for key in [Key::Sync, Key::Config, Key::Leader] {
        compares.extend([
            Compare::Absent(key.clone()),
            Compare::Present(key.clone()),
            Compare::Value(key.clone(), String::from("one")),
            Compare::Value(key.clone(), String::new()),
            Compare::Unchanged(key.clone(), at),
            Compare::Unchanged(key.clone(), Revision(at.0 + 1)),
            Compare::Unchanged(key.clone(), Revision(0)),
            Compare::OnLease(key.clone(), LeaseId(0)),
            Compare::OnLease(key, LeaseId(7)),
        ]);
    }
    for compare in compares {
        let holds = world.holds(&compare);
        // The transaction writes nothing, so the next one finds the same keys.
        let outcome = etcd
            .commit(&Txn::when(vec![compare.clone()], vec![]), LIMIT)
            .await;
        let expected = if holds {
            TxnOutcome::Committed(at)
        } else {
            TxnOutcome::Refused
        };
        assert_eq!(outcome, expected, "{compare:?}");
    }
    let two = vec![Compare::Present(Key::Sync), Compare::Present(Key::Leader)];
    let refused = etcd
        .commit(&Txn::when(two, vec![Op::Delete(Key::Sync)]), LIMIT)
        .await;
    assert_eq!(refused, TxnOutcome::Refused);
    assert_eq!(etcd.read(LIMIT).await.expect("read").entries, world.entries);
}

#[tokio::test]
async fn the_snapshot_has_every_change_before_the_commit_returns() {
    let cluster = Cluster::start(1).await;
    let (etcd, mut events) = connect(&cluster.config()).await;
    let session = wait_for(&mut events, "session", |event| match event {
        EtcdEvent::Lease(LeaseEvent::Session(session)) => Some(*session),
        _ => None,
    });
    let session = session.await;
    let mut admin = cluster.admin().await;
    let other = admin.lease_grant(30, None).await.expect("grant").id();
    while etcd.watched().is_none() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let member = Key::Member("a b/ü".into());
    let lease = LeaseRef::Other(LeaseId(other));
    let put = Txn::always(vec![
        Op::put_leased(member.clone(), "{}"),
        Op::Put {
            key: Key::Leader,
            value: "x".into(),
            lease,
        },
        Op::put(Key::Initialize, ""),
        Op::Delete(Key::Sync),
    ]);
    let TxnOutcome::Committed(at) = etcd.commit(&put, LIMIT).await else {
        panic!()
    };
    let folded = etcd.watched().expect("the watch stands");
    let read = etcd.client().read(LIMIT).await.expect("read");
    assert_eq!(folded.entries, read.entries);
    assert_eq!(read.revision, at);
    let leases: Vec<(&str, i64)> = read
        .entries
        .iter()
        .map(|(key, entry)| (key.as_str(), entry.lease.0))
        .collect();
    let name = member.to_string();
    let expected = [
        ("initialize", 0),
        ("leader", other),
        (name.as_str(), session.id.0),
    ];
    assert_eq!(leases, expected);
    let delete = Txn::always(vec![Op::Delete(Key::Leader), Op::Delete(Key::Initialize)]);
    assert!(matches!(
        etcd.commit(&delete, LIMIT).await,
        TxnOutcome::Committed(_)
    ));
    assert_eq!(etcd.watched().expect("stands").entries.len(), 1);
    etcd.client().delete_all().await.expect("delete");
    assert!(
        etcd.client()
            .read(LIMIT)
            .await
            .expect("read")
            .entries
            .is_empty()
    );
}

#[tokio::test]
async fn a_put_on_a_session_that_does_not_exist_writes_nothing() {
    let cluster = Cluster::start(1).await;
    let etcd = EtcdClient::open(&cluster.config(), keyspace()).expect("fine");
    let leased = Txn::always(vec![
        Op::put(Key::Sync, "x"),
        Op::put_leased(Key::Leader, "a"),
    ]);
    assert_eq!(etcd.commit(&leased, LIMIT).await, TxnOutcome::LeaseGone);
    let gone = LeaseRef::Other(LeaseId(4711));
    let put = Op::Put {
        key: Key::Leader,
        value: "a".into(),
        lease: gone,
    };
    let foreign = Txn::always(vec![Op::put(Key::Sync, "x"), put]);
    assert_eq!(etcd.commit(&foreign, LIMIT).await, TxnOutcome::LeaseGone);
    assert!(etcd.read(LIMIT).await.expect("read").entries.is_empty());
}

#[tokio::test]
async fn a_server_that_hangs_makes_the_outcome_unknown_in_time() {
    let cluster = Cluster::start(1).await;
    let etcd = EtcdClient::open(&cluster.config(), keyspace()).expect("fine");
    let put = |value: &str| Txn::always(vec![Op::put(Key::Status, value)]);
    assert!(matches!(
        etcd.commit(&put("1"), LIMIT).await,
        TxnOutcome::Committed(_)
    ));
    cluster.servers[0].freeze();
    let limit = Duration::from_millis(500);
    let (outcome, waited) = in_virtual_time(etcd.commit(&put("2"), limit)).await;
    assert!(waited < 2 * limit, "{waited:?}");
    let TxnOutcome::Unknown(text) = outcome else {
        panic!("{outcome:?}")
    };
    assert!(!text.contains("not sent"), "{text}");
    // The last request to this endpoint timed out, so the next transaction is not sent at all.
    let outcome = etcd.commit(&put("3"), Duration::from_millis(500)).await;
    let TxnOutcome::Unknown(text) = outcome else {
        panic!("{outcome:?}")
    };
    assert!(text.starts_with("not sent"), "{text}");
    cluster.servers[0].thaw();
    let world = etcd.read(LIMIT).await.expect("read");
    assert!(
        matches!(value_of(&world, "status"), Some("1" | "2")),
        "{world:?}"
    );
}

#[tokio::test]
async fn the_watch_reads_everything_again_if_etcd_was_compacted_during_an_interruption() {
    let cluster = Cluster::start(1).await;
    let mut relay = Relay::start(cluster.servers[0].port).await;
    let mut through = config([format!("http://127.0.0.1:{}", relay.port)]);
    through.use_proxies = true;
    let (etcd, mut events) = connect(&through).await;
    let first = wait_for(&mut events, "snapshot", snapshot).await;
    assert!(first.entries.is_empty());
    let mut admin = cluster.admin().await;
    admin
        .put("/service/demo/status", "1", None)
        .await
        .expect("put");
    let seen = wait_for(&mut events, "snapshot", snapshot).await;
    assert_eq!(value_of(&seen, "status"), Some("1"));
    relay.cut().await;
    wait_for(&mut events, "gap", |event| {
        matches!(event, EtcdEvent::Gap).then_some(())
    })
    .await;
    assert!(etcd.watched().is_none());
    for value in ["2", "3", "4"] {
        admin
            .put("/service/demo/status", value, None)
            .await
            .expect("put");
    }
    let last = admin
        .delete("/service/demo/config", None)
        .await
        .expect("delete");
    let revision = last.header().expect("header").revision();
    admin.compact(revision, None).await.expect("compact");
    relay.mend().await;
    let seen = wait_for(&mut events, "snapshot", snapshot).await;
    assert_eq!(
        (value_of(&seen, "status"), seen.revision),
        (Some("4"), Revision(revision))
    );
    admin
        .delete("/service/demo/status", None)
        .await
        .expect("delete");
    let seen = wait_for(&mut events, "snapshot", snapshot).await;
    assert!(seen.entries.is_empty());
}

#[tokio::test]
async fn a_watch_without_changes_is_confirmed_again_and_again_but_not_if_the_server_hangs() {
    let cluster = Cluster::start(1).await;
    let (_etcd, mut events) = connect(&cluster.config()).await;
    let alive = |event: &EtcdEvent| matches!(event, EtcdEvent::Alive).then_some(());
    for _ in 0..4 {
        wait_for(&mut events, "sign of life", alive).await;
    }
    cluster.servers[0].freeze();
    let unreachable = |event: &EtcdEvent| matches!(event, EtcdEvent::Unreachable(_)).then_some(());
    wait_for(&mut events, "trouble", unreachable).await;
    cluster.servers[0].thaw();
    wait_for(&mut events, "sign of life", alive).await;
}

#[tokio::test]
async fn another_etcd_cluster_at_the_same_address_is_reported() {
    let mut cluster = Cluster::start(1).await;
    let (etcd, mut events) = connect(&cluster.config()).await;
    let put = Txn::always(vec![Op::put(Key::Status, "1")]);
    let old = wait_for(&mut events, "snapshot", snapshot).await;
    assert!(matches!(
        etcd.commit(&put, LIMIT).await,
        TxnOutcome::Committed(_)
    ));
    cluster.servers[0].wipe();
    let ids = wait_for(&mut events, "other cluster", |event| match event {
        EtcdEvent::OtherCluster { was, is } => Some((*was, *is)),
        _ => None,
    });
    let (was, is) = ids.await;
    assert_eq!(was, old.cluster_id);
    let new = wait_for(&mut events, "snapshot", snapshot).await;
    assert_eq!((new.cluster_id, new.entries.len()), (is, 0));
}
