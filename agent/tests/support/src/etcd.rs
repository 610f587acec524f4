//! Real etcd servers on 127.0.0.1, which a test can suspend, kill and restart. They exit with the test.

use garden_agent::lease::EtcdEvent;
use garden_client::etcd::EtcdClient;
use garden_config::EtcdConfig;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use proto::dcs::Keyspace;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

/// Longest wait for anything in these tests.
pub const PATIENCE: Duration = Duration::from_secs(15);

/// The next port that this process has not used yet. Each test has a network of its own, where all of them are free.
pub fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(21_000);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// TLS files for servers that want client certificates.
#[derive(Clone)]
pub struct TlsFiles {
    /// The CA's certificate.
    pub ca: PathBuf,
    /// Certificate of server and client.
    pub cert: PathBuf,
    /// The private key of `cert`.
    pub key: PathBuf,
}

/// One etcd server process.
pub struct Server {
    args: Vec<String>,
    data_dir: PathBuf,
    /// Its client port.
    pub port: u16,
    tls: bool,
    child: Option<Child>,
}

impl Server {
    fn spawn(&mut self) {
        let log = std::fs::File::create(self.data_dir.with_extension("log")).expect("create a log");
        let mut command = Command::new(crate::programs::etcd_program());
        command
            .args(&self.args)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        command.env("ETCD_UNSUPPORTED_ARCH", std::env::consts::ARCH);
        // SAFETY: the closure makes one system call and allocates nothing.
        unsafe {
            command.pre_exec(|| {
                nix::sys::prctl::set_pdeathsig(Signal::SIGKILL).map_err(std::io::Error::from)
            });
        }
        self.child = Some(command.spawn().expect("start etcd"));
    }

    /// The process ID; `None` while the server is down.
    pub fn pid(&self) -> Option<Pid> {
        let child = self.child.as_ref()?;
        Some(Pid::from_raw(child.id().cast_signed()))
    }

    /// Suspends the process (`SIGSTOP`). The kernel still accepts connections, but nothing responds.
    pub fn freeze(&self) {
        let Some(pid) = self.pid() else { return };
        kill(pid, Signal::SIGSTOP).expect("stop etcd");
        // One thread gets the signal. Until that thread is scheduled, the other threads keep responding.
        let stopped = WaitPidFlag::WSTOPPED | WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
        waitid(Id::Pid(pid), stopped).expect("wait until etcd has stopped");
    }

    /// Continues the process (`SIGCONT`).
    pub fn thaw(&self) {
        let Some(pid) = self.pid() else { return };
        kill(pid, Signal::SIGCONT).expect("continue etcd");
    }

    /// Kills the process (`SIGKILL`).
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Restarts the server with its data.
    pub fn restart(&mut self) {
        self.kill();
        self.spawn();
    }

    /// Restarts the server with etcd's default heartbeat interval and election timeout, instead of the shorter test
    /// values.
    pub fn restart_with_default_times(&mut self) {
        let short = |arg: &String| arg.starts_with("--heartbeat") || arg.starts_with("--election");
        self.args.retain(|arg| !short(arg));
        self.restart();
    }

    /// Restarts the server without data, as a new etcd cluster.
    pub fn wipe(&mut self) {
        self.kill();
        std::fs::remove_dir_all(&self.data_dir).expect("remove the data directory");
        let token = self
            .args
            .iter_mut()
            .find(|a| a.starts_with("--initial-cluster-token"));
        token.expect("it is always given").push('x');
        self.spawn();
    }

    /// The address for clients.
    pub fn url(&self) -> String {
        format!(
            "{}://127.0.0.1:{}",
            if self.tls { "https" } else { "http" },
            self.port
        )
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        let _ = std::fs::remove_dir_all(&self.data_dir);
        let _ = std::fs::remove_file(self.data_dir.with_extension("log"));
    }
}

/// A directory for one test. The caller removes it.
pub fn scratch(what: &str) -> PathBuf {
    let dir = tempfile::TempDir::with_prefix(format!("garden-{what}-"));
    dir.expect("a directory").keep()
}

/// An etcd cluster for one test.
pub struct Cluster {
    /// The etcd servers.
    pub servers: Vec<Server>,
}

impl Cluster {
    /// Starts `count` servers and does not wait until they answer.
    pub fn launch(count: usize, tls: Option<&TlsFiles>) -> Self {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let ports: Vec<(u16, u16)> = (0..count).map(|_| (free_port(), free_port())).collect();
        let members: Vec<String> = ports
            .iter()
            .enumerate()
            .map(|(at, (_, peer))| format!("e{at}=http://127.0.0.1:{peer}"))
            .collect();
        let token = ports
            .first()
            .map_or_else(String::new, |(port, _)| format!("t{port}"));
        let server = |(at, (port, peer)): (usize, &(u16, u16))| {
            let data_dir = scratch("etcd");
            let client_url = format!("{scheme}://127.0.0.1:{port}");
            let peer_url = format!("http://127.0.0.1:{peer}");
            let mut args = vec![
                format!("--name=e{at}"),
                format!("--data-dir={}", data_dir.display()),
                format!("--listen-client-urls={client_url}"),
                format!("--advertise-client-urls={client_url}"),
                format!("--listen-peer-urls={peer_url}"),
                format!("--initial-advertise-peer-urls={peer_url}"),
                format!("--initial-cluster={}", members.join(",")),
                format!("--initial-cluster-token={token}"),
                String::from("--heartbeat-interval=50"),
                String::from("--election-timeout=500"),
                String::from("--log-level=warn"),
                String::from("--logger=zap"),
            ];
            if let Some(files) = tls {
                args.extend([
                    format!("--cert-file={}", files.cert.display()),
                    format!("--key-file={}", files.key.display()),
                    format!("--trusted-ca-file={}", files.ca.display()),
                    String::from("--client-cert-auth"),
                ]);
            }
            let tls = tls.is_some();
            let mut server = Server {
                args,
                data_dir,
                port: *port,
                tls,
                child: None,
            };
            server.spawn();
            server
        };
        Self {
            servers: ports.iter().enumerate().map(server).collect(),
        }
    }

