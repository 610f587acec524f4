//! Opens a session on one PostgreSQL server, and handles `sslmode` and timeouts as libpq does.

use super::Address;
use super::pgpass;
use super::user_of;
use super::{CONNECT_LIMIT, ConnectError};
use crate::disk;
use crate::postgres::causes;
use crate::postgres::replication_mode::{Inside, Startup};
use crate::tls::{self, ClientTls, RevocationFiles, Trust};
use garden_config::secret::Secret;
use garden_config::{Credentials, TlsMode};
use nix::sys::socket::{setsockopt, sockopt};
use proto::core::reason::Cause;
use proto::time::human;
use std::io;
use std::path::PathBuf;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio_postgres::config::{ChannelBinding, Config, SslMode, SslNegotiation};
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::{Client, NoTls};
use tokio_postgres_rustls::MakeRustlsConnect;

/// `statement_timeout` of our sessions in milliseconds; also guards against waiting for a lock.
const STATEMENT_TIMEOUT_MS: u32 = 2000;

/// How long [`SessionKind::Patient`] waits for the connection.
const PATIENT_CONNECT_LIMIT: std::time::Duration = std::time::Duration::from_secs(120);

/// Overrides defaults that are meant for applications. A standby refuses every query of a serializable transaction.
///
/// Any other `search_path` would let the owner of a database or schema replace the operators and functions in our
/// queries, and so run code as the superuser. Startup options take precedence over `ALTER DATABASE` and `ALTER ROLE`.
const OWN_DEFAULTS: &str = "-c default_transaction_isolation=read\\ committed -c lock_timeout=0 \
    -c idle_in_transaction_session_timeout=0 -c exit_on_error=off -c search_path=pg_catalog,pg_temp";

/// More such overrides for the sessions that manage a server. Without its extension, PostgreSQL keeps
/// `pg_stat_statements.track` as a placeholder. With the extension, only superusers may set it.
const SUPERUSER_DEFAULTS: &str = "-c role=none -c default_transaction_read_only=off -c idle_session_timeout=0 \
    -c pg_stat_statements.track=none";

/// Dead peers are noticed after `idle + interval * count` seconds.
pub const KEEPALIVE: (u32, u32, u32) = (2, 2, 3);

/// The timeout for unacknowledged TCP data, in milliseconds.
pub const TCP_USER_TIMEOUT_MS: u32 = 8000;

/// The kind of session, which determines its startup options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionKind {
    /// A superuser session, which may set restricted parameters.
    Superuser,
    /// A normal session.
    Plain,
    /// A session with a private server, such as a restored copy. No failover depends on it, so it waits for a busy
    /// machine, and has no `statement_timeout`.
    Patient,
    /// A walsender.
    Replication,
    /// A superuser session in a walsender, which does not count against `max_connections`. It runs SQL, but only by
    /// the simple query protocol.
    WalSenderSql,
    /// A session with a pooler or through a proxy. It omits the startup parameter `options`, which PgBouncer refuses.
    /// Its `search_path` is therefore unsafe: a query must name the schema of every function, operator and type.
    Proxied,
}

/// The parameters of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Session<'a> {
    /// The name of the database.
    pub database: &'a str,
    /// The name that `pg_stat_activity` shows.
    pub application_name: &'a str,
    /// The user, the password and the TLS options.
    pub credentials: &'a Credentials,
    /// The kind of session.
    pub kind: SessionKind,
    /// The password from `PGPASSWORD` or the password file, used if none is configured.
    pub kept_password: Option<&'a str>,
}

/// Connects to one host, with the fallback of `sslmode=prefer`.
pub async fn connect(address: &Address, session: &Session<'_>) -> Result<Client, ConnectError> {
    let mode = match address {
        Address::Socket(..) => TlsMode::Disable,
        Address::Tcp(..) => match session.credentials.tls_mode() {
            // The two differ only in whether TLS is tried first.
            Ok(TlsMode::Allow) => TlsMode::Prefer,
            Ok(mode) => mode,
            Err(mistake) => return Err(ConnectError::Other(mistake)),
        },
    };
    let kept = match session.credentials.password {
        Some(_) => None,
        None => pgpass::kept_for_libpq(address, session).await,
    };
    let session = &Session {
        kept_password: kept.as_deref(),
        ..*session
    };
    let first = limited(address, session, mode).await;
    match first {
        Err(err) if err.server_fault().is_some() => Err(err),
        // Like libpq, retry without TLS if the handshake fails or `pg_hba.conf` rejects the connection.
        Err(ConnectError::Other(_) | ConnectError::Denied(..)) if mode == TlsMode::Prefer => {
            limited(address, session, TlsMode::Disable).await
        }
        other => other,
    }
}

