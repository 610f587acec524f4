//! Runs the scripts on real etcd servers, through their JSON gateway.

use super::{Ask, Do, World};
use serde_json::{Value, json};
use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

/// Longest wait for a response.
const LIMIT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(20);
/// A server that has not responded within this time counts as not responding.
const ANSWER: Duration = Duration::from_millis(400);
/// The TTL of the lease, in seconds.
const TTL: u32 = 5;
const QUOTA: u32 = 4_000_000;

/// "status", "leader", "x" in base64, which the gateway wants.
const STATUS: &str = "c3RhdHVz";
const LEADER: &str = "bGVhZGVy";
const VALUE: &str = "eA==";
const NEVER: &str = "Lm5ldmVy";

/// The next unused port. The test has a network of its own, where all of them are free.
fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(26_900);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

struct Server {
    child: Child,
    port: u16,
    dir: PathBuf,
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

impl Server {
    fn signal(&self, name: &str) {
        let pid = self.child.id().to_string();
        let sent = Command::new("kill").args(["-s", name, &pid]).status();
        assert!(sent.is_ok_and(|status| status.success()), "kill -s {name}");
    }
}

pub struct Cluster {
    servers: Vec<Server>,
    /// The server that was frozen while the others elected a new leader, and the requests sent to it before it resumed.
    deposed: Option<Server>,
    asked: Vec<(Ask, TcpStream)>,
    lease: String,
    /// etcd's leader was killed, so timeouts are expected. Otherwise a timeout means that the machine is too busy.
    leaderless: bool,
    step_since: Instant,
}

/// `etcd --version`.
pub fn version(program: &Path) -> String {
    let output = Command::new(program)
        .arg("--version")
        .output()
        .expect("run etcd");
    let text = String::from_utf8_lossy(&output.stdout);
    let number = text.lines().next().and_then(|line| line.split(": ").nth(1));
    format!("etcd {}", number.unwrap_or("?"))
}

impl Cluster {
    pub fn new(program: &Path, count: usize) -> Self {
        let ports: Vec<(u16, u16)> = (0..count).map(|_| (free_port(), free_port())).collect();
        let named =
            |(at, (_, peer)): (usize, &(u16, u16))| format!("e{at}=http://127.0.0.1:{peer}");
        let members: Vec<String> = ports.iter().enumerate().map(named).collect();
        let members = members.join(",");
        let start = |(at, (port, peer)): (usize, &(u16, u16))| {
            let name = format!("gw-etcd-{}-{port}", std::process::id());
            let dir = std::env::temp_dir().join(name);
            std::fs::create_dir_all(&dir).expect("create");
            let (client, peer) = (
                format!("http://127.0.0.1:{port}"),
                format!("http://127.0.0.1:{peer}"),
            );
            let log = File::create(dir.join("log")).expect("create");
            let mut command = Command::new("setpriv");
            command.args(["--pdeathsig=KILL", "--"]).arg(program);
            command.env("ETCD_UNSUPPORTED_ARCH", std::env::consts::ARCH);
            command
                .arg(format!("--name=e{at}"))
                .arg("--data-dir")
                .arg(dir.join("data"));
            command.arg(format!("--listen-client-urls={client}"));
            command.arg(format!("--advertise-client-urls={client}"));
            command.arg(format!("--listen-peer-urls={peer}"));
            command.arg(format!("--initial-advertise-peer-urls={peer}"));
            command.arg(format!("--initial-cluster={members}"));
            command.arg(format!("--quota-backend-bytes={QUOTA}"));
            if std::env::var_os("GARDEN_LONG").is_some() {
                // As in some installations, an election takes up to ten seconds.
                command.args(["--election-timeout=5000", "--heartbeat-interval=500"]);
            }
            command
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(log);
            Server {
                child: command.spawn().expect("start etcd"),
                port: *port,
                dir,
            }
        };
        let servers = ports.iter().enumerate().map(start).collect();
        let mut cluster = Self {
            servers,
            deposed: None,
            asked: Vec::new(),
            lease: String::new(),
            leaderless: false,
            step_since: Instant::now(),
        };
        cluster.hang_a_key_on_a_lease();
        cluster
    }

    fn hang_a_key_on_a_lease(&mut self) {
        let granted = loop {
            match self.call("lease/grant", &json!({"TTL": TTL})) {
                Some(Ok(granted)) => break granted,
                _ => assert!(self.pause(), "etcd does not come up"),
            }
        };
        self.lease = granted["ID"].as_str().expect("an id").to_owned();
        while self.put(LEADER, true) != "done" {
            assert!(self.pause(), "etcd takes no key");
        }
    }

    /// Sends a request to the first server that responds. The result is a response, a refusal or a timeout.
    fn call(&self, path: &str, body: &Value) -> Option<Result<Value, String>> {
        answer(send(self.servers.first()?, path, body)?)
    }

    fn put(&self, key: &str, on_lease: bool) -> &'static str {
        let lease = if on_lease { self.lease.as_str() } else { "0" };
        let body = json!({"key": key, "value": VALUE, "lease": lease});
        outcome(self.call("kv/put", &body))
    }

    /// Writes until etcd is full.
    fn fill(&self) {
        let much = "A".repeat(400_000);
        let body = json!({"key": STATUS, "value": much});
        let began = Instant::now();
        while !matches!(self.call("kv/put", &body), Some(Err(_))) {
            assert!(began.elapsed() < LIMIT, "etcd is never full");
        }
    }

