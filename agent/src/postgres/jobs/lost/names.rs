//! Finds the names of tables from their file numbers, in the catalog of each database.

use crate::postgres::PgContext;
use crate::postgres::connect::{self, Role};
use crate::postgres::shared::{JobCx, ProcessSet};
use garden_report::lost::Table;
use garden_report::lost::waldump::{Counter, RelationFile};
use proto::core::seen::Upstream;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::timeout;
use tokio_postgres::Client;

/// The timeout for all queries to one server. Tables whose names are not found are shown by file number.
const LIMIT: Duration = Duration::from_secs(2);

const DATABASE: &str = "SELECT datname::text FROM pg_catalog.pg_database WHERE oid = $1";

/// Finds a table by its file number, without locking the table.
const TABLE: &str = "SELECT pg_catalog.format('%I.%I.%I', pg_catalog.current_database(), n.nspname, c.relname), \
    n.nspname IN ('pg_toast', 'pg_catalog') AND c.relname <> 'pg_largeobject' \
    FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace \
    WHERE c.oid = pg_catalog.pg_filenode_relation($1, $2)::pg_catalog.oid";

/// The name of each file, and whether it is a TOAST table or a catalog.
type Names = BTreeMap<RelationFile, (String, bool)>;

/// Looks up table names on the local server if it runs, and then on `leader` for tables older than the divergence.
/// Omits TOAST tables.
pub(super) async fn fill_in(
    job: &JobCx,
    leader: Option<&Upstream>,
    counter: &Counter,
    tables: &mut Vec<Table>,
) {
    let file = |table: &Table| RelationFile::parse(&table.file);
    let mut files: Vec<_> = tables.iter().filter_map(file).collect();
    let mut names = Names::new();
    if !files.is_empty() && job.shared.process_set() != ProcessSet::Empty {
        let _ = timeout(LIMIT, ask(job.ctx(), None, &files, &mut names)).await;
    }
    files.retain(|file| !names.contains_key(file) && counter.is_shared(*file));
    if !files.is_empty() && leader.is_some() {
        let _ = timeout(LIMIT, ask(job.ctx(), leader, &files, &mut names)).await;
    }
    tables.retain_mut(|table| {
        let (name, internal) = file(table).and_then(|file| names.remove(&file)).unzip();
        table.name = name;
        internal != Some(true)
    });
}

/// Adds the table names that `server` knows to `names`. `None` means the local server.
async fn ask(
    ctx: &PgContext,
    server: Option<&Upstream>,
    files: &[RelationFile],
    names: &mut Names,
) -> Option<()> {
    let first = session(ctx, server, &ctx.config().postgresql.database).await?;
    for oid in files
        .iter()
        .map(|file| file.database)
        .collect::<BTreeSet<_>>()
    {
        let Some(row) = first.query_opt(DATABASE, &[&oid]).await.ok()? else {
            continue;
        };
        let Some(client) = session(ctx, server, row.try_get(0).ok()?).await else {
            continue;
        };
        let query = client.prepare(TABLE).await.ok()?;
        for file in files.iter().filter(|file| file.database == oid) {
            let row = client
                .query_opt(&query, &[&file.tablespace, &file.number])
                .await;
            if let Some(row) = row.ok()? {
                names.insert(*file, (row.try_get(0).ok()?, row.try_get(1).ok()?));
            }
        }
    }
    Some(())
}

async fn session(ctx: &PgContext, server: Option<&Upstream>, database: &str) -> Option<Client> {
    let Some(server) = server else {
        return connect::superuser_to(ctx, Some(database), "garden-agent")
            .await
            .ok();
    };
    match connect::remote_to(ctx, server, Role::Rewind, database).await {
        Err(_) if ctx.config().postgresql.rewind.is_some() => {
            connect::remote_to(ctx, server, Role::Superuser, database)
                .await
                .ok()
        }
        other => other.ok(),
    }
}
