//! A request waits for a standby that has not received enough WAL, as in a bulk load.
//!
//! The worst case: the standby is barely faster than the primary, and a switchover is refused after
//! [`successor::CATCH_UP_MAX`]. Clients work meanwhile.

use crate::core::judge::lag;
use crate::core::rules::context::Context;
use crate::core::rules::steps::successor;
use std::time::Duration;

/// How long a failover waits in all, and a switchover for the lag to shrink.
const PROGRESS_LIMIT: Duration = Duration::from_millis(1500);

/// Whether to keep waiting for a standby that is `behind` by this many bytes.
pub fn waits(cx: &mut Context, behind: Option<u64>) -> bool {
    let now = cx.seen.now;
    if let Some(handover) = &mut cx.memory.handover {
        handover.backlog = behind.map(|bytes| lag::least(handover.backlog, bytes, now));
    }
    is_awaited(cx)
}

pub fn is_awaited(cx: &Context) -> bool {
    let now = cx.seen.now;
    cx.memory.handover.as_ref().is_some_and(|handover| {
        let limit = match handover.switchover {
            true => successor::CATCH_UP_MAX,
            false => PROGRESS_LIMIT,
        };
        now.since(handover.since) < limit
            && handover
                .backlog
                .is_some_and(|(_, at)| now.since(at) < PROGRESS_LIMIT)
    })
}