async fn limited(
    address: &Address,
    session: &Session<'_>,
    mode: TlsMode,
) -> Result<Client, ConnectError> {
    let limit = match session.kind {
        SessionKind::Patient => PATIENT_CONNECT_LIMIT,
        _ => CONNECT_LIMIT,
    };
    tokio::time::timeout(limit, open(address, session, mode))
        .await
        .unwrap_or_else(|_| {
            Err(ConnectError::Silent(format!(
                "no session within {}",
                human(limit)
            )))
        })
}

async fn open(
    address: &Address,
    session: &Session<'_>,
    mode: TlsMode,
) -> Result<Client, ConnectError> {
    let config = session.startup(mode)?;
    let replication = match session.kind {
        SessionKind::Replication => Some("true"),
        SessionKind::WalSenderSql => Some("database"),
        SessionKind::Superuser
        | SessionKind::Plain
        | SessionKind::Patient
        | SessionKind::Proxied => None,
    };
    match address {
        Address::Socket(dir, port) => {
            let path = dir.join(format!(".s.PGSQL.{port}"));
            let socket = UnixStream::connect(&path)
                .await
                .map_err(|err| unreachable(&err))?;
            hand_over(
                config
                    .connect_raw(Startup::new(socket, replication), NoTls)
                    .await,
                session.kind,
            )
            .await
        }
        Address::Tcp(host, port) => {
            let socket = reach(host, *port)
                .await
                .map_err(|err| match unreachable(&err) {
                    // A failed lookup, as for a stopped container, is reported as a missing address
                    // only for a pooler or proxy. For PostgreSQL, it does not prove that the server
                    // is down.
                    ConnectError::Other(why) if session.kind == SessionKind::Proxied => {
                        ConnectError::NoAddress(format!("{host}: {why}"))
                    }
                    other => other,
                })?;
            tune(&socket);
            let stream = Startup::new(socket, replication);
            if mode == TlsMode::Disable {
                return hand_over(config.connect_raw(stream, NoTls).await, session.kind).await;
            }
            let tls = session.tls(mode).await?;
            let mut maker = MakeRustlsConnect::new(tls);
            let Ok(connector) =
                <MakeRustlsConnect as MakeTlsConnect<Startup<TcpStream>>>::make_tls_connect(
                    &mut maker, host,
                );
            hand_over(
                config
                    .connect_raw(
                        stream,
                        Inside {
                            connector,
                            replication,
                        },
                    )
                    .await,
                session.kind,
            )
            .await
        }
    }
}

/// Tries each address of a host. An address without a route, such as `::1` for `localhost` when IPv6 is disabled, says
/// nothing about the server, so the error of another address takes precedence.
async fn reach(host: &str, port: u16) -> io::Result<TcpStream> {
    let (mut answer, mut no_way) = (None, None);
    let found = crate::dns::lookup(host, port).await?;
    for address in &found.addresses {
        match TcpStream::connect(address).await {
            Ok(socket) => return Ok(socket),
            Err(err) => match err.kind() {
                io::ErrorKind::AddrNotAvailable | io::ErrorKind::NetworkUnreachable => {
                    no_way = Some(err);
                }
                _ => answer = Some(err),
            },
        }
    }
    let none = || io::Error::other(format!("{host} has no address"));
    Err(found.failure(answer.or(no_way).unwrap_or_else(none)))
}

/// Spawns the task that performs the connection's I/O, and returns the client. The task exits when the client is
/// dropped.
async fn hand_over<S, T>(
    opened: Result<(Client, tokio_postgres::Connection<S, T>), tokio_postgres::Error>,
    kind: SessionKind,
) -> Result<Client, ConnectError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (client, connection) = opened.map_err(|err| classify(&err))?;
    let version = connection.parameter("server_version").unwrap_or_default();
    let major = version.split(|c: char| !c.is_ascii_digit()).next();
    let major: Option<u32> = major.and_then(|digits| digits.parse().ok());
    tokio::spawn(async move {
        if let Err(err) = connection.await {
            tracing::debug!(error = %err, "a session with PostgreSQL ended");
        }
    });
    // This override cannot be a startup option, because older servers refuse the name.
    if major >= Some(17) && !matches!(kind, SessionKind::Replication | SessionKind::Proxied) {
        let set = client.batch_execute("SET transaction_timeout = 0").await;
        set.map_err(|err| classify(&err))?;
    }
    Ok(client)
}

fn unreachable(err: &io::Error) -> ConnectError {
    match err.kind() {
        // A missing Unix socket means that the local server is not running.
        io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound => {
            ConnectError::Refused(err.to_string())
        }
        // A Unix socket with a full backlog.
        io::ErrorKind::WouldBlock
        | io::ErrorKind::TimedOut
        // The server's machine may be down.
        | io::ErrorKind::HostUnreachable
        | io::ErrorKind::NetworkUnreachable
        | io::ErrorKind::AddrNotAvailable => ConnectError::Silent(err.to_string()),
        _ => ConnectError::Other(err.to_string()),
    }
}

