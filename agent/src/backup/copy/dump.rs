//! Finds a table in a copy, and writes it as an SQL script.

use super::privileges;
use crate::backup::recovery::{PORT, Private};
use anyhow::{Context, Result, bail, ensure};
use garden_backup::copy::{Dump, Table};
use std::path::{Path, PathBuf};
use tokio_postgres::Client;

/// Overrides the defaults of roles and databases. In a search, no lock is released while a query waits for it.
const SESSION: &str = "SET search_path = pg_catalog; SET role = none; SET lock_timeout = '10s'";

const DATABASES: &str =
    "SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1";

/// It locks only the catalog, because a standby holds the lock of the transaction that is about to drop the table.
const TABLES: &str = "SELECT c.oid, current_database()::text, nspname::text, relname::text
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind IN ('r', 'p') AND relpersistence <> 't' AND relname = $2::text::name
    AND ($1::text IS NULL OR nspname = $1::text::name) ORDER BY 3";

/// A table, and its partitions or children.
const FAMILY: &str = "WITH RECURSIVE family (id) AS (
        SELECT $1::oid UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = id)
    SELECT nspname::text, relname::text, relpersistence = 'u' AND relkind = 'r'
    FROM family JOIN pg_class c ON c.oid = id JOIN pg_namespace n ON n.oid = relnamespace";

/// A table that exists in a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Found {
    pub oid: u32,
    /// With its database and schema.
    pub table: Table,
}

/// Connects to a database, by default to the agent's.
pub(super) async fn connect(server: &Private, database: Option<&str>) -> Result<Client> {
    let config = server.programs.ctx.config();
    let database = database.unwrap_or(&config.postgresql.database);
    let client = server.connect(&server.superuser(), database).await?;
    client.batch_execute(SESSION).await?;
    Ok(client)
}

/// The tables of this name in the client's database.
pub(super) async fn tables(client: &Client, wanted: &Table) -> Result<Vec<Found>> {
    let rows = client
        .query(TABLES, &[&wanted.schema, &wanted.name])
        .await?;
    let found = |row: &tokio_postgres::Row| {
        let table = Table {
            database: row.try_get(1)?,
            schema: row.try_get(2)?,
            name: row.try_get(3)?,
        };
        let oid = row.try_get(0)?;
        Ok(Found { oid, table })
    };
    rows.iter().map(found).collect()
}

/// The only table of this name in the copy.
pub(super) async fn find(server: &Private, wanted: &Table) -> Result<Found> {
    let mut found = Vec::new();
    for row in connect(server, None).await?.query(DATABASES, &[]).await? {
        let database: &str = row.try_get(0)?;
        if wanted.database.as_ref().is_none_or(|name| name == database) {
            found.extend(tables(&connect(server, Some(database)).await?, wanted).await?);
        }
    }
    refuse_several(found.iter().map(|one| &one.table))?;
    found
        .pop()
        .with_context(|| format!("the copy has no table {wanted}"))
}

/// Fails unless all these tables have the same database and schema.
pub(super) fn refuse_several<'a>(tables: impl Iterator<Item = &'a Table>) -> Result<()> {
    let mut names: Vec<String> = tables.map(Table::to_string).collect();
    names.sort();
    names.dedup();
    ensure!(
        names.len() < 2,
        "the name is ambiguous: {}. Add the schema, or --database",
        names.join(", ")
    );
    Ok(())
}

/// The table and its partitions. Fails if recovery has emptied one of them.
pub(super) async fn family(client: &Client, found: &Found) -> Result<Vec<Table>> {
    let mut all = Vec::new();
    for row in client.query(FAMILY, &[&found.oid]).await? {
        let table = Table {
            database: None,
            schema: row.try_get(0)?,
            name: row.try_get(1)?,
        };
        if row.try_get(2)? {
            bail!("{table} is unlogged, so no backup has its rows");
        }
        all.push(table);
    }
    Ok(all)
}

pub(super) fn file(work: &Path, id: u64) -> PathBuf {
    work.join(format!("dump-{id}.sql"))
}

/// Writes the table into a new file in `work`.
pub(super) async fn write(server: &Private, wanted: &Table, work: &Path) -> Result<Dump> {
    let programs = &server.programs;
    programs.doing(format!("dumping {wanted}"));
    let found = find(server, wanted).await?;
    let database = found.table.database.as_deref().unwrap_or_default();
    let client = connect(server, Some(database)).await?;
    let id = fastrand::u64(1..1 << 53);
    let (file, port, user) = (file(work, id), PORT.to_string(), server.superuser());
    let options = [
        "--strict-names",
        "--no-sync",
        "-p",
        &port,
        "-U",
        &user,
        "-h",
    ];
    let mut tool = programs.tool("pg_dump", &options).arg(&server.work);
    let tables = family(&client, &found).await?;
    for table in &tables {
        tool = tool.arg(format!("--table={}", table.quoted()));
    }
    let count = format!(
        "SELECT count(*), current_setting('server_encoding') FROM {}",
        found.table.quoted()
    );
    let row = client.query_one(&count, &[]).await?;
    // The names above are in UTF-8. `SQL_ASCII` has no conversion, and may hold bytes that UTF-8 forbids.
    let encoding = match row.try_get(1)? {
        "SQL_ASCII" => "--encoding=SQL_ASCII",
        _ => "--encoding=UTF8",
    };
    // Unlike an argument, the variable is never taken for a connection string.
    let tool = tool.arg(encoding).env("PGDATABASE", database);
    let written = async {
        programs
            .run(tool.clone().arg("--no-acl").arg("-f").arg(&file))
            .await?;
        privileges::append(programs, &client, (tool, &tables), &file).await
    };
    if let Err(err) = written.await {
        crate::postgres::pgdata::remove_durably(&file)?;
        return Err(err);
    }
    Ok(Dump {
        id,
        table: found.table,
        rows: u64::try_from(row.try_get::<_, i64>(0)?)?,
        bytes: file.metadata()?.len(),
    })
}
