//! Choosing servers, authentication and TLS, against real etcd servers.

use etcd_client::{Permission, PermissionType};
use garden_agent::lease::{Etcd, EtcdEvent, LeaseEvent};
use garden_client::etcd::EtcdClient;
use garden_client::etcd::EtcdError;
use garden_client::http::{HttpClient, HttpOptions};
use garden_config::EtcdConfig;
use garden_config::secret::Secret;
use hyper::Method;
use proto::config::Timing;
use proto::dcs::txn::TxnOutcome;
use proto::dcs::{Key, Op, Txn};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use std::path::Path;
use std::time::{Duration, Instant};
use support::etcd::{
    Cluster, PATIENCE, Relay, TlsFiles, config, free_port, keyspace, scratch, wait_for,
};

const LIMIT: Duration = Duration::from_secs(3);

fn put(value: &str) -> Txn {
    Txn::always(vec![Op::put(Key::Status, value)])
}

async fn commit(etcd: &EtcdClient, value: &str) {
    let outcome = etcd.commit(&put(value), LIMIT).await;
    assert!(matches!(outcome, TxnOutcome::Committed(_)), "{outcome:?}");
}

#[tokio::test]
async fn a_dead_endpoint_makes_no_transaction_fail() {
    let cluster = Cluster::start(1).await;
    let dead = format!("http://127.0.0.1:{}", free_port());
    let etcd =
        EtcdClient::open(&config([dead, cluster.servers[0].url()]), keyspace()).expect("fine");
    for count in 0..20 {
        commit(&etcd, &count.to_string()).await;
    }
    assert_eq!(etcd.endpoint(), cluster.servers[0].url());
}

#[tokio::test]
async fn a_server_that_hangs_is_replaced_by_another() {
    let cluster = Cluster::start(3).await;
    let etcd = EtcdClient::open(&cluster.config(), keyspace()).expect("fine");
    commit(&etcd, "1").await;
    for server in &cluster.servers {
        server.freeze();
        let world = etcd
            .read(Duration::from_secs(10))
            .await
            .expect("two of three answer");
        assert_eq!(world.entries.len(), 1);
        assert_ne!(etcd.endpoint(), server.url());
        commit(&etcd, "2").await;
        server.thaw();
        cluster.ready(&config([server.url()])).await;
    }
}

