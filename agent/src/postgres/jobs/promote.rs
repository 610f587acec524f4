//! Promotion: runs `pre_promote`, requests the promotion, and waits until the server has left recovery.

use super::free_timeline;
use super::gaps;
use super::start;
use crate::clock;
use crate::postgres::connect;
use crate::postgres::connect::lineage::in_recovery;
use crate::postgres::context::chain;
use crate::postgres::observe::waits;
use crate::postgres::pgdata::controldata;
use crate::postgres::pgdata::history;
use crate::postgres::shared::tool::Tool;
use crate::postgres::shared::{JobCx, JobError, ProcessSet};
use crate::postgres::slots::advance_wal;
use garden_client::postgres::ConnectError;
use garden_config::value::shell_words;
use nix::sys::signal::Signal;
use proto::core::seen::{ControlState, Failure, JobEnd, Phase};
use proto::wal::{Lsn, Timeline};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_postgres::Client;

/// The polling interval for the end of recovery. A promotion takes about 50 ms.
const OUT_POLL: Duration = Duration::from_millis(10);

/// If the monitoring session does not respond within this time, a new session is opened.
const KEPT_LIMIT: Duration = Duration::from_millis(50);

/// After this time, a promotion reports what it is waiting for. The interval then doubles.
const TELL_FIRST: Duration = Duration::from_secs(3);

/// After this time, a running `pre_promote` is reported. The interval then doubles.
const TELL_PRE_PROMOTE: Duration = Duration::from_secs(30);

/// How long a query may hold up the replay that a promotion needs.
const CONFLICT_GRACE: Duration = Duration::from_millis(500);

/// Terminates the sessions that block the startup process. Lock holders are found in `pg_locks`, because
/// `pg_blocking_pids` does not cover that process. For a snapshot or buffer pin conflict, all sessions in a transaction
/// are terminated. So is the slot sync worker, which in some releases keeps waiting for a lost primary.
const END_CONFLICTING: &str = "\
WITH startup AS (SELECT pid, wait_event_type, wait_event FROM pg_catalog.pg_stat_activity WHERE backend_type = 'startup') \
SELECT a.pid, COALESCE(a.usename::text, ''), pg_catalog.pg_terminate_backend(a.pid) \
FROM pg_catalog.pg_stat_activity a, startup s \
WHERE a.backend_type = 'slotsync worker' OR a.backend_type = 'client backend' AND a.pid <> pg_catalog.pg_backend_pid() AND CASE \
  WHEN s.wait_event_type = 'Lock' THEN EXISTS (SELECT FROM pg_catalog.pg_locks w JOIN pg_catalog.pg_locks h \
    USING (locktype, database, relation) WHERE w.pid = s.pid AND NOT w.granted AND h.pid = a.pid AND h.granted) \
  ELSE (s.wait_event LIKE 'RecoveryConflict%' OR s.wait_event IN ('BufferPin', 'BufferCleanup')) \
    AND a.xact_start IS NOT NULL END";

/// The longest interval between two reports about a slow promotion.
const TELL_MAX: Duration = Duration::from_secs(300);

/// [`proto::core::seen::Job::Promote`]. The job has no timeout. The HA rules, which know the state
/// of the other members, cancel the job if it takes too long (`core/rules/lead/promotion/mod.rs`).
pub(crate) async fn run(
    job: &JobCx,
    above: Timeline,
    advance_past: Option<Lsn>,
) -> Result<JobEnd, JobError> {
    let above = free_timeline::check(job, above).await?;
    pre_promote(job).await?;
    job.check()?;
    if !matches!(job.shared.process_set(), ProcessSet::Alive(_)) {
        return Err(JobError::other("PostgreSQL is not running"));
    }
    let dir = job.ctx().data_dir();
    job.blocking(move || history::occupy(&dir, above)).await?;
    for slot in job.shared.unproved.borrow().iter() {
        // A copy of a logical slot that is not yet verified as usable does not prevent the
        // promotion, because availability comes first.
        tracing::warn!(
            slot,
            "this copy of a logical slot may not be usable: its consumer may have to be resynchronized after this promotion"
        );
    }
    let advance = match advance_past {
        Some(past) => Some(advance_wal::prepare(&job.shared, past).await),
        None => None,
    };
    job.enter(Phase::Promoting(None)).await;
    let client = match order(job).await {
        Ok(client) => client,
        Err(err) => {
            let dir = job.ctx().data_dir();
            job.blocking(move || history::vacate(&dir)).await?;
            return Err(err);
        }
    };
    let end = wait_out_of_recovery(job, client, true).await?;
    if let Some(advance) = advance {
        advance.run(&job.shared).await;
    }
    job.ctx().clashes.with(|found| found.harmful = false);
    tokio::spawn(super::torn_record::pass(job.ctx().clone()));
    gaps::fill(&job.shared);
    super::unlogged::report(job.ctx());
    Ok(end)
}

