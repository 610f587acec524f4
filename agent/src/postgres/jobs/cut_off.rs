//! A standby's promise not to follow the old leader any more (S19). It is stored on disk, then the standby disconnects,
//! and then it reads where its WAL ends.
//!
//! Nothing here is undone when a later step fails: a promise that was stored holds until it is
//! withdrawn, and the member streams from nobody meanwhile ([`Shared::conf_state`]).

use super::reload;
use crate::clock;
use crate::postgres::connect;
use crate::postgres::connect::walsender;
use crate::postgres::context::chain;
use crate::postgres::observe::backlog::{Backlog, STARTUP, Startup};
use crate::postgres::observe::receiver;
use crate::postgres::pgdata::{self, KeptTime};
use crate::postgres::shared::{POLL, Shared};
use garden_client::disk;
use proto::core::seen::{Led, TimePromised, Upstream};
use proto::dcs::{FencePromise, RECORD_VERSION};
use proto::ids::Epoch;
use proto::time::MonoTime;
use proto::wal::{Lsn, Timeline};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_postgres::Client;

/// A promise that takes longer has failed; the old primary's lease is about to run out anyway.
const LIMIT: Duration = Duration::from_secs(10);

/// A WAL receiver that is still there this long after the reload is ended. The startup process ends it
/// by itself only when it needs more WAL, which a standby that replays a backlog does not.
const LINGER: Duration = Duration::from_millis(200);

/// How long one attempt waits for the end of the WAL on our own disk. A standby that was restarted may need longer; it
/// is asked again.
const BACKLOG_LIMIT: Duration = Duration::from_secs(5);

/// Looks in a row that must find no WAL receiver: one that is starting shows up between two of them.
const ABSENT_LOOKS: u32 = 3;

/// Stores the promise and cuts the stream; returns what to write to `/fence/<me>`.
pub(crate) async fn give(shared: &Shared, epoch: Epoch) -> Result<FencePromise, String> {
    let work = async {
        let wal_epoch = store(shared, epoch).await?;
        let client = connect::superuser(&shared.ctx)
            .await
            .map_err(|err| chain(&err))?;
        if !crate::postgres::connect::lineage::in_recovery(&client)
            .await
            .map_err(|err| chain(&err))?
        {
            return Err(String::from("a primary makes no promise"));
        }
        cut(shared, &client).await?;
        let (timeline, lsn) = position(shared, &client).await?;
        if receiver::find(&client).await?.is_some() {
            return Err(String::from("a WAL receiver came back"));
        }
        Ok(FencePromise {
            v: RECORD_VERSION,
            epoch,
            wal_epoch,
            timeline,
            lsn,
        })
    };
    let late = || format!("the promise took longer than {}", proto::time::human(LIMIT));
    tokio::time::timeout(LIMIT, work)
        .await
        .unwrap_or_else(|_| Err(late()))
}

/// Forgets the promise on disk, if it is not one of a later epoch.
pub(crate) async fn withdraw(shared: &Shared, epoch: Epoch) -> Result<(), String> {
    change(shared, move |state, torn| {
        if torn || state.promised.is_some_and(|promised| promised <= epoch) {
            state.promised = None;
        }
    })
    .await
    .map(drop)
}

/// Keeps the epoch of the received WAL; it never falls.
pub(crate) async fn note_wal_epoch(shared: Arc<Shared>, epoch: Epoch) -> Result<(), String> {
    change(&shared, move |state, _| {
        state.wal_epoch = state.wal_epoch.max(epoch)
    })
    .await
    .map(drop)
}

/// Keeps the tenure in which we lead; our WAL is of its epoch.
pub(crate) async fn note_led(shared: Arc<Shared>, led: Led) -> Result<(), String> {
    change(&shared, move |state, _| {
        state.wal_epoch = state.wal_epoch.max(led.epoch);
        state.led = Some(led);
    })
    .await
    .map(drop)
}

