//! Advances the WAL of a promoted server past the positions of the old leader's logical consumers, before clients write
//! ([`proto::core::judge::slots::advance_past`]).
//!
//! From before the promotion until the end of the advance, a [file](crate::postgres::pgdata::advance) makes transactions
//! read-only, also for clients that do not come through HAProxy. An agent that finds the file on a primary completes the
//! advance.
//!
//! The worst cases: a failover takes longer by the time that it takes to write and stream [`MARGIN`], or at most
//! [`DISTANCE_MAX`] plus a segment, and the archive gets these empty segments. They count as lag, like a bulk load: with
//! asynchronous commits, a standby that has not received them when this server is lost, too, is not elected.
//! A client that connects directly and asks for `READ WRITE` can commit meanwhile.
//! Availability comes first: after [`LIMIT`], writes are allowed anyway.

use super::APPLICATION;
use crate::postgres::context::chain;
use crate::postgres::pgdata::advance;
use crate::postgres::shared::{POLL, ProcessSet, Shared};
use crate::postgres::{conf, connect};
use garden_client::disk;
use garden_client::postgres::ConnectError;
use nix::sys::signal::Signal;
use proto::core::seen::{LocalPostgres, Sql};
use proto::wal::Lsn;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_postgres::Client;

/// How many bytes the old leader may have sent to a consumer beyond the last position that is known of it.
const MARGIN: u64 = 32 << 20;

/// The WAL is not advanced further from the fork than this, in bytes.
const DISTANCE_MAX: u64 = 256 << 20;

/// The advance leaves this many bytes free for the clients' WAL.
const RESERVE: u64 = 64 << 20;

/// How long the advance may keep clients from writing.
const LIMIT: Duration = Duration::from_secs(10);

/// The time limit for a login and a reload.
const RELOAD_LIMIT: Duration = Duration::from_secs(2);

/// How often the session is polled for the reload.
const RELOAD_POLL: Duration = Duration::from_millis(2);

/// After a promotion, the last replayed position is the fork. `safe_wal_size` is null without `max_slot_wal_keep_size`.
const STATE: &str = "SELECT pg_catalog.pg_current_wal_insert_lsn()::text, pg_catalog.pg_last_wal_replay_lsn()::text, \
    pg_catalog.pg_size_bytes(pg_catalog.current_setting('wal_segment_size')), \
    (SELECT pg_catalog.min(safe_wal_size) FROM pg_catalog.pg_replication_slots WHERE slot_type = 'logical')";

/// A switch does nothing in an empty segment. A restore point needs no transaction, so it waits for no standby, and no
/// consumer sees it.
const SWITCH: &str =
    "SELECT pg_catalog.pg_create_restore_point('garden-agent'), pg_catalog.pg_switch_wal()";

const LOADED: &str = "SELECT pg_catalog.pg_conf_load_time()::text";

type Error = Box<dyn std::error::Error + Send + Sync>;

/// An advance that follows the promotion.
pub(in crate::postgres) struct Advance {
    past: Lsn,
    /// Opened early, because the first switch should come before any client that insists on writing.
    client: Option<Arc<Client>>,
    /// Keeps [`resume`] from doing the same.
    _running: OwnedMutexGuard<()>,
}

/// Makes the standby read-only beyond its promotion. A failure does not prevent the promotion.
pub(in crate::postgres) async fn prepare(shared: &Shared, past: Lsn) -> Advance {
    let mut advance = Advance::new(past, shared.ctx.advancing.clone().lock_owned().await);
    let config = shared.ctx.config();
    let files = shared.files.lock().await;
    let written = disk::on_disk(move || conf::owe_advance(&config.postgresql, past)).await;
    drop(files);
    let outcome = match written {
        Some(Ok(())) => advance.reload(shared).await,
        Some(Err(err)) => Err(err.into()),
        None => Err("the disk does not respond".into()),
    };
    if let Err(err) = outcome {
        let error = chain(&*err);
        tracing::warn!(
            error,
            "clients may be able to write before the WAL is advanced for the consumers of logical slots"
        );
    }
    advance
}

/// Completes an advance that an earlier agent or a cancelled promotion has left undone, in the background.
pub(in crate::postgres) fn resume(shared: &Arc<Shared>, seen: &LocalPostgres) {
    let is_primary = match &seen.sql {
        Sql::Sample(sample) => !sample.in_recovery,
        Sql::Silent => !seen.signal_file,
        Sql::None | Sql::Refused | Sql::Rejecting => false,
    };
    if !seen.awaits_advance || !is_primary {
        return;
    }
    let Ok(running) = shared.ctx.advancing.clone().try_lock_owned() else {
        return;
    };
    let (shared, dir) = (shared.clone(), shared.ctx.data_dir());
    tokio::spawn(async move {
        if let Some(Some(past)) = disk::on_disk(move || advance::owed(&dir)).await {
            Advance::new(past, running).run(&shared).await;
        }
    });
}

impl Advance {
    fn new(past: Lsn, running: OwnedMutexGuard<()>) -> Self {
        Self {
            past,
            client: None,
            _running: running,
        }
    }

