//! A session with PgBouncer's admin console, which takes only simple queries.

use crate::postgres::{self, ConnectError};
use garden_config::Credentials;
use garden_guardian::note::chain;
use proto::config::{EVERY_DATABASE, Pooler, host_and_port};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;
use tokio_postgres::{Client, SimpleQueryMessage};

/// How long a login or a command may take.
const LIMIT: Duration = Duration::from_secs(2);

/// The interval at which a pause is observed.
pub(super) const POLL: Duration = Duration::from_millis(3);

/// How often an idle wildcard database is made to appear in `SHOW DATABASES`, if it vanishes before it is read.
const LISTING_TRIES: u32 = 5;

/// Why the console cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConsoleError {
    /// PgBouncer is down, or does not respond.
    #[error("the console is unreachable: {0}")]
    Unreachable(String),
    /// PgBouncer runs, and refuses the login or a command.
    #[error("the console refuses the agent: {0}")]
    Refused(String),
}

fn silent() -> ConsoleError {
    ConsoleError::Unreachable(format!("no response within {} s", LIMIT.as_secs()))
}

fn failed(err: tokio_postgres::Error) -> ConsoleError {
    match err.as_db_error() {
        Some(refusal) => ConsoleError::Refused(refusal.message().to_owned()),
        None => ConsoleError::Unreachable(chain(&err)),
    }
}

/// One row of a `SHOW` command, by column name. Versions of PgBouncer differ in their columns.
#[derive(Debug)]
struct Row(BTreeMap<String, String>);

impl Row {
    /// The value; empty for NULL and for a missing column.
    fn get(&self, column: &str) -> &str {
        self.0.get(column).map_or("", String::as_str)
    }
}

/// An open session. Each request fails after 2 s without a response.
#[derive(Debug)]
pub struct Console(Client);

impl Console {
    /// Logs in to the console.
    pub async fn open(login: &Credentials, pooler: &Pooler) -> Result<Self, ConsoleError> {
        let address = host_and_port(&pooler.console)
            .ok_or_else(|| ConsoleError::Unreachable("expected HOST:PORT".into()))?;
        let login = postgres::plain(address, "pgbouncer", login);
        match timeout(LIMIT, login).await.map_err(|_| silent())? {
            Ok(client) => Ok(Self(client)),
            Err(ConnectError::Denied(_, why) | ConnectError::Other(why)) => Err(
                ConsoleError::Refused(format!("{why}; check garden.pooler_authentication")),
            ),
            Err(err) => Err(ConsoleError::Unreachable(err.to_string())),
        }
    }

    async fn query(&self, command: &str) -> Result<Vec<Row>, ConsoleError> {
        let messages = timeout(LIMIT, self.0.simple_query(command)).await;
        let messages = messages.map_err(|_| silent())?.map_err(failed)?;
        let rows = messages.iter().filter_map(|message| {
            let SimpleQueryMessage::Row(row) = message else {
                return None;
            };
            let values = row.columns().iter().enumerate().filter_map(|(at, column)| {
                Some((column.name().to_owned(), row.try_get(at).ok()??.to_owned()))
            });
            Some(Row(values.collect()))
        });
        Ok(rows.collect())
    }

    /// The sum of some columns of `SHOW POOLS` over the pools of these databases.
    pub(super) async fn count(
        &self,
        databases: &[String],
        columns: &[&str],
    ) -> Result<u64, ConsoleError> {
        let pools = self.query("SHOW POOLS").await?;
        let pools = pools
            .iter()
            .filter(|pool| databases.iter().any(|name| name == pool.get("database")));
        let counts = pools.flat_map(|pool| {
            columns
                .iter()
                .filter_map(|column| pool.get(column).parse().ok())
        });
        Ok(counts.fold(0, u64::saturating_add))
    }

    /// The pids of the server processes that serve a client of these databases.
    pub async fn busy_servers(&self, databases: &[String]) -> Result<Vec<i32>, ConsoleError> {
        let servers = self.query("SHOW SERVERS").await?;
        let pids = servers
            .iter()
            .filter(|server| server.get("state") == "active")
            .filter(|server| databases.iter().any(|name| name == server.get("database")))
            .filter_map(|server| server.get("remote_pid").parse().ok());
        Ok(pids.collect())
    }

    /// Whether several processes may listen on this port. Each of them has its own pauses.
    pub(super) async fn shares_port(&self) -> Result<bool, ConsoleError> {
        Ok(setting(&self.query("SHOW CONFIG").await?, "so_reuseport") == "1")
    }

