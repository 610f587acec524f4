//! Requests of operators, `patronictl` and other agents.

mod peers;

use garden_agent::rest::RestRequest;
use proto::core::seen::{AppliedConf, Refusal};
use proto::ids::Revision;
use std::sync::Arc;
use std::time::Duration;
use support::rest::{Server, config, leader};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

const RECORDS: &[(&str, &str)] = &[
    ("leader", "gd-a"),
    (
        "config",
        r#"{"ttl":30,"loop_wait":10,"failsafe_mode":true}"#,
    ),
];

/// A peer that answers every request with this status line and body.
async fn peer(response: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let port = listener.local_addr().expect("address").port();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut head = [0; 4096];
                let _ = stream.read(&mut head).await;
                let _ = stream.write_all(response.as_bytes()).await;
            });
        }
    });
    format!("http://127.0.0.1:{port}/patroni")
}

const GOOD: &str = "HTTP/1.0 503 Service Unavailable\r\n\r\n\
    {\"state\": \"running\", \"role\": \"replica\", \"timeline\": 5, \"replication_state\": \"streaming\", \
      \"xlog\": {\"received_location\": 100, \"replayed_location\": 90}, \
      \"patroni\": {\"scope\": \"garden\"}}";
const LIMITED: &str = "HTTP/1.0 200 OK\r\n\r\n{\"xlog\": {}, \"tags\": {\"nofailover\": true}, \
    \"patroni\": {\"scope\": \"garden\"}}";