/// Runs `pre_promote`. If the script fails, PostgreSQL has not been changed.
async fn pre_promote(job: &JobCx) -> Result<(), JobError> {
    let config = job.ctx().config();
    let Some(command) = &config.postgresql.pre_promote else {
        return Ok(());
    };
    job.phase("pre_promote").await;
    let refused = |why: String| JobError::Failed(Failure::PrePromote(why));
    let open_quote = || refused(format!("unterminated quote in the command: {command}"));
    let words = shell_words(command).ok_or_else(open_quote)?;
    let Some(script) = Tool::from_words(&words) else {
        return Ok(());
    };
    // No timeout: the script may wait for a person to confirm that the old primary is down.
    let said = tokio::select! {
        said = job.tool(script.told()) => said,
        never = tell_of_pre_promote(job) => never,
    };
    match said {
        Ok(_) => Ok(()),
        Err(
            JobError::Failed(Failure::Other(why)) | JobError::Diagnosed(Failure::Other(why), _),
        ) => Err(refused(why)),
        Err(other) => Err(other),
    }
}

/// Warns at growing intervals while `pre_promote` runs, because the cluster has no primary meanwhile.
async fn tell_of_pre_promote(job: &JobCx) -> ! {
    let (began, mut pause) = (Instant::now(), TELL_PRE_PROMOTE);
    loop {
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(TELL_MAX);
        let seconds = began.elapsed().as_secs();
        tracing::warn!(
            "the promotion waits for pre_promote, which has been running for {seconds} s"
        );
        job.phase(&format!("pre_promote, for {seconds} s so far"))
            .await;
    }
}

/// The monitoring session if it responds at once, otherwise a new session. A login would prolong the outage by 10 to 25
/// ms.
async fn session(job: &JobCx) -> Result<Arc<Client>, ConnectError> {
    if let Some(kept) = job.ctx().kept.session()
        && let Ok(Ok(_)) = tokio::time::timeout(KEPT_LIMIT, in_recovery(&kept)).await
    {
        return Ok(kept);
    }
    connect::superuser_even_if_full(job.ctx()).await
}

/// Starts the promotion: by SQL, or by a file and a signal if there is no session, for example because all connections
/// are in use. Returns the session, if there is one.
async fn order(job: &JobCx) -> Result<Option<Arc<Client>>, JobError> {
    match session(job).await {
        Ok(client) => {
            if !in_recovery(&client).await? {
                return Ok(Some(client));
            }
            // Call `pg_promote` without waiting. `wait_out_of_recovery` waits instead, because it
            // also detects a crash and a cancelled job.
            client
                .query_one("SELECT pg_catalog.pg_promote(false)", &[])
                .await?;
            Ok(Some(client))
        }
        Err(err) => {
            tracing::warn!(
                error = chain(&err),
                "cannot connect to PostgreSQL for the promotion, so the signal file is used"
            );
            let file = job.ctx().data_dir().join("promote");
            job.blocking(move || std::fs::write(file, "")).await?;
            job.shared.guardian.signal(Signal::SIGUSR1)?;
            Ok(None)
        }
    }
}

