//! Whether the local PostgreSQL can accept writes. Fencing and the release of the lock both depend on this.

use crate::core::seen::{DataDir, Failure, Job, JobEnd, Memory, Observation, Process, Sql};
use crate::dcs::PgRole;
use crate::time::MonoTime;

/// What the local PostgreSQL could do to the cluster's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exposure {
    /// The server is not part of a cluster in etcd yet, so it cannot be a second primary.
    Unpublished,
    /// The server is a primary, is becoming one, or does not respond and was one.
    MayWrite,
    /// Nothing shows a primary, and nothing rules one out. An example is a standby that does not respond.
    Uncertain,
    /// No process is left, the server is in recovery, or it has written its shutdown checkpoint.
    ReadOnly,
}

/// Classifies the local server (guarantees S2, S10).
pub fn exposure(o: &Observation, m: &Memory) -> Exposure {
    let postgres = &o.postgres;
    let job = o.job.as_ref().map(|running| &running.job);
    if m.bootstrap.is_made() || matches!(job, Some(Job::Bootstrap | Job::SetAside { .. })) {
        return Exposure::Unpublished;
    }
    if job_makes_primary(o, m) {
        return Exposure::MayWrite;
    }
    if o.job.as_ref().is_some_and(|job| job.ended.is_some()) {
        return Exposure::ReadOnly;
    }
    // Until such a job has ended, the role and the signal file may be those of the previous server.
    let makes_standby =
        job.is_some_and(|job| !matches!(job, Job::Stop { .. } | Job::Restart { .. }));
    match (postgres.process, &postgres.sql) {
        (Process::Gone, _) => Exposure::ReadOnly,
        (Process::Unknown | Process::Orphans, _) => Exposure::Uncertain,
        _ if postgres.data_dir.never_presented() => Exposure::Unpublished,
        _ if matches!(job, Some(Job::Clone { .. })) => Exposure::Unpublished,
        (Process::Alive { pid }, _) if m.server.told_to_promote() == Some(pid) => {
            Exposure::MayWrite
        }
        (_, Sql::Sample(sample)) if !sample.in_recovery => Exposure::MayWrite,
        (_, Sql::Sample(_)) if stays_in_recovery(o, m) => Exposure::ReadOnly,
        (_, Sql::Sample(_)) => Exposure::Uncertain,
        _ if makes_standby || postgres.sql_at == MonoTime::default() => Exposure::Uncertain,
        _ if is_standalone(o, m) => Exposure::Unpublished,
        _ if was_primary(o, m) => Exposure::MayWrite,
        _ => Exposure::Uncertain,
    }
}

/// Whether the running job leaves a primary behind if it succeeds.
pub fn job_makes_primary(o: &Observation, m: &Memory) -> bool {
    o.job.as_ref().is_some_and(|running| match running.job {
        Job::Promote { .. } | Job::StartPrimary { .. } => true,
        Job::Restart { .. } => was_primary(o, m),
        _ => false,
    })
}

/// A signal file alone proves nothing, because creating it does not demote a running primary.
fn was_primary(o: &Observation, m: &Memory) -> bool {
    let has_no_signal = o.postgres.data_dir == DataDir::Initialised && !o.postgres.signal_file;
    m.role.is(PgRole::Primary) || has_no_signal
}

/// Whether this is an existing server that the agent is to adopt, and could not query yet.
fn is_standalone(o: &Observation, m: &Memory) -> bool {
    let view = o.dcs.view.as_ref();
    let no_cluster = view.is_some_and(|view| {
        view.initialize.is_none() && view.leader.is_none() && view.record.is_none()
    });
    no_cluster && m.role.is_unknown() && o.postgres.led.is_none()
}

/// PostgreSQL may complete a promotion long after its job has ended, or after the agent was restarted.
fn stays_in_recovery(o: &Observation, m: &Memory) -> bool {
    let ordered = match o.finished.as_ref().map(|job| (&job.job, &job.end)) {
        Some((Job::Promote { .. }, end)) => !matches!(end, JobEnd::Failed(Failure::PrePromote(_))),
        _ => m.candidacy.failed_promotions() > 0,
    };
    !ordered
        && matches!(
            m.role.known(),
            Some(PgRole::Replica | PgRole::StandbyLeader)
        )
}
