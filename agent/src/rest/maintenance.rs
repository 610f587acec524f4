//! The requests of `gardenctl roll`: whether a restart would succeed, taking a standby out of read load balancing,
//! checkpoints and statistics.

use super::RestRequest;
use super::answer::Answer;
use super::extract::{Body, Parameters};
use super::shared::Shared;
use crate::clock;
use crate::postgres::conf::ConfState;
use crate::postgres::jobs::target_dir;
use crate::postgres::jobs::would_start::{Passed, check_in_advance};
use crate::postgres::{Installed, connect, start_obstacle, upkeep};
use axum::extract::State;
use garden_report::rest::Published;
use garden_report::rest::json::to_text;
use garden_report::rest::status::sample;
use proto::dcs::{ClusterView, PgRole};
use proto::time::MonoTime;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

/// How long a request waits until PostgreSQL has loaded the configuration.
const APPLY_LIMIT: Duration = Duration::from_secs(3);

/// Timeout for reading the installed version. `gardenctl list` waits only one second for an agent.
const VERSION_LIMIT: Duration = Duration::from_millis(300);

/// Timeout for removing the reserve.
const RELEASE_LIMIT: Duration = Duration::from_secs(10);

/// Timeout for counting the transactions.
const COUNT_LIMIT: Duration = Duration::from_secs(2);

/// The longest time that a request may take a standby out of load balancing. For longer periods, use the tag
/// `noloadbalance`.
const DRAIN_SECONDS_MAX: u64 = 60;

const TRANSACTIONS: &str = "SELECT pg_catalog.count(*) FROM pg_catalog.pg_stat_activity \
    WHERE backend_type = 'client backend' AND xact_start IS NOT NULL AND pid <> pg_catalog.pg_backend_pid()";

/// The state that the maintenance requests share.
#[derive(Default)]
pub(super) struct Maintenance {
    drained_until: watch::Sender<MonoTime>,
    installed: Arc<Mutex<Installed>>,
    /// Held while testing whether PostgreSQL would start with its settings, so that only one test runs at a time.
    trial: Mutex<()>,
    /// Held during a requested `CHECKPOINT` or `ANALYZE`, so that requests cannot use up the connections.
    upkeep: Mutex<()>,
}

impl Maintenance {
    /// Adds the tag `noloadbalance` to the REST status of a standby during `/garden/drain`. The
    /// decision rules never see this tag.
    pub(super) fn apply(&self, mut published: Arc<Published>, now: MonoTime) -> Arc<Published> {
        if now < *self.drained_until.borrow() && published.role == PgRole::Replica {
            let settings = Arc::make_mut(&mut Arc::make_mut(&mut published).settings);
            let tags = &mut settings.tags.0;
            tags.insert("noloadbalance".into(), true.into());
        }
        published
    }
}

/// The installed version for `GET /garden`, if it is newer than that of the running server.
pub(super) async fn newer_postgres(shared: &Shared, published: &Published) -> Option<u32> {
    let running = sample(published).filter(|s| !s.closed)?.server_version;
    // This request needs no authentication, so tasks must not pile up on a slow disk.
    let lock = Arc::clone(&shared.maintenance.installed).lock_owned();
    let ctx = shared.state.postgres.clone();
    let version = async move {
        let mut installed = lock.await;
        tokio::spawn(async move { installed.version(&ctx).await }).await
    };
    let installed = timeout(VERSION_LIMIT, version).await.ok()?.ok()??;
    (installed > running).then_some(installed)
}

/// `GET /garden/restart`: whether a restart would succeed. With `revision`, `applied` also requires that the agent has
/// read etcd up to that revision.
pub(super) async fn outlook(
    State(shared): State<Arc<Shared>>,
    Parameters(query): Parameters,
) -> Answer {
    let Ok(revision) = query.get("revision").map_or(Ok(0), str::parse) else {
        return Answer::page(400);
    };
    let running = sample(&shared.published()).is_some();
    let applied = running && timeout(APPLY_LIMIT, applied(&shared, revision)).await == Ok(Some(()));
    let (published, ctx) = (shared.published(), &shared.state.postgres);
    let state = next_start(&published);
    let _turn = shared.maintenance.trial.lock().await;
    let obstacle = match running {
        true => start_obstacle(ctx, &state).await,
        false => None,
    };
    let installed = shared.maintenance.installed.lock().await.version(ctx).await;
    let document = json!({
        "applied": applied,
        "obstacle": obstacle,
        "running_version": sample(&published).filter(|s| !s.closed).map(|sample| sample.server_version),
        "installed_version": installed,
    });
    Answer::json(200, to_text(&document))
}

fn next_start(published: &Published) -> ConfState {
    let conf = published.postgres.conf.clone().unwrap_or_default();
    ConfState {
        upstream: conf.upstream,
        as_primary: conf.as_primary,
        standby: !conf.as_primary,
        ..ConfState::default()
    }
}