/// Polls until the server has left recovery, and reconnects if necessary. If it `promotes`, sessions that block replay are
/// terminated, and the reason for a delay is reported as a job phase.
pub(crate) async fn wait_out_of_recovery(
    job: &JobCx,
    mut client: Option<Arc<Client>>,
    promotes: bool,
) -> Result<JobEnd, JobError> {
    let (mut pause, mut tell_at) = (TELL_FIRST, Instant::now() + TELL_FIRST);
    let mut without_session = Instant::now();
    let mut clear_at = Instant::now() + CONFLICT_GRACE;
    loop {
        if let Some(session) = &client {
            match in_recovery(session).await {
                Ok(false) => return Ok(JobEnd::Done),
                Ok(true) if promotes && Instant::now() >= clear_at => {
                    end_conflicting_sessions(session).await;
                    clear_at = Instant::now() + CONFLICT_GRACE;
                }
                Ok(true) => {}
                Err(_) => client = None,
            }
        }
        if !matches!(job.shared.process_set(), ProcessSet::Alive(_)) {
            return Err(JobError::other(
                "the postmaster exited before recovery ended",
            ));
        }
        if promotes && Instant::now() >= tell_at {
            let what = waits_for(client.as_deref()).await;
            job.enter(Phase::Promoting(Some(what))).await;
            pause = (pause * 2).min(TELL_MAX);
            tell_at = Instant::now() + pause;
        }
        if client.is_some() {
            without_session = Instant::now();
            job.pause(OUT_POLL).await?;
            continue;
        }
        job.pause(start::between_attempts(without_session.elapsed()))
            .await?;
        match connect::superuser_even_if_full(job.ctx()).await {
            Ok(session) => client = Some(session),
            // The server refuses our logins, but its control file says when it has left recovery.
            Err(ConnectError::Denied(..) | ConnectError::Full(_) | ConnectError::Other(_))
                if in_production(job).await =>
            {
                return Ok(JobEnd::Done);
            }
            Err(_) => {}
        }
    }
}

/// Terminates sessions that block replay. `max_standby_streaming_delay` could let them delay the promotion forever.
async fn end_conflicting_sessions(client: &Client) {
    for row in client.query(END_CONFLICTING, &[]).await.unwrap_or_default() {
        let pid: i32 = row.try_get(0).unwrap_or_default();
        let user: String = row.try_get(1).unwrap_or_default();
        tracing::warn!(
            "terminated session {pid} of user {user}: its query blocked the replay that the promotion needs"
        );
    }
}

async fn in_production(job: &JobCx) -> bool {
    let control = controldata::read(job.ctx()).await;
    control.is_ok_and(|control| control.state == ControlState::InProduction)
}

/// Describes what delays the promotion.
async fn waits_for(client: Option<&Client>) -> String {
    let Some(client) = client else {
        return "the cause of the delay is unknown, because PostgreSQL accepts no connection"
            .into();
    };
    let sql = "SELECT pid, COALESCE(wait_event, ''), pg_catalog.pg_last_wal_replay_lsn()::text, \
               pg_catalog.pg_last_wal_receive_lsn()::text \
               FROM pg_catalog.pg_stat_activity WHERE backend_type = 'startup'";
    let row = match client.query_opt(sql, &[]).await {
        Ok(Some(row)) => row,
        Ok(None) | Err(_) => return "pg_stat_activity does not show the cause of the delay".into(),
    };
    let startup: i32 = row.try_get(0).unwrap_or_default();
    let text = |i: usize| row.try_get::<_, Option<String>>(i).ok().flatten();
    let command = tokio::task::spawn_blocking(move || waits::command_of(startup)).await;
    if let Ok(Some(waiting)) = command {
        return waiting.sentence(clock::now());
    }
    let (event, replayed) = (text(1).unwrap_or_default(), text(2).unwrap_or_default());
    match text(3) {
        Some(received) if received != replayed => {
            format!("PostgreSQL replays WAL: {replayed} of {received}")
        }
        _ => format!("PostgreSQL is at {replayed} and waits for {event:?}"),
    }
}
