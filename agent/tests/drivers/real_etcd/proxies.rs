//! Proxies between an agent and etcd, and endpoints that are not etcd at all.

use super::quiet::{LENGTH, quiet_goal};
use garden_agent::clock;
use garden_agent::lease::{Etcd, EtcdEvent, LeaseEvent};
use garden_client::etcd::EtcdClient;
use garden_config::EtcdConfig;
use proto::config::Timing;
use proto::core::decision::LeaseGoal;
use proto::dcs::txn::TxnOutcome;
use proto::dcs::{Key, Op, Txn};
use proto::ids::Revision;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use support::etcd::{Cluster, PATIENCE, config, free_port, keyspace, wait_for};
use support::keeper::Agent;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

/// `etcd grpc-proxy`, stopped at the end of the test.
struct Proxy {
    url: String,
    child: Child,
}

impl Proxy {
    fn start(server: &str) -> Self {
        let address = format!("127.0.0.1:{}", free_port());
        let child = Command::new(support::programs::etcd_program())
            .args([
                "grpc-proxy",
                "start",
                "--endpoints",
                server,
                "--listen-addr",
                &address,
                // The proxy of etcd 3.6 connects to this address, and exits if that fails.
                "--advertise-client-url",
                &address,
            ])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("start the proxy");
        Self {
            url: format!("http://{address}"),
            child,
        }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// However often keepalives are sent, the proxy answers only three of them per lease TTL.
#[tokio::test]
async fn a_leader_behind_grpc_proxy_keeps_its_lease() {
    const TTL: Duration = Duration::from_secs(9);
    let cluster = Cluster::start(1).await;
    let proxy = Proxy::start(&cluster.servers[0].url());
    let behind = EtcdConfig {
        use_proxies: true,
        ..config([proxy.url.clone()])
    };
    let (etcd, mut events) = Etcd::connect(&behind, keyspace(), Timing::default()).expect("fine");
    etcd.keeper().set(LeaseGoal::Session { ttl: TTL });
    let (sender, mut renewals) = mpsc::unbounded_channel();
    etcd.keeper().on_renewed(Box::new(move |_, deadline| {
        let _ = sender.send(deadline);
    }));
    let loops = etcd.clone();
    let ticker = tokio::spawn(async move {
        loop {
            loops.keeper().progress();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    let session = |event: &EtcdEvent| match event {
        EtcdEvent::Lease(LeaseEvent::Session(session)) if session.ttl == TTL => Some(session.id),
        _ => None,
    };
    let id = wait_for(&mut events, "session", session).await;
    let take = Txn::always(vec![Op::put_leased(Key::Leader, "a")]);
    let outcome = etcd.commit(&take, Duration::from_secs(3)).await;
    assert!(matches!(outcome, TxnOutcome::Committed(_)), "{outcome:?}");
    etcd.keeper().set(LeaseGoal::Leader { ttl: TTL });
    // This is longer than the lease lasts without a keepalive.
    let end = clock::now() + TTL * 2;
    let mut last = clock::now() + TTL;
    while clock::now() < end {
        let deadline = tokio::time::timeout(PATIENCE, renewals.recv()).await;
        let deadline = deadline.expect("in time").expect("the keeper lives");
        assert!(clock::now() < last, "the lease ran out");
        last = deadline;
    }
    assert_eq!(etcd.keeper().session_id(), id, "the session was never lost");
    ticker.abort();
}

/// In an idle cluster, the checks of the lease confirm the leader's watch, so the watch's connection has no traffic.
#[tokio::test]
async fn grpc_proxy_leaves_an_idle_watch_open() {
    /// The proxy of etcd 3.4 closes a connection at the fourth ping, which would come after 64 s.
    const IDLE: Duration = Duration::from_secs(72);
    let cluster = Cluster::start(1).await;
    let proxy = Proxy::start(&cluster.servers[0].url());
    let behind = EtcdConfig {
        use_proxies: true,
        ..config([proxy.url.clone()])
    };
    let mut agent = Agent::start(&behind);
    agent.short_session().await;
    agent.take_record(LENGTH).await;
    agent.etcd.keeper().set(quiet_goal(Revision(0)));
    let end = clock::now() + IDLE;
    while clock::now() < end {
        while let Ok(event) = agent.events.try_recv() {
            assert!(!matches!(event, EtcdEvent::Gap), "the watch was closed");
        }
        tokio::time::sleep(Duration::from_millis(400)).await;
    }
}

/// A server that answers every client with these bytes.
async fn answering(bytes: &'static [u8]) -> String {
    let listener = TcpListener::bind(("127.0.0.1", free_port()))
        .await
        .expect("bind");
    let address = listener.local_addr().expect("bound");
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read(&mut [0; 1024]).await;
            let _ = stream.write_all(bytes).await;
        }
    });
    format!("http://{address}")
}

#[tokio::test]
async fn an_endpoint_without_grpc_is_reported_with_advice() {
    let cases: [(&'static [u8], &str); 2] = [
        (
            b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n",
            "the server answers in HTTP/1.1",
        ),
        (
            &[0x15, 0x03, 0x01, 0x00, 0x02, 0x02, 0x46],
            "the server wants TLS: write https",
        ),
    ];
    for (answer, expected) in cases {
        let url = answering(answer).await;
        let etcd = EtcdClient::open(&config([url.clone()]), keyspace()).expect("fine");
        let error = etcd
            .read(Duration::from_secs(1))
            .await
            .expect_err("it is no etcd");
        let text = error.to_string();
        assert!(text.contains(&format!("{url}: {expected}")), "{text}");
    }
}

#[tokio::test]
async fn a_proxy_and_the_servers_behind_it_are_one_etcd_cluster_under_writes() {
    let cluster = Cluster::start(3).await;
    let proxy = Proxy::start(&cluster.servers[0].url());
    cluster.ready(&config([proxy.url.clone()])).await;
    let urls = cluster.servers.iter().map(|server| server.url());
    let all = config(urls.chain([proxy.url.clone()]));
    let client = EtcdClient::open(&all, keyspace()).expect("fine");
    let put = Txn::always(vec![Op::put(Key::Status, "{}")]);
    let outcome = client.commit(&put, PATIENCE).await;
    assert!(matches!(outcome, TxnOutcome::Committed(_)), "{outcome:?}");
    let writer = client.clone();
    let writes = tokio::spawn(async move {
        loop {
            writer.commit(&put, PATIENCE).await;
        }
    });
    for _ in 0..20 {
        let found = client.compare_addresses().await;
        assert_eq!(found, proto::core::seen::EtcdAddresses::One);
    }
    writes.abort();
}
