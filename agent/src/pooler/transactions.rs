//! Names the transactions that keep a `PAUSE` from completing.

use crate::postgres::lossy::Lossy;
use crate::postgres::{PgContext, connect};
use proto::config::Pooler;
use std::time::Duration;
use tokio::time::timeout;

/// How long the primary may take to describe the transactions.
const LIMIT: Duration = Duration::from_secs(1);

/// The text of the query is left out, because the result is shown without authentication.
const OLDEST: &str = "\
    SELECT pg_catalog.format('a transaction has been open for %s s (pid %s, user %s, database %s, application \"%s\", %s)', \
        pg_catalog.round(age::numeric, 1), pid, usename, datname, application_name, state) \
    FROM (SELECT *, pg_catalog.date_part('epoch', pg_catalog.clock_timestamp() - COALESCE(xact_start, state_change)) AS age \
        FROM pg_catalog.pg_stat_activity WHERE pid = ANY ($1)) AS sessions \
    WHERE age >= $2 ORDER BY age DESC LIMIT 3";

/// Describes the oldest transactions of these server processes that have been open for at least `age`. With an `age` of
/// zero, the result is empty only if `pids` is.
pub(super) async fn open(
    ctx: &PgContext,
    pooler: &Pooler,
    pids: &[i32],
    age: Duration,
) -> Vec<String> {
    if pids.is_empty() {
        return Vec::new();
    }
    let described = timeout(LIMIT, describe(ctx, pids, age)).await;
    let mut found = described.ok().flatten().unwrap_or_default();
    if found.is_empty() && age.is_zero() {
        let console = &pooler.console;
        let pids: Vec<String> = pids.iter().map(i32::to_string).collect();
        found.push(format!(
            "{console} still uses the server processes {}",
            pids.join(", ")
        ));
    }
    found
}

async fn describe(ctx: &PgContext, pids: &[i32], age: Duration) -> Option<Vec<String>> {
    let client = connect::superuser(ctx).await.ok()?;
    let seconds = age.as_secs_f64();
    let rows = client.query(OLDEST, &[&pids, &seconds]).await.ok()?;
    rows.iter()
        .map(|row| Some(row.try_get::<_, Lossy>(0).ok()?.0))
        .collect()
}