/// Keeps that time was promised to a primary without etcd (S20). Whoever asks is told only when this has ended.
pub(crate) async fn promise_time(shared: &Shared, at: MonoTime) -> Result<(), String> {
    let kept = KeptTime {
        boot: clock::boot(),
        at: Some(at),
    };
    change(shared, move |state, _| state.time_promised = Some(kept))
        .await
        .map(drop)
}

/// Keeps that no time is promised, unless it was after `before`: the order may come late.
pub(crate) async fn forget_time_promised(
    shared: Arc<Shared>,
    before: MonoTime,
) -> Result<(), String> {
    change(&shared, move |state, _| {
        let later = match KeptTime::now(state.time_promised) {
            TimePromised::At(at) => at > before,
            TimePromised::Unknown | TimePromised::Nothing => false,
        };
        if !later {
            state.time_promised = Some(KeptTime::default());
        }
    })
    .await
    .map(drop)
}

/// Stores the promise; returns the epoch of our WAL.
async fn store(shared: &Shared, epoch: Epoch) -> Result<Epoch, String> {
    let state = change(shared, move |state, torn| {
        let earlier = state.promised.filter(|_| !torn);
        state.promised = Some(earlier.map_or(epoch, |earlier| earlier.max(epoch)));
    })
    .await?;
    Ok(state.wal_epoch)
}

/// Reads, changes and stores the durable state. The second argument of `edit` says that what was there
/// could not be read.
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

/// Writes a configuration without a source and sees the WAL receiver gone.
async fn cut(shared: &Shared, client: &Client) -> Result<(), String> {
    let state = shared.conf_state(true, &Upstream::None);
    shared.write_conf(&state).await.map_err(|err| chain(&err))?;
    reload::reload(shared, &state)
        .await
        .map_err(|err| chain(&err))?;
    shared.loaded(&state);
    let reloaded = Instant::now();
    let mut absent = 0;
    while absent < ABSENT_LOOKS {
        match receiver::find(client).await? {
            None => absent += 1,
            Some(pid) => {
                absent = 0;
                if reloaded.elapsed() >= LINGER {
                    receiver::end(client, pid).await?;
                }
            }
        }
        tokio::time::sleep(POLL / 2).await;
    }
    Ok(())
}

/// The frozen position: what was received or replayed, the larger, and its timeline. A walsender of
/// this standby names both together; without one, the timeline is the newest that the control file has
/// met, which lags behind until the next restartpoint.
async fn position(shared: &Shared, client: &Client) -> Result<(Timeline, Lsn), String> {
    let lsn = end_of_wal(shared, client).await?;
    let row = client
        .query_one(
            "SELECT GREATEST((SELECT timeline_id FROM pg_catalog.pg_control_checkpoint()), \
                      (SELECT min_recovery_end_timeline FROM pg_catalog.pg_control_recovery()))",
            &[],
        )
        .await
        .map_err(|err| chain(&err))?;
    let control: Option<i32> = row.try_get(0).map_err(|err| chain(&err))?;
    let asked = match connect::replication_local(&shared.ctx).await {
        Ok(session) => walsender::identify(&session)
            .await
            .map_err(|err| chain(&err)),
        Err(err) => Err(chain(&err)),
    };
    match asked {
        Ok(identity) => Ok((identity.timeline, lsn.max(identity.lsn))),
        Err(error) => {
            tracing::warn!(error, "the timeline comes from the control file");
            let timeline = control.and_then(|n| u32::try_from(n).ok()).map(Timeline);
            Ok((timeline.ok_or("no timeline is known")?, lsn))
        }
    }
}

/// The end of the WAL that this standby holds. After a restart replay may have reached far less, and a promise that
/// says too little hides acknowledged commits (S3).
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
        if !backlog.remains(&shared.ctx, received, replayed, startup) {
            return received
                .max(replayed)
                .some()
                .ok_or_else(|| String::from("no position is known"));
        }
        tokio::time::sleep(POLL).await;
    }
    Err(String::from(
        "the WAL on our own disk is not replayed to its end yet, so its end is not known",
    ))
}
