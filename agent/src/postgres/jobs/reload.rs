//! Reloads PostgreSQL's configuration, and verifies that it was applied.
//!
//! After one unknown parameter or syntax error in any included file, PostgreSQL applies no change at all. It reports
//! that in its log and in `pg_file_settings`, and `pg_conf_load_time()` does not advance. The agent's settings must
//! still be applied, or the member could neither be promoted nor follow a new leader.

use super::gaps;
use crate::postgres::conf::{self, ConfState};
use crate::postgres::connect;
use crate::postgres::context::chain;
use crate::postgres::context::monitor_connection::Loaded;
use crate::postgres::observe::reloaded::Reload;
use crate::postgres::shared::{POLL, ProcessSet, Shared};
use garden_client::disk;
use garden_client::postgres::ConnectError;
use nix::sys::signal::Signal;
use proto::core::seen::CommitWait;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tokio_postgres::Client;

/// How long a reload may take to reach new sessions. The postmaster reads its files between two
/// connections; only a stuck disk makes that slow.
const LIMIT: Duration = Duration::from_secs(2);

/// A reload normally takes milliseconds. After this time, the files are checked for errors.
const SUSPICIOUS: Duration = Duration::from_millis(200);

/// If the monitoring session does not respond within this time, new sessions are used.
const KEPT_LIMIT: Duration = Duration::from_millis(200);

/// How often the monitoring session is polled for the reload.
const KEPT_POLL: Duration = Duration::from_millis(3);

/// How long a temporary configuration stays in place for the processes on which no guarantee depends.
const READ_TIME: Duration = Duration::from_secs(2);

const RELOAD: &str = "SELECT pg_catalog.pg_reload_conf()";

/// Sends SIGHUP and waits until new sessions see the new configuration. All other processes have then been signalled
/// too, because the postmaster forwards the signal before it accepts the next connection.
pub(crate) async fn reload(shared: &Shared, state: &ConfState) -> Result<(), ConnectError> {
    let done = match reload_and_prove(shared, state).await {
        // No guarantee rests on this reload. If it fails, the standby stays without an upstream, or is promoted with
        // the placeholder name, which blocks commits until the next reload.
        Err(ConnectError::Rejecting(_)) if shared.closed.load(Ordering::Relaxed) => {
            send_sighup(shared)
        }
        // A setting may be the reason why sessions fail, so the signal does not depend on one. A standby that gets the
        // current password only by streaming follows its upstream as above, but is not prepared for a promotion.
        Err(err @ (ConnectError::Denied(..) | ConnectError::Other(_))) => {
            let follows = shared.closed.load(Ordering::Relaxed) && !state.as_primary;
            send_sighup(shared).and(follows.then_some(()).ok_or(err))
        }
        done => done,
    };
    if done.is_err() {
        shared.unread();
    }
    done
}

/// Reloads a standby whose upstream has changed. Stopping replication is verified with a new
/// session, as in [`reload`]. Starting replication needs no new session, because the monitoring
/// samples show whether it worked.
pub(crate) async fn for_source(shared: &Shared, state: &ConfState) -> Result<(), ConnectError> {
    if state.upstream.streams() && load_with_same_names(shared, state).await.is_some() {
        return Ok(());
    }
    reload(shared, state).await
}

/// Reloads through the monitoring session. Returns `None` unless the files were applied and `synchronous_standby_names`
/// is unchanged.
async fn load_with_same_names(shared: &Shared, state: &ConfState) -> Option<()> {
    let kept = &shared.ctx.kept;
    let session = kept.session()?;
    let load = async {
        let before = loaded(&session).await.ok()?;
        let same = state.sync_names.as_ref().is_none_or(|n| *n == before.names);
        (same && kept.is_confirmed(&before)).then_some(())?;
        session.batch_execute(RELOAD).await.ok()?;
        loop {
            tokio::time::sleep(KEPT_POLL).await;
            let after = loaded(&session).await.ok()?;
            if after.at != before.at {
                return (after.names == before.names).then(|| kept.confirm(after));
            }
        }
    };
    timeout(KEPT_LIMIT, load).await.ok()?
}

async fn reload_and_prove(shared: &Shared, state: &ConfState) -> Result<(), ConnectError> {
    if load_with_one_login(shared).await.is_none() {
        let before = look(shared).await?;
        load(shared, state, &before).await?;
    }
    if !state.standby {
        gaps::fill(shared);
    }
    Ok(())
}