/// Classifies an error of a session (PostgreSQL documentation, "PostgreSQL Error Codes").
pub fn classify(err: &tokio_postgres::Error) -> ConnectError {
    let Some(db) = err.as_db_error() else {
        let source = std::error::Error::source(err).map(ToString::to_string);
        let text = source.map_or_else(|| err.to_string(), |source| format!("{err}: {source}"));
        // A server that closes the connection has crashed or is out of memory, but may still be running.
        let io_error = std::error::Error::source(err).and_then(|e| e.downcast_ref::<io::Error>());
        // Only the message distinguishes a failed TLS handshake from other I/O errors.
        let hung_up = err.is_closed() || (io_error.is_some() && !text.contains("TLS"));
        return if io_error.is_some_and(causes::is_bad_certificate) {
            ConnectError::Denied(Cause::Certificate, text)
        } else if text.ends_with(": password missing") {
            // The server requires a password and we have none. The library does not expose the kind of this error.
            ConnectError::Denied(Cause::WrongPassword, text)
        } else if hung_up {
            ConnectError::Silent(text)
        } else {
            ConnectError::Other(text)
        };
    };
    let text = format!("{} ({})", db.message(), db.code().code());
    let code = db.code();
    if *code == SqlState::CANNOT_CONNECT_NOW {
        ConnectError::Rejecting(text)
    } else if *code == SqlState::TOO_MANY_CONNECTIONS {
        ConnectError::Full(text)
    } else if *code == SqlState::QUERY_CANCELED {
        ConnectError::Cancelled(text)
    } else if *code == SqlState::ADMIN_SHUTDOWN || *code == SqlState::CRASH_SHUTDOWN {
        ConnectError::Silent(text)
    } else if let Some(cause) = causes::of_refusal(code) {
        ConnectError::Denied(cause, text)
    } else {
        ConnectError::Other(text)
    }
}

/// Enables TCP keepalive, to detect a dead peer within seconds. The socket also works without these options.
fn tune(socket: &TcpStream) {
    let (idle, interval, count) = KEEPALIVE;
    let set = || {
        socket.set_nodelay(true).ok()?;
        setsockopt(socket, sockopt::KeepAlive, &true).ok()?;
        setsockopt(socket, sockopt::TcpKeepIdle, &idle).ok()?;
        setsockopt(socket, sockopt::TcpKeepInterval, &interval).ok()?;
        setsockopt(socket, sockopt::TcpKeepCount, &count).ok()?;
        setsockopt(socket, sockopt::TcpUserTimeout, &TCP_USER_TIMEOUT_MS).ok()
    };
    if set().is_none() {
        tracing::debug!("TCP keepalive could not be set");
    }
}

