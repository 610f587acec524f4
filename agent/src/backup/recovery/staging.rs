//! Turns a recovered copy into the data of a staging cluster, before any client can reach it.
//!
//! The copy loses its passwords, private keys and logs, and everything with which it would act on other servers by
//! itself. Of the original's configuration it keeps only a list of harmless settings, so that an unknown command or
//! address cannot survive. At worst, a function still reaches another server with an address and a password that are
//! stored in a table.

use super::examine::texts;
use super::{Private, masking};
use crate::postgres::conf::escape;
use crate::postgres::pgdata;
use anyhow::{Context, Result};
use std::path::Path;
use tokio_postgres::Client;

/// No trigger and no default of a role or database may interfere.
const SESSION: &str = "SET role = none; SET search_path = pg_catalog; SET default_transaction_read_only = off; \
    SET statement_timeout = 0; SET session_replication_role = replica";

const DATABASES: &str =
    "SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2";

/// Closed databases have passwords and data, too. No client can reach the copy while they are open.
const OPEN: &str = "UPDATE pg_database SET datallowconn = true \
    WHERE NOT datallowconn AND datname <> 'template0' RETURNING datname::text";

const CLOSE: &str = "UPDATE pg_database SET datallowconn = false WHERE datname::text = ANY ($1)";

const LOG_DIRECTORIES: &str =
    "SELECT setting FROM pg_file_settings WHERE lower(name) = 'log_directory'";

/// A subscription that kept its slot's name would drop the original's slot when it is dropped.
const SHARED: &str = "UPDATE pg_authid SET rolpassword = NULL WHERE rolpassword IS NOT NULL;
    UPDATE pg_subscription SET subenabled = false, subslotname = NULL, subconninfo = 'host=/nonexistent'";

/// Without a user mapping, not even a superuser can use a foreign server. The planner's statistics quote passwords.
const EACH_DATABASE: &str = "DO $$ DECLARE mapping record; BEGIN
        FOR mapping IN SELECT CASE umuser WHEN 0 THEN 'PUBLIC' ELSE quote_ident(usename) END AS who, srvname FROM pg_user_mappings LOOP
            EXECUTE format('DROP USER MAPPING FOR %s SERVER %I', mapping.who, mapping.srvname);
        END LOOP;
        IF EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass('cron.job') AND attname = 'active') THEN
            UPDATE cron.job SET active = false;
        END IF;
        DELETE FROM pg_statistic WHERE starelid = ANY ('{pg_authid, pg_subscription, pg_user_mapping}'::regclass[]);
    END $$";

const PREPARED: &str =
    "SELECT database::text, format('ROLLBACK PREPARED %L', gid) FROM pg_prepared_xacts";

/// The settings on which the meaning of the data and of queries depends.
const KEPT: &str = "SELECT lower(name), setting FROM pg_file_settings WHERE lower(name) IN ('shared_preload_libraries',
    'timezone', 'datestyle', 'intervalstyle', 'lc_monetary', 'lc_numeric', 'lc_time', 'search_path',
    'default_text_search_config', 'default_transaction_isolation', 'standard_conforming_strings') ORDER BY seqno";

/// Libraries whose only purpose is to run jobs, or to contact other servers.
const SCHEDULERS: [&str; 5] = [
    "pg_cron",
    "pg_partman_bgw",
    "pg_net",
    "pglogical",
    "pg_failover_slots",
];

async fn session(server: &Private, database: &str) -> Result<Client> {
    let client = server.connect(&server.superuser(), database).await?;
    client.batch_execute(SESSION).await?;
    Ok(client)
}

async fn first_session(server: &Private) -> Result<Client> {
    session(server, &server.programs.ctx.config().postgresql.database).await
}

async fn in_each_database(server: &Private, sql: &str) -> Result<()> {
    for row in first_session(server).await?.query(DATABASES, &[]).await? {
        let name: &str = row.try_get(0)?;
        let done = session(server, name).await?.batch_execute(sql).await;
        done.with_context(|| format!("in database {name}"))?;
    }
    Ok(())
}

/// Rolls back the transactions that were prepared at the target, because their locks would block queries forever.
/// Returns their number.
pub async fn roll_back_prepared(server: &Private) -> Result<usize> {
    let rows = first_session(server).await?.query(PREPARED, &[]).await?;
    for row in &rows {
        let client = session(server, row.try_get(0)?).await?;
        client.batch_execute(row.try_get(1)?).await?;
    }
    Ok(rows.len())
}

