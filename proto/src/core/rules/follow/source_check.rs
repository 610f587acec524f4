//! A standby whose reinitialization still checks its source. That can take hours, and changes nothing here. So the
//! standby keeps serving reads and confirming commits, and the check is cancelled as soon as a change of leader needs it.
//!
//! The worst case: the reinitialization must be requested again. Until the check ends, changed settings and the
//! standby's own slots wait, and a PostgreSQL that crashes is not started.

use super::quorum_failover;
use crate::core::judge::tenure::Lock;
use crate::core::reason::Reason;
use crate::core::rules::context::Context;

/// Why the check must end now, if it must.
pub fn must_end(cx: &mut Context) -> Option<&'static str> {
    let leader = match cx.lock.clone() {
        Lock::Other(leader) => leader,
        Lock::Unknown(_) => return None,
        Lock::Free | Lock::Mine(_) | Lock::Inherited => return Some("no other member leads"),
    };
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
