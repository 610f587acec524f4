//! The cut-off: a standby's deliberate disconnection from the old leader before a failover (S19).
//! The standby records the cut-off on disk, disconnects, and then reads where its WAL ends. The
//! other updates of the state file are here too.
//!
//! A failed step undoes nothing: a stored cut-off is in force until it is withdrawn, and the standby does not replicate
//! meanwhile ([`Shared::conf_state`]).

use super::reload;
use crate::clock;
use crate::postgres::connect;
use crate::postgres::context::chain;
use crate::postgres::observe::backlog::{Backlog, STARTUP, Startup};
use crate::postgres::observe::{receiver, timeline, waits};
use crate::postgres::pgdata::{self, KeptTime, children};
use crate::postgres::shared::{POLL, ProcessSet, Shared};
use garden_client::disk;
use proto::core::seen::{Led, StoredGrant, Upstream};
use proto::dcs::{CutOffRecord, RECORD_VERSION};
use proto::ids::Epoch;
use proto::time::MonoTime;
use proto::wal::Lsn;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_postgres::Client;

/// The timeout for disconnecting from the old leader and reading the final WAL position. By then the old primary's
/// lease is expiring anyway.
const LIMIT: Duration = Duration::from_secs(10);

/// A WAL receiver that still runs this long after the reload is terminated. The startup process stops the receiver only
/// when it needs more WAL, which is not the case while it replays a backlog.
const LINGER: Duration = Duration::from_millis(200);

/// How long one attempt waits for replay to reach the end of the local WAL. If a restarted standby
/// needs longer, the HA rules retry.
const BACKLOG_LIMIT: Duration = Duration::from_secs(5);

/// The number of consecutive checks that must find no WAL receiver. A single check can miss a
/// receiver that is starting.
const ABSENT_LOOKS: u32 = 3;

/// Records on disk that this standby must not follow the leader of `epoch`, and stops replication. Returns the value
/// for `/fence/<me>`.
pub(crate) async fn give(shared: &Shared, epoch: Epoch) -> Result<CutOffRecord, String> {
    let work = async {
        let wal_epoch = store(shared, epoch).await?;
        let client = connect::superuser_even_if_full(&shared.ctx)
            .await
            .map_err(|err| chain(&err))?;
        if !crate::postgres::connect::lineage::in_recovery(&client)
            .await
            .map_err(|err| chain(&err))?
        {
            return Err(String::from(
                "cannot disconnect from the old leader: this server is a primary",
            ));
        }
        cut(shared, &client).await?;
        let lsn = end_of_wal(shared, &client).await?;
        let replayed = replayed(&client).await?.unwrap_or(lsn);
        let timeline = timeline::of_standby(&shared.ctx, &client, [lsn, replayed]).await?;
        let backlog = lsn.bytes_ahead_of(replayed);
        if receiver::find(&client).await?.is_some() {
            return Err(String::from(
                "a WAL receiver started again after the disconnection from the old leader",
            ));
        }
        Ok(CutOffRecord {
            v: RECORD_VERSION,
            epoch,
            wal_epoch,
            timeline,
            lsn,
            backlog,
        })
    };
    let late = || {
        format!(
            "disconnecting from the old leader took longer than {}",
            proto::time::human(LIMIT)
        )
    };
    tokio::time::timeout(LIMIT, work)
        .await
        .unwrap_or_else(|_| Err(late()))
}

/// Removes the cut-off (the recorded disconnection from the old leader) from disk, unless it belongs to a later epoch.
pub(crate) async fn withdraw(shared: &Shared, epoch: Epoch) -> Result<(), String> {
    change(shared, move |state, torn| {
        if torn
            || state
                .cut_off_epoch
                .is_some_and(|cut_off_epoch| cut_off_epoch <= epoch)
        {
            state.cut_off_epoch = None;
        }
    })
    .await
    .map(drop)
}

/// Stores the epoch (leadership term) of the received WAL. The stored value never decreases.
pub(crate) async fn note_wal_epoch(shared: Arc<Shared>, epoch: Epoch) -> Result<(), String> {
    change(&shared, move |state, _| {
        state.wal_epoch = state.wal_epoch.max(epoch)
    })
    .await
    .map(drop)
}

/// Stores the epoch in which this member is the leader, which is also the epoch
/// of its WAL.
pub(crate) async fn note_led(shared: Arc<Shared>, led: Led) -> Result<(), String> {
    change(&shared, move |state, _| {
        state.wal_epoch = state.wal_epoch.max(led.epoch);
        state.led = Some(led);
    })
    .await
    .map(drop)
}

/// Stores that this member accepted a primary's failsafe request (S20). Respond only after this has succeeded.
pub(crate) async fn store_grant(shared: &Shared, at: MonoTime) -> Result<(), String> {
    let kept = KeptTime {
        boot: clock::boot(),
        at: Some(at),
    };
    change(shared, move |state, _| state.stored_grant = Some(kept))
        .await
        .map(drop)
}

/// Removes from disk the time at which this member last accepted `POST /failsafe`. A time later
/// than `before` is kept, because a new failsafe request may have been accepted since the removal
/// was requested.
pub(crate) async fn forget_grant(shared: Arc<Shared>, before: MonoTime) -> Result<(), String> {
    change(&shared, move |state, _| {
        let later = match KeptTime::now(state.stored_grant) {
            StoredGrant::At(at) => at > before,
            StoredGrant::Unknown | StoredGrant::Nothing => false,
        };
        if !later {
            state.stored_grant = Some(KeptTime::default());
        }
    })
    .await
    .map(drop)
}

