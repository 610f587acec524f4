//! Short tasks that the HA loop requests. They can run concurrently with a job.

use super::connect::own_checkpoint;
use super::connect::{self, lineage, same_number};
use super::context::chain;
use super::jobs::{bootstrap, cut_off, reload, start, stop};
use super::observe::receiver;
use super::pgdata;
use super::shared::FIRST_COMMITS;
use super::shared::{ProcessSet, Shared};
use super::slots;
use crate::clock;
use garden_client::disk;
use garden_client::postgres::ConnectError;
use proto::core::decision::WantedConf;
use proto::core::judge::slots::SlotPlan;
use proto::core::reason::{Cause, Diagnosis};
use proto::core::seen::{OwnCheckpoint, TaskResult, Upstream};
use proto::ids::{Epoch, MemberName};
use serde_json::{Map, Value};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

fn done(result: Result<(), String>) -> TaskResult {
    result.map_or_else(TaskResult::Failed, |()| TaskResult::Done)
}

/// Writes the configuration and reloads. The signal file, not the request, determines whether this is a standby:
/// `synchronous_standby_names` may be set before a promotion, and replication must continue meanwhile.
pub(super) async fn configure(shared: Arc<Shared>, wanted: WantedConf) -> TaskResult {
    shared.wanted.send_replace(Some(wanted.clone()));
    let standby = pgdata::has_signal_file(&shared.ctx.data_dir());
    let upstream = shared.upstream();
    let state = shared.conf_ordered(wanted.clone(), standby, &upstream);
    let changed = match shared.write_conf(&state).await {
        Ok(changed) => changed,
        Err(err) => return TaskResult::Failed(chain(&err)),
    };
    // `on_reload` runs only for changed settings, not for the agent's own changes such as the synchronous standbys.
    let loaded = *shared.loaded_generation.borrow();
    let operators = shared.operators_generation.load(Ordering::Acquire);
    if changed && loaded.is_some_and(|loaded| loaded < operators && loaded != state.generation) {
        shared.reload_untold.store(true, Ordering::Relaxed);
    }
    if matches!(shared.process_set(), ProcessSet::Alive(_)) {
        let reloads = &shared.ctx.reloads;
        if let Some(text) = reloads.paused(&wanted, clock::now()).filter(|_| !changed) {
            return TaskResult::Failed(text);
        }
        // Reload even if no file has changed: an earlier write may not have been loaded.
        if let Err(err) = reload::reload(&shared, &state).await {
            let text = chain(&err);
            // No backoff for a server that is starting, stopping or busy: the next attempt may succeed, and commits may
            // be waiting.
            if matches!(err, ConnectError::Denied(..) | ConnectError::Other(_)) {
                let cause = err.cause().unwrap_or(Cause::NotReloaded);
                reloads.failed(wanted, Diagnosis::new(cause, &text), clock::now());
            }
            return TaskResult::Failed(text);
        }
        shared.tell_reload(standby, &upstream);
    }
    let names_before = shared
        .applied
        .borrow()
        .clone()
        .unwrap_or_default()
        .sync_names;
    shared.loaded(&state);
    // A clone takes the last accepted values from these copies.
    let config = shared.ctx.config();
    let is_elsewhere = config.postgresql.config_dir != config.postgresql.data_dir;
    if changed && is_elsewhere && matches!(shared.process_set(), ProcessSet::Alive(_)) {
        tokio::spawn(start::save_config_copies(config));
    }
    let replaced = |names: &String| !names.is_empty() && *names != names_before;
    if !standby && !names_before.is_empty() && state.sync_names.as_ref().is_some_and(replaced) {
        tokio::spawn(wake_waiting_commits(shared));
    }
    TaskResult::Done
}

/// After `synchronous_standby_names` has changed, PostgreSQL releases waiting commits only at a standby's next reply,
/// which an idle standby sends every 10 s. An empty transaction triggers that reply at once.
async fn wake_waiting_commits(shared: Arc<Shared>) {
    let sql = "SET LOCAL synchronous_commit = local; \
               SELECT pg_catalog.txid_current() FROM pg_catalog.pg_stat_activity WHERE wait_event = 'SyncRep' LIMIT 1";
    let done = match connect::superuser_even_if_full(&shared.ctx).await {
        Ok(client) => client.batch_execute(sql).await.map_err(|err| chain(&err)),
        Err(err) => Err(chain(&err)),
    };
    if let Err(error) = done {
        tracing::debug!(
            error,
            "could not wake the commits that wait for a synchronous standby"
        );
    }
}

/// The `CHECKPOINT` after a promotion.
pub(super) async fn checkpoint(shared: Arc<Shared>) -> TaskResult {
    tokio::time::sleep(FIRST_COMMITS).await;
    done(stop::checkpoint(&shared, None).await)
}

