//! What `garden.auto_reinit` adds to a removal: a second copy, and the time. A check that cannot be made fails.

use crate::clock;
use crate::postgres::connect::{self, Role, walsender, walsender::Identity};
use crate::postgres::pgdata;
use crate::postgres::shared::{JobCx, JobError};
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

/// Stores the time before any data is removed, so that no crash or failure allows a second automatic reinit.
pub(crate) async fn note(job: &JobCx) -> Result<(), JobError> {
    let dir = job.ctx().data_dir();
    job.blocking(move || pgdata::auto_reinit::note(&dir, clock::wall()))
        .await
}
