//! Makes the running services of this host load changed certificates and passwords, and checks that they have.

use super::authority::Certificate;
use super::files::{self, Access};
use super::host::systemd::{self, AGENT, ETCD};
use super::host::{self, AUTHORITY, CERTS};
use crate::access::session::QUESTION_LIMIT;
use crate::access::wait::{Check, until};
use crate::error::{CtlResult, chain, says};
use crate::proxy::PGBOUNCER_UNIT;
use garden_client::tls::{ClientTls, Trust, client_config};
use rustls_pki_types::ServerName;
use serde_json::Value;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Exists from before a file is replaced until the services were told to load it.
const RELOAD_PENDING: &str = "/etc/garden-agent/reload-pending";

/// How long the services may take to load their certificates.
const LOAD_LIMIT: Duration = Duration::from_secs(45);

/// The message with which a client of PostgreSQL asks for TLS.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

/// Call it before a file changes, so that the reload survives an interruption.
pub fn owe_reload() -> CtlResult<()> {
    files::write(RELOAD_PENDING, "", Access::PUBLIC)
}

/// Reloads the services if that is owed.
pub fn reload_if_owed() -> CtlResult<()> {
    if files::exists(RELOAD_PENDING)? {
        reload()?;
        files::remove(RELOAD_PENDING)?;
    }
    Ok(())
}

/// Reloads the agent, which reloads PostgreSQL, and PgBouncer. etcd reads its certificate for each connection.
pub fn reload() -> CtlResult<()> {
    for unit in [AGENT.name, PGBOUNCER_UNIT.name] {
        if systemd::runs(unit)? {
            systemd::systemctl(&["reload", "--no-block", unit])?;
        }
    }
    Ok(())
}

/// Waits for [`is_loaded`].
pub async fn until_loaded() -> CtlResult<()> {
    signal_postgres();
    until(LOAD_LIMIT, is_loaded).await.or_else(|why| {
        says(
            why,
            "the files are installed. See `journalctl -u 'garden-*'`, and repeat the command",
        )
    })
}

/// Makes PostgreSQL read its certificate. Without etcd, as after an expiry, the agent may put that off. [`is_loaded`]
/// checks the result.
fn signal_postgres() {
    let Ok(config) = host::local_config() else {
        return;
    };
    let config: Value = config.doc().clone().into();
    let data_dir = config.pointer("/postgresql/data_dir");
    if let Some(dir) = data_dir.and_then(Value::as_str) {
        let file = format!("--pidfile={dir}/postmaster.pid");
        let _ = systemd::run("pkill", &["-HUP", "--euid=postgres", &file, "^postgres$"]);
    }
}

/// Fails if a service of this host presents an earlier certificate of the cluster than the installed one.
pub async fn is_loaded() -> Check<()> {
    let Ok(config) = host::local_config() else {
        // No agent runs without one.
        return Ok(());
    };
    let config = config.doc().clone().into();
    let [postgres, rest] = host::ports(&config, "connect_address");
    let me = host::identity(&config).map_or(String::from("127.0.0.1"), |me| me.address);
    let read = |path: &str| Certificate::all_from_pem(&files::read(path)?);
    let authorities = read(AUTHORITY).map_err(|err| chain(&err))?;
    let etcd = systemd::property(ETCD.name, "ActiveState").map_err(|err| chain(&err))?;
    for (service, port, file, asks_first) in [
        ("etcd", 2379, "etcd.crt", false),
        ("the REST API", rest, "server.crt", false),
        ("PostgreSQL", postgres, "server.crt", true),
        ("PgBouncer", 6432, "server.crt", true),
    ] {
        // A starting etcd answers no handshake until it has a quorum, which after an expiry needs the next host's renewal.
        if service == "etcd" && etcd == "activating" {
            continue;
        }
        let installed = read(&format!("{CERTS}/{file}")).map_err(|err| chain(&err))?;
        let shown = tokio::time::timeout(QUESTION_LIMIT, presented(&me, port, asks_first));
        let shown = shown.await;
        let shown = shown.map_err(|_| format!("{service} does not respond"))?;
        let is_ours = |found: &Certificate| authorities.iter().any(|it| found.is_signed_by(it));
        if shown.is_some_and(|found| is_ours(&found) && !installed.contains(&found)) {
            return Err(format!("{service} still uses its former certificate"));
        }
    }
    Ok(())
}

/// The certificate at a port; `None` if nothing speaks TLS there. It is compared, so it need not be verified.
async fn presented(address: &str, port: u16, asks_first: bool) -> Option<Certificate> {
    let mut stream = TcpStream::connect((address, port)).await.ok()?;
    if asks_first {
        stream.write_all(&SSL_REQUEST).await.ok()?;
        stream.read_u8().await.ok().filter(|reply| *reply == b'S')?;
    }
    let own = |kind: &str| format!("{CERTS}/client.{kind}").into();
    let tls = ClientTls {
        trust: Trust::Anybody,
        any_host_name: true,
        certificate: Some((own("crt"), Some(own("key")))),
        key_password: None,
    };
    let connector = tokio_rustls::TlsConnector::from(client_config(&tls).ok()?);
    let name = ServerName::try_from(address.to_owned()).ok()?;
    let stream = connector.connect(name, stream).await.ok()?;
    Certificate::from_der(stream.get_ref().1.peer_certificates()?.first()?).ok()
}
