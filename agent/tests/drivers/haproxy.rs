//! A real HAProxy finds the leader, with each kind of health check that people have in their configuration.

use std::process::{Child, Command, Stdio};
use std::time::Duration;
use support::clock::without_timers;
use support::etcd::free_port;
use support::rest::{Server, config, exchange, leader, replica};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// The program and its configuration. Both are removed when the test ends, also when it fails.
struct Haproxy {
    process: Child,
    _config: tempfile::NamedTempFile,
}

impl Drop for Haproxy {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The state of the server `node1` in each backend, from HAProxy's statistics.
async fn states(port: u16) -> Option<Vec<(String, String)>> {
    let stream = TcpStream::connect(("127.0.0.1", port)).await.ok()?;
    let reply = exchange(stream, "GET /stats;csv HTTP/1.0\r\n\r\n").await;
    let rows = reply
        .body
        .lines()
        .map(|line| line.split(',').collect::<Vec<_>>());
    let servers = rows.filter(|row| row.get(1) == Some(&"node1"));
    Some(
        servers
            .map(|row| (row[0].to_owned(), row[17].to_owned()))
            .collect(),
    )
}

async fn wait_for(port: u16, expected: &[(&str, &str)]) {
    let mut last = None;
    for _ in 0..100 {
        last = states(port).await;
        let matches = |seen: &Vec<(String, String)>| {
            expected
                .iter()
                .all(|(b, s)| seen.contains(&((*b).to_owned(), (*s).to_owned())))
        };
        if last.as_ref().is_some_and(matches) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("expected {expected:?}, HAProxy says {last:?}");
}

/// The health check of each backend. Many people write the path without a slash, as in `slashless`.
const CHECKS: [(&str, &str); 5] = [
    ("bare", "  option httpchk\n"),
    ("options", "  option httpchk OPTIONS /primary\n"),
    ("slashless", "  option httpchk OPTIONS master\n"),
    ("head", "  option httpchk HEAD /replica\n"),
    (
        "get",
        "  option httpchk\n  http-check send meth GET uri /leader ver HTTP/1.1 hdr Host x\n",
    ),
];

/// Starts HAProxy, which checks this port, and returns the port of its statistics.
fn start_haproxy(check: u16) -> (Haproxy, u16) {
    let stats = free_port();
    let backend = |name: &str, lines: &str| {
        format!(
            "listen {name}\n  bind 127.0.0.1:{}\n{lines}  http-check expect status 200\n  \
             default-server inter 100 fall 1 rise 1\n  server node1 127.0.0.1:9 check port {check}\n",
            free_port()
        )
    };
    let mut text = format!(
        "defaults\n  mode tcp\n  timeout client 5s\n  timeout connect 1s\n  timeout server 5s\n  timeout check 5s\n\
         listen stats\n  mode http\n  bind 127.0.0.1:{stats}\n  stats enable\n  stats uri /stats\n"
    );
    text.extend(CHECKS.map(|(name, lines)| backend(name, lines)));
    (spawn(&text, &[]), stats)
}

/// Runs HAProxy with this configuration and these environment variables.
fn spawn(text: &str, environment: &[(String, String)]) -> Haproxy {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), text).expect("written");
    let started = ["haproxy", "/usr/sbin/haproxy"].iter().find_map(|program| {
        let mut command = Command::new(program);
        command
            .arg("-db")
            .arg("-f")
            .arg(file.path())
            .envs(environment.iter().cloned())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        command.spawn().ok()
    });
    Haproxy {
        process: started.expect("haproxy is installed"),
        _config: file,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn haproxy_finds_the_leader_with_every_kind_of_check() {
    let records = [("leader", "gd-a"), ("config", "{}")];
    let server = Server::start(config(|_| ()), &records, leader).await;
    let (_haproxy, stats) = start_haproxy(server.address.port());
    let writers = |state| ["bare", "options", "slashless", "get"].map(|check| (check, state));
    let all = |writing, reading| [&writers(writing)[..], &[("head", reading)]].concat();
    wait_for(stats, &all("UP", "DOWN")).await;
    server.publish(|p| *p = replica(&server.etcd));
    wait_for(stats, &all("DOWN", "UP")).await;
    server.publish(|p| {
        *p = leader(&server.etcd);
        p.unready = Some("what was recovered has not reached enough standbys yet".into());
    });
    wait_for(stats, &all("DOWN", "DOWN")).await;
}

#[tokio::test]
async fn a_check_that_comes_just_before_the_promotion_finds_the_new_primary() {
    let named = r#"{"leader":"gd-b","member":"gd-a"}"#;
    let other = r#"{"leader":"gd-b","member":"gd-c"}"#;
    for (request, method, expected) in [
        (named, "OPTIONS", 200),
        (named, "GET", 503),
        (other, "OPTIONS", 503),
    ] {
        let records = [("leader", "gd-b"), ("config", "{}"), ("failover", request)];
        let server = Server::start(config(|_| ()), &records, replica).await;
        assert_eq!(server.code(method, "/primary").await, 503, "no promotion");
        let promotion = async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            server.publish(|p| *p = leader(&server.etcd));
        };
        let check = server.code(method, "/primary");
        let code = match expected {
            200 => tokio::join!(check, promotion).0,
            _ => without_timers(check).await,
        };
        assert_eq!(code, expected, "{method} with {request}");
    }
}

#[tokio::test]
async fn a_failing_check_waits_only_if_its_server_is_already_down() {
    let records = [("leader", "gd-b"), ("config", "{}")];
    let server = Server::start(config(|_| ()), &records, replica).await;
    let check = async |path: &str, state: &str| {
        let header = format!("X-Haproxy-Server-State: {state}; name=a/b\r\n");
        server.ask_with("OPTIONS", path, &header, None).await.code
    };
    for state in ["UP", "UP 1/2"] {
        assert_eq!(without_timers(check("/primary", state)).await, 503);
    }
    assert_eq!(without_timers(check("/replica", "DOWN")).await, 200);
    assert_eq!(check("/primary", "DOWN").await, 503, "no promotion");
    let promotion = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        server.publish(|p| *p = leader(&server.etcd));
    };
    assert_eq!(tokio::join!(check("/primary", "DOWN"), promotion).0, 200);
}

