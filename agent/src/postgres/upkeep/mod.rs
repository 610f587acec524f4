//! Work that keeps a server fast across a planned change: checkpoints, the buffer cache, and statistics.

mod prewarm;

pub use prewarm::{advice, prewarm};

use super::connect;
use super::context::{PgContext, chain};
use crate::postgres::lossy::{self, Lossy};
use tokio_postgres::Client;

type Failure = Box<dyn std::error::Error + Send + Sync>;

const UNLIMITED: &str = "SET statement_timeout = 0";

/// The tables that `ANALYZE` without a name covers.
const TABLES: &str = "SELECT oid::regclass::text FROM pg_class WHERE relkind IN ('r', 'm', 'p') AND relpersistence <> 't'";

/// How many of the failed tables of a database are named.
const NAMED_MAX: usize = 5;

async fn session(ctx: &PgContext, database: Option<&str>) -> Result<Client, Failure> {
    Ok(connect::superuser_to(ctx, database, "garden-agent upkeep").await?)
}

/// The names of the databases, the busiest first, because the time may not suffice for all.
pub(crate) async fn database_names(client: &Client) -> Result<Vec<String>, Failure> {
    // A connection limit of -2 marks a database whose `DROP` was interrupted.
    let query = format!(
        "SELECT {} FROM pg_database WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2 \
         ORDER BY pg_stat_get_db_blocks_fetched(oid) DESC, oid",
        lossy::bytes_of("datname::text")
    );
    let rows = client.query(&query, &[]).await?;
    rows.iter()
        .map(|row| Ok(row.try_get::<_, Lossy>(0)?.0))
        .collect()
}

/// The databases to which we can log in. The client library sends only UTF-8, and `doctor` reports the others.
async fn databases(ctx: &PgContext) -> Result<Vec<String>, Failure> {
    let mut names = database_names(&session(ctx, None).await?).await?;
    names.retain(|name| !name.contains(char::REPLACEMENT_CHARACTER));
    Ok(names)
}

async fn execute(ctx: &PgContext, statement: &str) -> Result<(), Failure> {
    let client = session(ctx, None).await?;
    client.batch_execute(UNLIMITED).await?;
    Ok(client.batch_execute(statement).await?)
}

/// Runs a query with one text column in each database. Returns each value after the name of its database.
pub(crate) async fn texts_of_all(
    ctx: &PgContext,
    query: &str,
) -> Result<Vec<(String, String)>, Failure> {
    let mut found = Vec::new();
    for name in databases(ctx).await? {
        let client = session(ctx, Some(&name)).await?;
        for row in client.query(query, &[]).await? {
            found.push((name.clone(), row.try_get(0)?));
        }
    }
    Ok(found)
}

/// Runs `CHECKPOINT`. A restarted standby replays the WAL since its primary's last checkpoint.
pub async fn checkpoint(ctx: &PgContext) -> Result<(), String> {
    execute(ctx, "CHECKPOINT").await.map_err(|err| chain(&*err))
}

/// Runs `ANALYZE` in each database. A promoted standby has not counted dead rows, so autovacuum would overlook them.
/// The error names the databases and tables that have failed.
pub async fn analyze(ctx: &PgContext) -> Result<(), String> {
    let mut failures = Vec::new();
    for name in databases(ctx).await.map_err(|err| chain(&*err))? {
        if let Err(err) = analyze_database(ctx, &name).await {
            failures.push(format!("database {name}: {}", chain(&*err)));
        }
    }
    match failures.is_empty() {
        true => Ok(()),
        false => Err(failures.join("; ")),
    }
}

/// One statement ends at its first error, so the tables are then analyzed one by one.
async fn analyze_database(ctx: &PgContext, database: &str) -> Result<(), Failure> {
    const ANALYZE: &str = "ANALYZE (SKIP_LOCKED)";
    let client = session(ctx, Some(database)).await?;
    client.batch_execute(UNLIMITED).await?;
    // An operator's cancellation and a shutdown end the work.
    let is_of_table = |err: &tokio_postgres::Error| {
        err.code()
            .is_some_and(|code| !code.code().starts_with("57"))
    };
    match client.batch_execute(ANALYZE).await {
        Err(err) if is_of_table(&err) => {}
        ended => return Ok(ended?),
    }
    let mut failures = Vec::new();
    for row in client.query(TABLES, &[]).await? {
        let Lossy(table) = row.try_get(0)?;
        match client.batch_execute(&format!("{ANALYZE} {table}")).await {
            Err(err) if is_of_table(&err) => {
                let why = err.as_db_error().map_or("", |error| error.message());
                failures.push(format!("{table} ({why})"));
            }
            ended => ended?,
        }
    }
    let more = match failures.len() {
        0 => return Ok(()),
        1..=NAMED_MAX => String::new(),
        count => format!(" and {} more", count - NAMED_MAX),
    };
    failures.truncate(NAMED_MAX);
    Err(format!(
        "all tables were analyzed except {}{more}",
        failures.join(", ")
    )
    .into())
}
