//! A host with its own HAProxy, PgBouncer and follower, on their usual ports.

use anyhow::{Context, Result, ensure};
use chaos_tests::binaries::server_account;
use chaos_tests::operate::NOTICED;
use chaos_tests::process::{self, Launch, Process};
use chaos_tests::{Cluster, Member, http, session, wait};
use garden_ctl::proxy;
use std::collections::BTreeMap;
use std::io::ErrorKind::WouldBlock;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};

/// Stands for PostgreSQL in HAProxy's first file. It never closes a session, like a machine that has frozen.
pub const SILENT_PORT: u16 = 5999;

pub struct Host<'c> {
    pub cluster: &'c Cluster,
    pub dir: PathBuf,
}

/// A session through HAProxy to [`SILENT_PORT`]. Only HAProxy can close it.
pub struct SilentSession {
    client: TcpStream,
    _server: TcpStream,
}

impl SilentSession {
    pub async fn open() -> Result<Self> {
        let listener = TcpListener::bind(("127.0.0.1", SILENT_PORT)).await?;
        let client = wait::until("HAProxy listens", NOTICED, || async {
            let connected = TcpStream::connect("127.0.0.1:5000").await;
            connected.map_err(|err| err.to_string())
        });
        let client = client.await?;
        let (_server, _) = tokio::time::timeout(NOTICED, listener.accept()).await??;
        Ok(Self { client, _server })
    }

    pub fn is_open(&self) -> bool {
        let read = self.client.try_read(&mut [0]);
        read.is_err_and(|err| err.kind() == WouldBlock)
    }

    pub async fn closes(&self) -> Result<()> {
        wait::until("the session is closed", NOTICED, || async {
            (!self.is_open()).then_some(()).ok_or("open".to_owned())
        })
        .await
    }
}

impl<'c> Host<'c> {
    /// A host with this `haproxy.cfg`.
    pub fn new(cluster: &'c Cluster, config: &str) -> Result<Self> {
        let dir = cluster.dir().join("host");
        std::fs::create_dir(&dir)?;
        let host = Self { cluster, dir };
        host.write("haproxy.cfg", config)?;
        Ok(host)
    }

    /// Writes a file, with this host's directory in place of the system's.
    pub fn write(&self, name: &str, text: &str) -> Result<()> {
        let dir = self.dir.to_string_lossy();
        let text = text.replace("/run/garden-haproxy", &dir);
        let text = text.replace("/etc/garden-agent", &dir);
        Ok(std::fs::write(self.dir.join(name), text)?)
    }