    /// The row of a database that `SHOW DATABASES` has omitted; `None` if there is no such database.
    ///
    /// A database from `* = ...` is listed only while it has connections, even if it is paused. `RECONNECT` has no
    /// connection to close then, and lists it until PgBouncer's next cleanup, which runs three times a second.
    async fn unlisted(&self, name: &str) -> Result<Option<Row>, ConsoleError> {
        for _ in 0..LISTING_TRIES {
            if !self.apply("RECONNECT", name).await? {
                break;
            }
            let mut rows = self.query("SHOW DATABASES").await?.into_iter();
            if let Some(row) = rows.find(|row| row.get("name") == name) {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// Runs `PAUSE`, and returns as soon as it is in force. PgBouncer responds only when all paused databases are
    /// drained, even those of other clusters, so a second session watches. Returns whether this session is still usable.
    pub(super) async fn pause(&self, database: &str, watcher: &Self) -> Result<bool, ConsoleError> {
        let command = format!("PAUSE {}", quoted(database));
        let is_paused = |row: &Row| row.get("name") == database && row.get("paused") == "1";
        let in_force = async {
            loop {
                tokio::time::sleep(POLL).await;
                if watcher.query("SHOW DATABASES").await?.iter().any(is_paused) {
                    return Ok(false);
                }
            }
        };
        tokio::select! {
            biased;
            response = self.query(&command) => response.map(|_| true),
            seen = in_force => seen,
        }
    }

    /// Runs `RESUME`, and returns whether the database was paused.
    pub(super) async fn resume(&self, database: &str) -> Result<bool, ConsoleError> {
        self.apply("RESUME", database).await
    }

    /// Runs a command on a database, and returns whether there was anything to apply it to.
    async fn apply(&self, command: &str, database: &str) -> Result<bool, ConsoleError> {
        // All errors of the console have the same SQLSTATE.
        let is_moot =
            |why: &str| why.starts_with("no such database") || why.ends_with("is not paused");
        match self.query(&format!("{command} {}", quoted(database))).await {
            Err(ConsoleError::Refused(why)) if is_moot(&why) => Ok(false),
            response => response.map(|_| true),
        }
    }
}

fn setting<'a>(config: &'a [Row], name: &str) -> &'a str {
    let row = config.iter().find(|row| row.get("key") == name);
    row.map_or("", |row| row.get("value"))
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// A PgBouncer's settings, databases and pools at one moment.
#[derive(Debug)]
pub struct State {
    config: Vec<Row>,
    databases: Vec<Row>,
    pools: Vec<Row>,
    /// The next connection to the console may reach another process.
    ambiguous: bool,
}

impl State {
    /// Reads the state of this pooler's databases.
    pub async fn read(console: &Console, pooler: &Pooler) -> Result<Self, ConsoleError> {
        let mut databases = console.query("SHOW DATABASES").await?;
        for name in &pooler.databases {
            if name != EVERY_DATABASE && databases.iter().all(|row| row.get("name") != name) {
                databases.extend(console.unlisted(name).await?);
            }
        }
        Ok(Self {
            config: console.query("SHOW CONFIG").await?,
            databases,
            ambiguous: !pooler.single_process && console.shares_port().await?,
            pools: console.query("SHOW POOLS").await?,
        })
    }

    /// The value of a setting; empty if there is no such setting.
    pub fn setting(&self, name: &str) -> &str {
        setting(&self.config, name)
    }

    /// The pooler's databases. [`EVERY_DATABASE`] gives all that PgBouncer lists, which omits idle wildcard databases.
    pub fn names(&self, pooler: &Pooler) -> Vec<String> {
        if pooler.databases.iter().all(|name| name != EVERY_DATABASE) {
            return pooler.databases.clone();
        }
        let listed = self.databases.iter().map(|row| row.get("name"));
        let listed = listed.filter(|name| *name != "pgbouncer");
        listed.map(str::to_owned).collect()
    }

    /// The pooler with only those databases that can be paused, and a sentence about each of the others.
    pub fn pausable(&self, pooler: &Pooler) -> (Pooler, Vec<String>) {
        let (mut usable, mut skipped) = (pooler.clone(), Vec::new());
        usable.databases = self.names(pooler);
        usable.databases.retain(|name| {
            let why = self.why_not(name);
            skipped.extend(why.map(|why| format!("{}: database {name} {why}", pooler.console)));
            why.is_none()
        });
        (usable, skipped)
    }

    /// Why this database must not be paused, as the end of a sentence.
    pub fn why_not(&self, name: &str) -> Option<&'static str> {
        if self.ambiguous {
            return Some(
                "may be served by several processes (so_reuseport), which cannot be paused together; \
                 if there is only one, set single_process in garden.poolers",
            );
        }
        let Some(database) = self.databases.iter().find(|row| row.get("name") == name) else {
            return Some("is unknown to this PgBouncer");
        };
        // A user's `pool_mode` overrides the database's, and is visible only in `SHOW POOLS`.
        let pools = self.pools.iter().filter(|row| row.get("database") == name);
        // A pool stays listed after its last client has left.
        let is_unused = |pool: &Row| pool.get("cl_active") == "0" && pool.get("cl_waiting") == "0";
        let pools = pools.filter(|pool| pool.get("pool_mode") != "session" || !is_unused(pool));
        let mut modes: Vec<&str> = pools.map(|pool| pool.get("pool_mode")).collect();
        if modes.is_empty() {
            modes.push(match database.get("pool_mode") {
                "" => self.setting("pool_mode"),
                mode => mode,
            });
        }
        if modes.contains(&"session") {
            return Some("uses session pooling, which cannot be paused");
        }
        (database.get("paused") == "1").then_some("is paused already")
    }
}
