//! Members extend their leader's lease by responding to its heartbeats (vouching). The real etcd is suspended, so only
//! the members can extend the lease.

use garden_agent::clock;
use garden_agent::lease::{EtcdEvent, LeaseEvent};
use proto::core::decision::LeaseGoal;
use proto::dcs::txn::TxnOutcome;
use proto::dcs::{Key, Op, Txn};
use std::sync::atomic::Ordering;
use std::time::Duration;
use support::etcd::{Cluster, Relay, config, stays_quiet, wait_for};
use support::keeper::{Agent, LIMIT, held, in_memory, member_key, record_goal};

/// The length of the lease; long enough to give the members one second to respond to a heartbeat.
const LENGTH: Duration = Duration::from_secs(24);
const EVERY: Duration = Duration::from_millis(300);
const VOUCHED: Duration = Duration::from_secs(4);

/// Starts the leader `a`. Its heartbeats for member `b` reach the agent in `other`, which responds under the given
/// name.
async fn lead(cluster: &Cluster, other: (&str, &Agent)) -> Agent {
    lead_for(LENGTH, cluster, other).await
}

async fn lead_for(length: Duration, cluster: &Cluster, (name, other): (&str, &Agent)) -> Agent {
    let mut leader = Agent::start(&cluster.config());
    leader.session().await;
    let key = Op::put(Key::Member("b".into()), member_key(name));
    leader.commit(Txn::always(vec![key])).await;
    leader.take_record(length).await;
    let mut goal = record_goal(length, EVERY);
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

/// Waits until `other` receives heartbeats, then suspends etcd and counts how often the leader's lease is still
/// extended.
async fn extensions_without_etcd(cluster: &Cluster, leader: &mut Agent, other: &mut Agent) -> u32 {
    for _ in 0..3 {
        wait_for(&mut other.events, "heartbeat", heartbeat).await;
    }
    extensions_after_freeze(cluster, leader).await
}

async fn extensions_after_freeze(cluster: &Cluster, leader: &mut Agent) -> u32 {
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
    // Retry: on a busy machine, the leader's next lease check in etcd may be due just when etcd is suspended.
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
async fn a_member_with_a_different_view_of_etcd_does_not_confirm_the_lease() {
    let (cluster, elsewhere) = (Cluster::start(1).await, Cluster::start(1).await);
    let mut other = Agent::start(&elsewhere.config());
    other.session().await;
    other.take_record(LENGTH).await;
    let mut leader = lead(&cluster, ("b", &other)).await;
    // A member refuses the heartbeats of another etcd cluster, so there are none to wait for.
    for _ in 0..3 {
        wait_for(&mut leader.events, "extension", held).await;
    }
    assert_eq!(extensions_after_freeze(&cluster, &mut leader).await, 0);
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
    // Heartbeats stop once the leader's main loop has hung for a third of the lease.
    tokio::time::sleep(LENGTH / 3 + 2 * EVERY).await;
    while other.events.try_recv().is_ok() {}
    stays_quiet(&mut other.events, 5 * EVERY, |event| came(event).is_some()).await;
    leader.hung.store(false, Ordering::Relaxed);
    wait_for(&mut other.events, "heartbeat", came).await;
}

/// The other members keep waiting for their own server, so only the leader can report that all servers have failed.
#[tokio::test]
async fn the_leader_reports_an_outage_after_trying_all_etcd_servers() {
    let cluster = Cluster::start(3).await;
    let mut other = Agent::start(&cluster.config());
    let mut leader = lead_for(Duration::from_secs(3), &cluster, ("b", &other)).await;
    for _ in 0..3 {
        wait_for(&mut other.events, "heartbeat", heartbeat).await;
    }
    for server in &cluster.servers {
        server.freeze();
    }
    let told = |event: &_| match event {
        EtcdEvent::Unreachable(why) => why.contains("3 addresses were tried").then_some(()),
        _ => None,
    };
    wait_for(&mut leader.events, "word of all servers", told).await;
}

/// A member that knows only these two addresses of etcd, and uses the first.
async fn member_with(urls: [String; 2]) -> Agent {
    let mut config = config(urls);
    config.use_proxies = true;
    let mut member = Agent::start(&config);
    member.session().await;
    member
}

#[tokio::test]
async fn a_member_looks_for_no_other_server_while_its_leader_finds_none() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    let relays = [
        Relay::start(server.port).await,
        Relay::start(server.port).await,
    ];
    let mut other = member_with(relays.each_ref().map(Relay::url)).await;
    let _leader = lead(&cluster, ("b", &other)).await;
    for _ in 0..10 {
        wait_for(&mut other.events, "heartbeat", heartbeat).await;
    }
    let opened = || relays.each_ref().map(Relay::connections);
    let before = opened();
    server.freeze();
    let away = |event: &_| matches!(event, EtcdEvent::Unreachable(_)).then_some(());
    wait_for(&mut other.events, "report", away).await;
    assert_eq!(opened(), before);
    server.thaw();
    let alive = |event: &_| matches!(event, EtcdEvent::Alive).then_some(());
    wait_for(&mut other.events, "confirmation", alive).await;
}

#[tokio::test]
async fn a_member_leaves_a_stalled_etcd_server_when_the_leader_sees_newer_keys() {
    let (cluster, frozen) = (Cluster::start(3).await, 2);
    let urls = [frozen, 1].map(|at| cluster.servers[at].url());
    let mut other = member_with(urls).await;
    let leader = lead(&cluster, ("b", &other)).await;
    wait_for(&mut other.events, "heartbeat", heartbeat).await;
    cluster.servers[frozen].freeze();
    // The first attempts fail if the frozen server was etcd's leader.
    let put = Txn::always(vec![Op::put(Key::Status, "new")]);
    while !matches!(
        leader.etcd.commit(&put, LIMIT).await,
        TxnOutcome::Committed(_)
    ) {}
    let has_it = |event: &_| match event {
        EtcdEvent::Snapshot(snapshot) => snapshot.entries.get("status").map(|_| ()),
        _ => None,
    };
    wait_for(&mut other.events, "new key", has_it).await;
}
