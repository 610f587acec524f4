//! Runs PgBouncer with transaction pooling in front of a cluster's HAProxy.

use crate::binaries::on_path;
use crate::binaries::server_account;
use crate::builder::Builder;
use crate::cluster::Cluster;
use crate::ports::address;
use crate::process::{Launch, Process};
use crate::template::{self, SUPERUSER, SUPERUSER_PASSWORD};
use crate::wait;
use anyhow::{Context, Result};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// The pooled database.
const DATABASE: &str = "postgres";

const RECOMMENDED: &str = "server_login_retry = 1";

const ADMIN: &str = "garden";
const ADMIN_PASSWORD: &str = "console-secret";

/// The first PgBouncer listens this far above HAProxy's port for writes, within the cluster's block of ports.
const PORT_OFFSET: u16 = 5;

/// The first `pgbouncer` in the test's own `PATH`. The processes that a test starts have another `PATH`.
///
/// # Errors
/// When there is none.
pub fn program() -> Result<std::path::PathBuf> {
    on_path("pgbouncer").context("no pgbouncer found: install pgbouncer")
}

/// A running PgBouncer. It ends with its cluster.
#[derive(Debug)]
pub struct PgBouncer {
    /// Its port, for clients and for the console.
    pub port: u16,
    _process: Process,
}

impl PgBouncer {
    /// Starts the PgBouncer with this number, from 0 to 4, with the settings that the manual recommends.
    ///
    /// # Errors
    /// When it is not installed, or does not accept connections.
    pub async fn start(cluster: &Cluster, index: u16) -> Result<Self> {
        Self::start_with(cluster, index, RECOMMENDED).await
    }

    /// Starts PgBouncer with these lines of `[pgbouncer]` instead of the recommended ones.
    ///
    /// # Errors
    /// As [`PgBouncer::start`].
    pub async fn start_with(cluster: &Cluster, index: u16, settings: &str) -> Result<Self> {
        Self::launch(
            cluster,
            cluster.ports().writes,
            (index, index),
            DATABASE,
            settings,
        )
        .await
    }

    /// Starts the first PgBouncer with a wildcard instead of a named database.
    ///
    /// # Errors
    /// As [`PgBouncer::start`].
    pub async fn with_wildcard(cluster: &Cluster) -> Result<Self> {
        Self::launch(cluster, cluster.ports().writes, (0, 0), "*", RECOMMENDED).await
    }

    /// Starts the process with this number on the port of the first one, with `so_reuseport`.
    ///
    /// # Errors
    /// As [`PgBouncer::start`].
    pub async fn on_shared_port(cluster: &Cluster, index: u16) -> Result<Self> {
        let settings = format!("{RECOMMENDED}\nso_reuseport = 1");
        Self::launch(
            cluster,
            cluster.ports().writes,
            (index, 0),
            DATABASE,
            &settings,
        )
        .await
    }

    /// Starts the first PgBouncer in front of another HAProxy than the cluster's own.
    pub(crate) async fn in_front_of(cluster: &Cluster, writes: u16) -> Result<Self> {
        Self::launch(cluster, writes, (0, 0), DATABASE, RECOMMENDED).await
    }

    /// Runs a command on the admin console.
    ///
    /// # Errors
    /// When PgBouncer refuses the login or the command.
    pub async fn command(&self, command: &str) -> Result<()> {
        let login = format!(
            "host=127.0.0.1 port={} dbname=pgbouncer user={ADMIN} password={ADMIN_PASSWORD}",
            self.port
        );
        let (client, connection) = tokio_postgres::connect(&login, tokio_postgres::NoTls).await?;
        tokio::spawn(connection);
        Ok(client.batch_execute(command).await?)
    }

    /// Checks that new clients can run a query, in whichever process of this port they arrive.
    ///
    /// # Errors
    /// When a client gets no response, as in a paused database.
    pub async fn serves(&self) -> Result<()> {
        for _ in 0..20 {
            let query = async {
                let client = crate::session::client(self.port).await?;
                anyhow::Ok(client.batch_execute("SELECT 1").await?)
            };
            let response = tokio::time::timeout(Duration::from_secs(20), query).await;
            response.context("a client of PgBouncer hangs")??;
        }
        Ok(())
    }

    async fn launch(
        cluster: &Cluster,
        writes: u16,
        (index, port_index): (u16, u16),
        database: &str,
        settings: &str,
    ) -> Result<Self> {
        let program = &program()?;
        let port = writes + PORT_OFFSET + port_index;
        let dir = cluster.dir().join(format!("pgbouncer{}", index + 1));
        std::fs::create_dir(&dir).context("create PgBouncer's directory")?;
        let users =
            format!("\"{ADMIN}\" \"{ADMIN_PASSWORD}\"\n\"{SUPERUSER}\" \"{SUPERUSER_PASSWORD}\"\n");
        std::fs::write(dir.join("users.txt"), users).context("write users.txt")?;
        let config = dir.join("pgbouncer.ini");
        let text = format!(
            "[databases]\n{database} = host=127.0.0.1 port={writes}\n\
             [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n\
             auth_type = scram-sha-256\nauth_file = users.txt\nadmin_users = {ADMIN}\n\
             pool_mode = transaction\ndefault_pool_size = 10\n{settings}\n"
        );
        std::fs::write(&config, text).context("write pgbouncer.ini")?;
        let process = Process::spawn(&Launch {
            program,
            args: vec![config.into_os_string()],
            env: BTreeMap::new(),
            cwd: &dir,
            log: &dir.join("pgbouncer.log"),
            user: server_account()?.as_ref(),
            network: None,
        })?;
        wait::until("PgBouncer listens", Duration::from_secs(20), || async {
            let connected = tokio::net::TcpStream::connect(address(port)).await;
            connected.map(drop).map_err(|err| err.to_string())
        })
        .await?;
        Ok(Self {
            port,
            _process: process,
        })
    }
}

/// Configures every member with the login for PgBouncer's admin console.
pub fn configure(builder: Builder) -> Builder {
    let login = json!({"username": ADMIN, "password": ADMIN_PASSWORD});
    let local = json!({"garden": {"pooler_authentication": login}});
    builder.configure(|settings| template::overlay(&mut settings.local, &local))
}

/// Writes these PgBouncers into `garden.poolers`, and waits until every agent uses the new list.
///
/// # Errors
/// When a member does not accept it.
pub async fn register(cluster: &Cluster, bouncers: &[&PgBouncer]) -> Result<()> {
    let probe = address(cluster.ports().writes);
    let entry = |bouncer: &&PgBouncer| json!({"console": address(bouncer.port), "databases": [DATABASE], "probe": probe});
    let poolers: Value = bouncers.iter().map(entry).collect();
    cluster
        .patch(json!({"garden": {"poolers": poolers}}))
        .await?;
    for member in cluster.members() {
        wait::until("the poolers are known", crate::operate::NOTICED, || async {
            let document = member.document("/garden/logins").await;
            let document = document.map_err(|err| err.to_string())?;
            let known = document.get("poolers").is_some_and(Value::is_array);
            known.then_some(()).ok_or_else(|| document.to_string())
        })
        .await?;
    }
    Ok(())
}