/// One `CHECKPOINT` of the preparation of a stop.
pub(super) async fn checkpoint_before_stop(shared: Arc<Shared>) -> TaskResult {
    done(stop::checkpoint(&shared, None).await)
}

/// Loads our cached blocks on these servers, concurrently.
pub(super) async fn prewarm(shared: Arc<Shared>, servers: Vec<Upstream>) -> TaskResult {
    let loads = servers
        .into_iter()
        .map(|server| super::upkeep::prewarm(shared.ctx.clone(), server));
    done(
        tokio::task::JoinSet::from_iter(loads)
            .join_all()
            .await
            .into_iter()
            .collect(),
    )
}

/// Creates, advances and drops slots.
pub(super) async fn slots(shared: Arc<Shared>, plan: SlotPlan) -> TaskResult {
    let problems = slots::carry_out(&shared.ctx, &plan).await;
    match problems.is_empty() {
        true => TaskResult::Done,
        false => TaskResult::Failed(problems.join("; ")),
    }
}

/// Reads a leader's timeline history.
pub(super) async fn lineage(shared: Arc<Shared>, leader: MemberName, from: Upstream) -> TaskResult {
    match lineage::ask(&shared.ctx, leader, &from).await {
        Ok(mut lineage) => {
            let compared = own_checkpoint::compare(&shared.ctx, &from, &lineage).await;
            lineage.own_checkpoint = *compared.as_ref().unwrap_or(&OwnCheckpoint::Unknown);
            lineage.at = crate::clock::now();
            shared.last_leader.send_replace(from.clone());
            let theirs = lineage.history.clone();
            shared.tell_lineage(lineage).await;
            same_number::review(&shared.ctx, &from, &theirs).await;
            if same_number::needs_rewrite(&shared.ctx, &shared.upstream()) {
                shared.unread();
            }
            own_checkpoint::pause_after_failure(compared).await;
            // The HA rules take a failure for a server that does not respond.
            TaskResult::Done
        }
        Err(err) if err.is_refusal() => TaskResult::Refused(chain(&err)),
        Err(err) => TaskResult::Failed(chain(&err)),
    }
}

/// Disconnects this standby from the leader of `epoch` before a failover, and records the
/// disconnection on disk.
pub(super) async fn cut_off(shared: Arc<Shared>, epoch: Epoch) -> TaskResult {
    cut_off::give(&shared, epoch)
        .await
        .map_or_else(TaskResult::Failed, TaskResult::CutOff)
}

/// Withdraws the cut-off (the recorded disconnection from the old leader), so that this standby may replicate again.
pub(super) async fn withdraw(shared: Arc<Shared>, epoch: Epoch) -> TaskResult {
    done(cut_off::withdraw(&shared, epoch).await)
}

/// Removes the file that marks a bootstrap as unfinished.
pub(super) async fn clear_mark(shared: Arc<Shared>) -> TaskResult {
    done(bootstrap::clear_mark(&shared.ctx).await)
}

/// Resumes replay that is paused.
pub(super) async fn resume_replay(shared: Arc<Shared>) -> Result<(), String> {
    let client = connect::superuser_even_if_full(&shared.ctx)
        .await
        .map_err(|err| chain(&err))?;
    let resumed = client.query_one("SELECT pg_catalog.pg_wal_replay_resume()", &[]);
    resumed.await.map(drop).map_err(|err| chain(&err))
}

/// Terminates a WAL receiver that has been connecting for at least `limit`.
pub(super) async fn end_receiver(shared: Arc<Shared>, limit: Duration) -> Result<(), String> {
    receiver::end_if_hanging(&shared, limit).await
}

/// Terminates those of these processes that are still WAL senders.
pub(super) async fn end_senders(shared: Arc<Shared>, pids: Vec<i32>) -> Result<(), String> {
    let client = connect::superuser_even_if_full(&shared.ctx)
        .await
        .map_err(|err| chain(&err))?;
    let sql = "SELECT pg_catalog.pg_terminate_backend(pid) FROM pg_catalog.pg_stat_replication WHERE pid = ANY ($1)";
    let ended = client.execute(sql, &[&pids]).await;
    ended.map(drop).map_err(|err| chain(&err))
}

/// Stores the dynamic configuration in the data directory.
pub(super) async fn save_dynamic(shared: Arc<Shared>, dynamic: Map<String, Value>) {
    let dir = shared.ctx.data_dir();
    let saved = disk::on_disk(move || pgdata::save_dynamic(&dir, &dynamic)).await;
    // A missing or empty data directory is not an error: the clone will contain the source's file.
    let missing = |error: &std::io::Error| error.kind() == std::io::ErrorKind::NotFound;
    if let Some(Err(error)) = saved.filter(|saved| !saved.as_ref().is_err_and(missing)) {
        tracing::warn!(
            error = chain(&error),
            "failed to save the dynamic configuration to patroni.dynamic.json"
        );
    }
}
