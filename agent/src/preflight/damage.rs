//! Names the databases and tables that have damaged pages.

use super::query::{Failed, session};
use crate::damage::Relation;
use crate::postgres::PgContext;
use crate::postgres::context::damage::Page;
use crate::postgres::lossy::{self, Lossy};
use crate::postgres::observe::counters;
use garden_report::overview::damage::FACT;
use garden_report::rest::preflight::{Problem, Topic};
use std::collections::BTreeSet;
use tokio::time::{Instant, timeout_at};

/// The index and the table of a file. The values of a TOAST table belong to its owner.
const RELATION: &str = "SELECT CASE WHEN i.indrelid IS NULL THEN '' ELSE format('index %s of ', r) END || 'table ' || \
    coalesce((SELECT oid FROM pg_class WHERE reltoastrelid = coalesce(i.indrelid, r::oid)), i.indrelid, r::oid)::regclass::text \
    FROM pg_filenode_relation($1, $2) r LEFT JOIN pg_index i ON i.indexrelid = r::oid WHERE r IS NOT NULL";

/// How many files are named.
const NAMED_MAX: usize = 10;

/// Reads the counters, so that `doctor` does not pass just after a query has failed.
pub(super) async fn read_counters(ctx: &PgContext) -> Result<Option<Problem>, Failed> {
    counters::note_checksum_failures(ctx, &session(ctx, None).await?).await?;
    Ok(None)
}

/// The damaged pages, or else a failure that is still being examined. A file is named even if the catalogs cannot be
/// read until `deadline`, because they may be what is damaged.
pub(super) async fn problem(ctx: &PgContext, deadline: Instant) -> Option<Problem> {
    let found = ctx.damage.findings();
    if found.confirmed.is_empty() {
        let text = match &found.failure {
            Some(why) => {
                format!("a checksum failure was reported, and the scan for it has failed: {why}")
            }
            None if found.suspects.is_empty() => {
                "a checksum failure was reported, and a scan is looking for the page".into()
            }
            None => {
                "a page has a wrong checksum, and is read again after the leader's next checkpoint"
                    .into()
            }
        };
        return found.is_open().then(|| Problem::new(Topic::Scan, text));
    }
    let mut files = BTreeSet::new();
    let firsts = Vec::from_iter(
        found
            .confirmed
            .iter()
            .filter(|page| files.insert(&page.file)),
    );
    let mut places = Vec::new();
    for Page { file, block } in firsts.iter().take(NAMED_MAX) {
        let mut names = Vec::new();
        if let Some(relation) = Relation::of(file) {
            // The names that were found before an error are kept.
            let _ = timeout_at(deadline, look_up(ctx, relation, &mut names)).await;
        }
        names.push(format!("block {block} of {file}"));
        places.push(names.join(", "));
    }
    if firsts.len() > NAMED_MAX {
        places.push(format!("and {} more files", firsts.len() - NAMED_MAX));
    }
    Some(Problem::new(
        Topic::Damage,
        format!("{FACT}: {}", places.join("; ")),
    ))
}

async fn look_up(
    ctx: &PgContext,
    relation: Relation,
    names: &mut Vec<String>,
) -> Result<(), Failed> {
    let mut client = session(ctx, None).await?;
    if relation.database == 0 {
        names.push(String::from("the shared catalogs"));
    } else {
        let query = format!(
            "SELECT {} FROM pg_database WHERE oid = $1",
            lossy::bytes_of("datname::text")
        );
        let Lossy(database) = client
            .query_one(&query, &[&relation.database])
            .await?
            .try_get(0)?;
        names.push(format!("database {database}"));
        client = session(ctx, Some(&database)).await?;
    }
    let query = format!(
        "SELECT {} FROM ({RELATION}) found (name)",
        lossy::bytes_of("name")
    );
    let row = client
        .query_one(&query, &[&relation.tablespace, &relation.filenode])
        .await?;
    names.push(row.try_get::<_, Lossy>(0)?.0);
    Ok(())
}
