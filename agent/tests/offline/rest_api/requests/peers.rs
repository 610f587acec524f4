//! Requests between members.

use super::{GOOD, RECORDS, as_loop, peer};
use garden_agent::lease::peers::Position;
use garden_agent::lease::peers::{FailsafeMessage, Peers};
use garden_agent::rest::RestRequest;
use proto::ids::{Epoch, MemberName};
use proto::lease::peer::ClusterIdentity;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use support::rest::{Server, config, leader, replica};
use tokio::net::TcpListener;

fn garden() -> ClusterIdentity {
    ClusterIdentity::of("garden", None)
}

#[tokio::test]
async fn failsafe_is_accepted_with_our_position() {
    let mut server = Server::start(config(|_| ()), RECORDS, replica).await;
    let url = format!("http://{}/patroni", server.address);
    let peers = Peers::new(&config(|_| ()).ctl).expect("client");
    let all = BTreeMap::from([(MemberName::from("gd-a"), url)]);
    let message = FailsafeMessage {
        name: "gd-b".into(),
        conn_url: "postgres://b/".into(),
        api_url: "http://b/".into(),
        slots: BTreeMap::from([("gd_a".into(), 5)]),
        grant_length: Some(Duration::from_millis(8_600)),
    };
    let asking = {
        let (peers, all, message) = (peers.clone(), all.clone(), message.clone());
        tokio::spawn(async move { peers.failsafe(&garden(), &all, &message).await })
    };
    let seen = as_loop(&mut server, 200, "Accepted").await;
    let told = ["gd-b", "gd_a", "grant_length: Some(8.6s)"];
    assert!(told.iter().all(|text| seen.contains(text)), "{seen}");
    let verdict = asking.await.expect("no panic");
    assert!(verdict.accepted, "{verdict:?}");
    assert_eq!(
        verdict.positions.get(&"gd-a".into()).map(|lsn| lsn.0),
        Some(100)
    );
    server.publish(|p| *p = leader(&server.etcd));
    let refused = peers.failsafe(&garden(), &all, &message).await;
    assert!(!refused.accepted);
    assert_eq!(
        refused.refusals.get(&"gd-a".into()).map(String::as_str),
        Some("500: Running as a leader")
    );
    server.etcd.put("config", "{}");
    server.publish(|p| *p = replica(&server.etcd));
    assert_eq!(
        server
            .ask("POST", "/failsafe", Some("{\"a\": 1}"))
            .await
            .code,
        502,
        "switched off"
    );
}

/// A candidate needs the age to tell whether a WAL position predates the end of the last leader's term (S3). A primary
/// needs the highest term number (epoch) to tell whether another member has led since (S23).
#[tokio::test]
async fn a_member_reports_the_age_of_its_position_and_the_highest_epoch() {
    let server = Server::start(config(|_| ()), RECORDS, replica).await;
    let url = format!("http://{}/patroni", server.address);
    let peers = Peers::new(&config(|_| ()).ctl).expect("client");
    let all = BTreeMap::from([(MemberName::from("gd-a"), url)]);
    let minute = Duration::from_secs(60);
    for least in [Duration::ZERO, minute] {
        server.publish(|p| {
            let mut postgres = (*p.postgres).clone();
            postgres.sql_at = garden_agent::clock::now() - least;
            p.postgres = std::sync::Arc::new(postgres);
            p.peer.epoch = Epoch(7);
        });
        let answers = peers.ask(&garden(), &all, Duration::from_secs(10)).await;
        let status = answers.get(&"gd-a".into()).and_then(|a| a.status.clone());
        let status = status.expect("answered");
        assert_eq!(status.epoch, Epoch(7));
        let age = status.age;
        assert!(age > least && age < least + minute, "{age:?}");
    }
}

