//! A server that a test starts itself, without a driver or a guardian.

use garden_agent::postgres::conf::{self, ConfState};
use garden_agent::postgres::observe::probe::{self, ProbeState};
use garden_agent::postgres::{PgContext, connect, pgdata};
use garden_config::{AgentConfig, Loader, PostgresConfig};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::config::ClusterConfig;
use proto::core::seen::{DataDir, LocalPostgres, Sql, SqlSample, Upstream};
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use support::programs;
use tokio::sync::watch;

/// A server with a directory of its own. Both are removed at the end of the test.
pub struct Node {
    pub dir: PathBuf,
    config: AgentConfig,
    publish: watch::Sender<Arc<AgentConfig>>,
    pub ctx: PgContext,
    _cluster: watch::Sender<Arc<ClusterConfig>>,
    pub server: Option<Child>,
    _temp: tempfile::TempDir,
}

impl Node {
    pub fn new(name: &str, port: u16) -> Self {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let dir = temp.path().to_path_buf();
        let config = agent_config(name, port, &dir);
        let (publish, receiver) = watch::channel(Arc::new(config.clone()));
        let (cluster, cluster_rx) = watch::channel(Arc::new(ClusterConfig::default()));
        let ctx = PgContext::new(receiver, cluster_rx);
        Self {
            dir,
            config,
            publish,
            ctx,
            _cluster: cluster,
            server: None,
            _temp: temp,
        }
    }

    pub fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    pub fn configure(&mut self, change: impl FnOnce(&mut PostgresConfig)) {
        change(&mut self.config.postgresql);
        self.publish.send_replace(Arc::new(self.config.clone()));
    }

    pub async fn start(&mut self, state: &ConfState) {
        conf::write(&self.ctx, state)
            .await
            .expect("write the configuration");
        let command = conf::command_line(&self.ctx, state)
            .await
            .expect("command line");
        let log = fs::File::create(self.dir.join("log")).expect("log");
        let (program, args) = command.split_first().expect("a program");
        let child = Command::new(program)
            .args(args)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("log"))
            .stderr(log)
            .spawn()
            .expect("start PostgreSQL");
        self.server = Some(child);
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }

    pub fn pid(&self) -> i32 {
        i32::try_from(self.server.as_ref().expect("runs").id()).expect("a pid")
    }

    pub fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.pid()), signal).expect("signal the postmaster");
    }

    pub fn stop(&mut self, signal: Signal) {
        self.signal(signal);
        self.server.take().expect("runs").wait().expect("wait");
    }

    /// Samples the state of PostgreSQL. The test supplies the postmaster's pid, as the guardian would, because the pid
    /// in `postmaster.pid` is ignored if it belongs to a child of this process.
    pub async fn sample(&self, state: &mut ProbeState) -> LocalPostgres {
        state.postmaster = self
            .server
            .as_ref()
            .and_then(|s| i32::try_from(s.id()).ok());
        probe::sample(&self.ctx, state).await
    }

    pub async fn until<T>(
        &self,
        state: &mut ProbeState,
        wanted: impl Fn(&LocalPostgres) -> Option<T>,
    ) -> T {
        let started = Instant::now();
        loop {
            let seen = self.sample(state).await;
            if let Some(found) = wanted(&seen) {
                return found;
            }
            let log = self.log();
            assert!(
                started.elapsed() < Duration::from_secs(20),
                "last seen {seen:#?}\n{log}"
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut server) = self.server.take() {
            let pid = Pid::from_raw(i32::try_from(server.id()).unwrap_or(0));
            let _ = kill(pid, Signal::SIGCONT);
            let _ = kill(pid, Signal::SIGQUIT);
            let _ = server.wait();
        }
    }
}

pub fn initdb(node: &Node) {
    let password = node.dir.join("pw");
    fs::write(&password, "s:ecr\\et").expect("write");
    let pwfile = format!("--pwfile={}", password.display());
    programs::initdb(
        &node.data(),
        &["--username=super", "--auth=scram-sha-256", &pwfile],
    );
}

pub fn answer(seen: &LocalPostgres) -> Option<SqlSample> {
    match &seen.sql {
        Sql::Sample(sample) => Some((**sample).clone()),
        _ => None,
    }
}

pub const PRIMARY: ConfState = ConfState {
    upstream: Upstream::None,
    as_primary: true,
    sync_names: None,
    generation: 1,
    standby: false,
    cut_off: false,
    timeline: None,
    bootstrap_rules: false,
    custom_recovery: None,
    keep_existing_recovery: false,
    pauses_at_target: false,
    archive_off: false,
};

pub async fn started_primary(name: &str, port: u16, state: &mut ProbeState) -> Node {
    let mut node = Node::new(name, port);
    assert_eq!(pgdata::inspect(&node.ctx).await, DataDir::Empty);
    initdb(&node);
    node.start(&PRIMARY).await;
    node.until(state, answer).await;
    let client = connect::superuser(&node.ctx).await.expect("connect");
    let role = "CREATE ROLE repl LOGIN REPLICATION PASSWORD 'replsecret'";
    client.batch_execute(role).await.expect("create role");
    node
}

fn agent_config(name: &str, port: u16, dir: &Path) -> AgentConfig {
    let at = dir.display();
    let doc = json!({
        "scope": "facts",
        "name": name,
        "restapi": {"listen": "127.0.0.1:1", "connect_address": "127.0.0.1:1"},
        "etcd3": {"host": "127.0.0.1:1"},
        "postgresql": {
            "listen": format!("127.0.0.1:{port}"),
            "connect_address": format!("127.0.0.1:{port}"),
            "data_dir": format!("{at}/data"),
            "bin_dir": programs::postgres_dir(),
            "pgpass": format!("{at}/pgpass"),
            "use_unix_socket": true,
            "authentication": {
                "superuser": {"username": "super", "password": "s:ecr\\et"},
                "replication": {"username": "repl", "password": "replsecret"},
            },
            "pg_hba": [
                "local all all scram-sha-256",
                "host all all 127.0.0.1/32 scram-sha-256",
                "host replication repl 127.0.0.1/32 scram-sha-256",
            ],
        },
    });
    let file = dir.join("patroni.yml");
    fs::write(&file, doc.to_string()).expect("write");
    let local = Loader::new(Some(&file), Default::default()).and_then(|loader| loader.load());
    let dynamic = serde_json::Map::new();
    let (mut config, _) = local
        .and_then(|local| local.effective(&dynamic))
        .expect("a configuration");
    config.postgresql.parameters = [
        ("max_connections", json!(40)),
        ("shared_buffers", json!("16MB")),
        ("unix_socket_directories", json!(dir.to_string_lossy())),
        ("restore_command", json!("false")),
        ("wal_keep_segments", json!(3)),
        ("log_line_prefix", json!("it's \\ %p ")),
        ("wal_level", json!("logical")),
        // A server would refuse to start with each of these three.
        ("no_such_setting", json!(1)),
        ("autovacuum_max_workers", json!(0)),
        ("log_min_messages", json!("loud")),
    ]
    .map(|(name, value)| (name.to_owned(), value))
    .into();
    config
}