/// Checks the restart of a running primary before its preparation begins. A standby has no preparation.
pub(super) async fn check_restart(
    shared: &Shared,
    published: &Published,
) -> Result<Option<Arc<Passed>>, String> {
    let state = next_start(published);
    if state.standby || sample(published).is_none_or(|sample| sample.in_recovery) {
        return Ok(None);
    }
    let _turn = shared.maintenance.trial.lock().await;
    check_in_advance(&shared.state.postgres, &state)
        .await
        .map(Some)
}

/// The revision of `/config`; 0 if it is missing or unknown.
fn config_revision(view: Option<&ClusterView>) -> i64 {
    let modified = view.and_then(|view| view.config.modified());
    modified.map_or(0, |revision| revision.0)
}

/// The least revision of `/config` that includes all its changes up to `revision`; `None` if etcd does not respond.
async fn required_config(shared: &Shared, revision: i64) -> Option<i64> {
    if config_revision(shared.published().view.as_deref()) >= revision {
        return Some(revision);
    }
    let stored = ClusterView::read(&shared.state.etcd.read(shared.etcd_limit()).await?);
    Some(config_revision(Some(&stored)).min(revision))
}

/// Waits until PostgreSQL has loaded the configuration, and the status has the pending restarts that follow from it.
async fn applied(shared: &Shared, revision: i64) -> Option<()> {
    // This agent's own writes raise the view's revision before the watch has delivered earlier changes.
    let required = required_config(shared, revision).await?;
    let mut published = shared.state.published.clone();
    let loaded = |now: &Arc<Published>| {
        let seen = now.view.as_ref().map_or(0, |view| view.revision.0);
        seen >= revision
            && config_revision(now.view.as_deref()) >= required
            && now
                .postgres
                .conf
                .as_ref()
                .is_some_and(|conf| conf.generation == now.settings.conf_generation)
    };
    published.wait_for(loaded).await.ok()?;
    let since = clock::now();
    // If the queue is full, the next regular sample of PostgreSQL's state is sufficient.
    let _ = shared.state.requests.try_send(RestRequest::Sample);
    let sampled = published.wait_for(|now| now.postgres.sql_at >= since);
    sampled.await.ok().map(|_| ())
}

/// `POST /garden/drain`: takes a standby out of load balancing. The drain expires after `seconds`,
/// in case the caller dies.
pub(super) async fn drain(State(shared): State<Arc<Shared>>, Body(body): Body) -> Answer {
    let seconds = body.get("seconds").and_then(Value::as_u64);
    let Some(seconds) = seconds.filter(|seconds| *seconds <= DRAIN_SECONDS_MAX) else {
        let why = format!("seconds must be a whole number from 0 to {DRAIN_SECONDS_MAX}");
        return Answer::text(400, why);
    };
    let until = clock::now() + Duration::from_secs(seconds);
    shared.maintenance.drained_until.send_replace(until);
    let count = async {
        let client = connect::superuser(&shared.state.postgres).await.ok()?;
        let row = client.query_one(TRANSACTIONS, &[]).await.ok()?;
        row.try_get::<_, i64>(0).ok()
    };
    let transactions = timeout(COUNT_LIMIT, count).await.ok().flatten();
    Answer::json(200, to_text(&json!({ "transactions": transactions })))
}

/// `POST /garden/checkpoint`.
pub(super) async fn checkpoint(State(shared): State<Arc<Shared>>) -> Answer {
    in_turn(
        &shared,
        "CHECKPOINT",
        upkeep::checkpoint(&shared.state.postgres),
    )
    .await
}

/// `POST /garden/scan`.
pub(super) async fn scan(State(shared): State<Arc<Shared>>) -> Answer {
    shared.state.postgres.damage.note_failed_clone();
    Answer::text(202, "the pages are scanned")
}

/// `DELETE /garden/reserve`.
pub(super) async fn release_reserve(State(shared): State<Arc<Shared>>) -> Answer {
    let dir = shared.state.postgres.data_dir();
    let work = move || (crate::reserve::release(&dir), target_dir::full(&dir));
    match timeout(RELEASE_LIMIT, tokio::task::spawn_blocking(work)).await {
        Ok(Ok((Ok(done), None))) => Answer::text(200, done),
        Ok(Ok((Ok(done), Some(full)))) => Answer::text(409, format!("{done}. {full}")),
        Ok(Ok((Err(err), _))) => Answer::text(503, format!("cannot release its reserve: {err}")),
        _ => Answer::text(503, "has a disk that does not respond"),
    }
}

/// `POST /garden/analyze`.
pub(super) async fn analyze(State(shared): State<Arc<Shared>>) -> Answer {
    in_turn(&shared, "ANALYZE", upkeep::analyze(&shared.state.postgres)).await
}

async fn in_turn(
    shared: &Shared,
    what: &str,
    work: impl Future<Output = Result<(), String>>,
) -> Answer {
    let _turn = shared.maintenance.upkeep.lock().await;
    match work.await {
        Ok(()) => Answer::text(200, format!("{what} done")),
        Err(why) => Answer::text(503, format!("{what} failed: {why}")),
    }
}
