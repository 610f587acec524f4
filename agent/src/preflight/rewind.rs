//! Whether `pg_rewind` could use this member's server, as its source or as its target. Roles and
//! their rights are replicated, so they can also be checked on a standby.

use super::query::Failed;
use crate::postgres::connect::{self, user_of};
use crate::postgres::context::PgContext;
use crate::postgres::jobs::rewind::REWIND_FUNCTIONS;
use garden_config::{Credentials, PostgresConfig};
use garden_report::rest::preflight::{Problem, Topic};
use std::path::Path;
use tokio_postgres::{Client, Error};

/// Returns no problems without `use_pg_rewind`.
pub(super) async fn problems(ctx: &PgContext) -> Result<Vec<Problem>, Failed> {
    let config = ctx.config();
    let pg = &config.postgresql;
    if !pg.use_pg_rewind {
        return Ok(Vec::new());
    }
    let client = connect::superuser(ctx).await?;
    let mut found = settings(&client, pg).await?;
    if let Some(user) = &pg.rewind {
        found.extend(rights(&client, user, &pg.database).await?);
    }
    Ok(found)
}

async fn settings(client: &Client, pg: &PostgresConfig) -> Result<Vec<Problem>, Error> {
    let sql = "SELECT pg_catalog.current_setting('unix_socket_directories'), \
               pg_catalog.current_setting('wal_log_hints') <> 'off' \
               OR pg_catalog.current_setting('data_checksums') <> 'off'";
    let row = client.query_one(sql, &[]).await?;
    let (directories, logs_hints): (String, bool) = (row.try_get(0)?, row.try_get(1)?);
    let mut found = Vec::new();
    if let Some(inside) = socket_inside(&directories, &pg.data_dir) {
        let text = format!(
            "unix_socket_directories has '{inside}', which is inside data_dir. pg_rewind may fail at the socket, and the \
             old leader must then be reinitialized. Move the socket, for example to /run/postgresql"
        );
        found.push(Problem::new(Topic::Socket, text));
    }
    if !logs_hints {
        let text = "pg_rewind needs wal_log_hints or data checksums, and both are off. Set wal_log_hints to on with \
                    `gardenctl edit-config`, and run `gardenctl roll`";
        found.push(Problem::new(Topic::Rewind, text));
    }
    Ok(found)
}

/// Finds a socket directory that is inside the data directory. PostgreSQL resolves relative paths
/// against the data directory. Abstract sockets (`@`) are skipped, because they are not files.
fn socket_inside<'d>(directories: &'d str, data_dir: &Path) -> Option<&'d str> {
    let mut each = directories
        .split(',')
        .map(|dir| dir.trim().trim_matches('"'));
    each.find(|dir| {
        let is_file = !dir.is_empty() && !dir.starts_with('@');
        is_file && !dir.contains("..") && data_dir.join(dir).starts_with(data_dir)
    })
}

async fn rights(
    client: &Client,
    user: &Credentials,
    database: &str,
) -> Result<Option<Problem>, Error> {
    let name = user_of(user);
    let sql = "SELECT ARRAY(SELECT f FROM pg_catalog.unnest($2::text[]) f \
               WHERE NOT pg_catalog.has_function_privilege(r.oid, f, 'EXECUTE')) \
               FROM pg_catalog.pg_roles r WHERE rolname = $1";
    let functions = REWIND_FUNCTIONS.as_slice();
    let row = client.query_opt(sql, &[&name, &functions]).await?;
    let role = format!("\"{}\"", name.replace('"', "\"\""));
    let on_leader = format!("On the leader, in database {database}, run:");
    let grant = |functions: String| format!("GRANT EXECUTE ON FUNCTION {functions} TO {role};");
    let Some(row) = row else {
        let text = format!(
            "the user {name} of postgresql.authentication.rewind does not exist, so an old leader cannot rejoin. \
             {on_leader} CREATE ROLE {role} LOGIN PASSWORD '...'; {}",
            grant(functions.join(", "))
        );
        return Ok(Some(Problem::new(Topic::RewindUser, text)));
    };
    let missing: Vec<String> = row.try_get(0)?;
    let text = format!(
        "the user {name} lacks rights that pg_rewind needs, so an old leader cannot rejoin. {on_leader} {}",
        grant(missing.join(", "))
    );
    Ok((!missing.is_empty()).then(|| Problem::new(Topic::Rewind, text)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_socket_file_below_the_data_directory_is_found() {
        for (directories, expected) in [
            (".", Some(".")),
            ("/tmp, \"/pg/data/run\"", Some("/pg/data/run")),
            ("/pg/data2,/pg,../run,@pg", None),
            ("", None),
        ] {
            let found = socket_inside(directories, Path::new("/pg/data"));
            assert_eq!(found, expected, "{directories}");
        }
    }
}
