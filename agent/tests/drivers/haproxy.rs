//! A real HAProxy finds the leader, with each kind of health check that people have in their configuration.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use support::clock::without_timers;
use support::etcd::free_port;
use support::rest::{Server, config, exchange, leader, replica};
use tokio::net::TcpStream;

/// The program and its configuration. Both are removed when the test ends, also when it fails.
struct Haproxy(Child, PathBuf);

impl Drop for Haproxy {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
        let _ = std::fs::remove_file(&self.1);
    }
}

/// The states of the servers in each backend, from HAProxy's statistics.
async fn states(port: u16) -> Option<Vec<(String, String)>> {
    let stream = TcpStream::connect(("127.0.0.1", port)).await.ok()?;
    let reply = exchange(stream, "GET /stats;csv HTTP/1.0\r\n\r\n").await;
    let rows = reply
        .body
        .lines()
        .map(|line| line.split(',').collect::<Vec<_>>());
    let servers = rows.filter(|row| row.get(1) == Some(&"s"));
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
             default-server inter 100 fall 1 rise 1\n  server s 127.0.0.1:9 check port {check}\n",
            free_port()
        )
    };
    let mut text = format!(
        "defaults\n  mode tcp\n  timeout client 5s\n  timeout connect 1s\n  timeout server 5s\n  timeout check 5s\n\
         listen stats\n  mode http\n  bind 127.0.0.1:{stats}\n  stats enable\n  stats uri /stats\n"
    );
    text.extend(CHECKS.map(|(name, lines)| backend(name, lines)));
    let file = std::env::temp_dir().join(format!("garden-haproxy-{}.cfg", std::process::id()));
    std::fs::write(&file, text).expect("written");
    let started = ["haproxy", "/usr/sbin/haproxy"].iter().find_map(|program| {
        let mut command = Command::new(program);
        command
            .arg("-db")
            .arg("-f")
            .arg(&file)
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        command.spawn().ok()
    });
    (Haproxy(started.expect("haproxy is installed"), file), stats)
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
        p.hold_back = Some("what was recovered is not on a quorum yet".into());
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