    /// Starts `count` servers and waits until they answer.
    pub async fn start(count: usize) -> Self {
        let cluster = Self::launch(count, None);
        cluster.ready(&cluster.config()).await;
        cluster
    }

    /// Waits until a linearizable read works.
    pub async fn ready(&self, config: &EtcdConfig) {
        let etcd = EtcdClient::open(config, keyspace()).expect("the configuration is fine");
        let deadline = Instant::now() + PATIENCE;
        loop {
            match etcd.read(Duration::from_secs(1)).await {
                Ok(_) => return,
                Err(err) => assert!(Instant::now() < deadline, "etcd does not come up: {err}"),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// A client configuration with the endpoints of all servers.
    pub fn config(&self) -> EtcdConfig {
        config(self.servers.iter().map(Server::url))
    }

    /// A plain `etcd_client` client, for requests that the agent never sends.
    pub async fn admin(&self) -> etcd_client::Client {
        let url = self.servers.first().expect("there is a server").url();
        etcd_client::Client::connect([url], None)
            .await
            .expect("connect")
    }
}

/// A configuration with just these endpoints.
pub fn config(endpoints: impl IntoIterator<Item = String>) -> EtcdConfig {
    EtcdConfig {
        endpoints: endpoints.into_iter().collect(),
        ..EtcdConfig::default()
    }
}

/// The prefix below which the tests write their keys.
pub fn keyspace() -> Keyspace {
    Keyspace::new("service", "demo")
}

/// Waits for an event for which `pick` returns something, and drops the events before it.
pub async fn wait_for<T>(
    events: &mut mpsc::Receiver<EtcdEvent>,
    what: &str,
    mut pick: impl FnMut(&EtcdEvent) -> Option<T>,
) -> T {
    let found = timeout(PATIENCE, async {
        loop {
            let event = events.recv().await.expect("the driver lives");
            if let Some(found) = pick(&event) {
                return found;
            }
        }
    });
    found
        .await
        .unwrap_or_else(|_| panic!("no {what} within {PATIENCE:?}"))
}

/// Asserts that no event matching `pick` arrives for the duration `quiet`.
pub async fn stays_quiet(
    events: &mut mpsc::Receiver<EtcdEvent>,
    quiet: Duration,
    mut pick: impl FnMut(&EtcdEvent) -> bool,
) {
    let end = Instant::now() + quiet;
    while let Ok(event) = tokio::time::timeout_at(end, events.recv()).await {
        let event = event.expect("the driver lives");
        assert!(!pick(&event), "unexpected {event:?}");
    }
}

/// A TCP relay that a test can interrupt to simulate a network failure.
pub struct Relay {
    /// The port on which the relay listens.
    pub port: u16,
    /// The port to which the relay forwards. A change takes effect when the relay is restarted.
    pub target: u16,
    accepted: Arc<AtomicU16>,
    task: Option<tokio::task::JoinHandle<()>>,
}

impl Relay {
    /// Relays to `target`.
    pub async fn start(target: u16) -> Self {
        let mut relay = Self {
            port: free_port(),
            target,
            accepted: Arc::default(),
            task: None,
        };
        relay.mend().await;
        relay
    }

    /// The URL of the relay.
    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// How many connections it has accepted so far.
    pub fn connections(&self) -> u16 {
        self.accepted.load(Ordering::Relaxed)
    }

    /// Ends all connections and refuses new ones.
    pub async fn cut(&mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
            let _ = task.await;
        }
    }

    /// Accepts connections again.
    pub async fn mend(&mut self) {
        let listener = tokio::net::TcpListener::bind(("127.0.0.1", self.port))
            .await
            .expect("bind");
        let (target, accepted) = (self.target, self.accepted.clone());
        self.task = Some(tokio::spawn(async move {
            let mut pairs = JoinSet::new();
            while let Ok((mut inside, _)) = listener.accept().await {
                accepted.fetch_add(1, Ordering::Relaxed);
                pairs.spawn(async move {
                    if let Ok(mut outside) = TcpStream::connect(("127.0.0.1", target)).await {
                        let _ = tokio::io::copy_bidirectional(&mut inside, &mut outside).await;
                    }
                });
            }
        }));
    }
}
