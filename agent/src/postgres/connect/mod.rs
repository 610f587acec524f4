//! Connections to the local PostgreSQL and to other servers, and the queries that the agent sends
//! to other servers.
//!
//! The agent does not use libpq. This module chooses the address and the user, and `garden_client::postgres` connects.
//! For programs that use libpq, [`conninfo`] builds the connection string and [`environment`] the environment.
//! [`lineage`] reads another server's timeline history, [`source`] diagnoses a standby that does not stream, and
//! `logins` checks the logins that a failover needs.

pub(crate) mod first_record;
pub(crate) mod hosts;
pub mod lineage;
pub(crate) mod logins;
pub(crate) mod own_checkpoint;
mod passfile;
pub(crate) mod remote_sql;
pub(crate) mod same_number;
pub mod source;
pub(crate) mod target;
pub mod walsender;

pub(super) use garden_client::postgres::session::{KEEPALIVE, TCP_USER_TIMEOUT_MS, classify};
pub use garden_client::postgres::user_of;
pub(crate) use passfile::local_environment;
pub use passfile::{conninfo, environment, has_password, local_conninfo};

use super::context::PgContext;
use garden_client::postgres::Address;
use garden_client::postgres::CONNECT_LIMIT;
use garden_client::postgres::ConnectError;
use garden_client::postgres::first_of;
use garden_client::postgres::session::{Session, SessionKind, connect};
use proto::core::reason::Cause;
use proto::core::seen::Upstream;
use std::path::PathBuf;
use std::sync::Arc;
use tokio_postgres::Client;

/// Which of the configured users connects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// `authentication.superuser`.
    Superuser,
    /// `authentication.replication`.
    Replication,
    /// `authentication.rewind`, else the superuser.
    Rewind,
}

/// What a libpq connection string is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConninfoKind {
    /// `primary_conninfo` of a standby.
    PrimaryConninfo,
    /// `pg_basebackup --dbname`.
    Basebackup,
    /// A custom replica creation method. The string contains only what Patroni would pass.
    Method,
    /// `pg_rewind --source-server`.
    Rewind,
    /// The same, for a source that has only reserved connections left.
    RewindAsSuperuser,
}

/// A session of the superuser with the local server, `application_name` "Patroni heartbeat".
pub async fn superuser(ctx: &PgContext) -> Result<Arc<Client>, ConnectError> {
    superuser_as(ctx, "Patroni heartbeat").await
}

/// Like [`superuser`], but a server without a free connection yields the monitoring session. Only for the short
/// statements that a failover needs, because monitoring waits meanwhile.
pub async fn superuser_even_if_full(ctx: &PgContext) -> Result<Arc<Client>, ConnectError> {
    or_monitoring(ctx, superuser(ctx).await)
}

/// Replaces a login that found the server full; see [`superuser_even_if_full`].
pub fn or_monitoring(
    ctx: &PgContext,
    login: Result<Arc<Client>, ConnectError>,
) -> Result<Arc<Client>, ConnectError> {
    match login {
        Err(err @ ConnectError::Full(_)) => ctx.kept.session().ok_or(err),
        other => other,
    }
}

/// Like [`superuser`], with another `application_name`.
///
/// If PostgreSQL rejects the login, for example because the password was changed only in the database, the open
/// monitoring session is returned instead (`super::context::monitor_connection`).
pub async fn superuser_as(
    ctx: &PgContext,
    application_name: &str,
) -> Result<Arc<Client>, ConnectError> {
    match superuser_to(ctx, None, application_name).await {
        Ok(client) => Ok(Arc::new(client)),
        Err(ConnectError::Denied(cause @ (Cause::WrongPassword | Cause::LoginRejected), why)) => {
            ctx.kept
                .instead(&why)
                .ok_or(ConnectError::Denied(cause, why))
        }
        Err(err) if err.server_fault().is_some() => ctx.kept.session().ok_or(err),
        Err(err) => Err(err),
    }
}

/// A new session with another database (`None`: the configured one).
pub async fn superuser_to(
    ctx: &PgContext,
    database: Option<&str>,
    application_name: &str,
) -> Result<Client, ConnectError> {
    to_local(ctx, database, application_name, SessionKind::Superuser).await
}

/// Like [`superuser`], but a server without a free connection yields a WAL sender ([`remote_sql`]). Unlike
/// [`superuser_even_if_full`], it suits long statements, but only `batch_execute` and `simple_query`.
pub(crate) async fn superuser_or_wal_sender(ctx: &PgContext) -> Result<Arc<Client>, ConnectError> {
    match superuser(ctx).await {
        Err(ConnectError::Full(_)) => to_local(ctx, None, NO_MEMBER, SessionKind::WalSenderSql)
            .await
            .map(Arc::new),
        other => other,
    }
}

/// The `application_name` of a WAL sender that runs SQL. `pg_stat_replication` lists it, so it is not the member's.
const NO_MEMBER: &str = "garden-agent checks";

