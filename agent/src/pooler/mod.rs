//! Controls PgBouncer: checks, pauses and resumes databases through the admin console. When to do
//! so is decided in `proto::core`.
//!
//! Databases are paused one by one (`PAUSE db`). Unlike a global `PAUSE`, a paused database is
//! visible in every version of PgBouncer, and it leaves session pools, other clusters and an
//! operator's own pause alone.

mod advice;
mod console;
mod route;
mod transactions;

pub use advice::findings;

use crate::clock;
use crate::postgres::PgContext;
use console::{Console, ConsoleError, State};
use proto::config::Pooler;
use proto::core::seen::{DRAIN_LIMIT, PoolerOrder, PoolerReport};
use proto::time::MonoTime;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// How long a `PAUSE` is postponed while a server login is in progress.
const LOGIN_LIMIT: Duration = Duration::from_millis(500);

/// The columns of `SHOW POOLS` that count connections to the primary. A pause closes all of them.
const SERVER_COLUMNS: [&str; 4] = ["sv_active", "sv_idle", "sv_used", "sv_tested"];

/// How many connections search for the paused process if `so_reuseport` is on. An older version pauses such a pooler,
/// and a `single_process` has a successor beside it during its restart. One of four processes is missed once in 10000.
const SHARED_PORT_TRIES: u32 = 32;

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

async fn survey(ctx: &PgContext, pooler: &Pooler) -> Result<PoolerReport, ConsoleError> {
    let console = Console::open(ctx, pooler).await?;
    let state = State::read(&console, pooler).await?;
    let mut report = PoolerReport::default();
    // An older member that rewrites `/hold` drops `single_process`. The changed entry would count as resumed.
    let mut usable = Pooler {
        single_process: false,
        ..pooler.clone()
    };
    usable.databases.retain(|name| {
        let why = state.why_not(name);
        let sentence = why.map(|why| format!("{}: database {name} {why}", pooler.console));
        report.skipped.extend(sentence);
        why.is_none()
    });
    // Report transactions older than `DRAIN_LIMIT` as obstacles. They are unlikely to finish soon,
    // so a `PAUSE` would block the other clients in vain.
    report.obstacles = transactions::open(ctx, &console, &usable, DRAIN_LIMIT).await?;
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
    let (mut console, watcher) =
        tokio::try_join!(Console::open(ctx, pooler), Console::open(ctx, pooler))?;
    let drained = Instant::now() + DRAIN_LIMIT;
    // Let server logins finish first. PgBouncer counts a login that a pause interrupts as
    // failed, and then waits for `server_login_retry`.
    until_none(
        &watcher,
        pooler,
        &["sv_login"],
        Instant::now() + LOGIN_LIMIT,
    )
    .await?;
    for name in &pooler.databases {
        if clock::now() > not_after {
            let late = "the database was not paused in time".to_owned();
            return Err(ConsoleError::Unreachable(late));
        }
        if !console.pause(name, &watcher).await? {
            console = Console::open(ctx, pooler).await?;
        }
    }
    let mut report = PoolerReport::default();
    if !until_none(&watcher, pooler, &SERVER_COLUMNS, drained).await? {
        report.obstacles = transactions::open(ctx, &watcher, pooler, Duration::ZERO).await?;
    }
    Ok(report)
}

/// Waits until these columns of `SHOW POOLS` are zero for our databases. Returns whether that has happened in time.
async fn until_none(
    console: &Console,
    pooler: &Pooler,
    columns: &[&str],
    until: Instant,
) -> Result<bool, ConsoleError> {
    while console.count(&pooler.databases, columns).await? > 0 {
        if Instant::now() >= until {
            return Ok(false);
        }
        sleep(console::POLL).await;
    }
    Ok(true)
}

async fn resume(
    ctx: &PgContext,
    pooler: &Pooler,
    wait: Duration,
) -> Result<PoolerReport, ConsoleError> {
    let (console, ()) = tokio::join!(Console::open(ctx, pooler), route::wait(ctx, pooler, wait));
    let mut console = console?;
    let mut report = PoolerReport::default();
    let mut left = pooler.databases.clone();
    for tried in 1..=SHARED_PORT_TRIES {
        let waiting = console.count(&left, &["cl_waiting"]).await?;
        report.clients = report.clients.saturating_add(waiting);
        // Only `RESUME` itself shows whether a database is paused: `SHOW DATABASES` omits an idle wildcard database.
        for name in std::mem::take(&mut left) {
            if !console.resume(&name).await? {
                left.push(name);
            }
        }
        // The rest was resumed by another member, forgotten in a restart, or paused in another process on this port.
        if left.is_empty() || tried == SHARED_PORT_TRIES || !console.shares_port().await? {
            break;
        }
        console = Console::open(ctx, pooler).await?;
    }
    report.done.push(pooler.clone());
    Ok(report)
}
