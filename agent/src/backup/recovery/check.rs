//! Proves that a recovered copy can be read.

use super::{Private, Recovered, examine};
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

/// Reads every value of every table, stops the server, and verifies the checksums of all pages.
pub async fn check(recovered: &Recovered) -> Result<Checked> {
    let (copy, programs) = (&recovered.server, &recovered.server.programs);
    let client = copy.session().await?;
    let databases = examine::texts(&client, DATABASES).await?;
    let checksums = examine::texts(&client, "SHOW data_checksums").await? == ["on"];
    let mut tables = 0;
    for database in &databases {
        let Some(read) = programs
            .cancel
            .run_until_cancelled(read(copy, database))
            .await
        else {
            bail!("the check was cancelled");
        };
        tables += read.with_context(|| format!("database {database} cannot be read"))?;
    }
    copy.stop().await?;
    if checksums {
        programs.doing("verifying the checksums");
        let verify = programs.tool("pg_checksums", &["--check", "-D"]);
        let verified = programs.run(verify.arg(programs.ctx.data_dir())).await;
        verified.context("the copy has damaged pages")?;
    }
    Ok(Checked {
        databases,
        tables,
        checksums,
    })
}

/// No row reaches the agent.
async fn read(copy: &Private, database: &str) -> Result<usize> {
    let client = copy.connect(&copy.superuser(), database).await?;
    client.batch_execute(SESSION).await?;
    let tables = examine::texts(&client, TABLES).await?;
    for table in tables.iter().map(String::as_str).chain(["pg_largeobject"]) {
        copy.programs
            .doing(format!("reading {table} in {database}"));
        let readers: String = client.query_one(READERS, &[&table]).await?.try_get(0)?;
        let query = format!("SELECT {readers} FROM ONLY {table} t");
        let read = client.batch_execute(&query).await;
        read.with_context(|| format!("table {table}"))?;
    }
    Ok(tables.len())
}
