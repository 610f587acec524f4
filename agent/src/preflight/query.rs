//! Queries for the checks. Their errors are kept, because a check that PostgreSQL refuses is a finding.

use super::LIMIT;
use crate::postgres::lossy::Lossy;
use crate::postgres::{PgContext, connect};
use garden_client::postgres::ConnectError;
use garden_client::postgres::session::classify;
use garden_report::rest::preflight::{Problem, Topic};
use std::collections::BTreeSet;
use tokio_postgres::Client;

/// Why a check has no result.
#[derive(Debug)]
pub(super) struct Failed(pub ConnectError);

impl Failed {
    /// The disk or a program has not responded.
    pub fn silent() -> Self {
        Self(ConnectError::Silent(String::new()))
    }
}

impl From<ConnectError> for Failed {
    fn from(err: ConnectError) -> Self {
        Self(err)
    }
}

impl From<tokio_postgres::Error> for Failed {
    fn from(err: tokio_postgres::Error) -> Self {
        Self(classify(&err))
    }
}

/// A session of the superuser.
pub(super) async fn session(ctx: &PgContext, database: Option<&str>) -> Result<Client, Failed> {
    Ok(connect::superuser_to(ctx, database, "garden-agent checks").await?)
}

/// The first column of a query's rows.
pub(super) async fn texts(client: &Client, query: &str) -> Result<BTreeSet<String>, Failed> {
    let rows = client.query_typed(query, &[]).await?;
    rows.iter()
        .map(|row| Ok(row.try_get::<_, Lossy>(0)?.0))
        .collect()
}

/// The problems that a check finds, which may be that PostgreSQL refuses it. The error is `subject`, if there was no
/// response within [`LIMIT`].
pub(super) async fn checked<T: IntoIterator<Item = Problem>>(
    subject: &'static str,
    check: impl Future<Output = Result<T, Failed>>,
) -> Result<Vec<Problem>, &'static str> {
    match tokio::time::timeout(LIMIT, check).await.or(Err(subject))? {
        Ok(found) => Ok(Vec::from_iter(found)),
        Err(Failed(err)) => {
            let text = format!(
                "PostgreSQL refuses the agent's checks: {}",
                err.refusal().ok_or(subject)?
            );
            Ok(vec![Problem::new(Topic::Refused, text)])
        }
    }
}
