//! A standby whose reinitialization still checks its source. That can take hours, and changes nothing here. So the
//! standby keeps serving reads and confirming commits, and the check is cancelled as soon as a change of leader needs it.
//!
//! The worst case: the reinitialization must be requested again. Until the check ends, changed settings wait, and a
//! PostgreSQL that was down before it is not started.

use super::quorum_failover;
use crate::core::judge::tenure::Lock;
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::rules::steps::upstream;
use crate::core::seen::{Job, Upstream};

/// Why the check must end now, if it must.
pub fn must_end(cx: &mut Context) -> Option<&'static str> {
    let leader = match cx.lock.clone() {
        Lock::Other(leader) => leader,
        Lock::Unknown(_) => return None,
        Lock::Free | Lock::Mine(_) | Lock::Inherited => return Some("no other member leads"),
    };
    let running = cx.seen.job.as_ref()?;
    if !cx.alive() && cx.memory.server.open_at() > running.started {
        return Some("PostgreSQL has stopped, and must be started again");
    }
    if let Job::Reinitialize { follow, .. } = &running.job
        && let (Upstream::Member { name: then, .. }, Upstream::Member { name: now, .. }) =
            (follow, upstream::target(cx, &leader))
        && *then != now
    {
        return Some("this member must follow another one");
    }
    let sample = cx.sample().filter(|sample| sample.in_recovery)?;
    let last = cx.memory.last_locked.as_ref();
    if last.is_some_and(|last| last.leader.as_ref() != Some(&leader)) {
        return Some("the leader has changed");
    }
    if cx.is_named() {
        return Some("this member is to become the leader");
    }
    // A standby that has disconnected may go on to take the lock, which must not happen during a job.
    let epoch = cx.view()?.record.as_ref()?.record.epoch;
    let suspects = cx.seen.postgres.cut_off_epoch == Some(epoch)
        || matches!(
            quorum_failover::consider(cx, &leader, sample),
            Some(Reason::Suspect { .. })
        );
    suspects.then_some("the leader does not respond")
}
