//! Deleting a data directory: the last resort, after all the checks that guarantee S7 requires.
//!
//! A deletion cannot be undone, so it is refused if a PostgreSQL process is running, if the path is not clearly a data
//! directory, if the configuration does not allow it ([`proto::core::judge::remedy`]), or if no other primary with the
//! same system identifier is running. An unfinished clone or bootstrap that began in an empty directory is exempt from
//! the last check.

pub(crate) mod auto_reinit;
mod plan;

pub(crate) use plan::unescape;
pub use plan::{Plan, empty, plan};

use super::replace;
use crate::postgres::connect::lineage;
use crate::postgres::context::ProgramError;
use crate::postgres::pgdata;
use crate::postgres::pgdata::controldata::{self, ControlError};
use crate::postgres::shared::{JobCx, JobError, ProcessSet};
use proto::core::judge::remedy::auto_reinit::still_allowed;
use proto::core::judge::remedy::{Allowed, Trouble};
use proto::core::seen::{DataDir, Lineage, Upstream};
use proto::ids::{MemberName, SystemId};
use std::io;
use std::path::{Path, PathBuf};

/// Why nothing was deleted.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    /// The path is not safe to empty.
    #[error("{path} must not be emptied: {why}")]
    Place {
        /// The directory.
        path: PathBuf,
        /// Why the directory must not be emptied.
        why: &'static str,
    },
    /// A directory could not be read.
    #[error("could not read {path}")]
    Look {
        /// The directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The configuration does not allow the removal.
    #[error("{path} is not emptied: {forbids}; `gardenctl reinit` empties it")]
    Owner {
        /// The directory.
        path: PathBuf,
        /// The setting or condition that forbids the removal.
        forbids: &'static str,
    },
    /// A PostgreSQL process is using the directory.
    #[error("a process still uses the data directory")]
    InUse,
    /// No other primary with the same data was seen.
    #[error("the data directory is not removed, because it may be the last copy: {0}")]
    LastCopy(String),
}

impl From<Refused> for JobError {
    fn from(refused: Refused) -> Self {
        let text = Self::other(crate::postgres::context::chain(&refused));
        match refused {
            Refused::Place { .. } | Refused::Owner { .. } => text.of_place(),
            Refused::Look { .. } | Refused::InUse | Refused::LastCopy(_) => text,
        }
    }
}

/// Who wants the data directory to be removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum By<'a> {
    /// An operator has requested the removal.
    Operator,
    /// The agent has decided on the removal, which the configuration must allow.
    Agent,
    /// `garden.auto_reinit`, which also needs one of these standbys as a second copy.
    AutoReinit(&'a [Upstream]),
}

/// Empties the data directory if all safety checks pass. `leader` is queried to verify that it is
/// another running primary of this cluster.
pub(crate) async fn data_dir(job: &JobCx, leader: &Upstream, by: By<'_>) -> Result<(), JobError> {
    let dir = job.ctx().data_dir();
    if job.shared.process_set() != ProcessSet::Empty || uses_it(&dir) {
        return Err(Refused::InUse.into());
    }
    let Some(plan) = permitted(job, leader, Change::Replace(by)).await?.plan else {
        return job.blocking(move || pgdata::places::clear(&dir)).await;
    };
    if let By::AutoReinit(_) = by {
        auto_reinit::note(job).await?;
    }
    job.phase("removing data directory").await;
    let (path, why) = (plan.dir.display(), plan.why);
    match by {
        By::Operator => tracing::info!(%path, why, "emptying the data directory"),
        By::Agent | By::AutoReinit(_) => tracing::warn!(%path, why, "emptying the data directory"),
    }
    let config = job.ctx().config();
    job.blocking(move || {
        replace::keep_before_removal(&config.postgresql, plan.wal.as_deref())?;
        empty(&plan)?;
        // Use `dir` and not the plan's resolved path: `DATA_DIR.garden` is next to the configured path.
        pgdata::outside::remove(&dir)?;
        pgdata::places::clear(&dir)
    })
    .await
}

/// How the data would be changed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change<'a> {
    /// It is removed or overwritten.
    Replace(By<'a>),
    /// `pg_rewind` discards the diverged part. That needs no `remove_data_directory_*` setting.
    Rewind,
}

/// Shows that the checks of guarantee S7 have just passed. Only [`permitted`] creates one, and each removal, overwrite
/// and rewind consumes one.
#[must_use]
pub(crate) struct Permit {
    /// What a removal would delete; `None` for a rewind or an empty directory.
    plan: Option<Plan>,
}

impl Permit {
    /// Gives up the permit. Returns what a removal would delete.
    pub(crate) fn into_plan(self) -> Option<Plan> {
        self.plan
    }
}