#[tokio::test]
async fn a_wal_position_is_fresh_only_if_sampled_after_the_request_arrived() {
    let mut server = Server::start(config(|_| ()), RECORDS, replica).await;
    let url = format!("http://{}/patroni", server.address);
    let peers = Peers::new(&config(|_| ()).ctl).expect("client");
    let all = BTreeMap::from([(MemberName::from("gd-a"), url)]);
    let mut is_fresh = async |postgres_answers: bool| {
        let cluster = garden();
        let question = async {
            let limit = Duration::from_secs(10);
            peers
                .send(&cluster, &all, Position::Fresh, limit)
                .first_results(limit)
                .await
        };
        let member_loop = async {
            let request = server.requests.recv().await;
            assert!(matches!(request, Some(RestRequest::Sample)));
            if postgres_answers {
                server.publish(|p| {
                    Arc::make_mut(&mut p.postgres).sql_at = garden_agent::clock::now()
                });
            }
        };
        let (answers, ()) = tokio::join!(question, member_loop);
        let answer = answers.values().next().expect("one was asked");
        assert!(answer.status.is_some());
        answer.tells_since(answer.asked_at)
    };
    assert!(!is_fresh(false).await);
    // Try three times, because on a busy machine the new sample of PostgreSQL may arrive too late.
    assert!(is_fresh(true).await || is_fresh(true).await || is_fresh(true).await);
}

#[tokio::test]
async fn members_are_asked_at_the_same_time_and_within_the_limit() {
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let silent_url = format!("http://{}/patroni", silent.local_addr().expect("address"));
    let urls = [
        ("good", peer(GOOD).await),
        (
            "agent",
            peer("HTTP/1.0 200 OK\r\n\r\n{\"state\": \"crashed\", \"patroni\": {\"scope\": \"garden\"}}").await,
        ),
        ("garbage", peer("HTTP/1.0 200 OK\r\n\r\nhello").await),
        (
            "primary",
            peer("HTTP/1.0 200 OK\r\n\r\n{\"role\": \"master\", \"wal\": {\"location\": 7}, \"patroni\": {\"scope\": \"garden\"}}").await,
        ),
        ("silent", silent_url),
        ("nobody", "http://127.0.0.1:1/patroni".to_owned()),
        ("nonsense", "not a url".to_owned()),
    ];
    let asked: BTreeMap<MemberName, String> = urls
        .into_iter()
        .map(|(name, url)| (name.into(), url))
        .collect();
    let peers = Peers::new(&config(|_| ()).ctl).expect("client");
    let answers = peers.ask(&garden(), &asked, Duration::from_secs(3)).await;
    assert_eq!(answers.len(), asked.len());
    let status = |name: &str| {
        answers
            .get(&name.into())
            .and_then(|answer| answer.status.clone())
    };
    let good = status("good").expect("answered");
    assert_eq!(
        (good.position.0, good.streaming, good.is_primary),
        (100, true, false)
    );
    assert_eq!(good.timeline.map(|t| t.0), Some(5));
    assert!(status("agent").is_some_and(|s| s.agent_only));
    assert!(status("primary").is_some_and(|s| s.is_primary && s.position.0 == 7));
    for name in ["garbage", "silent", "nobody", "nonsense"] {
        assert_eq!(status(name), None, "{name}");
    }
    assert!(
        peers
            .answers(asked.get(&"good".into()).expect("there"))
            .await
    );
    assert!(!peers.answers("http://127.0.0.1:1/patroni").await);
}

#[tokio::test]
async fn status_polls_reuse_a_connection_and_reconnect_when_it_closes() {
    let server = Server::start(config(|_| ()), RECORDS, leader).await;
    let relay = TcpListener::bind("127.0.0.1:0").await.expect("listen");
    let url = format!("http://{}/patroni", relay.local_addr().expect("bound"));
    let all = BTreeMap::from([(MemberName::from("gd-a"), url)]);
    let peers = Peers::new(&config(|_| ()).ctl).expect("client");
    for _ in 0..2 {
        let one_connection = async {
            let (mut inside, _) = relay.accept().await?;
            let mut outside = tokio::net::TcpStream::connect(server.address).await?;
            tokio::io::copy_bidirectional(&mut inside, &mut outside).await
        };
        let three_questions = async {
            for _ in 0..3 {
                let answers = peers.ask(&garden(), &all, Duration::from_secs(10)).await;
                assert!(answers.values().all(|answer| answer.status.is_some()));
            }
        };
        tokio::select! {
            ended = one_connection => panic!("the connection was not kept: {ended:?}"),
            () = three_questions => {}
        }
    }
}

