//! Pauses and resumes databases in PgBouncer, through its admin console. The caller decides when.
//!
//! Databases are paused one by one (`PAUSE db`). Unlike a global `PAUSE`, a paused database is
//! visible in every version of PgBouncer, and it leaves session pools, other clusters and an
//! operator's own pause alone.

mod console;
mod route;

pub use console::{Console, ConsoleError, State};
pub use route::Route;

use garden_config::Credentials;
use proto::config::Pooler;
use proto::core::seen::DRAIN_LIMIT;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a `PAUSE` is postponed while a server login is in progress.
const LOGIN_LIMIT: Duration = Duration::from_millis(500);

/// The columns of `SHOW POOLS` that count connections to the primary. A pause closes all of them.
const SERVER_COLUMNS: [&str; 4] = ["sv_active", "sv_idle", "sv_used", "sv_tested"];

/// How many connections search for the paused process if `so_reuseport` is on. An older version pauses such a pooler,
/// and a `single_process` has a successor beside it during its restart. One of four processes is missed once in 10000.
const SHARED_PORT_TRIES: u32 = 32;

/// Pauses the pooler's databases, and waits [`DRAIN_LIMIT`] for their transactions. Returns the pids of the server
/// processes that are still in use then. Can be repeated.
///
/// # Errors
/// When the console fails, or `in_time` returns `false` before a `PAUSE`. Some databases may be paused then.
pub async fn pause(
    login: &Credentials,
    pooler: &Pooler,
    in_time: impl Fn() -> bool,
) -> Result<Vec<i32>, ConsoleError> {
    let (mut console, watcher) =
        tokio::try_join!(Console::open(login, pooler), Console::open(login, pooler))?;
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
        if !in_time() {
            let late = "the database was not paused in time".to_owned();
            return Err(ConsoleError::Unreachable(late));
        }
        if !console.pause(name, &watcher).await? {
            console = Console::open(login, pooler).await?;
        }
    }
    if until_none(&watcher, pooler, &SERVER_COLUMNS, drained).await? {
        return Ok(Vec::new());
    }
    watcher.busy_servers(&pooler.databases).await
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

/// Resumes the pooler's databases as soon as `routed` completes. Returns the number of clients that were waiting. Can
/// be repeated.
///
/// # Errors
/// When the console fails. Some databases may still be paused then.
pub async fn resume(
    login: &Credentials,
    pooler: &Pooler,
    routed: impl Future<Output = ()>,
) -> Result<u64, ConsoleError> {
    let (console, ()) = tokio::join!(Console::open(login, pooler), routed);
    let mut console = console?;
    let mut clients: u64 = 0;
    let mut left = pooler.databases.clone();
    for tried in 1..=SHARED_PORT_TRIES {
        let waiting = console.count(&left, &["cl_waiting"]).await?;
        clients = clients.saturating_add(waiting);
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
        console = Console::open(login, pooler).await?;
    }
    Ok(clients)
}
