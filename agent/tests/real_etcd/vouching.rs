//! Members that vouch for their leader, with a real etcd. It is frozen, so only they can extend the lease.

use crate::common::{Cluster, stays_quiet, wait_for};
use crate::holder::{Agent, held, in_memory, member_key, record_goal};
use garden_agent::clock;
use garden_agent::etcd::{EtcdEvent, LeaseEvent};
use proto::core::decision::LeaseGoal;
use proto::dcs::{Key, Op, Txn};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Long, so that the members have a second for their answer.
const LENGTH: Duration = Duration::from_secs(24);
const EVERY: Duration = Duration::from_millis(300);
const VOUCHED: Duration = Duration::from_secs(4);

/// `a` leads, and the address of `b` leads to this member, which calls itself `name`.
async fn lead(cluster: &Cluster, (name, other): (&str, &Agent)) -> Agent {
    let mut leader = Agent::start(&cluster.config());
    leader.session().await;
    let key = Op::put(Key::Member("b".into()), member_key(name));
    leader.commit(Txn::always(vec![key])).await;
    leader.take_record(LENGTH).await;
    let mut goal = record_goal(LENGTH, EVERY);
    if let LeaseGoal::Record {
        ttl,
        quiet,
        heartbeat,
        vouched,
        ..
    } = &mut goal
    {
        // `/leader` must not expire while etcd is frozen.
        (*ttl, *quiet) = (Duration::from_secs(30), true);
        (*heartbeat, *vouched) = (EVERY, VOUCHED);
    }
    let keeper = leader.etcd.keeper();
    keeper.reach_members(in_memory(&[(name, &other.etcd)]));
    keeper.set(goal);
    leader
}

fn heartbeat(event: &EtcdEvent) -> Option<bool> {
    match event {
        EtcdEvent::Lease(LeaseEvent::Heartbeat(leader, seen)) if leader.as_str() == "a" => {
            Some(seen.is_some())
        }
        _ => None,
    }
}

/// Freezes etcd when heartbeats arrive, and counts the extensions of the lease until it has been quiet for a while.
async fn extensions_without_etcd(cluster: &Cluster, leader: &mut Agent, other: &mut Agent) -> u32 {
    for _ in 0..3 {
        wait_for(&mut other.events, "heartbeat", heartbeat).await;
    }
    cluster.servers[0].freeze();
    let (frozen, mut count) = (clock::now(), 0);
    let end = tokio::time::Instant::now() + VOUCHED + 5 * EVERY;
    while let Ok(Some(event)) = tokio::time::timeout_at(end, leader.events.recv()).await {
        if let Some(held) = held(&event).filter(|held| held.sent_at > frozen + EVERY) {
            assert!(held.sent_at < frozen + VOUCHED, "too long after a check");
            count += 1;
        }
    }
    count
}

#[tokio::test]
async fn members_extend_the_lease_until_the_next_check_is_due() {
    let cluster = Cluster::start(1).await;
    let mut other = Agent::start(&cluster.config());
    let mut leader = lead(&cluster, ("b", &other)).await;
    // On a busy machine a check may be due just when etcd is frozen.
    for _ in 0..5 {
        if extensions_without_etcd(&cluster, &mut leader, &mut other).await > 0 {
            return;
        }
        cluster.servers[0].thaw();
        wait_for(&mut leader.events, "check", held).await;
    }
    panic!("nobody has vouched");
}

#[tokio::test]
async fn a_member_that_sees_something_else_does_not_vouch() {
    let (cluster, elsewhere) = (Cluster::start(1).await, Cluster::start(1).await);
    let mut other = Agent::start(&elsewhere.config());
    other.take_record(LENGTH).await;
    let mut leader = lead(&cluster, ("b", &other)).await;
    let extended = extensions_without_etcd(&cluster, &mut leader, &mut other);
    assert_eq!(extended.await, 0);
}

#[tokio::test]
async fn nobody_vouches_in_the_place_of_another_member() {
    let cluster = Cluster::start(1).await;
    let mut other = Agent::start(&cluster.config());
    let mut leader = lead(&cluster, ("c", &other)).await;
    let extended = extensions_without_etcd(&cluster, &mut leader, &mut other);
    assert_eq!(extended.await, 0);
}

#[tokio::test]
async fn a_leader_whose_loop_hangs_falls_silent_and_is_heard_again_afterwards() {
    let cluster = Cluster::start(1).await;
    let mut other = Agent::start(&cluster.config());
    let leader = lead(&cluster, ("b", &other)).await;
    let came = |event: &_| heartbeat(event).filter(|came| *came);
    wait_for(&mut other.events, "heartbeat", came).await;
    leader.hung.store(true, Ordering::Relaxed);
    // The keeper gives the loop a third of the lease.
    tokio::time::sleep(LENGTH / 3 + 2 * EVERY).await;
    while other.events.try_recv().is_ok() {}
    stays_quiet(&mut other.events, 5 * EVERY, |event| came(event).is_some()).await;
    leader.hung.store(false, Ordering::Relaxed);
    wait_for(&mut other.events, "heartbeat", came).await;
}
