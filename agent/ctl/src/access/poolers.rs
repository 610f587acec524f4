//! Holds the clients in PgBouncer during a procedure, as an operator would.
//!
//! `/hold` is not used, because any member ends that pause after a few seconds. The agents leave this pause alone, so it
//! outlasts an interrupted command. Store [`Poolers`] before pausing: a later survey takes the pause for an operator's.

use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::error::{CtlResult, says};
use crate::say;
use garden_client::pooler::{self, Console, ConsoleError, Route, State};
use proto::config::Pooler;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::task::JoinSet;

/// How long a pooler's route may take to reach the primary. After that, the pooler is resumed with a warning.
const ROUTE_LIMIT: Duration = Duration::from_secs(30);

/// The databases that a procedure pauses.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Poolers {
    pausable: Vec<Pooler>,
    wait_limit: Option<Duration>,
}

impl Poolers {
    /// Finds the databases of `garden.poolers` that can be paused, and prints why the others cannot. Changes nothing.
    ///
    /// # Errors
    /// When a PgBouncer refuses the login. A PgBouncer that is unreachable is skipped.
    pub async fn survey(session: &Session, cluster: &Cluster) -> CtlResult<Self> {
        let mut found = Self::default();
        for pooler in &cluster.config.poolers {
            let login = session.local().pooler_authentication()?;
            let state = async { State::read(&Console::open(&login, pooler).await?, pooler).await };
            match state.await {
                Ok(state) => found.add(pooler, &state),
                Err(err @ ConsoleError::Unreachable(_)) => {
                    say!("Clients are not held: {}: {err}", pooler.console);
                }
                Err(ConsoleError::Refused(why)) => {
                    return says(
                        format!(
                            "the console of PgBouncer {} refuses this command: {why}",
                            pooler.console
                        ),
                        "use a member's configuration file, whose garden.pooler_authentication names one of admin_users",
                    );
                }
            }
        }
        Ok(found)
    }

    fn add(&mut self, pooler: &Pooler, state: &State) {
        let (usable, skipped) = state.pausable(pooler);
        for sentence in skipped {
            say!("Clients are not held: {sentence}");
        }
        if usable.databases.is_empty() {
            return;
        }
        self.pausable.push(usable);
        let seconds = state.setting("query_wait_timeout").parse().ok();
        let limit = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        let limit = limit.filter(|limit| !limit.is_zero());
        self.wait_limit = self.wait_limit.into_iter().chain(limit).min();
    }

    /// Whether there is nothing to pause.
    pub fn is_empty(&self) -> bool {
        self.pausable.is_empty()
    }

    /// The smallest `query_wait_timeout`, after which PgBouncer disconnects a waiting client. `None` without a limit.
    pub fn wait_limit(&self) -> Option<Duration> {
        self.wait_limit
    }

    /// Pauses all databases, and waits until their transactions have ended. Can be repeated.
    ///
    /// # Errors
    /// When a console fails, or a transaction stays open. All databases are resumed then.
    pub async fn pause(&self, session: &Session) -> CtlResult<()> {
        let mut tasks = JoinSet::new();
        for pooler in self.pausable.clone() {
            let login = session.local().pooler_authentication()?;
            tasks.spawn(async move {
                let why = match pooler::pause(&login, &pooler, || true).await {
                    Ok(busy) if busy.is_empty() => return None,
                    Ok(busy) => {
                        let pids: Vec<String> = busy.iter().map(i32::to_string).collect();
                        format!("transactions are still open (pid {})", pids.join(", "))
                    }
                    Err(err) => err.to_string(),
                };
                Some(format!("{}: {why}", pooler.console))
            });
        }
        let Some(problems) = problems(tasks).await else {
            return Ok(());
        };
        self.resume_within(session, Duration::ZERO).await?;
        says(
            format!("PgBouncer could not be paused: {problems}"),
            "the clients continue. Correct the cause, and run the command again",
        )
    }

    /// Resumes each pooler as soon as its route leads to a primary. Can be repeated.
    ///
    /// # Errors
    /// When a console fails. The other poolers are resumed nevertheless.
    pub async fn resume(&self, session: &Session) -> CtlResult<()> {
        self.resume_within(session, ROUTE_LIMIT).await
    }

    async fn resume_within(&self, session: &Session, limit: Duration) -> CtlResult<()> {
        let mut tasks = JoinSet::new();
        for pooler in self.pausable.clone() {
            let login = session.local().pooler_authentication()?;
            let config = session.config().clone();
            tasks.spawn(async move {
                let route = Route {
                    database: config.database.as_deref().unwrap_or("postgres"),
                    user: &config.superuser,
                };
                let resumed = pooler::resume(&login, &pooler, route.wait(&pooler, limit)).await;
                Some(format!("{}: {}", pooler.console, resumed.err()?))
            });
        }
        match problems(tasks).await {
            None => Ok(()),
            Some(problems) => says(
                format!("PgBouncer may still be paused: {problems}"),
                "run the command again when the console responds, or run RESUME there for each database",
            ),
        }
    }
}

/// Waits for all tasks, and joins the problems that they report.
async fn problems(tasks: JoinSet<Option<String>>) -> Option<String> {
    let found: Vec<String> = tasks.join_all().await.into_iter().flatten().collect();
    (!found.is_empty()).then(|| found.join("; "))
}
