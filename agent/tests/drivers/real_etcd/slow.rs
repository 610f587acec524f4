//! An etcd that responds to every request, but later than a member's initial timeout.

use garden_agent::lease::{Etcd, EtcdEvent, LeaseEvent};
use garden_client::etcd::EtcdClient;
use garden_config::EtcdConfig;
use proto::config::Timing;
use std::time::Duration;
use support::etcd::{Cluster, PATIENCE, Relay, config, keyspace};
use support::keeper::Agent;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};

const LATE: Duration = Duration::from_millis(1300);

/// Forwards requests immediately, and delays each response by [`LATE`].
async fn delay(inside: TcpStream, target: u16) -> std::io::Result<()> {
    let outside = TcpStream::connect(("127.0.0.1", target)).await?;
    let ((mut asked, mut client), (mut answered, mut server)) =
        (inside.into_split(), outside.into_split());
    tokio::spawn(async move { tokio::io::copy(&mut asked, &mut server).await });
    let (queue, mut waiting) = mpsc::channel(1024);
    tokio::spawn(async move {
        let mut bytes = [0; 4096];
        while let Ok(count @ 1..) = answered.read(&mut bytes).await {
            let _ = queue
                .send((Instant::now() + LATE, bytes[..count].to_vec()))
                .await;
        }
    });
    while let Some((due, bytes)) = waiting.recv().await {
        sleep_until(due).await;
        client.write_all(&bytes).await?;
    }
    Ok(())
}

/// The configuration for a proxy that delays every response of this etcd.
async fn delayed(cluster: &Cluster) -> EtcdConfig {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let target = cluster.servers[0].port;
    tokio::spawn(async move {
        while let Ok((inside, _)) = listener.accept().await {
            tokio::spawn(delay(inside, target));
        }
    });
    let mut config = config([url]);
    config.use_proxies = true;
    config
}

/// Covers the etcd steps of a failover: confirming that the cached keys are current, taking the leader lock, and
/// extending the lease before it expires.
#[tokio::test]
async fn a_member_can_take_over_and_lead_although_every_response_is_late() {
    let cluster = Cluster::start(1).await;
    let mut agent = Agent::start(&delayed(&cluster).await);
    let confirmed =
        async { while !matches!(agent.events.recv().await, Some(EtcdEvent::Slow(_))) {} };
    let confirmed = timeout(Duration::from_secs(60), confirmed).await;
    confirmed.expect("a late response confirms the view");
    let length = Duration::from_secs(8);
    agent.hold_record(length, Duration::from_secs(1)).await;
    let (_, mut deadline) = agent.renewal().await;
    for _ in 0..3 {
        let (_, next) = agent.renewal().await;
        assert!(next - length < deadline, "the lease was interrupted");
        deadline = next;
    }
}

/// If members timed out and retried every request, an overloaded etcd would never recover.
#[tokio::test]
async fn a_member_waits_longer_when_no_server_answers_in_time() {
    let cluster = Cluster::start(1).await;
    let config = delayed(&cluster).await;
    let (_etcd, mut events) = Etcd::connect(&config, keyspace(), Timing::default()).expect("fine");
    let (mut view, mut session) = (false, false);
    let both = timeout(Duration::from_secs(60), async {
        while !(view && session) {
            match events.recv().await.expect("the driver lives") {
                EtcdEvent::Snapshot(_) => view = true,
                EtcdEvent::Lease(LeaseEvent::Session(_)) => session = true,
                _ => {}
            }
        }
    });
    let done = both.await;
    assert!(done.is_ok(), "view: {view}, session: {session}");
}

/// If members reconnected after each timeout, a short stall would leave etcd with tens of thousands of connections to
/// accept. Reconnecting to a proxy is useful, because it may choose another server.
#[tokio::test]
async fn only_a_connection_to_a_proxy_is_replaced_after_a_timeout() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    for use_proxies in [false, true] {
        let relays = [
            Relay::start(server.port).await,
            Relay::start(server.port).await,
        ];
        let mut config = config(relays.iter().map(Relay::url));
        config.use_proxies = use_proxies;
        let etcd = EtcdClient::open(&config, keyspace()).expect("fine");
        etcd.read(PATIENCE).await.expect("it runs");
        for _ in 0..3 {
            server.freeze();
            let read = etcd.read(Duration::from_millis(500)).await;
            read.expect_err("it stands still");
            server.thaw();
            etcd.read(PATIENCE).await.expect("it runs again");
        }
        let opened: u16 = relays.iter().map(Relay::connections).sum();
        assert_eq!(opened > 2, use_proxies, "{opened} connections");
    }
}