#[tokio::test]
async fn a_response_after_the_first_results_is_still_delivered() {
    let server = Server::start(config(|_| ()), RECORDS, leader).await;
    let relay = TcpListener::bind("127.0.0.1:0").await.expect("listen");
    let url = format!("http://{}/patroni", relay.local_addr().expect("bound"));
    let all = BTreeMap::from([(MemberName::from("gd-a"), url)]);
    let peers = Peers::new(&config(|_| ()).ctl).expect("client");
    let mut requests = peers.send(&garden(), &all, Position::Last, Duration::from_secs(60));
    let first = requests.first_results(Duration::from_millis(10)).await;
    assert!(first[&"gd-a".into()].open);
    let (mut inside, _) = relay.accept().await.expect("accept");
    let mut outside = tokio::net::TcpStream::connect(server.address)
        .await
        .expect("connect");
    tokio::spawn(async move { tokio::io::copy_bidirectional(&mut inside, &mut outside).await });
    let (_, late) = requests.next_result().await.expect("a result");
    assert!(late.status.is_some() && !late.open);
}

fn request_of_the_leader() -> FailsafeMessage {
    FailsafeMessage {
        name: "gd-b".into(),
        conn_url: "postgres://b/".into(),
        api_url: "http://b/".into(),
        slots: BTreeMap::new(),
        grant_length: None,
    }
}

/// The server is gd-a of the cluster `garden`.
#[tokio::test]
async fn another_member_at_the_address_neither_votes_nor_grants_time() {
    let server = Server::start(config(|_| ()), RECORDS, replica).await;
    let url = format!("http://{}/patroni", server.address);
    let peers = Peers::new(&config(|_| ()).ctl).expect("client");
    for (scope, name) in [("garden", "gd-c"), ("other", "gd-a")] {
        let cluster = ClusterIdentity::of(scope, None);
        let all = BTreeMap::from([(MemberName::from(name), url.clone())]);
        let answers = peers.ask(&cluster, &all, Duration::from_secs(10)).await;
        assert_eq!(answers[&name.into()].status, None, "{name} of {scope}");
        assert!(peers.is_stranger(&cluster, &name.into(), &url).await);
        let verdict = peers
            .failsafe(&cluster, &all, &request_of_the_leader())
            .await;
        assert!(!verdict.accepted);
        let why = &verdict.refusals[&name.into()];
        assert!(why.ends_with("this is gd-a of garden"), "{why}");
    }
}

/// Like Patroni, this member accepts every failsafe request, and names itself only in its status.
#[tokio::test]
async fn the_grant_of_an_older_member_counts_only_if_its_status_has_the_right_name() {
    let status = r#"{"patroni": {"scope": "garden", "name": "gd-c"}}"#;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let url = format!("http://{}/patroni", listener.local_addr().expect("bound"));
    let routes = axum::Router::new()
        .route(
            "/patroni",
            axum::routing::get(move || async move { status }),
        )
        .route(
            "/failsafe",
            axum::routing::post(|_: String| async { "Accepted" }),
        );
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = hyper_util::service::TowerToHyperService::new(routes.clone());
            let server = hyper::server::conn::http1::Builder::new();
            tokio::spawn(server.serve_connection(hyper_util::rt::TokioIo::new(stream), service));
        }
    });
    let peers = Peers::new(&config(|_| ()).ctl).expect("client");
    for (name, counts) in [("gd-c", true), ("gd-d", false)] {
        let all = BTreeMap::from([(MemberName::from(name), url.clone())]);
        let verdict = peers
            .failsafe(&garden(), &all, &request_of_the_leader())
            .await;
        assert_eq!(verdict.accepted, counts, "{verdict:?}");
    }
}

/// Envoy answers 403 to an `Upgrade` that it is not configured for, and passes other requests on.
#[tokio::test]
async fn only_a_403_of_the_member_itself_counts_as_refused_credentials() {
    use garden_agent::lease::heartbeats::NoLine;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    for (without_upgrade, refused) in [(426, false), (403, true)] {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("bind");
        let url = format!("http://{}/patroni", listener.local_addr().expect("bound"));
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = [0; 2048];
                let length = stream.read(&mut request).await.unwrap_or(0);
                let request = String::from_utf8_lossy(&request[..length]).to_lowercase();
                let upgrades = request.contains("\r\nupgrade:");
                let status = if upgrades { 403 } else { without_upgrade };
                let response = format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n");
                let _ = stream.write_all(response.as_bytes()).await;
            }
        });
        let dial = Peers::new(&config(|_| ()).ctl).expect("client").dial();
        let failure = dial(url).await.err().expect("no connection");
        assert_eq!(
            matches!(failure, NoLine::Refused(_)),
            refused,
            "{failure:?}"
        );
    }
}
