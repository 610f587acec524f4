//! Controls PgBouncer: checks, pauses and resumes databases through the admin console. When to do
//! so is decided in `proto::core`.

mod advice;
mod transactions;

pub use advice::findings;

use crate::clock;
use crate::postgres::PgContext;
use garden_client::pooler::{self, Console, ConsoleError, Route, State};
use garden_config::AgentConfig;
use proto::config::{EVERY_DATABASE, Pooler};
use proto::core::seen::{DRAIN_LIMIT, PoolerOrder, PoolerReport};
use proto::time::MonoTime;
use std::time::Duration;
use tokio::task::JoinSet;

/// How long the primary may take to list its databases.
const LISTING_LIMIT: Duration = Duration::from_secs(1);

/// The databases that [`EVERY_DATABASE`] stands for. Each one prolongs the pause, so only the busiest 100 count.
const DATABASES: &str = "SELECT datname::pg_catalog.text FROM pg_catalog.pg_database \
    WHERE datallowconn AND NOT datistemplate AND datname <> 'pgbouncer' \
    ORDER BY pg_catalog.pg_stat_get_db_numbackends(oid) DESC, datname LIMIT 100";

/// Carries out the request on all poolers that it names, concurrently. Failures are part of the
/// report.
pub async fn run(ctx: &PgContext, order: PoolerOrder) -> PoolerReport {
    let (PoolerOrder::Survey(poolers)
    | PoolerOrder::Pause { poolers, .. }
    | PoolerOrder::Resume { poolers, .. }) = &order;
    let mut tasks = JoinSet::new();
    for pooler in poolers {
        tasks.spawn(on_one(ctx.clone(), pooler.clone(), order.clone()));
    }
    let mut all = PoolerReport::default();
    for report in tasks.join_all().await {
        all.done.extend(report.done);
        all.skipped.extend(report.skipped);
        all.obstacles.extend(report.obstacles);
        all.clients = all.clients.saturating_add(report.clients);
    }
    all
}

async fn on_one(ctx: PgContext, pooler: Pooler, order: PoolerOrder) -> PoolerReport {
    let result = match &order {
        PoolerOrder::Survey(_) => survey(&ctx, &pooler).await,
        PoolerOrder::Pause { not_after, .. } => pause(&ctx, &pooler, *not_after).await,
        PoolerOrder::Resume { wait, .. } => resume(&ctx, &pooler, *wait).await,
    };
    result.unwrap_or_else(|err| {
        let mut report = PoolerReport::default();
        let sentence = format!("{}: {err}", pooler.console);
        match (order, err) {
            // Skip a PgBouncer that is down. A PgBouncer that refuses the agent still has clients, so it blocks the
            // maintenance.
            (PoolerOrder::Survey(_), ConsoleError::Unreachable(_))
            | (PoolerOrder::Resume { .. }, _) => report.skipped.push(sentence),
            (PoolerOrder::Survey(_), ConsoleError::Refused(_)) => {
                report.skipped.push(sentence.clone());
                report.obstacles.push(sentence);
            }
            (PoolerOrder::Pause { .. }, _) => report.obstacles.push(sentence),
        }
        report
    })
}

/// Replaces [`EVERY_DATABASE`] with the cluster's databases, so that the first client of an idle one waits, too. If
/// PostgreSQL does not respond, those that PgBouncer lists are paused.
async fn with_names(ctx: &PgContext, pooler: &Pooler) -> Pooler {
    let mut named = pooler.clone();
    let listing = async {
        let client = crate::postgres::connect::superuser(ctx).await.ok()?;
        let rows = client.query(DATABASES, &[]).await.ok()?;
        let names = rows.iter().filter_map(|row| row.try_get(0).ok());
        Some(names.collect::<Vec<String>>())
    };
    if pooler.databases == [EVERY_DATABASE]
        && let Ok(Some(names)) = tokio::time::timeout(LISTING_LIMIT, listing).await
    {
        named.databases = names;
    }
    named
}

async fn survey(ctx: &PgContext, pooler: &Pooler) -> Result<PoolerReport, ConsoleError> {
    let pooler = &with_names(ctx, pooler).await;
    let console = Console::open(&ctx.config().pooler_authentication, pooler).await?;
    let (mut usable, skipped) = State::read(&console, pooler).await?.pausable(pooler);
    let mut report = PoolerReport {
        skipped,
        ..PoolerReport::default()
    };
    // An older member that rewrites `/hold` drops `single_process`. The changed entry would count as resumed.
    usable.single_process = false;
    let busy = console.busy_servers(&usable.databases).await?;
    // Report transactions older than `DRAIN_LIMIT` as obstacles. They are unlikely to finish soon,
    // so a `PAUSE` would block the other clients in vain.
    report.obstacles = transactions::open(ctx, &usable, &busy, DRAIN_LIMIT).await;
    if !usable.databases.is_empty() {
        report.done.push(usable);
    }
    Ok(report)
}

async fn pause(
    ctx: &PgContext,
    pooler: &Pooler,
    not_after: MonoTime,
) -> Result<PoolerReport, ConsoleError> {
    let in_time = || clock::now() <= not_after;
    let busy = pooler::pause(&ctx.config().pooler_authentication, pooler, in_time).await?;
    Ok(PoolerReport {
        obstacles: transactions::open(ctx, pooler, &busy, Duration::ZERO).await,
        ..PoolerReport::default()
    })
}

async fn resume(
    ctx: &PgContext,
    pooler: &Pooler,
    wait: Duration,
) -> Result<PoolerReport, ConsoleError> {
    let config = ctx.config();
    let routed = route(&config).wait(pooler, wait);
    Ok(PoolerReport {
        clients: pooler::resume(&config.pooler_authentication, pooler, routed).await?,
        done: vec![pooler.clone()],
        ..PoolerReport::default()
    })
}

fn route(config: &AgentConfig) -> Route<'_> {
    Route {
        database: &config.postgresql.database,
        user: &config.postgresql.superuser,
    }
}
