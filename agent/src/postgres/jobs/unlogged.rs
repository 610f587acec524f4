//! Names the unlogged tables that a recovery has emptied. PostgreSQL does not mention them.

use crate::postgres::connect;
use crate::postgres::context::PgContext;
use crate::postgres::lossy::Lossy;
use std::path::{Path, PathBuf};

/// How many databases are visited, and how many tables of each are named.
const NAMED_MAX: usize = 5;

const DATABASE: &str = "SELECT datname::text FROM pg_database WHERE oid = $1";

const TABLES: &str = "SELECT format('%I.%s', current_database(), oid::regclass) FROM pg_class \
    WHERE relpersistence = 'u' AND relkind = 'r' ORDER BY relpages DESC, oid LIMIT 6";

/// Warns in the background, after a server has ended its recovery and become a primary.
pub(super) fn report(ctx: &PgContext) {
    let (ctx, dir) = (ctx.clone(), ctx.data_dir());
    tokio::spawn(async move {
        let found = tokio::task::spawn_blocking(move || databases(&dir)).await;
        let databases = found.unwrap_or_default();
        if databases.is_empty() {
            return;
        }
        let mut names = Vec::new();
        for oid in databases.iter().take(NAMED_MAX) {
            let unnamed = || vec![format!("those of the database with OID {oid}")];
            names.extend(tables(&ctx, *oid).await.unwrap_or_else(unnamed));
        }
        // An unlogged sequence has such a file, too.
        if names.is_empty() {
            return;
        }
        let more = match names.len() > NAMED_MAX || databases.len() > NAMED_MAX {
            true => " and others",
            false => "",
        };
        names.truncate(NAMED_MAX);
        tracing::warn!(
            "unlogged tables are empty, because this primary has started in recovery: {}{more}",
            names.join(", ")
        );
    });
}

async fn tables(ctx: &PgContext, database: u32) -> Option<Vec<String>> {
    let row = connect::superuser(ctx)
        .await
        .ok()?
        .query_one(DATABASE, &[&database])
        .await
        .ok()?;
    let Lossy(name) = row.try_get(0).ok()?;
    let client = connect::superuser_to(ctx, Some(&name), "garden-agent checks")
        .await
        .ok()?;
    let rows = client.query(TABLES, &[]).await.ok()?;
    rows.iter()
        .map(|row| Some(row.try_get::<_, Lossy>(0).ok()?.0))
        .collect()
}

/// The OIDs of the databases with an initialization fork, which only unlogged relations have (PostgreSQL manual,
/// "Database File Layout"). Most clusters have none, and so need no login.
pub(super) fn databases(data_dir: &Path) -> Vec<u32> {
    let entries = |dir: PathBuf| {
        let listed = std::fs::read_dir(dir).into_iter().flatten().flatten();
        listed.map(|entry| entry.path())
    };
    let tablespaces = entries(data_dir.join("pg_tblspc")).flat_map(entries);
    let dirs = tablespaces.chain([data_dir.join("base")]).flat_map(entries);
    let is_fork = |file: PathBuf| file.to_string_lossy().ends_with("_init");
    let mut found: Vec<u32> = dirs
        .filter(|dir| entries(dir.clone()).any(is_fork))
        .filter_map(|dir| dir.file_name()?.to_str()?.parse().ok())
        .collect();
    found.sort_unstable();
    found.dedup();
    found
}