/// Starts a mock member, and returns the environment variables that add it to the shipped HAProxy configuration. Its
/// database responds to each byte with `number`. Its health check passes while `primary` is `number`, and hangs while
/// `primary` is `None`.
async fn mock_member(number: u8, primary: watch::Receiver<Option<u8>>) -> [(String, String); 2] {
    let database = TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let rest = TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let address = database.local_addr().expect("an address").to_string();
    let port = rest.local_addr().expect("an address").port().to_string();
    tokio::spawn(async move {
        while let Ok((mut session, _)) = database.accept().await {
            tokio::spawn(async move {
                while session.read_u8().await.is_ok() {
                    let _ = session.write_u8(number).await;
                }
            });
        }
    });
    tokio::spawn(async move {
        while let Ok((mut check, _)) = rest.accept().await {
            let mut primary = primary.clone();
            tokio::spawn(async move {
                let _ = check.read(&mut [0; 1024]).await;
                let current = primary.wait_for(Option::is_some).await.map(|now| *now);
                let code = match current {
                    Ok(current) if current == Some(number) => 200,
                    _ => 503,
                };
                let response = format!("HTTP/1.0 {code} Mock\r\n\r\n");
                let _ = check.write_all(response.as_bytes()).await;
            });
        }
    });
    [
        (format!("GARDEN_NODE{number}"), address),
        (format!("GARDEN_NODE{number}_REST"), port),
    ]
}

/// The number of the member that serves this session, or `None` if HAProxy has closed the session.
async fn served_by(session: &mut TcpStream) -> Option<u8> {
    session.write_u8(0).await.ok()?;
    let response = tokio::time::timeout(Duration::from_secs(30), session.read_u8());
    response.await.expect("a response in time").ok()
}

/// Connects until a session reaches this member.
async fn session_on(member: u8, port: u16) -> TcpStream {
    for _ in 0..300 {
        let connected = TcpStream::connect(("127.0.0.1", port)).await;
        let mut session = connected.expect("HAProxy listens");
        if served_by(&mut session).await == Some(member) {
            return session;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("no new connection reaches member {member}");
}

/// HAProxy limits the TCP connect of a check by `inter`, not by `timeout check`. With a shorter interval, a brief loss of
/// packets closes the sessions on a healthy primary.
#[test]
fn the_shipped_check_that_closes_sessions_has_a_second_to_connect() {
    let shipped = include_str!("../../../deploy/haproxy/haproxy.cfg");
    let lines: Vec<&str> = shipped
        .lines()
        .filter(|line| !line.trim_start().starts_with('#') && line.contains("shutdown-sessions"))
        .collect();
    assert!(!lines.is_empty());
    for line in lines {
        assert!(line.contains(" inter 1s "), "{line}");
    }
}

/// Linux applies `TCP_USER_TIMEOUT` also to a live peer that does not read: a server that waits for a lock, or a dump
/// behind a slow pipe.
#[test]
fn no_shipped_file_takes_a_peer_that_does_not_read_for_a_dead_one() {
    let files = [
        include_str!("../../../deploy/haproxy/haproxy.cfg"),
        include_str!("../../../deploy/gardenos-prod/haproxy/haproxy-prod.cfg"),
        include_str!("../../../deploy/gardenos-prod/patroni/patroni-common.yml"),
        include_str!("../../../deploy/gardenos-prod/pgbouncer/pgbouncer.ini"),
        include_str!("../../../deploy/packaging/patroni.yml"),
    ];
    let limits: Vec<&str> = files
        .into_iter()
        .flat_map(str::lines)
        .filter(|line| !line.trim_start().starts_with(['#', ';']))
        .filter(|line| line.contains("tcp-ut") || line.contains("tcp_user_timeout"))
        .collect();
    assert!(limits.is_empty(), "{limits:#?}");
}

#[tokio::test]
async fn the_shipped_file_keeps_sessions_through_a_stall_and_follows_the_primary() {
    let (primary, seen) = watch::channel(Some(1));
    let (writes, stats) = (free_port(), free_port());
    let mut environment = Vec::new();
    for (name, port) in [
        ("GARDEN_WRITES", writes),
        ("GARDEN_READS", free_port()),
        ("GARDEN_STATISTICS", stats),
    ] {
        environment.push((name.to_owned(), format!("127.0.0.1:{port}")));
    }
    for number in 1..=3 {
        environment.extend(mock_member(number, seen.clone()).await);
    }
    let shipped = include_str!("../../../deploy/haproxy/haproxy.cfg");
    let _haproxy = spawn(shipped, &environment);
    // Until its first check has passed, a server is "UP 1/80", and one failure takes it down.
    wait_for(stats, &[("writes", "UP")]).await;
    let mut session = session_on(1, writes).await;

    primary.send_replace(None);
    tokio::time::sleep(Duration::from_secs(10)).await;
    primary.send_replace(Some(1));
    wait_for(stats, &[("writes", "UP")]).await;
    assert_eq!(served_by(&mut session).await, Some(1), "after the stall");

    primary.send_replace(Some(2));
    session_on(2, writes).await;
    wait_for(stats, &[("writes", "DOWN")]).await;
    assert_eq!(served_by(&mut session).await, None, "on the former primary");
}
