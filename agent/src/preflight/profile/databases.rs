//! What each database needs from this machine: libraries, and collations that sort as they did.

use crate::clock;
use crate::postgres::PgContext;
use crate::postgres::upkeep::database_names;
use crate::preflight::query::{Failed, session, texts};
use futures_util::{StreamExt, future, stream};
use garden_report::rest::profile::Profile;
use proto::core::reason::Cause;
use proto::time::MonoTime;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZero;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use tokio_postgres::Client;

/// The time for one request. The rest of the databases is reported as not checked, and the next request continues.
const LIMIT: Duration = Duration::from_secs(4);

/// How many databases are visited at once, at most. Each visit keeps one core busy.
const SESSIONS_MAX: usize = 4;

/// A server that is nearly full gets one session at a time, so that clients and a failover still find a connection.
const HAS_ROOM: &str = "SELECT count(*) + 20 <= current_setting('max_connections')::int - \
    current_setting('superuser_reserved_connections')::int FROM pg_stat_activity WHERE backend_type = 'client backend'";

/// How many refusals are quoted. One rule of `pg_hba.conf` can cause hundreds.
const REFUSALS_MAX: usize = 5;

/// PostgreSQL 18 ignores `$libdir/` before a function's library, and searches `dynamic_library_path`.
const LIBRARIES: &str = "SELECT DISTINCT CASE WHEN current_setting('server_version_num')::int >= 180000 \
    THEN regexp_replace(probin, '^[$]libdir/(?!.*/)', '') ELSE probin END FROM pg_proc WHERE oid >= 16384 AND probin IS NOT NULL";

const UNLOGGED: &str = "SELECT format('%I.%s', current_database(), oid::regclass) FROM pg_class \
    WHERE relpersistence = 'u' AND relkind = 'r' ORDER BY relpages DESC LIMIT 10";

pub(crate) const COLLATIONS: &str = "WITH used AS MATERIALIZED (SELECT * FROM pg_collation WHERE collversion IS NOT NULL \
    AND oid IN (SELECT unnest(indcollation::oid[]) FROM pg_index)) \
    SELECT 'the collation ' || collname FROM used WHERE collversion IS DISTINCT FROM pg_collation_actual_version(oid)";

/// PostgreSQL 14 does not record this version.
pub(crate) const DEFAULT_COLLATION: &str = "SELECT 'the default collation' FROM pg_database WHERE CASE WHEN datname = current_database() \
    AND datcollversion IS NOT NULL THEN datcollversion IS DISTINCT FROM pg_database_collation_actual_version(oid) END";

/// What one database needs.
struct Needs {
    libraries: BTreeSet<String>,
    unlogged_tables: BTreeSet<String>,
    changed_collations: BTreeSet<String>,
}

struct Visit {
    at: MonoTime,
    needs: Result<Needs, Failed>,
}

/// The last visit to each database. An open status page must not log in to every database all the time.
#[derive(Default)]
pub(crate) struct Databases(BTreeMap<String, Visit>);

impl Databases {
    /// Adds the findings to `profile`, and returns the libraries that functions need. Without `max_age`, all databases
    /// remain unchecked.
    pub(super) async fn examine(
        &mut self,
        ctx: &PgContext,
        client: &Client,
        max_age: Option<Duration>,
        profile: &mut Profile,
    ) -> Option<BTreeSet<String>> {
        let names = database_names(client).await.ok()?;
        let since = clock::now() - max_age.unwrap_or_default();
        // Older results stay, because another client may be collecting them.
        self.0.retain(|name, _| names.contains(name));
        if max_age.is_some() {
            self.visit(ctx, &names, since, sessions(client).await).await;
        }
        let mut libraries = BTreeSet::new();
        for name in &names {
            let visit = self.since(name, since);
            let needs = match visit.map(|visit| &visit.needs) {
                Some(Ok(needs)) => needs,
                Some(Err(failed)) => {
                    note_failure(name, failed, profile);
                    continue;
                }
                None => {
                    profile.unchecked_databases += 1;
                    profile.pending_databases += 1;
                    continue;
                }
            };
            libraries.extend(needs.libraries.iter().cloned());
            profile
                .unlogged_tables
                .extend(needs.unlogged_tables.iter().cloned());
            for collation in &needs.changed_collations {
                profile.defects.insert(format!(
                    "{collation} has another version than database {name} has recorded, so text indexes can return wrong \
                     rows. Use one release of the operating system, then REINDEX and refresh the recorded version"
                ));
            }
        }
        Some(libraries)
    }

    fn since(&self, name: &str, since: MonoTime) -> Option<&Visit> {
        self.0.get(name).filter(|visit| visit.at >= since)
    }

    /// Visits the databases without a recent result, for [`LIMIT`] at most.
    async fn visit(&mut self, ctx: &PgContext, names: &[String], since: MonoTime, sessions: usize) {
        let until = Instant::now() + LIMIT;
        let mut due = names.to_vec();
        due.retain(|name| self.since(name, since).is_none());
        let mut visits = stream::iter(due.into_iter().enumerate())
            .take_while(|_| future::ready(Instant::now() < until))
            .map(|(index, name)| async move {
                (index, timeout_at(until, needs_of(ctx, &name)).await, name)
            })
            .buffer_unordered(sessions);
        while let Some((index, needs, name)) = visits.next().await {
            let needs = match needs {
                Ok(needs) => needs,
                // It has had all the time, and must not keep the next request from the others.
                Err(_) if index < sessions => Err(Failed::silent()),
                Err(_) => continue,
            };
            let at = clock::now();
            self.0.insert(name, Visit { at, needs });
        }
    }
}

/// How many databases may be visited at once.
async fn sessions(client: &Client) -> usize {
    let row = client.query_typed_one(HAS_ROOM, &[]).await;
    match row.and_then(|row| row.try_get(0)) {
        Ok(true) => std::thread::available_parallelism().map_or(1, NonZero::get),
        Ok(false) | Err(_) => 1,
    }
    .min(SESSIONS_MAX)
}

/// A system error also hits the applications. The status page shows defects to everybody, so other errors stay apart.
fn note_failure(database: &str, Failed(err): &Failed, profile: &mut Profile) {
    if let Some(error) = err.server_fault() {
        let advice = Cause::SessionsFail.advice();
        (profile.defects).insert(format!(
            "sessions in database {database} fail: {error}. {advice}"
        ));
        return;
    }
    profile.unchecked_databases += 1;
    // The client library cannot send a name that is not UTF-8.
    let is_sent = !database.contains(char::REPLACEMENT_CHARACTER);
    if let Some(error) = err
        .refusal()
        .filter(|_| is_sent && profile.refusals.len() < REFUSALS_MAX)
    {
        profile
            .refusals
            .insert(database.to_owned(), error.to_owned());
    }
}

async fn needs_of(ctx: &PgContext, database: &str) -> Result<Needs, Failed> {
    let client = session(ctx, Some(database)).await?;
    let is_recorded = ctx.major_version().await.map_err(|_| Failed::silent())? >= 15;
    let default = async {
        match is_recorded {
            true => texts(&client, DEFAULT_COLLATION).await,
            false => Ok(BTreeSet::new()),
        }
    };
    // The queries share one round trip.
    let (mut changed_collations, default, libraries, unlogged_tables) = tokio::try_join!(
        texts(&client, COLLATIONS),
        default,
        texts(&client, LIBRARIES),
        texts(&client, UNLOGGED)
    )?;
    changed_collations.extend(default);
    Ok(Needs {
        libraries,
        unlogged_tables,
        changed_collations,
    })
}