    pub fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir.join(name)).unwrap_or_default()
    }

    /// Starts a program as this user, or as PostgreSQL's. Its output goes to the file `log`.
    pub fn spawn(&self, program: &Path, line: &str, log: &str, as_server: bool) -> Result<Process> {
        let user = server_account()?.filter(|_| as_server);
        Process::spawn(&Launch {
            program,
            args: line.split(' ').map(Into::into).collect(),
            env: BTreeMap::from([("PGPASSWORD".into(), "shop-secret".into())]),
            cwd: &self.dir,
            log: &self.dir.join(log),
            user: user.as_ref(),
            network: None,
        })
    }

    pub fn start_haproxy(&self) -> Result<Process> {
        let program = &self.cluster.binaries().haproxy;
        self.spawn(
            program,
            "-W -db -f haproxy.cfg -p pid",
            "haproxy.log",
            false,
        )
    }

    pub fn start_follower(&self) -> Result<Process> {
        let dir = self.dir.display();
        let line = format!("follow-members --file {dir}/haproxy.cfg --run-dir {dir}");
        self.spawn(&self.cluster.binaries().ctl, &line, "follow.log", false)
    }

    /// Starts PgBouncer with outdated passwords, which the follower replaces with those of this member.
    pub async fn start_pgbouncer(&self, member: &Member, certs: &Path) -> Result<Process> {
        let run_dir = self.dir.with_file_name("garden-pgbouncer");
        std::fs::create_dir(&run_dir)?;
        give_to_server(&run_dir)?;
        let config = proxy::pgbouncer_ini(certs.to_str());
        self.write("pgbouncer.ini", &config.replace("/run/", "../"))?;
        let users = proxy::pgbouncer_users(&[("postgres", "outdated")]);
        self.write("pgbouncer.users", &users.map_err(anyhow::Error::msg)?)?;
        let program = &chaos_tests::pgbouncer::program()?;
        let process = self.spawn(program, "pgbouncer.ini", "pgbouncer.log", true)?;
        self.shows("pgbouncer.log", "process up").await?;
        std::os::unix::fs::symlink(&member.config, self.dir.join("patroni.yml"))?;
        let psql = self.cluster.binaries().postgres.join("psql");
        wait::until("shop can log in", NOTICED, || async {
            let line = "-X -h 127.0.0.1 -p 6432 -U shop -c SELECT shop";
            let status = self.spawn(&psql, line, "psql.log", false).ok();
            let status = status.and_then(|mut psql| psql.wait(NOTICED));
            let logs = ["psql.log", "pgbouncer.log", "follow.log"].map(|log| self.read(log));
            let passed = status.filter(|status| status.success());
            passed.map(drop).ok_or(logs.concat())
        })
        .await?;
        Ok(process)
    }

    /// Waits until a file contains `text`.
    pub async fn shows(&self, name: &str, text: &str) -> Result<()> {
        wait::until(&format!("{name} has {text}"), NOTICED, || async {
            let found = self.read(name);
            let all = || format!("{found}\n{}", self.read("follow.log"));
            found.contains(text).then_some(()).ok_or_else(all)
        })
        .await
    }

    /// Waits until the running HAProxy has this number of servers in each of its three backends.
    pub async fn has_servers(&self, number: usize) -> Result<()> {
        wait::until(&format!("{number} servers"), NOTICED, || async {
            let metrics = http::get(7000, "/metrics?no-maint", Duration::from_secs(2)).await;
            let metrics = metrics.map_err(|err| err.to_string())?.body;
            let found = metrics.matches("\nhaproxy_server_weight{").count();
            let why = || format!("{found} in all: {}", self.read("follow.log"));
            (found == 3 * number).then_some(()).ok_or_else(why)
        })
        .await
    }

    /// Waits until new connections for writes reach this member.
    pub async fn writes_to(&self, member: &Member) -> Result<()> {
        wait::until(&format!("writes to {}", member.name), NOTICED, || async {
            let port = async {
                let row = session::client(5000).await?;
                let row = row.query_one("SELECT inet_server_port()", &[]).await?;
                let port: i32 = row.get(0);
                ensure!(port == i32::from(member.postgres_port), "port {port}");
                anyhow::Ok(())
            };
            port.await.map_err(|err| format!("{err:#}"))
        })
        .await
    }
}

/// Makes a certificate for 127.0.0.1 that is its own authority, and returns its directory.
pub fn certificate(cluster: &Cluster) -> Result<PathBuf> {
    let dir = cluster.dir().join("certs");
    std::fs::create_dir(&dir)?;
    let line = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=garden \
                -addext subjectAltName=IP:127.0.0.1 -keyout server.key -out server.crt";
    let mut openssl = std::process::Command::new("openssl");
    openssl.args(line.split(' ')).current_dir(&dir);
    process::tool(openssl, "").context("openssl")?;
    std::fs::copy(dir.join("server.crt"), dir.join("ca.crt"))?;
    let key = dir.join("server.key");
    std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o600))?;
    give_to_server(&key)?;
    Ok(dir)
}

pub fn give_to_server(path: &Path) -> Result<()> {
    let user = server_account()?.map(|user| user.uid.as_raw());
    Ok(std::os::unix::fs::chown(path, user, None)?)
}
