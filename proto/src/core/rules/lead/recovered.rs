//! Guarantee S9: after crash recovery, the primary fails its health checks until a quorum of
//! standbys has the recovered WAL.

use crate::core::judge::standby_names::is_replicated;
use crate::core::rules::context::Context;
use crate::core::seen::{Job, Phase, Sql, SqlSample};
use crate::dcs::PgRole;
use std::time::Duration;

/// Guarantee S9: recovery makes commits visible that may be on no standby, including those that
/// were waiting when a restart terminated their sessions. PostgreSQL accepts connections before the
/// start job ends, so health checks fail from the beginning of the job. The same applies when
/// PostgreSQL restarts itself, and when a new agent finds a running primary.
pub fn unready_while_recovering(cx: &mut Context) {
    if cx.sample().is_some_and(|sample| sample.in_recovery) {
        cx.memory.recovered.end();
    }
    if !cx.replicates_synchronously() {
        return;
    }
    // A short recovery from the crash of a backend can fall between two samples.
    if let Some(sample) = cx.sample().filter(|sample| !sample.in_recovery)
        && cx.memory.sync.has_new_checkpointer(sample.checkpointer)
    {
        cx.memory.recovered.end();
        cx.memory.recovered.begin();
    }
    let primary = cx.memory.role.is(PgRole::Primary);
    let recovers = match &cx.seen.job {
        Some(running) => match running.job {
            Job::StartPrimary { .. } => true,
            // Clients are served during the checkpoint and the operator's script.
            Job::Restart { .. } => {
                primary
                    && !(matches!(running.phase, Phase::Checkpoint | Phase::Step(_)) && cx.alive())
            }
            _ => false,
        },
        None => {
            let closed = matches!(cx.seen.postgres.sql, Sql::Rejecting | Sql::Refused);
            let recovers = cx.alive()
                && closed
                && !cx.seen.postgres.signal_file
                && (primary || cx.memory.role.is_unknown());
            if recovers || (cx.memory.role.is_unknown() && cx.is_primary()) {
                cx.memory.recovered.begin();
            }
            recovers
        }
    };
    // Fail the health checks until a quorum is known to have the recovered WAL, even during a stop.
    if recovers || cx.memory.recovered.waits() {
        cx.unready = Some("recovered WAL may not have reached enough standbys yet".to_owned());
    }
}

/// After a crash restart the standbys have this long to reconnect before the usual rules for lost
/// standbys apply (guarantee L13).
const RECONNECT_GRACE: Duration = Duration::from_millis(2500);

/// Guarantee S9: after a crash restart, fails the primary's health checks until enough synchronous
/// standbys have the recovered WAL. Otherwise clients could read commits that a failover might
/// lose. Returns `true` while the primary waits for its standbys.
pub fn unready_after_crash(cx: &mut Context, sample: &SqlSample) -> bool {
    let Some((target, since)) = cx.memory.recovered.target(sample.flush_lsn, cx.seen.now) else {
        return false;
    };
    if is_replicated(sample, target) {
        cx.memory.recovered.end();
        cx.unready = None;
        return false;
    }
    cx.probe(Duration::from_millis(50));
    cx.unready = Some(format!(
        "recovered WAL up to {target} has not reached enough standbys yet"
    ));
    cx.seen.now.since(since) < RECONNECT_GRACE
}
