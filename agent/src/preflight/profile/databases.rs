//! What each database needs from this machine: libraries, and collations that sort as they did.

use super::{session, texts};
use crate::clock;
use crate::postgres::PgContext;
use crate::postgres::upkeep::DATABASES;
use garden_report::rest::profile::Profile;
use proto::time::MonoTime;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use tokio_postgres::Client;

/// The time for all databases together. The rest is reported as not checked.
const LIMIT: Duration = Duration::from_secs(4);

const LIBRARIES: &str =
    "SELECT DISTINCT probin FROM pg_proc WHERE oid >= 16384 AND probin IS NOT NULL";

const UNLOGGED: &str = "SELECT format('%I.%s', current_database(), oid::regclass) FROM pg_class \
    WHERE relpersistence = 'u' AND relkind = 'r' ORDER BY relpages DESC LIMIT 10";

pub(crate) const COLLATIONS: &str = "WITH used AS MATERIALIZED (SELECT * FROM pg_collation WHERE collversion IS NOT NULL \
    AND oid IN (SELECT unnest(indcollation::oid[]) FROM pg_index)) \
    SELECT 'the collation ' || collname FROM used WHERE collversion IS DISTINCT FROM pg_collation_actual_version(oid)";

/// PostgreSQL 14 does not record this version.
pub(crate) const DEFAULT_COLLATION: &str = "SELECT 'the default collation' FROM pg_database WHERE CASE WHEN datname = current_database() \
    AND datcollversion IS NOT NULL THEN datcollversion IS DISTINCT FROM pg_database_collation_actual_version(oid) END";

/// The findings, and the libraries that functions need.
type Found = (Profile, BTreeSet<String>);

/// The last result. An open status page must not log in to every database all the time.
#[derive(Default)]
pub(crate) struct Databases(Option<(MonoTime, Found)>);

impl Databases {
    pub(super) async fn examine(
        &mut self,
        ctx: &PgContext,
        client: &Client,
        max_age: Duration,
    ) -> Option<Found> {
        if let Some((_, found)) = self
            .0
            .as_ref()
            .filter(|(at, _)| clock::now().since(*at) < max_age)
        {
            return Some(found.clone());
        }
        let (mut found, until) = (Found::default(), Instant::now() + LIMIT);
        for name in texts(client, DATABASES).await? {
            let done = Instant::now() < until
                && timeout_at(until, one(ctx, &name, &mut found)).await == Ok(Some(()));
            found.0.unchecked_databases += usize::from(!done);
        }
        Some(self.0.insert((clock::now(), found)).1.clone())
    }
}

async fn one(ctx: &PgContext, database: &str, (profile, libraries): &mut Found) -> Option<()> {
    let client = session(ctx, Some(database)).await?;
    libraries.extend(texts(&client, LIBRARIES).await?);
    profile
        .unlogged_tables
        .extend(texts(&client, UNLOGGED).await?);
    let mut changed = texts(&client, COLLATIONS).await?;
    if ctx.major_version().await.ok()? >= 15 {
        changed.extend(texts(&client, DEFAULT_COLLATION).await?);
    }
    for collation in changed {
        profile.defects.insert(format!("{collation} has another version than database {database} has recorded, so text indexes can return wrong \
             rows. Use one release of the operating system, then REINDEX and refresh the recorded version"));
    }
    Some(())
}