    /// Removes etcd's leader from the list, so that requests go to the other servers.
    fn take_leader(&mut self) -> Server {
        while self.pause() {
            let status = self.call("maintenance/status", &json!({}));
            let leads = status
                .and_then(Result::ok)
                .is_some_and(|status| status["leader"] == status["header"]["member_id"]);
            if leads {
                self.leaderless = true;
                return self.servers.remove(0);
            }
            self.servers.rotate_left(1);
        }
        panic!("etcd has no leader");
    }
}

fn send(server: &Server, path: &str, body: &Value) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(("127.0.0.1", server.port)).ok()?;
    stream.set_read_timeout(Some(ANSWER)).ok()?;
    let body = body.to_string();
    let length = body.len();
    let head = format!("POST /v3/{path} HTTP/1.0\r\nContent-Length: {length}\r\n\r\n");
    stream.write_all((head + &body).as_bytes()).ok()?;
    Some(stream)
}

fn answer(mut stream: TcpStream) -> Option<Result<Value, String>> {
    let mut text = String::new();
    stream.read_to_string(&mut text).ok()?;
    let (head, body) = text.split_once("\r\n\r\n")?;
    let answer: Value = serde_json::from_str(body.trim()).ok()?;
    // What a refusal looks like depends on the version of etcd's gateway, but not its status.
    match head.split(' ').nth(1) == Some("200") {
        true => Some(Ok(answer)),
        false => Some(Err(answer.to_string())),
    }
}

/// A transaction that tests whether a server has the last written key. Depending on `who`, it includes a no-op write.
fn knows(who: Ask) -> Value {
    let compare = json!({"key": STATUS, "target": "CREATE", "result": "GREATER"});
    let nothing = json!([{"request_delete_range": {"key": NEVER}}]);
    let then = match who {
        Ask::DeposedCommit => nothing,
        _ => json!([]),
    };
    json!({"compare": [compare], "success": then, "failure": then})
}

fn outcome(answer: Option<Result<Value, String>>) -> &'static str {
    match answer {
        Some(Ok(_)) => "done",
        Some(Err(why)) if why.contains("lease not found") => "no such lease",
        Some(Err(why)) if why.contains("space exceeded") => "refused",
        // An error here is etcd's own request timeout.
        Some(Err(_)) | None => "no answer",
    }
}

impl World for Cluster {
    fn act(&mut self, what: Do) {
        match what {
            Do::Fill => self.fill(),
            Do::LoseLeader => drop(self.take_leader()),
            Do::FreezeLeader => {
                let leader = self.take_leader();
                leader.signal("STOP");
                self.deposed = Some(leader);
            }
            Do::ThawLeader => {
                let leader = self.deposed.as_ref().expect("it was frozen");
                let ask = |who| Some((who, send(leader, "kv/txn", &knows(who))?));
                let asked = [Ask::DeposedLook, Ask::DeposedCommit].map(ask);
                self.asked.extend(asked.into_iter().flatten());
                leader.signal("CONT");
            }
            Do::Revoke => {
                let revoked = self.call("lease/revoke", &json!({"ID": self.lease}));
                assert!(matches!(revoked, Some(Ok(_))), "{revoked:?}");
            }
            _ => panic!("{what:?} is for PostgreSQL"),
        }
    }

    fn ask(&mut self, who: Ask) -> Option<String> {
        let text = match who {
            Ask::Put => self.put(STATUS, false),
            Ask::PutOnLease => self.put(LEADER, true),
            Ask::Grant => outcome(self.call("lease/grant", &json!({"TTL": TTL}))),
            Ask::Compare => {
                let compare = json!({"key": LEADER, "target": "CREATE", "result": "GREATER"});
                outcome(self.call("kv/txn", &json!({"compare": [compare]})))
            }
            Ask::Beat => match self.call("lease/keepalive", &json!({"ID": self.lease})) {
                Some(Ok(beat)) if beat["result"].get("TTL").is_some() => "alive",
                Some(Ok(_)) => "unknown",
                _ => "no answer",
            },
            Ask::DeposedLook | Ask::DeposedCommit => {
                let asked = self.asked.iter().position(|(asked, _)| *asked == who);
                let stream = match asked {
                    Some(at) => self.asked.swap_remove(at).1,
                    None => send(self.deposed.as_ref()?, "kv/txn", &knows(who))?,
                };
                match answer(stream) {
                    Some(Ok(found)) if found.get("succeeded").is_some() => "the present",
                    Some(Ok(_)) => "the past",
                    _ => "no answer",
                }
            }
            _ => match (who, self.call("kv/range", &json!({"key": LEADER}))) {
                (Ask::Key, Some(Ok(found))) if found.get("kvs").is_some() => "there",
                (Ask::Key, Some(Ok(_))) => "gone",
                (_, Some(Ok(_))) => "answered",
                _ => "no answer",
            },
        };
        let silent = text == "no answer" && !(self.leaderless && who == Ask::Put);
        (!silent).then(|| text.into())
    }

    fn pause(&mut self) -> bool {
        std::thread::sleep(PAUSE);
        self.step_since.elapsed() < LIMIT
    }

    fn next_step(&mut self) {
        self.step_since = Instant::now();
    }
}
