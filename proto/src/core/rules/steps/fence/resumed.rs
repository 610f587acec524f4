//! A primary whose lease has run out during a pause. If `/record` is still ours, no other member has led, so the
//! primary takes the lock again instead of stopping.
//!
//! It has no deadline meanwhile. Its member key keeps showing the pause, so standbys with asynchronous commits hold no
//! election; the others wait for the takeover wait, which is longer, and disconnect first (guarantee S2x). The worst
//! case: a primary that cannot get the lock is stopped `garden.patience` later.

use crate::core::judge::tenure::{Lock, Unknown};
use crate::core::rules::context::Context;
use crate::core::rules::steps::{epochs, outdated};
use crate::dcs::RecordState;
use crate::time::MonoTime;

/// Until when our primary may run on after a pause, in order to renew its lease or to take the lock again.
pub fn reclaims_until(cx: &Context) -> Option<MonoTime> {
    let config = &cx.settings.cluster;
    let limit = config
        .native
        .patience
        .duration()
        .min(config.timing.retry_timeout());
    let until = cx.memory.paused_at? + limit;
    if cx.paused() || cx.seen.now >= until || cx.seen.guardian.armed.is_some() {
        return None;
    }
    let has_run_out = match cx.lock {
        Lock::Mine(tenure) => cx.seen.now >= tenure.soft_deadline,
        Lock::Inherited | Lock::Unknown(Unknown::NotConfirmed) => true,
        Lock::Unknown(_) | Lock::Other(_) | Lock::Free => false,
    };
    let (view, sample) = (cx.view()?, cx.sample()?);
    let record = &view.record.as_ref()?.record;
    let has_no_rival = record.state == RecordState::Held
        && record.owner == cx.settings.me
        && sample.timeline >= view.highest_timeline()
        && epochs::highest_epoch(cx) <= record.epoch
        && epochs::led_last(cx)
        && outdated::knows_cluster(cx)
        && cx.foreign_system().is_none();
    let stays = !sample.in_recovery
        && cx.seen.job.is_none()
        && cx.memory.stepping_down.is_none()
        && !cx.seen.requests.shutdown;
    (has_run_out && has_no_rival && stays).then_some(until)
}