/// Changes the running copy, runs the script `after`, and stops the server. Returns sentences for the operator.
pub async fn detach(server: &Private, after: Option<&Path>) -> Result<Vec<String>> {
    let mut notes = Vec::new();
    let (programs, client) = (&server.programs, first_session(server).await?);
    programs.doing("removing passwords, subscriptions and scheduled jobs");
    let closed = texts(&client, OPEN).await?;
    roll_back_prepared(server).await?;
    client.batch_execute(SHARED).await?;
    // The old versions of the rows still have the passwords.
    client
        .batch_execute("VACUUM FULL pg_authid, pg_subscription")
        .await?;
    in_each_database(server, EACH_DATABASE).await?;
    in_each_database(server, "VACUUM FULL pg_user_mapping, pg_statistic").await?;
    if let Some(script) = after {
        programs.doing(format!("running {}", script.display()));
        let psql = server.psql(&server.superuser());
        let psql = psql.arg("--set=ON_ERROR_STOP=1").arg("-f").arg(script);
        // psql would end without an error, and roll back a transaction that the script has left open.
        let psql = psql.arg("-c").arg("VACUUM pg_catalog.pg_am");
        let done = programs.run(psql).await;
        done.with_context(|| format!("{} has failed, or has not committed", script.display()))?;
        programs.doing("removing the originals of the masked values");
        for name in texts(&client, DATABASES).await? {
            let cleaned = masking::remove_originals(&session(server, &name).await?).await;
            let empty = cleaned.with_context(|| format!("in database {name}"))?;
            notes.extend(empty.iter().map(|view| format!("Warning: the materialized view {view} in database {name} cannot be refreshed, and is empty.")));
        }
    }
    client.execute(CLOSE, &[&closed]).await?;
    let logs = texts(&client, LOG_DIRECTORIES).await?;
    let mut lines = String::from("timescaledb.max_background_workers = 0\n");
    for row in client.query(KEPT, &[]).await? {
        let (name, value): (&str, &str) = (row.try_get(0)?, row.try_get(1)?);
        let value = match name {
            "shared_preload_libraries" => without_schedulers(value),
            _ => value.to_owned(),
        };
        lines.push_str(&format!("{name} = '{}'\n", escape(&value)));
    }
    server.stop().await?;
    // The WAL has the original pages, with the passwords and the unmasked values. A clean stop needs none of it.
    let dir = programs.ctx.data_dir();
    programs
        .run(programs.tool("pg_resetwal", &["-D"]).arg(&dir))
        .await?;
    replace_configuration(&dir, &lines)?;
    pgdata::own_files::remove_keys(&dir)?;
    remove_logs(&dir, &logs)?;
    Ok(notes)
}

/// Removes the original's logs, which may quote passwords and unmasked values. A `log_directory` in `configured` may
/// point at production's own files, so it is never followed. It only supplies names of directories in the copy.
fn remove_logs(dir: &Path, configured: &[String]) -> Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let has_name = |path: &String| Path::new(path).iter().any(|part| *part == *name);
        let is_log = pgdata::own_files::LOGS.contains(&name.as_str())
            || (configured.iter().any(has_name) && !pgdata::own_files::stays(&name));
        if is_log && entry.file_type()?.is_dir() {
            std::fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

fn without_schedulers(libraries: &str) -> String {
    let is_scheduler = |library: &str| {
        let stem = Path::new(library.trim().trim_matches('"')).file_stem();
        stem.is_some_and(|stem| SCHEDULERS.iter().any(|name| stem == *name))
    };
    let kept: Vec<&str> = libraries
        .split(',')
        .filter(|name| !is_scheduler(name))
        .collect();
    kept.join(",").trim().to_owned()
}

/// Replaces the original's configuration in the stopped copy. The owner's other files beside it are removed too, because
/// their names do not show which are keys or logs.
fn replace_configuration(dir: &Path, lines: &str) -> Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !pgdata::own_files::stays(&name) && !entry.file_type()?.is_dir() {
            pgdata::remove_durably(&entry.path())?;
        }
    }
    for (name, text) in [
        ("postgresql.conf", lines),
        ("postgresql.auto.conf", ""),
        ("pg_hba.conf", ""),
        ("pg_ident.conf", ""),
    ] {
        pgdata::write_durably(&dir.join(name), text.as_bytes(), pgdata::file_mode(dir))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedulers_are_not_loaded_however_they_are_named() {
        let libraries = r#"pg_cron, pg_stat_statements,"$libdir/pg_partman_bgw.so",timescaledb"#;
        assert_eq!(
            without_schedulers(libraries),
            "pg_stat_statements,timescaledb"
        );
    }
}
