//! Health checks must be answered at once, even if there are many clients that are slow or send nothing.

use std::time::Duration;
use support::clock::{in_virtual_time, without_timers};
use support::rest::{Server, config, leader};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const RECORDS: &[(&str, &str)] = &[("leader", "gd-a"), ("config", "{}")];

async fn assert_prompt(server: &Server) {
    assert_eq!(
        without_timers(server.code("OPTIONS", "/primary")).await,
        200
    );
}

#[tokio::test]
async fn hundreds_of_idle_and_half_sent_requests_delay_no_health_check() {
    let server = Server::start(config(|_| ()), RECORDS, leader).await;
    let mut held = Vec::new();
    for n in 0..600 {
        let mut stream = TcpStream::connect(server.address).await.expect("connects");
        match n % 3 {
            0 => {}
            1 => stream.write_all(b"GET /primary HT").await.expect("sends"),
            _ => stream
                .write_all(b"POST /mpp HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n{")
                .await
                .expect("sends"),
        }
        held.push(stream);
        if n % 100 == 99 {
            assert_prompt(&server).await;
        }
    }
    assert_prompt(&server).await;
}

#[tokio::test]
async fn a_client_that_sends_nothing_is_disconnected() {
    let server = Server::start(config(|_| ()), RECORDS, leader).await;
    let mut idle = TcpStream::connect(server.address).await.expect("connects");
    let mut half = TcpStream::connect(server.address).await.expect("connects");
    half.write_all(b"GET /primary HTTP/1.1\r\nHost")
        .await
        .expect("sends");
    let mut kept = TcpStream::connect(server.address).await.expect("connects");
    kept.write_all(b"OPTIONS / HTTP/1.1\r\nHost: x\r\nConnection: keep-alive\r\n\r\n")
        .await
        .expect("sends");
    let mut body = TcpStream::connect(server.address).await.expect("connects");
    body.write_all(b"POST /mpp HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n{")
        .await
        .expect("sends");
    for (what, stream) in [
        ("idle", &mut idle),
        ("half", &mut half),
        ("kept", &mut kept),
        ("body", &mut body),
    ] {
        let mut bytes = Vec::new();
        let ended = tokio::time::timeout(Duration::from_secs(25), stream.read_to_end(&mut bytes));
        let _ = in_virtual_time(ended)
            .await
            .0
            .unwrap_or_else(|_| panic!("{what}: still connected"));
    }
}

#[tokio::test]
async fn the_server_finishes_open_requests_before_it_stops() {
    let mut server = Server::start(config(|_| ()), RECORDS, leader).await;
    let mut stream = TcpStream::connect(server.address).await.expect("connects");
    stream
        .write_all(b"POST /restart HTTP/1.1\r\nHost: x\r\n\r\n")
        .await
        .expect("sends");
    let _idle = TcpStream::connect(server.address).await.expect("connects");
    let request = server.requests.recv().await.expect("a restart");
    let stopping = tokio::spawn(server.handle.shutdown(Duration::from_secs(20)));
    let refused = async {
        while TcpStream::connect(server.address).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let refused = tokio::time::timeout(Duration::from_secs(10), refused).await;
    refused.expect("the server stops accepting connections");
    if let garden_agent::rest::RestRequest::Restart { reply, .. } = request {
        reply
            .send((200, "restarted successfully".into()))
            .expect("the server waits");
    }
    let mut text = String::new();
    stream.read_to_string(&mut text).await.expect("an answer");
    assert!(text.ends_with("restarted successfully"), "{text}");
    in_virtual_time(stopping).await.0.expect("no panic");
}

/// Asserts that the server refuses a request or closes the connection in time, without an error 5xx.
async fn refused(server: &Server, what: &str, request: &[u8], close: bool) {
    let mut stream = TcpStream::connect(server.address).await.expect("connects");
    // The server may refuse it before everything was sent.
    let _ = stream.write_all(request).await;
    if close {
        let _ = stream.shutdown().await;
    }
    let mut bytes = Vec::new();
    let ended = tokio::time::timeout(Duration::from_secs(25), stream.read_to_end(&mut bytes)).await;
    // A reset also closes the connection.
    let _ = ended.unwrap_or_else(|_| panic!("{what}: still connected"));
    let text = String::from_utf8_lossy(&bytes);
    let code = text
        .split(' ')
        .nth(1)
        .and_then(|code| code.parse::<u16>().ok());
    assert!(
        code.is_none_or(|code| (400..500).contains(&code)),
        "{what}: {}",
        text.lines().next().unwrap_or_default()
    );
    assert_prompt(server).await;
}

/// What is wrong, the request, and whether the client closes its side after it.
type Bad = (&'static str, String, bool);

fn bad_heads() -> Vec<Bad> {
    let long = "x".repeat(300_000);
    let many: String = (0..500).map(|n| format!("X-{n}: y\r\n")).collect();
    let get = "GET / HTTP/1.1\r\n";
    vec![
        (
            "a long path",
            format!("GET /{long} HTTP/1.1\r\nHost: x\r\n\r\n"),
            false,
        ),
        (
            "a long header",
            format!("{get}Host: x\r\nX: {long}\r\n\r\n"),
            false,
        ),
        ("many headers", format!("{get}Host: x\r\n{many}\r\n"), false),
        (
            "headers without an end",
            format!("{get}{}", "X: y\r\n".repeat(100_000)),
            false,
        ),
        (
            "a header without a colon",
            format!("{get}nothing\r\n\r\n"),
            false,
        ),
        (
            "a head cut short",
            "GET /primary HTTP/1.1\r\nHos".into(),
            true,
        ),
        ("no HTTP", "\u{0}\u{1}\u{2} hello\r\n\r\n".into(), false),
        (
            "TLS on a plain port",
            "\u{16}\u{3}\u{1}\u{0}\u{5}hello\r\n\r\n".into(),
            false,
        ),
    ]
}

fn bad_bodies() -> Vec<Bad> {
    let big = "x".repeat(2 << 20);
    let post = |rest: String| format!("POST /mpp HTTP/1.1\r\nHost: x\r\n{rest}");
    let length = |length: &str, body: &str| post(format!("Content-Length: {length}\r\n\r\n{body}"));
    let chunks = |chunks: &str| post(format!("Transfer-Encoding: chunked\r\n\r\n{chunks}"));
    let two = "Content-Length: 2\r\nContent-Length: 3\r\n\r\n{}";
    vec![
        (
            "a body that is too long",
            length(&big.len().to_string(), &big),
            false,
        ),
        (
            "a body that claims to be huge",
            length("99999999999", "{"),
            true,
        ),
        ("a length below zero", length("-1", ""), false),
        ("a length of letters", length("ten", ""), false),
        ("two lengths", post(two.into()), false),
        ("a body cut short", length("100", "{\"a\": 1"), true),
        ("chunks of nonsense", chunks("zz\r\nabc\r\n"), false),
        ("a chunk cut short", chunks("ff\r\nabc"), true),
    ]
}

#[tokio::test]
async fn bad_requests_are_refused_and_disturb_nobody_else() {
    let server = Server::start(config(|_| ()), RECORDS, leader).await;
    for (what, request, close) in bad_heads().into_iter().chain(bad_bodies()) {
        refused(&server, what, request.as_bytes(), close).await;
    }
}
