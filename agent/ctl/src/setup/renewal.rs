//! Makes the running services of this host load changed certificates and passwords, and checks that they have.

use super::authority::Certificate;
use super::files::{self, Access};
use super::host::systemd::{self, AGENT, ETCD};
use super::host::{self, AUTHORITY, CERTS, CONFIG};
use crate::access::session::QUESTION_LIMIT;
use crate::access::wait::{Check, text, until};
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

/// Fails if a service of this host presents an earlier certificate of the cluster than the installed one, or if it runs
/// and cannot be checked.
pub async fn is_loaded() -> Check<()> {
    if !files::exists(CONFIG).map_err(|err| chain(&err))? {
        // No agent runs without one.
        return Ok(());
    }
    let config = host::local_config().map_err(|err| chain(&err))?;
    let config: Value = config.doc().clone().into();
    let [postgres, rest] = host::ports(&config, "connect_address");
    let me = host::identity(&config).map_or(String::from("127.0.0.1"), |me| me.address);
    let read = |path: &str| Certificate::all_from_pem(&files::read(path)?);
    let authorities = read(AUTHORITY).map_err(|err| chain(&err))?;
    let etcd = systemd::property(ETCD.name, "ActiveState").map_err(|err| chain(&err))?;
    // Without TLS, these two just fail the handshake. The other two say that they have none.
    let env = files::read_if_there(host::etcd::ENV).map_err(|err| chain(&err))?;
    let env = env.unwrap_or_default();
    let url = host::etcd::first_url(&env, "ETCD_ADVERTISE_CLIENT_URLS");
    let is_etcd_plain = url.is_none_or(|url| !url.starts_with("https://"));
    let is_rest_plain = text(&config, "/restapi/certfile").is_none_or(str::is_empty);
    for (service, port, file, asks_first, may_fail) in [
        ("etcd", 2379, "etcd.crt", false, is_etcd_plain),
        ("the REST API", rest, "server.crt", false, is_rest_plain),
        ("PostgreSQL", postgres, "server.crt", true, false),
        ("PgBouncer", 6432, "server.crt", true, false),
    ] {
        // A starting etcd answers no handshake until it has a quorum, which after an expiry needs the next host's renewal.
        if service == "etcd" && etcd == "activating" {
            continue;
        }
        let installed = read(&format!("{CERTS}/{file}")).map_err(|err| chain(&err))?;
        let shown = tokio::time::timeout(QUESTION_LIMIT, presented(&me, port, asks_first));
        let shown = match shown.await {
            Ok(Ok(shown)) => shown,
            Ok(Err(_)) if may_fail => None,
            Ok(Err(why)) => {
                return Err(format!("cannot check the certificate of {service}: {why}"));
            }
            Err(_) => return Err(format!("{service} does not respond")),
        };
        let is_ours = |found: &Certificate| authorities.iter().any(|it| found.is_signed_by(it));
        if shown.is_some_and(|found| is_ours(&found) && !installed.contains(&found)) {
            return Err(format!("{service} still uses its former certificate"));
        }
    }
    Ok(())
}

/// The certificate at a port; `None` if nothing listens there, or if the server declines TLS. It is compared, so it need
/// not be verified.
async fn presented(address: &str, port: u16, asks_first: bool) -> Check<Option<Certificate>> {
    let mut stream = match TcpStream::connect((address, port)).await {
        Err(err) if err.kind() == std::io::ErrorKind::ConnectionRefused => return Ok(None),
        connected => connected.map_err(|err| chain(&err))?,
    };
    if asks_first {
        let sent = stream.write_all(&SSL_REQUEST).await;
        sent.map_err(|err| chain(&err))?;
        match stream.read_u8().await.map_err(|err| chain(&err))? {
            b'S' => {}
            b'N' => return Ok(None),
            _ => return Err(String::from("it neither accepts nor declines TLS")),
        }
    }
    let own = |kind: &str| format!("{CERTS}/client.{kind}").into();
    let tls = ClientTls {
        trust: Trust::Anybody,
        any_host_name: true,
        certificate: Some((own("crt"), Some(own("key")))),
        key_password: None,
    };
    let config = client_config(&tls).map_err(|err| format!("failed to {}", chain(&err)))?;
    let name = ServerName::try_from(address.to_owned()).map_err(|err| err.to_string())?;
    let connector = tokio_rustls::TlsConnector::from(config);
    let stream = connector.connect(name, stream).await;
    let stream = stream.map_err(|err| chain(&err))?;
    let all = stream.get_ref().1.peer_certificates();
    let der = all.and_then(|all| all.first()).ok_or("it presents none")?;
    let found = Certificate::from_der(der).map_err(|err| chain(&err))?;
    Ok(Some(found))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::{TcpListener, TcpSocket};

    #[tokio::test]
    async fn only_a_stopped_service_or_one_without_tls_has_no_certificate() {
        // Nothing listens at this port, and no other test can take it.
        let closed = TcpSocket::new_v4().expect("a socket");
        closed.bind(([127, 0, 0, 1], 0).into()).expect("bound");
        let port = closed.local_addr().expect("an address").port();
        let stopped = presented("127.0.0.1", port, true).await;
        for (asks_first, reply, has_none) in [
            (true, "N", true),
            (true, "", false),
            (true, "E", false),
            (true, "S", false),
            (false, "", false),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
            let port = listener.local_addr().expect("an address").port();
            let serve = async {
                let (mut stream, _) = listener.accept().await.expect("accepted");
                if asks_first {
                    stream.read_u64().await.expect("a request");
                    stream.write_all(reply.as_bytes()).await.expect("written");
                }
            };
            let (shown, ()) = tokio::join!(presented("127.0.0.1", port, asks_first), serve);
            assert_eq!(shown == stopped, has_none, "{reply:?}: {shown:?}");
        }
    }
}
