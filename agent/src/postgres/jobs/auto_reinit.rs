//! The checks of `garden.auto_reinit` that need the disk or the other servers. A check that cannot be made fails.

use super::archive;
use super::lost::Found;
use crate::clock;
use crate::postgres::connect::{self, Role, walsender, walsender::Identity};
use crate::postgres::context::chain;
use crate::postgres::pgdata::unarchived::Unarchived;
use crate::postgres::pgdata::{self, controldata};
use crate::postgres::shared::{JobCx, JobError};
use proto::archive::Ledger;
use proto::core::judge::remedy::auto_reinit::DELAYED;
use proto::core::seen::Upstream;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long another standby may take to receive the WAL that the leader had at the beginning of the check.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(30);

/// How often the standbys are asked for their positions meanwhile.
const POLL: Duration = Duration::from_millis(200);

/// The timeout for asking one server.
const ASK_LIMIT: Duration = Duration::from_secs(5);

/// Fails unless `leader` is a primary, and one of `standbys` has all that it has written until now.
pub(super) async fn two_copies(
    job: &JobCx,
    leader: &Upstream,
    standbys: &[Upstream],
) -> Result<(), JobError> {
    let no_primary = || JobError::other("the leader does not respond as a primary");
    let wanted = identify(job, leader, false).await.ok_or_else(no_primary)?;
    let has_all = |copy: Identity| {
        (copy.system_id, copy.timeline) == (wanted.system_id, wanted.timeline)
            && copy.lsn >= wanted.lsn
    };
    let until = Instant::now() + CATCH_UP_LIMIT;
    while Instant::now() < until {
        for standby in standbys {
            if identify(job, standby, true).await.is_some_and(has_all) {
                // The leader may have failed during the wait.
                let still = identify(job, leader, false).await;
                return still.map(drop).ok_or_else(no_primary);
            }
        }
        job.pause(POLL).await?;
    }
    Err(JobError::other(
        "it needs two other copies, and no other standby shows the leader's WAL on a replication connection",
    ))
}

/// The server's position, if it responds and has this role.
async fn identify(job: &JobCx, server: &Upstream, is_standby: bool) -> Option<Identity> {
    let ask = async {
        let client = connect::replication(job.ctx(), server, Role::Replication).await;
        let client = client.ok()?;
        let fits = walsender::in_recovery(&client).await.ok()? == is_standby;
        walsender::identify(&client).await.ok().filter(|_| fits)
    };
    timeout(ASK_LIMIT, ask).await.ok()?
}

/// Fails if something may exist on this member alone. `found` is its diverged WAL.
pub(super) async fn nothing_only_here(job: &JobCx, found: &Found) -> Result<(), JobError> {
    if pgdata::inspect(job.ctx()).await.half_rewound() {
        let dir = job.ctx().data_dir();
        let noted = job.blocking(move || Ok(pgdata::auto_reinit::before_rewind(&dir)));
        return noted.await?.map_err(JobError::other);
    }
    is_saved(job, found).await.map_err(JobError::other)
}

/// Whether all that only this member has is saved outside the data directory, or why not.
pub(super) async fn is_saved(job: &JobCx, found: &Found) -> Result<(), String> {
    // The rules know only the agent's configuration, and not `ALTER SYSTEM`.
    let delay = archive::setting(job, "recovery_min_apply_delay").await;
    match delay.as_deref() {
        Some("0") => {}
        Some(_) => return Err(DELAYED.into()),
        None => return Err("recovery_min_apply_delay cannot be read".into()),
    }
    let fork = match found {
        Found::Unknown => return Err("the WAL could not be compared with the leader's".into()),
        Found::Nothing => None,
        Found::Diverged(tail) => match &tail.not_kept {
            _ if !tail.complete => return Err("the diverged WAL cannot be read to its end".into()),
            Some(why) if tail.may_hold_commits() => {
                return Err(format!("the diverged WAL is not saved, because {why}"));
            }
            _ => Some((tail.timeline, tail.fork)),
        },
    };
    // The recovery before a rewind marks segments as ready even then.
    if archive::setting(job, "archive_mode").await.as_deref() == Some("off") {
        return Ok(());
    }
    let control = controldata::read_all(job.ctx()).await;
    let control = control.map_err(|err| chain(&err))?;
    let empty = Ledger::new(control.data.system_id, control.wal_segment);
    let megabytes = job.ctx().cluster().native.unarchived_wal_max_mb;
    let files = Unarchived::of(&job.ctx().data_dir());
    let copy = move || files.copy_all(empty, fork, megabytes.saturating_mul(1 << 20));
    let copied = job.blocking(copy).await;
    copied.map_err(|err| format!("WAL that the archive lacks cannot be copied aside: {err}"))
}

/// Stores the time before any data is removed, so that no crash or failure allows a second automatic reinit.
pub(super) async fn note(job: &JobCx) -> Result<(), JobError> {
    let dir = job.ctx().data_dir();
    job.blocking(move || pgdata::auto_reinit::note(&dir, clock::wall()))
        .await
}