    /// Advances the WAL of the promoted server, and then allows writes.
    pub(in crate::postgres) async fn run(mut self, shared: &Shared) {
        let until = Instant::now() + LIMIT;
        let outcome = loop {
            let outcome = timeout_at(until, self.switch_segments(shared)).await;
            let outcome = outcome.unwrap_or_else(|_| Err("PostgreSQL is too slow".into()));
            let Err(err) = &outcome else { break outcome };
            let is_down = matches!(
                err.downcast_ref(),
                Some(ConnectError::Refused(_) | ConnectError::Rejecting(_))
            );
            if is_down || !matches!(shared.process_set(), ProcessSet::Alive(_)) {
                // The file stays, so the advance continues when the server is up again.
                return;
            }
            self.client = None;
            if Instant::now() >= until {
                break outcome;
            }
            tokio::time::sleep(10 * POLL).await;
        };
        match outcome {
            Ok((at, None)) => {
                tracing::info!(
                    "advanced the WAL to {at}, so that no consumer of a logical slot skips new commits"
                );
            }
            Ok((at, Some(obstacle))) => tracing::warn!(
                "advanced the WAL only to {at}, because {obstacle}. A consumer of a logical slot that has read further skips new commits"
            ),
            Err(err) => {
                let error = chain(&*err);
                tracing::error!(
                    error,
                    "cannot advance the WAL. A consumer of a logical slot that is ahead of this server skips new commits"
                );
            }
        }
        if let Err(err) = self.allow_writes(shared).await {
            let error = chain(&*err);
            tracing::error!(
                error,
                "transactions may still be read-only after the promotion"
            );
        }
    }

    /// Returns the position that was reached, and why that is short of the goal, if it is.
    async fn switch_segments(
        &mut self,
        shared: &Shared,
    ) -> Result<(Lsn, Option<&'static str>), Error> {
        let client = self.session(shared).await?;
        let mut began = None;
        loop {
            let row = client.query_one(STATE, &[]).await?;
            let position = |index: usize| -> Result<Option<Lsn>, Error> {
                let text: Option<String> = row.try_get(index)?;
                Ok(text.and_then(|text| text.parse().ok()))
            };
            let at = position(0)?.ok_or("PostgreSQL reports no WAL position")?;
            // A server that was restarted cleanly has replayed nothing.
            let fork = position(1)?.unwrap_or(*began.get_or_insert(at));
            if at.0 >= self.past.max(fork).0.saturating_add(MARGIN) {
                return Ok((at, None));
            }
            let segment: i64 = row.try_get(2)?;
            let slots_have: Option<i64> = row.try_get(3)?;
            let wal = shared.ctx.data_dir().join("pg_wal");
            let has_room = move || has_room(&wal, segment.unsigned_abs());
            let obstacle = if at.0.saturating_sub(fork.0) >= DISTANCE_MAX {
                "the old leader was too far ahead"
            } else if slots_have.is_some_and(|bytes| bytes < segment.saturating_mul(2)) {
                "max_slot_wal_keep_size would invalidate a logical slot"
            } else if !matches!(disk::on_disk(has_room).await, Some(Ok(true))) {
                "the disk may be nearly full"
            } else {
                client.batch_execute(SWITCH).await?;
                continue;
            };
            return Ok((at, Some(obstacle)));
        }
    }

    async fn allow_writes(&mut self, shared: &Shared) -> Result<(), Error> {
        let dir = shared.ctx.data_dir();
        let removed = disk::on_disk(move || advance::settle(&dir)).await;
        // The file may be gone although its removal was not synced.
        let reloaded = self.reload(shared).await;
        removed.ok_or("the disk does not respond")??;
        reloaded
    }

    /// Reloads PostgreSQL, and waits until its sessions have been signalled. The signal does not depend on a session.
    async fn reload(&mut self, shared: &Shared) -> Result<(), Error> {
        let before = timeout(RELOAD_LIMIT, async {
            let client = self.session(shared).await?;
            Ok::<_, Error>((loaded(&client).await?, client))
        });
        let before = before.await;
        shared.guardian.signal(Signal::SIGHUP)?;
        let (before, client) = before??;
        let wait = async {
            while loaded(&client).await? == before {
                tokio::time::sleep(RELOAD_POLL).await;
            }
            Ok(())
        };
        timeout(RELOAD_LIMIT, wait).await?
    }

    async fn session(&mut self, shared: &Shared) -> Result<Arc<Client>, ConnectError> {
        if let Some(client) = self.client.clone().filter(|client| !client.is_closed()) {
            return Ok(client);
        }
        let login = connect::superuser_as(&shared.ctx, APPLICATION).await;
        let client = connect::or_monitoring(&shared.ctx, login)?;
        Ok(self.client.insert(client).clone())
    }
}

/// When the session's process last read the configuration.
async fn loaded(client: &Client) -> Result<String, Error> {
    Ok(client.query_one(LOADED, &[]).await?.try_get(0)?)
}

/// Whether the disk has room for the next segment. Does blocking I/O.
fn has_room(wal: &Path, segment: u64) -> nix::Result<bool> {
    let disk = nix::sys::statvfs::statvfs(wal)?;
    let free = disk.blocks_available().saturating_mul(disk.fragment_size());
    Ok(free >= segment.saturating_add(RESERVE))
}
