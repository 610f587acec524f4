//! Checks in advance the logins that this member needs after a failover. A changed password or a missing line in
//! `pg_hba.conf` otherwise goes unnoticed until a new connection is made.

use super::Role;
use super::target::credentials;
use crate::postgres::connect;
use crate::postgres::context::PgContext;
use garden_client::postgres::ConnectError;
use garden_client::postgres::user_of;
use proto::core::reason::{Cause, Diagnosis};
use proto::core::seen::Upstream;
use proto::ids::MemberName;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinSet;

/// The timeout for each login. All are tried concurrently.
const LIMIT: Duration = Duration::from_secs(5);

/// A login that does not work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The user whose login failed.
    pub user: String,
    /// What the login is for.
    pub purpose: &'static str,
    /// PostgreSQL's error message with its SQLSTATE, or why the server could not be reached.
    pub reason: String,
    /// Why the server refused the login; `None` for other failures, such as a server that is down.
    pub cause: Option<Cause>,
}

/// Tries to log in to the local server and to `members`, given with their `conn_url`. Returns only the members on which
/// a login failed.
pub async fn logins(
    ctx: &PgContext,
    members: &BTreeMap<MemberName, String>,
) -> BTreeMap<MemberName, Vec<Refusal>> {
    let me = MemberName::new(ctx.config().name.as_str());
    let mut attempts = JoinSet::new();
    for (name, conn_url) in members.iter().filter(|(name, _)| **name != me) {
        let (ctx, name, conn_url) = (ctx.clone(), name.clone(), conn_url.clone());
        attempts.spawn(async move { (name.clone(), remote(&ctx, name, conn_url).await) });
    }
    let mut refused = BTreeMap::from([(me, local(ctx).await)]);
    while let Some(done) = attempts.join_next().await {
        refused.extend(done);
    }
    refused.retain(|_, found| !found.is_empty());
    refused
}

/// Checks that the agent could reopen its sessions with the local server.
async fn local(ctx: &PgContext) -> Vec<Refusal> {
    let sql = refusal(connect::superuser_to(ctx, None, "Patroni heartbeat")).await;
    told(ctx, [(Role::Superuser, sql)])
}

/// Checks the logins to another member for replication and for `pg_rewind`.
async fn remote(ctx: &PgContext, name: MemberName, conn_url: String) -> Vec<Refusal> {
    let upstream = Upstream::Member { name, conn_url };
    let (wal, sql) = tokio::join!(
        refusal(connect::replication(ctx, &upstream, Role::Replication)),
        refusal(connect::remote(ctx, &upstream, Role::Rewind))
    );
    let sql = sql.filter(|_| ctx.config().postgresql.use_pg_rewind);
    told(ctx, [(Role::Replication, wal), (Role::Rewind, sql)])
}

async fn refusal<T>(login: impl Future<Output = Result<T, ConnectError>>) -> Option<Diagnosis> {
    let (cause, text) = match tokio::time::timeout(LIMIT, login).await {
        Ok(Ok(_)) => return None,
        // Only PostgreSQL's message, without the agent's prefix.
        Ok(Err(ConnectError::Denied(cause, why))) => (Some(cause), why),
        Ok(Err(err @ ConnectError::Other(_))) => (
            err.server_fault().map(|_| Cause::SessionsFail),
            err.refusal()?.to_owned(),
        ),
        Ok(Err(err)) => (err.cause(), err.to_string()),
        Err(_) => (None, format!("no answer within {} s", LIMIT.as_secs())),
    };
    Some(Diagnosis { cause, text })
}

fn told<const N: usize>(ctx: &PgContext, attempts: [(Role, Option<Diagnosis>); N]) -> Vec<Refusal> {
    let pg = &ctx.config().postgresql;
    let refusal = |(role, found): (Role, Option<Diagnosis>)| {
        let Diagnosis { cause, text } = found?;
        Some(Refusal {
            user: user_of(credentials(pg, role)),
            purpose: match role {
                Role::Superuser => "the agent",
                Role::Replication => "replication",
                Role::Rewind => "pg_rewind",
            },
            reason: text,
            cause,
        })
    };
    attempts.into_iter().filter_map(refusal).collect()
}
