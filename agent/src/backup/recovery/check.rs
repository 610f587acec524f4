//! Proves that a recovered copy can be read.

use super::{Pages, Private, Recovered, examine};
use anyhow::{Context, Result, bail};

const DATABASES: &str = "SELECT datname::text FROM pg_catalog.pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1";

/// The defaults of a database must neither change what the queries run, nor hide rows.
const SESSION: &str = "SET role = none; SET search_path = pg_catalog, pg_temp; SET statement_timeout = 0; SET row_security = off; \
    SET zero_damaged_pages = off; SET ignore_checksum_failure = off; SET jit = off";

const TABLES: &str = "SELECT oid::regclass::text FROM pg_class
    WHERE relkind IN ('r', 'm') AND relispopulated AND relpersistence <> 't' AND oid >= 16384 ORDER BY oid";

/// The expressions that read all columns of a table. A text cannot exceed 1 GB, so each value of variable length is
/// converted by itself, and a large one is only fetched and decompressed. `ROW` does that, and avoids the owner's casts.
const READERS: &str = "SELECT concat('count(ROW(', string_agg(format('t.%I', attname), ', ') FILTER (WHERE attlen <> -1), ')::text)',
        string_agg(format(', count(CASE WHEN pg_column_size(t.%1$I) < 262144 THEN octet_length(ROW(t.%1$I)::text) \
            ELSE pg_column_size(ROW(t.%1$I)) END)', attname), '') FILTER (WHERE attlen = -1))
    FROM pg_attribute WHERE attrelid = $1::text::regclass AND attnum > 0 AND NOT attisdropped AND attgenerated <> 'v'";

/// What [`check`] has covered.
pub struct Checked {
    /// The databases whose tables were read.
    pub databases: Vec<String>,
    /// The number of those tables.
    pub tables: usize,
    /// Whether the data has checksums. They cover the indexes, too.
    pub checksums: bool,
}

/// The context of an error whose causes name databases or tables. Its own text names none, so anybody may read it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NamesData(pub(super) String);

/// Reads every value of every table. The recovery has verified the checksums. Anybody may read the activity.
pub async fn check(recovered: &Recovered) -> Result<Checked> {
    let (copy, programs) = (&recovered.server, &recovered.server.programs);
    if let Pages::Damaged(damage) = &recovered.pages {
        bail!("{damage}");
    }
    let databases = examine::texts(&copy.session().await?, DATABASES).await?;
    let mut tables = 0;
    for (database, number) in databases.iter().zip(1..) {
        let place = format!("database {number} of {}", databases.len());
        let reading = programs
            .cancel
            .run_until_cancelled(read(copy, database, &place));
        tables += reading
            .await
            .context("the check was cancelled")?
            .map_err(|error| {
                let code = error.downcast_ref().and_then(tokio_postgres::Error::code);
                let code = code.map(|code| format!(" (SQLSTATE {})", code.code()));
                let open = format!("the copy cannot be read{}", code.unwrap_or_default());
                error
                    .context(format!("database {database}"))
                    .context(NamesData(open))
            })?;
    }
    Ok(Checked {
        databases,
        tables,
        checksums: recovered.pages == Pages::Intact,
    })
}

/// No row reaches the agent.
async fn read(copy: &Private, database: &str, place: &str) -> Result<usize> {
    let client = copy.connect(&copy.superuser(), database).await?;
    client.batch_execute(SESSION).await?;
    let tables = examine::texts(&client, TABLES).await?;
    let all = tables.iter().map(String::as_str).chain(["pg_largeobject"]);
    for (table, number) in all.zip(1..) {
        let total = tables.len() + 1;
        copy.programs
            .doing(format!("reading table {number} of {total} in {place}"));
        let readers: String = client.query_one(READERS, &[&table]).await?.try_get(0)?;
        let query = format!("SELECT {readers} FROM ONLY {table} t");
        let read = client.batch_execute(&query).await;
        read.with_context(|| format!("table {table}"))?;
    }
    Ok(tables.len())
}