async fn to_local(
    ctx: &PgContext,
    database: Option<&str>,
    application_name: &str,
    kind: SessionKind,
) -> Result<Client, ConnectError> {
    let (client, _) = log_in_locally(ctx, database, application_name, kind).await?;
    Ok(client)
}

/// Logs in as the superuser, and returns the socket too if only that has admitted the agent.
///
/// The rules of `initdb` and of a custom bootstrap ask for a password over TCP, which the agent may lack. TCP is still
/// tried first, because the rules of an existing server may admit nothing else.
async fn log_in_locally(
    ctx: &PgContext,
    database: Option<&str>,
    application_name: &str,
    kind: SessionKind,
) -> Result<(Client, Option<Address>), ConnectError> {
    let config = ctx.config();
    let pg = &config.postgresql;
    let addresses = target::local(ctx, pg.use_unix_socket).await;
    let session = Session {
        database: database.unwrap_or(&pg.database),
        application_name,
        credentials: &pg.superuser.for_own_server(),
        kind,
        kept_password: None,
    };
    let denied = match first_of(&addresses, &session).await {
        Err(denied @ ConnectError::Denied(..)) => denied,
        other => return other.map(|client| (client, None)),
    };
    let Some(socket) = target::socket_for_peer(ctx).await else {
        return Err(denied);
    };
    match connect(&socket, &session).await {
        Ok(client) => Ok((client, Some(socket))),
        Err(_) => Err(denied),
    }
}

/// A session with another server, in the configured database.
pub async fn remote(
    ctx: &PgContext,
    upstream: &Upstream,
    role: Role,
) -> Result<Client, ConnectError> {
    remote_to(ctx, upstream, role, &ctx.config().postgresql.database).await
}

/// Like [`remote`], in the given database.
pub async fn remote_to(
    ctx: &PgContext,
    upstream: &Upstream,
    role: Role,
    database: &str,
) -> Result<Client, ConnectError> {
    let kind = match role {
        Role::Superuser => SessionKind::Superuser,
        Role::Replication | Role::Rewind => SessionKind::Plain,
    };
    to_upstream(ctx, upstream, role, kind, database).await
}

/// A session in replication mode (`replication=true` in the startup packet) for `IDENTIFY_SYSTEM`,
/// `TIMELINE_HISTORY n` and `SHOW` by `simple_query`.
pub async fn replication(
    ctx: &PgContext,
    upstream: &Upstream,
    role: Role,
) -> Result<Client, ConnectError> {
    let database = &ctx.config().postgresql.database;
    to_upstream(ctx, upstream, role, SessionKind::Replication, database).await
}

/// A session of the superuser in a WAL sender of another server; see [`remote_sql`].
async fn remote_wal_sender(ctx: &PgContext, upstream: &Upstream) -> Result<Client, ConnectError> {
    let database = &ctx.config().postgresql.database;
    to_upstream(
        ctx,
        upstream,
        Role::Superuser,
        SessionKind::WalSenderSql,
        database,
    )
    .await
}

async fn to_upstream(
    ctx: &PgContext,
    upstream: &Upstream,
    role: Role,
    kind: SessionKind,
    database: &str,
) -> Result<Client, ConnectError> {
    let config = ctx.config();
    let pg = &config.postgresql;
    let addresses: Vec<Address> = target::remote(upstream)?
        .into_iter()
        .map(|(host, port)| match host.strip_prefix('/') {
            Some(_) => Address::Socket(PathBuf::from(host), port),
            None => Address::Tcp(host, port),
        })
        .collect();
    let session = Session {
        database,
        application_name: match kind {
            SessionKind::WalSenderSql => NO_MEMBER,
            _ => &config.name,
        },
        credentials: target::credentials(pg, role),
        kind,
        kept_password: None,
    };
    if kind != SessionKind::Replication && addresses.len() > 1 {
        return primary_of(&addresses, &session).await;
    }
    first_of(&addresses, &session).await
}

/// Connects to the first address that is a primary, or else to the first that responds: the source of a standby cluster
/// may itself be a standby.
async fn primary_of(addresses: &[Address], session: &Session<'_>) -> Result<Client, ConnectError> {
    let mut standby = None;
    let mut failure = ConnectError::NoAddress(String::from("none configured"));
    for address in addresses {
        let client = match connect(address, session).await {
            Ok(client) => client,
            Err(err) => {
                failure = err;
                continue;
            }
        };
        let question = walsender::in_recovery(&client);
        let answer = tokio::time::timeout(CONNECT_LIMIT, question).await;
        match answer {
            Ok(Ok(false)) => return Ok(client),
            Ok(Ok(true)) => standby = standby.or(Some(client)),
            Ok(Err(walsender::WalsenderError::Query(err))) => failure = classify(&err),
            Ok(Err(err)) => failure = ConnectError::Other(err.to_string()),
            Err(_) => {
                failure = ConnectError::Silent(match address {
                    Address::Tcp(host, port) => format!("{host}:{port}"),
                    Address::Socket(dir, port) => format!("{}:{port}", dir.display()),
                })
            }
        }
    }
    standby.ok_or(failure)
}
