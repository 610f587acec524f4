//! Under `synchronous_cross_site`, the standbys of some sites are not synchronous. A switchover that names one waits
//! until the leader has added it to `/sync`.
//!
//! The worst case: it does not catch up, and the request is refused after [`LIMIT`].

use crate::core::judge::sites::Sites;
use crate::core::rules::context::Context;
use crate::ids::MemberName;
use std::time::Duration;

/// Shorter than the time after which any request is refused, so that the refusal names the cause.
const LIMIT: Duration = Duration::from_secs(7);

/// The candidate that is not in `/sync` yet, while it is worth waiting for.
pub fn awaited<'c>(cx: &'c Context) -> Option<&'c MemberName> {
    let (view, handover) = (cx.view()?, cx.memory.handover.as_ref()?);
    let sites = Sites::of(view, &cx.settings.cluster, &cx.settings.me)?;
    let has_time = handover.switchover && cx.seen.now.since(handover.since) < LIMIT;
    (handover.candidate.as_ref())
        .filter(|name| has_time && cx.is_primary() && sites.admits(name) && !view.sync.lists(name))
}