/// Records on disk that this standby must not follow the leader of `epoch`. Returns the epoch of the local WAL.
async fn store(shared: &Shared, epoch: Epoch) -> Result<Epoch, String> {
    let state = change(shared, move |state, torn| {
        let earlier = state.cut_off_epoch.filter(|_| !torn);
        state.cut_off_epoch = Some(earlier.map_or(epoch, |earlier| earlier.max(epoch)));
    })
    .await?;
    Ok(state.wal_epoch)
}

/// Reads, changes and writes the state file. The second argument of `edit` is `true` if the file was unreadable.
async fn change(
    shared: &Shared,
    edit: impl FnOnce(&mut pgdata::DurableState, bool) + Send + 'static,
) -> Result<pgdata::DurableState, String> {
    let _writer = shared.files.lock().await;
    let dir = shared.ctx.data_dir();
    let work = move || {
        let found = pgdata::read_state(&dir);
        let mut state = found.or_strictest();
        edit(&mut state, found == pgdata::FoundState::Unknown);
        if found != pgdata::FoundState::Known(state) {
            pgdata::save_state(&dir, &state)?;
        }
        Ok::<_, std::io::Error>(state)
    };
    let done = disk::on_disk(work)
        .await
        .ok_or("the disk does not answer")?;
    done.map_err(|err| chain(&err))
}

/// Loads a configuration without an upstream, and waits until the WAL receiver has exited.
async fn cut(shared: &Shared, client: &Client) -> Result<(), String> {
    let state = shared.conf_state(true, &Upstream::None);
    shared.write_conf(&state).await.map_err(|err| chain(&err))?;
    reload::reload(shared, &state)
        .await
        .map_err(|err| chain(&err))?;
    shared.loaded(&state);
    let reloaded = Instant::now();
    startup_has_reloaded(shared, client).await?;
    let mut absent = 0;
    while absent < ABSENT_LOOKS {
        match receiver::find(client).await? {
            None => absent += 1,
            Some(pid) => {
                absent = 0;
                if reloaded.elapsed() >= LINGER {
                    receiver::end(shared, client, pid).await?;
                }
            }
        }
        tokio::time::sleep(POLL / 2).await;
    }
    Ok(())
}

/// Waits until the startup process, which was signalled, cannot start a WAL receiver with the old settings. It handles
/// the signal after each sleep and each record, so it suffices that it sleeps or that replay advances.
async fn startup_has_reloaded(shared: &Shared, client: &Client) -> Result<(), String> {
    let startup = match shared.process_set() {
        ProcessSet::Alive(postmaster) => children::titled(postmaster, "startup"),
        _ => None,
    };
    let startup = startup.ok_or("PostgreSQL has no startup process")?;
    let mut positions = BTreeSet::new();
    // The first record that ends may have begun before the signal.
    while children::sleeps(&startup) != Some(true) && positions.len() < 3 {
        positions.insert(replayed(client).await?);
        tokio::time::sleep(POLL / 4).await;
    }
    // A `restore_command` that began before the reload may still deliver a segment.
    let restores = waits::command_in_force(&shared.ctx).is_some();
    while restores && waits::command_of(startup.pid).is_some() {
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

async fn replayed(client: &Client) -> Result<Option<Lsn>, String> {
    let row = client
        .query_one("SELECT pg_catalog.pg_last_wal_replay_lsn()::text", &[])
        .await;
    let text: Option<String> = row
        .and_then(|row| row.try_get(0))
        .map_err(|err| chain(&err))?;
    Ok(text.and_then(|text| text.parse().ok()))
}

/// The end of this standby's WAL. After a restart, replay may be far behind that position, and
/// reporting too low a position in a failover would hide acknowledged commits (S3).
async fn end_of_wal(shared: &Shared, client: &Client) -> Result<Lsn, String> {
    let query = format!(
        "SELECT pg_catalog.pg_last_wal_receive_lsn()::text, pg_catalog.pg_last_wal_replay_lsn()::text, {STARTUP}"
    );
    let began = Instant::now();
    let mut backlog = Backlog::default();
    while began.elapsed() < BACKLOG_LIMIT {
        let row = client
            .query_one(&query, &[])
            .await
            .map_err(|err| chain(&err))?;
        let text = |index| {
            row.try_get::<_, Option<String>>(index)
                .map_err(|err| chain(&err))
        };
        let lsn = |text: Option<String>| {
            text.and_then(|text| text.parse::<Lsn>().ok())
                .unwrap_or(Lsn::NONE)
        };
        let (received, replayed) = (lsn(text(0)?), lsn(text(1)?));
        let startup = text(2)?.and_then(|text| serde_json::from_str::<Startup>(&text).ok());
        if let Some(received) = backlog.received(&shared.ctx, received, replayed, startup) {
            return received
                .max(replayed)
                .some()
                .ok_or_else(|| String::from("could not determine this standby's WAL position"));
        }
        tokio::time::sleep(POLL).await;
    }
    Err(String::from(
        "the local WAL is not replayed to its end yet, so the final position is unknown",
    ))
}
