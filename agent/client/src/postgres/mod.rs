//! Connections to PostgreSQL and to poolers, with the behavior of libpq for TLS, passwords and several hosts.

pub mod causes;
pub mod pgpass;
pub mod replication_mode;
pub mod session;

use garden_config::Credentials;
use proto::core::reason::Cause;
use session::Session;
use session::SessionKind;
use session::connect;
use std::path::PathBuf;
use std::time::Duration;
use tokio_postgres::Client;

/// How long connecting to one host may take.
pub const CONNECT_LIMIT: Duration = Duration::from_secs(3);

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// No server listens at the address.
    #[error("connection refused: {0}")]
    Refused(String),
    /// The server is starting up, shutting down or in recovery without hot standby (57P03).
    #[error("the server rejects connections: {0}")]
    Rejecting(String),
    /// The server has no free connection slot (53300).
    #[error("the server does not answer: {0}")]
    Full(String),
    /// The server has cancelled the statement, mostly at our `statement_timeout` (57014).
    #[error("the server does not answer: {0}")]
    Cancelled(String),
    /// The server is unreachable, closed the connection, or did not respond in time.
    #[error("the server does not answer: {0}")]
    Silent(String),
    /// The login fails until an operator corrects a password, a `pg_hba.conf` rule, a certificate or the database name.
    #[error("connect: {1}")]
    Denied(Cause, String),
    /// Any other connection error.
    #[error("connect: {0}")]
    Other(String),
    /// No address is available to connect to.
    #[error("no address to connect to: {0}")]
    NoAddress(String),
}

impl ConnectError {
    /// The message of a system error or an internal error (SQLSTATE classes 58 and XX). Neither credentials nor load
    /// cause these errors.
    pub fn server_fault(&self) -> Option<&str> {
        let Self::Other(text) = self else { return None };
        // `session::classify` appends the SQLSTATE.
        let (_, code) = text.strip_suffix(')')?.rsplit_once('(')?;
        (code.len() == 5 && matches!(code.get(..2), Some("58" | "XX"))).then_some(text)
    }

    /// Whether PostgreSQL has met invalid data on its disk (SQLSTATE `data_corrupted`).
    pub fn is_data_corrupted(&self) -> bool {
        self.server_fault()
            .is_some_and(|text| text.ends_with("(XX001)"))
    }

    /// The message with which a running server has refused a login or a statement; `None` if it has not responded.
    pub fn refusal(&self) -> Option<&str> {
        match self {
            Self::Denied(_, text) | Self::Other(text) | Self::Full(text) => Some(text),
            _ => None,
        }
    }

    /// The cause of the error if it needs action from an operator; otherwise `None`.
    pub fn cause(&self) -> Option<Cause> {
        match self {
            Self::Denied(cause, _) => Some(*cause),
            Self::Full(_) => Some(Cause::TooManyConnections),
            _ => None,
        }
    }
}

/// Connects with explicit parameters, for `--generate-config`. Each host is a name, an address or a socket directory.
/// Without hosts, the default socket directories are tried.
pub async fn direct(
    hosts: &[String],
    port: u16,
    database: &str,
    credentials: &Credentials,
) -> Result<Client, ConnectError> {
    let addresses: Vec<Address> = match hosts {
        [] => default_socket_dirs(None)
            .into_iter()
            .map(|dir| Address::Socket(dir, port))
            .collect(),
        hosts => hosts
            .iter()
            .map(|host| match host.strip_prefix('/') {
                Some(_) => Address::Socket(PathBuf::from(host), port),
                None => Address::Tcp(host.clone(), port),
            })
            .collect(),
    };
    let application_name = "garden-agent";
    let session = Session {
        database,
        application_name,
        credentials,
        kind: SessionKind::Plain,
        kept_password: None,
    };
    first_of(&addresses, &session).await
}

/// Opens a session through a proxy or with a pooler's console. A name that does not resolve gives
/// [`ConnectError::NoAddress`].
pub async fn plain(
    (host, port): (&str, u16),
    database: &str,
    credentials: &Credentials,
) -> Result<Client, ConnectError> {
    let session = Session {
        database,
        application_name: "garden-agent",
        credentials,
        kind: SessionKind::Proxied,
        kept_password: None,
    };
    connect(&Address::Tcp(host.to_owned(), port), &session).await
}

/// Connects to the first address that works, or returns the error of the last address.
pub async fn first_of(
    addresses: &[Address],
    session: &Session<'_>,
) -> Result<Client, ConnectError> {
    let mut failure = ConnectError::NoAddress(String::from("none configured"));
    for address in addresses {
        match connect(address, session).await {
            Ok(client) => return Ok(client),
            Err(err) => failure = err,
        }
    }
    Err(failure)
}

/// The compiled-in default socket directories: that of Debian and Red Hat, then that of upstream PostgreSQL.
const DEFAULT_SOCKET_DIRS: [&str; 2] = ["/var/run/postgresql", "/tmp"];

/// The address of a server, with its port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// A directory with a socket in it.
    Socket(PathBuf, u16),
    /// A host name or address.
    Tcp(String, u16),
}

/// The configured user name, or else the operating system user of this process, as in libpq.
pub fn user_of(credentials: &Credentials) -> String {
    let os_user = || {
        nix::unistd::User::from_uid(nix::unistd::geteuid())
            .ok()
            .flatten()
            .map_or_else(|| String::from("postgres"), |user| user.name)
    };
    credentials.username.clone().unwrap_or_else(os_user)
}

/// The socket directories to try: that of the `running` server, if known, and then the existing default directories.
pub fn default_socket_dirs(running: Option<String>) -> Vec<PathBuf> {
    let running = running.map(PathBuf::from).filter(|dir| dir.is_absolute());
    let mut dirs: Vec<PathBuf> = running.into_iter().collect();
    dirs.extend(
        DEFAULT_SOCKET_DIRS
            .iter()
            .map(PathBuf::from)
            .filter(|dir| dir.is_dir()),
    );
    dirs
}
