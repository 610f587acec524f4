//! The last steps of a bootstrap: creating roles and running `post_bootstrap`.

use super::{mark, real_rules};
use crate::postgres::connect::{self, Role};
use crate::postgres::jobs::rewind::REWIND_FUNCTIONS;
use crate::postgres::pgdata;
use crate::postgres::shared::tool::Tool;
use crate::postgres::shared::{JobCx, JobError};
use garden_client::postgres::ConnectError;
use garden_config::{AgentConfig, BootstrapConfig, Credentials, PostgresConfig};
use postgres_protocol::escape::{escape_identifier, escape_literal};
use std::sync::Arc;
use tokio_postgres::Client;

/// A failed bootstrap is not repeated, so one slow login on a busy machine must not fail it.
const LOGIN_ATTEMPTS: usize = 10;

/// No standby exists yet, and restored data may have been frozen for a move.
const SCRIPT_OPTIONS: &str =
    "-c synchronous_commit=local -c statement_timeout=0 -c default_transaction_read_only=off";

/// Creates the roles and runs `post_bootstrap`, in the same order as Patroni. After a custom method, the real access
/// rules are in force before the script runs, which may take hours.
pub(super) async fn after_start(
    job: &JobCx,
    config: &AgentConfig,
    bootstrap: &BootstrapConfig,
) -> Result<(), JobError> {
    job.phase("creating roles").await;
    let pg = &config.postgresql;
    let client = session(job, pg).await?;
    quiet(&client).await?;
    if pg.superuser.username.is_some() && pg.superuser.password.is_some() {
        role(&client, &pg.superuser, "SUPERUSER LOGIN").await?;
    }
    let Some(words) = &bootstrap.post_bootstrap else {
        standby_roles(&client, pg).await?;
        return real_rules(job, config, bootstrap).await;
    };
    real_rules(job, config, bootstrap).await?;
    // That may have restarted PostgreSQL.
    let client = session(job, pg).await?;
    quiet(&client).await?;
    // Remove the "unfinished" marker file while the script runs. If a backup taken by the
    // script contained the marker, the agent would treat a restore of that backup as an
    // unfinished bootstrap and delete it (S7).
    let (dir, what) = (pg.data_dir.clone(), mark(config));
    let unmarked = dir.clone();
    job.blocking(move || pgdata::clear_unfinished(&unmarked))
        .await?;
    post_bootstrap(job, &repeatable(words)).await?;
    job.blocking(move || pgdata::mark_unfinished(&dir, &what))
        .await?;
    standby_roles(&client, pg).await
}

/// Gives restored data the configured logins, whose passwords may have changed since the backup.
pub(crate) async fn renew_logins(client: &Client, pg: &PostgresConfig) -> Result<(), JobError> {
    quiet(client).await?;
    role(client, &pg.superuser, "SUPERUSER LOGIN").await?;
    standby_roles(client, pg).await
}

async fn standby_roles(client: &Client, pg: &PostgresConfig) -> Result<(), JobError> {
    role(client, &pg.replication, "REPLICATION LOGIN").await?;
    if let Some(rewind) = &pg.rewind
        && rewind.username != pg.superuser.username
    {
        role(client, rewind, "LOGIN").await?;
        let name = escape_identifier(rewind.username.as_deref().unwrap_or_default());
        for function in REWIND_FUNCTIONS {
            let sql = format!("GRANT EXECUTE ON FUNCTION {function} TO {name}");
            client.batch_execute(&sql).await?;
        }
    }
    Ok(())
}

/// Connects as the configured superuser, who may not exist in a restored cluster.
async fn session(job: &JobCx, pg: &PostgresConfig) -> Result<Arc<Client>, JobError> {
    let mut login = connect::superuser(job.ctx()).await;
    for _ in 1..LOGIN_ATTEMPTS {
        if matches!(login, Err(ConnectError::Silent(_))) {
            login = connect::superuser(job.ctx()).await;
        }
    }
    login.map_err(|err| match err {
        ConnectError::Denied(_, why) | ConnectError::Other(why) => {
            let user = connect::user_of(&pg.superuser);
            JobError::other(format!(
                "the new cluster rejects the login of {user} (postgresql.authentication.superuser): {why}"
            ))
        }
        other => other.into(),
    })
}

/// Settings for the session that sets passwords: no password may be logged, and no commit may wait
/// for a standby that does not exist yet.
async fn quiet(client: &Client) -> Result<(), tokio_postgres::Error> {
    client
        .batch_execute(
            "SET statement_timeout = 0; SET synchronous_commit = local; \
             SET log_statement = none; SET log_min_duration_statement = -1; \
             SET log_min_error_statement = log; SET log_min_messages = log; \
             SET pg_stat_statements.track_utility = off; SET pgaudit.log = none",
        )
        .await
}

/// Creates or alters a role.
async fn role(
    client: &Client,
    credentials: &Credentials,
    attributes: &str,
) -> Result<(), tokio_postgres::Error> {
    let Some(name) = &credentials.username else {
        return Ok(());
    };
    let exists = client
        .query_opt(
            "SELECT 1 FROM pg_catalog.pg_roles WHERE rolname = $1",
            &[name],
        )
        .await?
        .is_some();
    let verb = if exists { "ALTER" } else { "CREATE" };
    let mut sql = format!("{verb} ROLE {} WITH {attributes}", escape_identifier(name));
    if let Some(password) = &credentials.password {
        sql.push_str(&format!(" PASSWORD {}", escape_literal(password.reveal())));
    }
    client.batch_execute(&sql).await
}

/// The scripts in the files of `gardenctl join` and of the manifests for Kubernetes, as version 0.6.0 has written them.
const FORMER_SCRIPTS: [&str; 2] = [
    r#"psql -X -c "CREATE EXTENSION pg_buffercache; CREATE EXTENSION pg_prewarm; CREATE EXTENSION pg_stat_statements" "$0""#,
    r#"psql -X -c "CREATE EXTENSION pg_buffercache; CREATE EXTENSION pg_prewarm" "$0""#,
];

/// Lets [`FORMER_SCRIPTS`] succeed on restored data, which has these extensions. The owner's own script runs as it is,
/// and must succeed, because it may change passwords or mask data.
fn repeatable(words: &[String]) -> Vec<String> {
    let repaired = |word: &String| match FORMER_SCRIPTS.contains(&word.as_str()) {
        true => word.replace("CREATE EXTENSION", "CREATE EXTENSION IF NOT EXISTS"),
        false => word.clone(),
    };
    words.iter().map(repaired).collect()
}

async fn post_bootstrap(job: &JobCx, words: &[String]) -> Result<(), JobError> {
    job.phase("post_bootstrap").await;
    let Some(tool) = Tool::from_words(words) else {
        return Ok(());
    };
    let conninfo = connect::local_conninfo(job.ctx()).await?;
    let options = std::env::var("PGOPTIONS").unwrap_or_default();
    let config = job.ctx().config();
    let tool = tool
        .arg(conninfo)
        .envs(connect::environment(&config.postgresql, Role::Superuser))
        .env("PGOPTIONS", format!("{options} {SCRIPT_OPTIONS}"));
    job.tool(tool.told()).await?;
    Ok(())
}
