//! A standby that cannot finish its start without a primary.
//!
//! If a transaction had more than 64 subtransactions at the last checkpoint, a standby accepts connections only after
//! it has replayed a later list of running transactions, which only a primary writes. After a power cut that can apply
//! to every member. The agent then reads the WAL position from the disk
//! ([`closed`](crate::core::seen::SqlSample::closed)), and the usual rules elect and promote a member. No WAL is
//! written before the promotion, so a member that loses the election has not diverged through its start.

use crate::core::judge::tenure::Lock;
use crate::core::rules::context::Context;
use crate::core::rules::steps::upstream;
use crate::core::seen::{Job, Phase, RunningJob};

/// Whether the job waits for a start that needs an election or another upstream. Cancelling it leaves PostgreSQL running.
pub fn waits_in_vain(cx: &mut Context, running: &RunningJob) -> bool {
    let starts =
        matches!(running.job, Job::StartStandby { .. }) || running.phase == Phase::Starting;
    if !starts || !cx.sample().is_some_and(|sample| sample.closed) {
        return false;
    }
    let Lock::Other(leader) = cx.lock.clone() else {
        return true;
    };
    let target = upstream::target(cx, &leader);
    !target.streams() || target != *cx.seen.postgres.upstream()
}