impl Session<'_> {
    fn option(&self, key: &str) -> Option<&str> {
        self.credentials
            .options
            .get(key)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    /// The settings for the TLS negotiation and the startup packet.
    fn startup(&self, mode: TlsMode) -> Result<Config, ConnectError> {
        let mut config = Config::new();
        config.user(user_of(self.credentials)).dbname(self.database);
        config.application_name(self.application_name);
        let configured = self.credentials.password.as_ref().map(Secret::reveal);
        if let Some(password) = configured.or(self.kept_password) {
            config.password(password);
        }
        match self.kind {
            SessionKind::Superuser | SessionKind::WalSenderSql => config.options(format!(
                "-c statement_timeout={STATEMENT_TIMEOUT_MS} {OWN_DEFAULTS} {SUPERUSER_DEFAULTS}"
            )),
            SessionKind::Plain => config.options(format!(
                "-c statement_timeout={STATEMENT_TIMEOUT_MS} {OWN_DEFAULTS}"
            )),
            SessionKind::Patient => {
                config.options(format!("-c statement_timeout=0 {OWN_DEFAULTS}"))
            }
            SessionKind::Replication | SessionKind::Proxied => &mut config,
        };
        config.ssl_mode(match mode {
            TlsMode::Disable => SslMode::Disable,
            TlsMode::Allow | TlsMode::Prefer => SslMode::Prefer,
            TlsMode::Require | TlsMode::VerifyCa | TlsMode::VerifyFull => SslMode::Require,
        });
        if self.option("sslnegotiation") == Some("direct") && mode != TlsMode::Prefer {
            config.ssl_negotiation(SslNegotiation::Direct);
        }
        config.channel_binding(match self.option("channel_binding") {
            Some("require") if mode == TlsMode::Disable => {
                return Err(ConnectError::Other(String::from(
                    "channel binding needs TLS",
                )));
            }
            Some("require") => ChannelBinding::Require,
            Some("disable") => ChannelBinding::Disable,
            Some(_) | None => ChannelBinding::Prefer,
        });
        Ok(config)
    }

    /// The TLS configuration of this session. As in libpq, a configured root certificate is used in every `sslmode`.
    async fn tls(&self, mode: TlsMode) -> Result<rustls::ClientConfig, ConnectError> {
        let verified = matches!(mode, TlsMode::VerifyCa | TlsMode::VerifyFull);
        let home = || std::env::var_os("HOME").map(PathBuf::from);
        let default_root = || home().map(|home| home.join(".postgresql/root.crt"));
        let mut revocation = RevocationFiles {
            file: self.option("sslcrl").map(PathBuf::from),
            directory: self.option("sslcrldir").map(PathBuf::from),
        };
        let has_lists = revocation != RevocationFiles::default();
        if !has_lists {
            revocation.file = home().map(|home| home.join(".postgresql/root.crl"));
        }
        let trust = match self.option("sslrootcert") {
            Some("system") => Trust::System,
            Some(path) => Trust::Ca(PathBuf::from(path)),
            None if verified => default_root().map_or(Trust::System, Trust::Ca),
            None => default_root()
                .filter(|root| has_lists && root.exists())
                .map_or(Trust::Anybody, Trust::Ca),
        };
        let certificate = self.option("sslcert").map(|cert| {
            (
                PathBuf::from(cert),
                self.option("sslkey").map(PathBuf::from),
            )
        });
        let tls = ClientTls {
            trust,
            any_host_name: mode != TlsMode::VerifyFull,
            certificate,
            key_password: self.option("sslpassword").map(Secret::new),
        };
        let built = disk::on_disk(move || tls::client_config_checking(&tls, &revocation)).await;
        match built {
            Some(Ok(config)) => {
                let mut config = (*config).clone();
                if self.option("sslnegotiation") == Some("direct") {
                    // With direct TLS negotiation, the server requires this ALPN protocol name (PostgreSQL
                    // documentation, "SSL Session Encryption").
                    config.alpn_protocols = vec![b"postgresql".to_vec()];
                }
                Ok(config)
            }
            Some(Err(err)) => Err(ConnectError::Other(err.to_string())),
            None => Err(ConnectError::Other(String::from(
                "reading certificates takes too long",
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_missing_password_is_classified_like_a_wrong_password() {
        use tokio::io::AsyncWriteExt as _;
        let (client, mut server) = tokio::io::duplex(1024);
        let password_request = [b'R', 0, 0, 0, 8, 0, 0, 0, 3];
        server.write_all(&password_request).await.expect("sent");
        let mut config = Config::new();
        config.user("a").ssl_mode(SslMode::Disable);
        let result = hand_over(config.connect_raw(client, NoTls).await, SessionKind::Plain).await;
        assert!(matches!(
            result,
            Err(ConnectError::Denied(Cause::WrongPassword, _))
        ));
    }

    #[tokio::test]
    async fn a_mistyped_option_sends_nothing() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        server.set_nonblocking(true).expect("nonblocking");
        let port = server.local_addr().expect("an address").port();
        for (key, value) in [
            ("sslmode", "verify_full"),
            ("sslmode", "Require"),
            ("channel_binding", "required"),
        ] {
            let credentials = Credentials {
                options: [(key.into(), value.into())].into(),
                ..Credentials::default()
            };
            let session = Session {
                database: "a",
                application_name: "test",
                credentials: &credentials,
                kind: SessionKind::Plain,
                kept_password: None,
            };
            let result = connect(&Address::Tcp("127.0.0.1".into(), port), &session).await;
            assert!(matches!(result, Err(ConnectError::Other(why)) if why.contains(value)));
            assert!(server.accept().is_err(), "{value}");
        }
    }

    #[tokio::test]
    async fn a_name_that_does_not_resolve_is_unreachable_only_for_a_pooler() {
        // The lookup of this name fails without a request to a name server.
        let address = Address::Tcp("no\0host".into(), 6432);
        let credentials = Credentials::default();
        let session = |kind| Session {
            database: "pgbouncer",
            application_name: "test",
            credentials: &credentials,
            kind,
            kept_password: None,
        };
        let pooler = open(&address, &session(SessionKind::Proxied), TlsMode::Disable).await;
        assert!(matches!(pooler, Err(ConnectError::NoAddress(_))));
        let server = open(&address, &session(SessionKind::Plain), TlsMode::Disable).await;
        assert!(matches!(server, Err(ConnectError::Other(_))));
    }
}