#[tokio::test]
async fn the_watch_moves_to_another_server_when_its_own_hangs() {
    let cluster = Cluster::start(3).await;
    let (etcd, mut events) =
        Etcd::connect(&cluster.config(), keyspace(), Timing::default()).expect("fine");
    let alive = |event: &EtcdEvent| matches!(event, EtcdEvent::Alive).then_some(());
    wait_for(&mut events, "sign of life", alive).await;
    let url = etcd.client().endpoint();
    let server = cluster
        .servers
        .iter()
        .find(|server| server.url() == url)
        .expect("one of them");
    server.freeze();
    let gap = |event: &EtcdEvent| matches!(event, EtcdEvent::Gap).then_some(());
    wait_for(&mut events, "gap", gap).await;
    wait_for(&mut events, "sign of life", alive).await;
    server.thaw();
    commit(etcd.client(), "1").await;
    // The commit bypasses the driver, so only the watch can deliver it.
    wait_for(&mut events, "snapshot with the commit", |event| {
        matches!(event, EtcdEvent::Snapshot(world) if world.entries.contains_key("status"))
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn members_are_discovered_and_configured_endpoints_stay_as_a_fallback() {
    let mut cluster = Cluster::start(3).await;
    let only = cluster.servers[0].url();
    let (etcd, mut events) =
        Etcd::connect(&config([only.clone()]), keyspace(), Timing::default()).expect("fine");
    let alive = |event: &EtcdEvent| matches!(event, EtcdEvent::Alive).then_some(());
    for _ in 0..3 {
        wait_for(&mut events, "sign of life", alive).await;
    }
    assert_eq!(etcd.client().endpoint(), only, "a working endpoint is kept");
    cluster.servers[0].kill();
    wait_for(&mut events, "gap", |event| {
        matches!(event, EtcdEvent::Gap).then_some(())
    })
    .await;
    wait_for(&mut events, "sign of life", alive).await;
    assert_ne!(etcd.client().endpoint(), only);
    commit(etcd.client(), "1").await;
}

/// The TCP relay simulates a DNS name that moves to a new etcd. The addresses that the old servers advertised stay
/// dead.
#[tokio::test]
async fn an_etcd_on_new_hosts_is_accepted_when_its_name_has_moved() {
    let (old, new) = (Cluster::start(3).await, Cluster::start(1).await);
    let mut name = Relay::start(old.servers[0].port).await;
    let config = config([format!("http://127.0.0.1:{}", name.port)]);
    let (etcd, mut events) = Etcd::connect(&config, keyspace(), Timing::default()).expect("fine");
    let alive = |event: &EtcdEvent| matches!(event, EtcdEvent::Alive).then_some(());
    for _ in 0..3 {
        wait_for(&mut events, "sign of life", alive).await;
    }
    drop(old);
    name.cut().await;
    name.target = new.servers[0].port;
    name.mend().await;
    let moved = Instant::now();
    let other = |event: &EtcdEvent| Some(matches!(event, EtcdEvent::OtherCluster { .. }));
    while !wait_for(&mut events, "event", other).await {
        assert!(moved.elapsed() < 6 * PATIENCE, "the new etcd is refused");
    }
    assert!(moved.elapsed() > PATIENCE, "one address is no majority");
    commit(etcd.client(), "1").await;
}

/// If the message named only one address, an operator would suspect only that host.
#[tokio::test]
async fn an_outage_of_all_servers_is_not_reported_as_a_single_failure() {
    let cluster = Cluster::start(3).await;
    let started = Etcd::connect(&cluster.config(), keyspace(), Timing::default());
    let (etcd, mut events) = started.expect("fine");
    let alive = |event: &EtcdEvent| matches!(event, EtcdEvent::Alive).then_some(());
    wait_for(&mut events, "view", alive).await;
    for server in &cluster.servers {
        server.freeze();
    }
    let told = |event: &EtcdEvent| match event {
        EtcdEvent::Unreachable(why) => why.contains("3 addresses were tried").then_some(()),
        _ => None,
    };
    wait_for(&mut events, "word of all servers", told).await;
    let read = etcd.client().read(Duration::from_secs(5)).await;
    let error = read.expect_err("they stand still").to_string();
    assert!(error.contains("3 addresses were tried"), "{error}");
}

#[tokio::test]
async fn without_an_endpoint_that_answers_the_error_names_the_address() {
    let dead = format!("http://127.0.0.1:{}", free_port());
    let etcd = EtcdClient::open(&config([dead.clone()]), keyspace()).expect("fine");
    let error = etcd
        .read(Duration::from_secs(2))
        .await
        .expect_err("nobody is there");
    assert!(
        matches!(&error, EtcdError::Unreachable { last, .. } if last.contains(&dead)),
        "{error}"
    );
    let outcome = etcd.commit(&put("1"), Duration::from_millis(400)).await;
    assert!(
        matches!(&outcome, TxnOutcome::Unknown(t) if t.starts_with("not sent")),
        "{outcome:?}"
    );
}

#[tokio::test]
async fn a_token_that_etcd_has_forgotten_is_renewed() {
    let mut cluster = Cluster::start(1).await;
    let mut admin = cluster.admin().await;
    admin
        .user_add("root", "secret", None)
        .await
        .expect("add root");
    admin
        .user_grant_role("root", "root")
        .await
        .expect("grant root");
    admin
        .user_add("garden", "hush", None)
        .await
        .expect("add a user");
    admin.role_add("garden").await.expect("add a role");
    let permission = Permission::new(PermissionType::Readwrite, "/service/demo/").with_prefix();
    admin
        .role_grant_permission("garden", permission)
        .await
        .expect("grant");
    admin
        .user_grant_role("garden", "garden")
        .await
        .expect("grant");
    admin.auth_enable().await.expect("enable");
    let login = |password: &str| EtcdConfig {
        username: Some("garden".into()),
        password: Some(Secret::new(password)),
        ..cluster.config()
    };
    let wrong = EtcdClient::open(&login("wrong"), keyspace()).expect("fine");
    let error = wrong
        .read(Duration::from_secs(1))
        .await
        .expect_err("a wrong password");
    assert!(matches!(error, EtcdError::Credentials(_)), "{error}");
    let nobody = EtcdClient::open(&cluster.config(), keyspace()).expect("fine");
    nobody
        .read(Duration::from_secs(1))
        .await
        .expect_err("without a name");
    let (etcd, mut events) =
        Etcd::connect(&login("hush"), keyspace(), Timing::default()).expect("fine");
    let session = |event: &EtcdEvent| match event {
        EtcdEvent::Lease(LeaseEvent::Session(session)) => Some(session.sent_at),
        _ => None,
    };
    let first = wait_for(&mut events, "session", session).await;
    commit(etcd.client(), "1").await;
    // A server has its tokens only in memory, so it forgets them in a restart.
    cluster.servers[0].restart();
    let begin = Instant::now();
    while !matches!(
        etcd.commit(&put("2"), LIMIT).await,
        TxnOutcome::Committed(_)
    ) {
        assert!(begin.elapsed() < PATIENCE);
    }
    let later = |event: &EtcdEvent| session(event).filter(|at| *at > first);
    wait_for(&mut events, "keepalive", later).await;
    let alive = |event: &EtcdEvent| matches!(event, EtcdEvent::Alive).then_some(());
    wait_for(&mut events, "sign of life", alive).await;
    // The watch, the lease renewals and the transactions use separate connections, but share one login. Even that login
    // is unnecessary if the restarted server recovers the token from its log.
    assert!(logins(&cluster.servers[0].url()).await <= 1);
}

/// How many logins a server has seen since it was started.
async fn logins(url: &str) -> u32 {
    let client = HttpClient::new(&HttpOptions::default()).expect("no files");
    let url = format!("{url}/metrics");
    let answer = client
        .request(Method::GET, &url, None, LIMIT)
        .await
        .expect("metrics");
    let text = answer.text();
    let line = text.lines().find(|line| {
        line.starts_with("grpc_server_started_total") && line.contains("\"Authenticate\"")
    });
    let count = line.and_then(|line| line.rsplit(' ').next()?.parse().ok());
    count.unwrap_or_else(|| panic!("no count of logins in {text}"))
}

#[tokio::test]
async fn credentials_do_no_harm_if_authentication_is_disabled() {
    let cluster = Cluster::start(1).await;
    let login = EtcdConfig {
        username: Some("garden".into()),
        password: Some(Secret::new("hush")),
        ..cluster.config()
    };
    commit(&EtcdClient::open(&login, keyspace()).expect("fine"), "1").await;
}

/// A CA, and a certificate for 127.0.0.1 that it has signed, for servers and clients.
fn certificates(dir: &Path) -> TlsFiles {
    std::fs::create_dir_all(dir).expect("create a directory");
    let mut ca_params = CertificateParams::new(Vec::new()).expect("parameters");
    ca_params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_key = KeyPair::generate().expect("a key");
    let ca_cert = ca_params.self_signed(&ca_key).expect("a CA");
    let issuer = Issuer::new(ca_params, ca_key);
    let key = KeyPair::generate().expect("a key");
    let params = CertificateParams::new(vec![String::from("127.0.0.1")]).expect("parameters");
    let cert = params.signed_by(&key, &issuer).expect("a certificate");
    let files = TlsFiles {
        ca: dir.join("ca.pem"),
        cert: dir.join("cert.pem"),
        key: dir.join("key.pem"),
    };
    std::fs::write(&files.ca, ca_cert.pem()).expect("write");
    std::fs::write(&files.cert, cert.pem()).expect("write");
    std::fs::write(&files.key, key.serialize_pem()).expect("write");
    files
}

#[tokio::test]
async fn tls_verifies_both_sides() {
    let dir = scratch("tls");
    let files = certificates(&dir.join("ours"));
    let strangers = certificates(&dir.join("strangers"));
    let cluster = Cluster::launch(1, Some(&files));
    let with = |ca: &TlsFiles, own: Option<&TlsFiles>| EtcdConfig {
        cacert: Some(ca.ca.clone()),
        cert: own.map(|files| files.cert.clone()),
        key: own.map(|files| files.key.clone()),
        ..cluster.config()
    };
    cluster.ready(&with(&files, Some(&files))).await;
    let (etcd, mut events) =
        Etcd::connect(&with(&files, Some(&files)), keyspace(), Timing::default()).expect("fine");
    let alive = |event: &EtcdEvent| matches!(event, EtcdEvent::Alive).then_some(());
    wait_for(&mut events, "sign of life", alive).await;
    commit(etcd.client(), "1").await;
    let refused = [
        with(&strangers, Some(&files)),
        with(&files, Some(&strangers)),
        with(&files, None),
    ];
    for config in refused {
        let etcd = EtcdClient::open(&config, keyspace()).expect("the files are there");
        etcd.read(Duration::from_millis(700))
            .await
            .expect_err("the handshake must fail");
    }
    // A new certificate is used without a restart.
    let mut renewed = with(&files, Some(&strangers));
    for setting in [&mut renewed.cert, &mut renewed.key] {
        let path = setting.as_mut().expect("it is set");
        let copy = path.with_extension("renewed");
        std::fs::copy(&*path, &copy).expect("copy");
        *path = copy;
    }
    let etcd = EtcdClient::open(&renewed, keyspace()).expect("the files are there");
    etcd.read(Duration::from_millis(700))
        .await
        .expect_err("a strange certificate");
    for (from, to) in [(&files.cert, &renewed.cert), (&files.key, &renewed.key)] {
        std::fs::copy(from, to.as_ref().expect("it is set")).expect("copy");
    }
    etcd.read(PATIENCE)
        .await
        .expect("the new certificate counts");
    let mut missing = with(&files, None);
    missing.cacert = Some(dir.join("nothing.pem"));
    let error = EtcdClient::open(&missing, keyspace()).err();
    assert!(matches!(error, Some(EtcdError::Tls(_))), "{error:?}");
    std::fs::remove_dir_all(&dir).expect("clean up");
}

#[tokio::test]
async fn a_client_with_a_certificate_logs_in_when_authentication_is_switched_on() {
    let files = certificates(&scratch("late-login"));
    let cluster = Cluster::launch(1, Some(&files));
    let config = EtcdConfig {
        cacert: Some(files.ca.clone()),
        cert: Some(files.cert.clone()),
        key: Some(files.key.clone()),
        username: Some("root".into()),
        password: Some(Secret::new("secret")),
        ..cluster.config()
    };
    cluster.ready(&config).await;
    let etcd = EtcdClient::open(&config, keyspace()).expect("fine");
    commit(&etcd, "1").await;
    let endpoints = etcd.endpoints();
    let mut admin = endpoints
        .client(&endpoints.current())
        .await
        .expect("a connection");
    admin.user_add("root", "secret", None).await.expect("add");
    admin.user_grant_role("root", "root").await.expect("grant");
    admin.auth_enable().await.expect("enable");
    etcd.read(PATIENCE).await.expect("a login, and the keys");
}

#[tokio::test]
async fn etcd_depends_on_the_machine_that_has_its_majority() {
    let cluster = Cluster::start(1).await;
    let etcd = EtcdClient::open(&cluster.config(), keyspace()).expect("fine");
    for (host, depends) in [("localhost", true), ("127.0.0.2", false)] {
        let begin = Instant::now();
        while etcd.depends_on(&[host.to_string()]).await != Some(depends) {
            assert!(begin.elapsed() < PATIENCE, "{host}");
        }
    }
}