/// Runs all checks except the one for running processes, so that a caller can check before stopping PostgreSQL.
pub(crate) async fn permitted(
    job: &JobCx,
    leader: &Upstream,
    change: Change<'_>,
) -> Result<Permit, JobError> {
    let Change::Replace(by) = change else {
        let mine = controldata::read(job.ctx()).await?.system_id;
        // Nothing was changed, so this must not count as a failed rewind, after which the data may be removed.
        witness(job, leader, Some(mine))
            .await
            .map_err(|err| JobError::source(&err))?;
        return Ok(Permit { plan: None });
    };
    let found = pgdata::inspect(job.ctx()).await;
    let dir = job.ctx().data_dir();
    match &found {
        DataDir::Empty => return Ok(Permit { plan: None }),
        DataDir::Unfinished(_) | DataDir::Initialised => {}
        DataDir::Unknown => {
            return Err(JobError::other("the data directory has not been read yet"));
        }
        DataDir::Unreadable(why) => return Err(JobError::other(why.clone()).of_place()),
    }
    let trouble = Trouble::of(&found);
    let why = match by {
        By::Operator => Ok("requested by an operator"),
        By::Agent => allowed(job).removal(trouble),
        By::AutoReinit(_) => still_allowed(&job.ctx().cluster(), trouble),
    };
    let why = why.map_err(|forbids| {
        let path = dir.clone();
        Refused::Owner { path, forbids }
    })?;
    let marked = found != DataDir::Initialised;
    let mut plan = job.blocking(move || Ok(plan(&dir, marked))).await??;
    plan.why = why;
    if found.may_be_last_copy() {
        witness(job, leader, system_id(job, trouble, by).await?).await?;
        if let By::AutoReinit(standbys) = by {
            auto_reinit::two_copies(job, leader, standbys).await?;
        }
    }
    Ok(Permit { plan: Some(plan) })
}

fn allowed(job: &JobCx) -> Allowed {
    let config = job.ctx().config();
    Allowed {
        on_rewind_failure: config.postgresql.wipe_on_rewind_failure,
        on_divergence: config.postgresql.wipe_on_divergence
            && job.ctx().cluster().standby_cluster.is_none(),
    }
}

/// Whether `postmaster.pid` names a running server, including a single-user one.
fn uses_it(dir: &Path) -> bool {
    pgdata::running_postmaster(dir).is_some()
        || pgdata::read_postmaster_pid(dir)
            .ok()
            .flatten()
            .is_some_and(|file| file.single_user && pgdata::is_alive(file.pid))
}

/// The local system identifier. `None` if the directory is so damaged that the identifier is unknown.
async fn system_id(
    job: &JobCx,
    trouble: Trouble,
    by: By<'_>,
) -> Result<Option<SystemId>, JobError> {
    if trouble == Trouble::Damaged {
        return Ok(None);
    }
    match controldata::read(job.ctx()).await {
        Ok(control) => Ok(Some(control.system_id)),
        // A broken control file is a reason for `reinit`, and a delta restore removes that file first.
        Err(ControlError::Program(ProgramError::Status { .. }) | ControlError::Missing(_))
            if by == By::Operator || trouble == Trouble::OwnWork =>
        {
            Ok(None)
        }
        Err(err) => Err(err.into()),
    }
}

/// Checks that another primary with the same system identifier is running now, so that this is not the last copy.
async fn witness(job: &JobCx, leader: &Upstream, mine: Option<SystemId>) -> Result<(), JobError> {
    let me = job.ctx().config().name.clone();
    let standby_cluster = job.ctx().cluster().standby_cluster.is_some();
    let check = |response: Result<Lineage, JobError>| -> Result<(), JobError> {
        prove(&response?, mine, &me, standby_cluster).map_err(|why| Refused::LastCopy(why).into())
    };
    let result = check(ask(job, leader).await);
    // Fall back to the last known leader: with cascading replication or `clonefrom`, the job may know only standbys.
    let last_leader = job.shared.last_leader.borrow().clone();
    if result.is_err() && last_leader.streams() && last_leader != *leader {
        return check(ask(job, &last_leader).await).or(result);
    }
    result
}

async fn ask(job: &JobCx, leader: &Upstream) -> Result<Lineage, JobError> {
    let leader = match leader {
        Upstream::None => job.shared.upstream(),
        known => known.clone(),
    };
    let name = match &leader {
        Upstream::Member { name, .. } | Upstream::Voter { name, .. } => name.clone(),
        Upstream::Remote { .. } => MemberName::from("remote"),
        Upstream::None => return Err(Refused::LastCopy("no leader is known".into()).into()),
    };
    lineage::ask(job.ctx(), name, &leader)
        .await
        .map_err(|err| Refused::LastCopy(crate::postgres::context::chain(&err)).into())
}

/// Checks that the response comes from another primary of this cluster. In a standby cluster, whose primary may be
/// unreachable, the standby leader suffices.
fn prove(
    lineage: &Lineage,
    mine: Option<SystemId>,
    me: &str,
    standby_cluster: bool,
) -> Result<(), String> {
    if lineage.leader.as_str() == me {
        return Err("the leader is this member".into());
    }
    if !lineage.is_primary && !standby_cluster {
        return Err(format!("{} is not a primary", lineage.leader));
    }
    if let Some(mine) = mine.filter(|mine| lineage.system_id != *mine) {
        return Err(format!(
            "{} has the system identifier {}, not {mine}",
            lineage.leader, lineage.system_id
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::time::MonoTime;
    use proto::wal::TimelineHistory;

    #[test]
    fn removal_requires_another_primary_with_the_same_system_identifier() {
        let good = Lineage {
            leader: "b".into(),
            at: MonoTime(0),
            own_checkpoint: Default::default(),
            is_primary: true,
            system_id: SystemId(7),
            history: TimelineHistory::first(),
        };
        assert_eq!(prove(&good, Some(SystemId(7)), "a", false), Ok(()));
        assert!(prove(&good, Some(SystemId(7)), "b", false).is_err());
        assert!(prove(&good, Some(SystemId(8)), "a", false).is_err());
        let standby = Lineage {
            is_primary: false,
            ..good
        };
        assert!(prove(&standby, Some(SystemId(7)), "a", false).is_err());
        // The leader of a standby cluster is itself a standby.
        assert_eq!(prove(&standby, Some(SystemId(7)), "a", true), Ok(()));
        assert!(prove(&standby, Some(SystemId(7)), "b", true).is_err());
    }
}
