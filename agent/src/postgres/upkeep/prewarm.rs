//! Loads the blocks of the local buffer cache on a standby, in each database that has `pg_buffercache` and
//! `pg_prewarm`. A physical standby has the same OIDs and block numbers.

use super::{Failure, databases, session};
use crate::postgres::connect::{self, Role};
use crate::postgres::context::{PgContext, chain};
use proto::core::seen::Upstream;
use proto::time::human;
use std::time::{Duration, Instant};
use tokio::time::timeout;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

/// The quoted schemas of both extensions; no row if one is missing.
const SCHEMAS: &str = "SELECT b.extnamespace::regnamespace::text, p.extnamespace::regnamespace::text \
    FROM pg_extension b, pg_extension p WHERE b.extname = 'pg_buffercache' AND p.extname = 'pg_prewarm'";

/// A smaller database is read within seconds anyway.
const IS_LARGE: &str =
    "SELECT sum(relpages) * current_setting('block_size')::bigint >= 2 ^ 30 FROM pg_class";

/// The search ends after this many databases without the extensions. Each costs a login, and the rest are less busy.
const PLAIN_DATABASES_MAX: usize = 20;

/// The time for [`advice`], which `gardenctl doctor` waits for.
const ADVICE_LIMIT: Duration = Duration::from_secs(3);

/// One row for each run of 1024 blocks, the most used first. The standby locks a relation only for one row, so that
/// replay is not blocked for long.
fn cached_blocks(schema: &str) -> String {
    format!(
        "BEGIN; DECLARE cached NO SCROLL CURSOR FOR \
         SELECT c.oid, (ARRAY['main', 'fsm', 'vm'])[relforknumber + 1], blocks FROM ( \
           SELECT pg_filenode_relation(reltablespace, relfilenode)::oid AS oid, relforknumber, round(avg(usagecount)) AS use, \
             array_agg(relblocknumber ORDER BY relblocknumber) AS blocks \
           FROM {schema}.pg_buffercache \
           WHERE relforknumber < 3 AND reldatabase = (SELECT oid FROM pg_database WHERE datname = current_database()) \
           GROUP BY reltablespace, relfilenode, relforknumber, relblocknumber / 1024 \
         ) runs JOIN pg_class c USING (oid) WHERE c.relpersistence = 'p' ORDER BY use DESC, 1, 2, blocks[1]"
    )
}

async fn schemas(client: &Client) -> Result<Option<(String, String)>, Failure> {
    let row = client.query_opt(SCHEMAS, &[]).await?;
    row.map(|row| Ok((row.try_get(0)?, row.try_get(1)?)))
        .transpose()
}

/// Loads blocks on `server` for at most `garden.prewarm_timeout`, and logs how many.
pub async fn prewarm(ctx: PgContext, server: Upstream) -> Result<(), String> {
    let Upstream::Member { name, .. } = &server else {
        return Ok(());
    };
    let (began, limit) = (
        Instant::now(),
        ctx.cluster().native.prewarm_timeout.duration(),
    );
    let mut blocks = 0;
    let work = async {
        let mut result = Ok(());
        let mut plain = 0;
        for database in databases(&ctx).await? {
            match load(&ctx, &server, &database, &mut blocks).await {
                Ok(has_extensions) => plain += usize::from(!has_extensions),
                Err(err) => result = result.and(Err(err)),
            }
            if plain == PLAIN_DATABASES_MAX {
                break;
            }
        }
        result
    };
    let result = timeout(limit, work).await;
    let end = if result.is_err() {
        ", until garden.prewarm_timeout"
    } else {
        ""
    };
    if blocks > 0 || result.is_err() {
        tracing::info!(
            "prewarmed {blocks} blocks on {name} in {}{end}",
            human(began.elapsed())
        );
    }
    result
        .unwrap_or(Ok(()))
        .map_err(|err| format!("the cache of {name} may be cold: {}", chain(&*err)))
}

/// Returns whether the database has the extensions.
async fn load(
    ctx: &PgContext,
    server: &Upstream,
    database: &str,
    loaded: &mut usize,
) -> Result<bool, Failure> {
    let local = session(ctx, Some(database)).await?;
    let Some((buffercache, prewarm)) = schemas(&local).await? else {
        return Ok(false);
    };
    let remote = connect::remote_to(ctx, server, Role::Superuser, database).await?;
    // A statement outlives its session, so it needs its own limit.
    let limit = ctx.cluster().native.prewarm_timeout.0;
    let settings = format!("SET statement_timeout = {limit}; SET lock_timeout = 100");
    tokio::try_join!(
        local.batch_execute(&settings),
        remote.batch_execute(&settings)
    )?;
    local.batch_execute(&cached_blocks(&buffercache)).await?;
    let read = format!(
        "SELECT count({prewarm}.pg_prewarm($1::oid::regclass, 'buffer'::text, $2::text, block, block)) FROM unnest($3::int8[]) block"
    );
    let read = remote.prepare(&read).await?;
    loop {
        let rows = local.query("FETCH 64 FROM cached", &[]).await?;
        if rows.is_empty() {
            return Ok(true);
        }
        for row in rows {
            let (relation, fork, blocks): (u32, &str, Vec<i64>) =
                (row.try_get(0)?, row.try_get(1)?, row.try_get(2)?);
            match remote.execute(&read, &[&relation, &fork, &blocks]).await {
                Ok(_) => *loaded += blocks.len(),
                // The relation is locked, was dropped, or is shorter on the standby.
                Err(err)
                    if err
                        .code()
                        .is_some_and(|code| *code != SqlState::UNDEFINED_FILE) => {}
                Err(err) => return Err(err.into()),
            }
        }
    }
}

/// A sentence that names the large ones among the busiest databases without the extensions, if there are any and prewarming is on.
pub async fn advice(ctx: &PgContext) -> Option<String> {
    if ctx.cluster().native.prewarm_timeout.0 == 0 {
        return None;
    }
    let mut cold = Vec::new();
    let search = async {
        for name in databases(ctx).await?.into_iter().take(PLAIN_DATABASES_MAX) {
            let client = session(ctx, Some(&name)).await?;
            if schemas(&client).await?.is_none()
                && client.query_one(IS_LARGE, &[]).await?.try_get(0)?
            {
                cold.push(name);
            }
        }
        Ok::<_, Failure>(())
    };
    // Other checks report a failed login, and a partial list is still good advice.
    let _ = timeout(ADVICE_LIMIT, search).await;
    (!cold.is_empty()).then(|| {
        format!(
            "after a switchover, the cache of database {} is cold. Create the extensions pg_buffercache and pg_prewarm \
             there, or set garden.prewarm_timeout to 0",
            cold.join(", ")
        )
    })
}