/// The fast path of a reload, with only one login: commits may be waiting, and a login is the slowest step. Returns
/// `None` if the reload could not be verified.
///
/// `pg_reload_conf()` returns when the signal is sent, so the postmaster reloads and signals its children before it
/// starts the next session. The monitoring session then shows whether the files were applied.
async fn load_with_one_login(shared: &Shared) -> Option<()> {
    let kept = &shared.ctx.kept;
    let session = kept.session()?;
    let look_over_kept = async || timeout(KEPT_LIMIT, loaded(&session)).await.ok()?.ok();
    // Use the monitoring session's value only if a new session has confirmed it. After an external
    // SIGHUP, the monitoring session may already have loaded the new files, and would not show the
    // previous value.
    let before = look_over_kept()
        .await
        .filter(|seen| kept.is_confirmed(seen))?;
    let signal = session.batch_execute(RELOAD);
    timeout(KEPT_LIMIT, signal).await.ok()?.ok()?;
    let new = look(shared).await.ok()?;
    let after = look_over_kept().await?;
    (after.at != before.at && after.names == new.names).then(|| kept.confirm(after))
}

/// Waits until the processes that decide when a commit returns have reloaded (S3): the synchronous WAL senders, and the
/// checkpointer if the setting has become empty or is no longer empty. That can take as long as a checkpoint.
async fn wait_for_readers(
    shared: &Shared,
    state: &ConfState,
    before: &Loaded,
) -> Result<(), ConnectError> {
    // `state` does not show an operator's own value.
    let emptied = !before.names.is_empty() && look(shared).await?.names.is_empty();
    let (ProcessSet::Alive(postmaster), true) =
        (shared.process_set(), emptied || state.has_sync_names())
    else {
        return Ok(());
    };
    let sql = "SELECT pid FROM pg_catalog.pg_stat_replication WHERE sync_priority > 0 UNION ALL \
               SELECT pid FROM pg_catalog.pg_stat_activity WHERE backend_type = 'checkpointer' AND $1";
    let proof = &shared.ctx.commit_proof;
    let unproved = emptied || proof.of(postmaster) != CommitWait::Proved;
    let client = connect::superuser_even_if_full(&shared.ctx).await?;
    let wait = async {
        let (mut done, mut watched) = (BTreeSet::new(), BTreeMap::<i32, Reload>::new());
        loop {
            let rows = client.query(sql, &[&unproved]).await?;
            let pids = rows.iter().map(|row| row.try_get(0));
            let pids: BTreeSet<i32> = pids.collect::<Result<_, _>>()?;
            let Some(&pid) = pids.difference(&done).next() else {
                return Ok::<_, tokio_postgres::Error>(());
            };
            if watched
                .entry(pid)
                .or_default()
                .is_done(&client, postmaster, pid)
                .await?
            {
                done.insert(pid);
            }
            tokio::time::sleep(POLL).await;
        }
    };
    wait.await.map_err(|err| connect::classify(&err))?;
    if !emptied {
        proof.loaded_by_all(postmaster);
    }
    Ok(())
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, ConnectError> {
    let done = disk::on_disk(work).await;
    let done = done.ok_or_else(|| ConnectError::Other("the disk does not answer".into()))?;
    done.map_err(|err| ConnectError::Other(chain(&err)))
}

async fn load(shared: &Shared, state: &ConfState, before: &Loaded) -> Result<(), ConnectError> {
    if applied(shared, &before.at, SUSPICIOUS).await? {
        return Ok(());
    }
    if let Some(complaint) = complaint(shared).await? {
        return load_without_includes(shared, state, before, &complaint).await;
    }
    match applied(shared, &before.at, LIMIT).await? {
        true => Ok(()),
        false => Err(ConnectError::Silent(format!(
            "the reload did not take effect within {}",
            proto::time::human(LIMIT)
        ))),
    }
}

fn send_sighup(shared: &Shared) -> Result<(), ConnectError> {
    let sent = shared.guardian.signal(Signal::SIGHUP);
    sent.map_err(|err| ConnectError::Other(chain(&err)))
}

/// Sends SIGHUP, and returns whether PostgreSQL has reloaded within `limit`.
async fn applied(shared: &Shared, before: &str, limit: Duration) -> Result<bool, ConnectError> {
    send_sighup(shared)?;
    let until = Instant::now() + limit;
    while Instant::now() < until {
        if look(shared).await?.at != before {
            return Ok(true);
        }
        tokio::time::sleep(POLL / 2).await;
    }
    Ok(false)
}

/// The configuration of a new session, which is the postmaster's current configuration.
async fn look(shared: &Shared) -> Result<Loaded, ConnectError> {
    let client = connect::superuser_even_if_full(&shared.ctx).await?;
    let seen = loaded(&client).await;
    seen.map_err(|err| ConnectError::Other(chain(&err)))
}

async fn loaded(client: &Client) -> Result<Loaded, tokio_postgres::Error> {
    let sql = "SELECT pg_catalog.pg_conf_load_time()::text, \
               pg_catalog.current_setting('synchronous_standby_names')";
    let row = client.query_typed_one(sql, &[]).await?;
    Ok(Loaded {
        at: row.try_get(0)?,
        names: row.try_get(1)?,
    })
}

/// Runs a query in a new session.
async fn ask(shared: &Shared, sql: &str) -> Result<Vec<tokio_postgres::Row>, ConnectError> {
    let client = connect::superuser_even_if_full(&shared.ctx).await?;
    let rows = client.query(sql, &[]).await;
    rows.map_err(|err| ConnectError::Other(chain(&err)))
}

/// The first error in `pg_file_settings`.
async fn complaint(shared: &Shared) -> Result<Option<String>, ConnectError> {
    let rows = ask(
        shared,
        "SELECT pg_catalog.concat(sourcefile, ', line ', sourceline, ': ' || name, ': ', error) \
         FROM pg_catalog.pg_file_settings WHERE error IS NOT NULL ORDER BY seqno LIMIT 1",
    )
    .await?;
    Ok(rows.first().and_then(|row| row.try_get(0).ok()))
}

/// The current values of the settings that come from included files. If the agent's session overrides a setting, its
/// value is read from `pg_file_settings`.
const FROM_INCLUDED: &str = "\
WITH own AS (SELECT pg_catalog.current_setting('config_file') AS main, \
  pg_catalog.current_setting('data_directory') || '/postgresql.auto.conf' AS auto) \
SELECT name, reset_val FROM pg_catalog.pg_settings, own \
  WHERE source = 'configuration file' AND sourcefile NOT IN (main, auto) \
UNION ALL \
SELECT s.name, f.setting FROM own, pg_catalog.pg_file_settings f \
  JOIN pg_catalog.pg_settings s ON pg_catalog.lower(s.name) = pg_catalog.lower(f.name) \
  WHERE f.error IS NULL AND f.sourcefile NOT IN (main, auto) \
  AND s.source IN ('client', 'user', 'database', 'database user', 'session')";

/// Reloads with the operator's broken include file replaced by its current values. The include line is then restored,
/// so that a later reload reads the corrected file.
async fn load_without_includes(
    shared: &Shared,
    state: &ConfState,
    before: &Loaded,
    complaint: &str,
) -> Result<(), ConnectError> {
    let refused =
        || ConnectError::Other(format!("PostgreSQL refuses its configuration: {complaint}"));
    let mut kept = Vec::new();
    for row in ask(shared, FROM_INCLUDED).await? {
        let pair = (row.try_get(0), row.try_get::<_, Option<String>>(1));
        if let (Ok(name), Ok(Some(value))) = pair {
            kept.push((name, value));
        }
    }
    let config = shared.ctx.config();
    let restored = config.clone();
    let replace = move || conf::replace_include(&config.postgresql, &kept);
    let replaced = {
        let _writer = shared.files.lock().await;
        on_disk(replace).await?
    };
    if !replaced {
        return Err(refused());
    }
    let done = match applied(shared, &before.at, LIMIT).await {
        Ok(true) => {
            // Each process reads the files itself, so they must not change until all have done so.
            tokio::time::sleep(READ_TIME).await;
            wait_for_readers(shared, state, before).await.map(|()| true)
        }
        other => other,
    };
    let _writer = shared.files.lock().await;
    on_disk(move || conf::restore_include(&restored.postgresql)).await?;
    if !done? {
        return Err(refused());
    }
    tracing::warn!(
        "PostgreSQL refuses {complaint}. The agent's settings are applied without that file, whose old settings stay in \
         force. Correct that line, or the next start of PostgreSQL will fail"
    );
    Ok(())
}