fn member(url: &str) -> String {
    format!(r#"{{"api_url":"{url}","state":"running"}}"#)
}

#[tokio::test]
async fn a_patch_of_the_configuration_does_not_overwrite_a_concurrent_change() {
    let server = Server::start(config(|_| ()), RECORDS, leader).await;
    let reply = server
        .ask(
            "PATCH",
            "/config",
            Some(r#"{"ttl": 20, "loop_wait": null, "a": {"b": null}}"#),
        )
        .await;
    let document = r#"{"ttl": 20, "failsafe_mode": true, "a": {"b": null}}"#;
    assert_eq!((reply.code, reply.body.as_str()), (200, document));
    assert_eq!(
        server.etcd.get("config").as_deref(),
        Some(r#"{"ttl":20,"failsafe_mode":true,"a":{"b":null}}"#)
    );
    let before = server.etcd.view().revision;
    for method in ["PATCH", "PUT"] {
        let unreadable = Some(r#"{"postgresql": {"pg_hba": {"a": "b"}}}"#);
        let refused = server.ask(method, "/config", unreadable).await;
        assert_eq!(refused.code, 400);
        assert!(refused.body.contains("postgresql.pg_hba: expected a list"));
    }
    let same = server
        .ask("PATCH", "/config", Some(r#"{"ttl": "20"}"#))
        .await;
    assert_eq!((same.code, same.body.as_str()), (200, document));
    assert_eq!(
        server.etcd.view().revision,
        before,
        "nothing changed, nothing is written"
    );
}

#[tokio::test]
async fn bodies_follow_the_common_rules() {
    let server = Server::start(config(|_| ()), RECORDS, leader).await;
    for target in [
        "PATCH /config",
        "PUT /config",
        "POST /switchover",
        "POST /failover",
        "POST /mpp",
    ] {
        let (method, path) = target.split_once(' ').expect("two words");
        for (body, code) in [
            (None, 411),
            (Some(""), 400),
            (Some("{}"), 400),
            (Some("[1]"), 400),
            (Some("{"), 400),
            (Some("\"x\""), 400),
        ] {
            assert_eq!(
                server.ask(method, path, body).await.code,
                code,
                "{target} {body:?}"
            );
        }
    }
    for path in ["/restart", "/reinitialize"] {
        assert_eq!(
            server.ask("POST", path, Some("[1]")).await.code,
            400,
            "{path}"
        );
    }
    let huge = format!("{{\"a\": \"{}\"}}", "x".repeat(2 << 20));
    let refused = server.ask("POST", "/mpp", Some(&huge)).await;
    assert_eq!(refused.code, 413);
    assert!(
        refused.body.contains("1048576 bytes at most"),
        "{refused:?}"
    );
    let chunked = "POST /mpp HTTP/1.1\r\nHost: x\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n\
                   7\r\n{\"a\":1}\r\n0\r\n\r\n";
    let stream = tokio::net::TcpStream::connect(server.address)
        .await
        .expect("connects");
    assert_eq!(support::rest::exchange(stream, chunked).await.code, 200);
}

#[tokio::test]
async fn put_replaces_and_works_without_a_stored_document() {
    let server = Server::start(config(|_| ()), &[], leader).await;
    assert_eq!(server.code("GET", "/config").await, 502);
    assert_eq!(
        server
            .ask("PATCH", "/config", Some(r#"{"ttl": 20}"#))
            .await
            .code,
        503
    );
    let reply = server.ask("PUT", "/config", Some(r#"{"ttl": 20}"#)).await;
    assert_eq!((reply.code, reply.body.as_str()), (200, r#"{"ttl": 20}"#));
    assert_eq!(server.etcd.get("config").as_deref(), Some(r#"{"ttl":20}"#));
}

#[tokio::test]
async fn without_etcd_switchover_closes_the_connection_and_config_is_an_error() {
    let server = Server::start(config(|_| ()), RECORDS, leader).await;
    server.etcd.set_down(true);
    let body = Some(r#"{"leader": "gd-a"}"#);
    assert_eq!(server.ask("POST", "/switchover", body).await.code, 0);
    assert_eq!(
        server
            .ask("POST", "/failover", Some(r#"{"candidate": "b"}"#))
            .await
            .code,
        0
    );
    assert_eq!(server.code("DELETE", "/switchover").await, 0);
    assert_eq!(server.ask("PATCH", "/config", body).await.code, 503);
    assert_eq!(server.ask("PUT", "/config", body).await.code, 502);
}

#[tokio::test]
async fn a_switchover_ends_when_the_leader_has_changed() {
    let (good, limited) = (member(&peer(GOOD).await), member(&peer(LIMITED).await));
    let records = [
        RECORDS,
        &[
            ("members/gd-a", "{}"),
            ("members/gd-b", good.as_str()),
            ("members/gd-c", limited.as_str()),
        ],
    ]
    .concat();
    let server = Arc::new(Server::start(config(|_| ()), &records, leader).await);
    let impossible = server
        .ask("POST", "/failover", Some(r#"{"candidate": "gd-c"}"#))
        .await;
    assert_eq!(
        (impossible.code, impossible.body.as_str()),
        (
            412,
            "failover is not possible: no good candidates have been found"
        )
    );
    let asking = {
        let server = server.clone();
        tokio::spawn(async move {
            server
                .ask(
                    "POST",
                    "/switchover",
                    Some(r#"{"leader": "gd-a", "candidate": "gd-b"}"#),
                )
                .await
        })
    };
    while server.etcd.get("failover").is_none() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(
        server.etcd.get("failover").as_deref(),
        Some(r#"{"leader":"gd-a","member":"gd-b","by":"127.0.0.1 (REST)"}"#)
    );
    server.publish(|p| p.view = Some(server.etcd.view()));
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(!asking.is_finished());
    server.etcd.put("leader", "gd-b");
    server.etcd.put("members/gd-b", r#"{"role": "promoted"}"#);
    server.publish(|p| p.view = Some(server.etcd.view()));
    // Wait on Tokio's paused clock, because the request would finish by itself after one real second.
    support::clock::in_virtual_time(async { tokio::time::sleep(Duration::from_millis(50)).await })
        .await;
    assert!(!asking.is_finished(), "the new leader takes no writes yet");
    server.etcd.put("members/gd-b", r#"{"role": "primary"}"#);
    server.publish(|p| p.view = Some(server.etcd.view()));
    let reply = asking.await.expect("no panic");
    assert_eq!(
        (reply.code, reply.body.as_str()),
        (200, "Successfully switched over to \"gd-b\"")
    );
}

const REFUSES: &str = "HTTP/1.0 200 OK\r\n\r\n{\"refused\": {\"request\": 1000, \"why\": \"restart is in progress\"}}";

/// When a switchover is refused, its key disappears from etcd. Only the leader knows the reason. The operator must get
/// it, even if another member was asked.
#[tokio::test]
async fn a_refused_switchover_is_answered_with_the_leaders_reason() {
    let (good, refuses) = (member(&peer(GOOD).await), member(&peer(REFUSES).await));
    for leads in ["gd-a", "gd-b"] {
        let records = [
            ("leader", leads),
            ("members/gd-a", good.as_str()),
            ("members/gd-b", refuses.as_str()),
            ("members/gd-c", good.as_str()),
        ];
        let server = Arc::new(Server::start(config(|_| ()), &records, leader).await);
        let asking = {
            let server = server.clone();
            let body = format!(r#"{{"leader": "{leads}", "candidate": "gd-c"}}"#);
            tokio::spawn(async move { server.ask("POST", "/switchover", Some(&body)).await })
        };
        while server.etcd.get("failover").is_none() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        server.etcd.put("failover", "{}");
        server.publish(|p| {
            p.refused = Some(Refusal {
                request: Revision(1000),
                why: "restart is in progress".into(),
            });
            p.view = Some(server.etcd.view());
        });
        let reply = asking.await.expect("no panic");
        let text = "Switchover failed: restart is in progress";
        assert_eq!((reply.code, reply.body.as_str()), (503, text), "{leads}");
    }
}

#[tokio::test]
async fn a_switchover_needs_a_second_member() {
    let records = [RECORDS, &[("members/gd-a", "{}")]].concat();
    let server = Server::start(config(|_| ()), &records, leader).await;
    let reply = server
        .ask("POST", "/switchover", Some(r#"{"leader": "gd-a"}"#))
        .await;
    let text = "switchover is not possible: cluster does not have members except leader";
    assert_eq!((reply.code, reply.body.as_str()), (412, text));
    let reply = server
        .ask("POST", "/failover", Some(r#"{"foo": "bar"}"#))
        .await;
    let text = "Failover could be performed only to a specific candidate";
    assert_eq!((reply.code, reply.body.as_str()), (400, text));
}

#[tokio::test]
async fn a_scheduled_switchover_is_stored_and_deleted() {
    let server = Server::start(config(|_| ()), RECORDS, leader).await;
    assert_eq!(
        server.ask("DELETE", "/switchover", None).await.body,
        "no switchover is scheduled"
    );
    let body = r#"{"leader": "gd-a", "scheduled_at": "2099-01-01T00:00:00Z"}"#;
    let reply = server.ask("POST", "/switchover", Some(body)).await;
    assert_eq!(
        (reply.code, reply.body.as_str()),
        (202, "Switchover scheduled")
    );
    assert_eq!(
        server.etcd.get("failover").as_deref(),
        Some(
            r#"{"leader":"gd-a","scheduled_at":"2099-01-01T00:00:00+00:00","by":"127.0.0.1 (REST) (scheduled)"}"#
        )
    );
    // Only one switchover can be scheduled, and the response reports that the first was dropped.
    let body = r#"{"leader": "gd-a", "scheduled_at": "2099-01-02T00:00:00Z"}"#;
    let reply = server.ask("POST", "/switchover", Some(body)).await;
    assert_eq!(
        reply.body,
        "Switchover scheduled; the switchover that was scheduled for 2099-01-01T00:00:00+00:00 is dropped"
    );
    let reply = server.ask("DELETE", "/switchover", None).await;
    assert_eq!(
        (reply.code, reply.body.as_str()),
        (200, "scheduled switchover deleted")
    );
    assert_eq!(server.etcd.get("failover").as_deref(), Some("{}"));

    // A cancellation that etcd has not confirmed is no conflict: it may have been committed.
    let reply = server.ask("POST", "/switchover", Some(body)).await;
    assert_eq!(reply.code, 202);
    server.etcd.lose_confirmations();
    let reply = server.ask("DELETE", "/switchover", None).await;
    assert_eq!(reply.code, 503);
    assert!(reply.body.contains("etcd has not confirmed the change"));
    assert_eq!(server.etcd.get("failover").as_deref(), Some("{}"));
}

/// Plays the agent's main loop: responds to the next request that the REST server forwards to it.
async fn as_loop(server: &mut Server, code: u16, text: &str) -> String {
    let request = server.requests.recv().await.expect("a request");
    let shown = format!("{request:?}");
    let reply = match request {
        RestRequest::Restart { reply, .. }
        | RestRequest::CancelScheduledRestart { reply }
        | RestRequest::Reinitialize { reply, .. }
        | RestRequest::Failsafe { reply, .. } => reply,
        RestRequest::Reload
        | RestRequest::Abstain(_)
        | RestRequest::Park
        | RestRequest::Unpark
        | RestRequest::Wake
        | RestRequest::Sample => return shown,
    };
    reply
        .send((code, text.to_owned()))
        .expect("the server waits");
    shown
}

async fn ask_while_loop_answers(
    server: &mut Server,
    target: (&str, &str),
    body: Option<&str>,
    answer: (u16, &str),
) -> (support::rest::Reply, String) {
    let address = server.address;
    let length = body
        .map(|b| format!("Content-Length: {}\r\n", b.len()))
        .unwrap_or_default();
    let text = body.unwrap_or_default();
    let request = format!("{} {} HTTP/1.0\r\n{length}\r\n{text}", target.0, target.1);
    let asking = tokio::spawn(async move {
        let stream = tokio::net::TcpStream::connect(address)
            .await
            .expect("connects");
        support::rest::exchange(stream, &request).await
    });
    let seen = as_loop(server, answer.0, answer.1).await;
    (asking.await.expect("no panic"), seen)
}

#[tokio::test]
async fn a_restart_is_refused_at_once_or_answered_by_the_member_loop() {
    let mut server = Server::start(config(|_| ()), RECORDS, leader).await;
    let refused = server
        .ask("POST", "/restart", Some(r#"{"role": "replica"}"#))
        .await;
    assert_eq!(
        (refused.code, refused.body.as_str()),
        (503, "restart conditions are not satisfied")
    );
    let (reply, seen) = ask_while_loop_answers(
        &mut server,
        ("POST", "/restart"),
        None,
        (200, "restarted successfully"),
    )
    .await;
    assert_eq!(
        (reply.code, reply.body.as_str()),
        (200, "restarted successfully")
    );
    assert!(seen.starts_with("Restart"), "{seen}");
    server.publish(|p| p.job = Some("promote".into()));
    let busy = server.ask("POST", "/restart", None).await;
    assert_eq!(
        (busy.code, busy.body.as_str()),
        (503, "promote already in progress")
    );
    let none = server.ask("DELETE", "/restart", None).await;
    assert_eq!(
        (none.code, none.body.as_str()),
        (404, "no restarts are scheduled")
    );
}

#[tokio::test]
async fn the_leader_refuses_to_be_reinitialized() {
    let mut server = Server::start(config(|_| ()), RECORDS, leader).await;
    let refused = server
        .ask("POST", "/reinitialize", Some(r#"{"force": true}"#))
        .await;
    assert_eq!(
        (refused.code, refused.body.as_str()),
        (503, "I am the leader, can not reinitialize")
    );
    server.etcd.put("leader", "gd-b");
    server.publish(|p| p.view = Some(server.etcd.view()));
    let (reply, seen) = ask_while_loop_answers(
        &mut server,
        ("POST", "/reinitialize"),
        Some(r#"{"force": "on"}"#),
        (200, "reinitialize started"),
    )
    .await;
    assert_eq!(
        (reply.code, reply.body.as_str()),
        (200, "reinitialize started")
    );
    assert!(seen.contains("force: true"), "{seen}");
}

/// The job goes on after a timeout, so the client would take a removal of the data for a refusal.
#[tokio::test]
async fn a_reinitialization_is_not_reported_as_refused_while_its_checks_run() {
    let mut server = Server::start(config(|_| ()), RECORDS, leader).await;
    server.etcd.put("leader", "gd-b");
    server.publish(|p| p.view = Some(server.etcd.view()));
    let stream = tokio::net::TcpStream::connect(server.address).await;
    let text = "POST /reinitialize HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
    let slow_loop = async {
        let Some(RestRequest::Reinitialize { reply, .. }) = server.requests.recv().await else {
            panic!("another request");
        };
        support::clock::in_virtual_time(async {
            tokio::time::sleep(Duration::from_secs(20)).await
        })
        .await;
        reply
            .send((200, "reinitialize started".into()))
            .expect("the server waits");
    };
    let (reply, ()) = tokio::join!(
        support::rest::exchange(stream.expect("connects"), text),
        slow_loop
    );
    assert_eq!(reply.code, 200);
}

#[tokio::test]
async fn a_busy_member_loop_blocks_no_other_request() {
    let server = Server::start(config(|_| ()), RECORDS, leader).await;
    for _ in 0..4 {
        assert_eq!(server.code("POST", "/reload").await, 202);
    }
    assert_eq!(
        server.code("POST", "/reload").await,
        503,
        "the queue is full"
    );
    assert_eq!(server.code("GET", "/primary").await, 200);
}

/// An agent applies its own writes before the watch delivers earlier ones, such as a new `/config`.
#[tokio::test]
async fn a_configuration_that_the_view_has_skipped_is_not_reported_as_applied() {
    let server = Server::start(config(|_| {}), RECORDS, leader).await;
    server.etcd.put("config", r#"{"ttl":40}"#);
    let changed = server.etcd.view().revision.0;
    server.etcd.put("status", "{}");
    let own_write = server.etcd.view().revision;
    server.publish(|published| {
        Arc::make_mut(published.view.as_mut().expect("a view")).revision = own_write;
        let postgres = Arc::make_mut(&mut published.postgres);
        postgres.sql_at = published.at + Duration::from_secs(3600);
        postgres.conf = Some(AppliedConf {
            generation: published.settings.conf_generation,
            ..AppliedConf::default()
        });
    });
    let is_applied = async |revision: i64| {
        let target = format!("/garden/restart?revision={revision}");
        let reply = server.ask("GET", &target, None).await;
        reply.body.contains(r#""applied": true"#)
    };
    assert!(!is_applied(changed).await);
    server.publish(|published| published.view = Some(server.etcd.view()));
    assert!(is_applied(changed).await);
    assert!(is_applied(own_write.0).await);
}
