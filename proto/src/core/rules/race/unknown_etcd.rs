//! Guarantee S23: etcd was wiped, replaced or restored from a backup, and knows nothing of the
//! present state of this cluster.

use super::answers;
use crate::config::garden::RESERVE;
use crate::core::decision::LogLevel;
use crate::core::judge::protocol;
use crate::core::rules::context::Context;
use crate::core::rules::steps::{epochs, outdated, peers};
use crate::core::seen::{PeerAnswer, SqlSample};
use crate::dcs::ClusterView;
use crate::ids::{Epoch, MemberName};
use crate::time::MonoTime;
use std::time::Duration;

/// Guarantee S23: checks for a newer leader before a running primary reclaims the lock in an empty
/// etcd. While the primary was stalled, its standbys may have completed a quorum failover whose
/// records are lost. So all known members are queried. One unreachable member cannot hide an
/// acknowledged commit, which is on both the new primary and a standby. If more are unreachable,
/// the lease expires and the member waits like any other last primary.
///
/// Returns `None` while the responses do not suffice.
pub fn may_be_superseded(cx: &mut Context) -> Option<bool> {
    let native = &cx.settings.cluster.native;
    let fenced =
        native.record_lease && native.quorum_failover && cx.settings.cluster.is_synchronous();
    if !fenced || cx.paused() || outdated::knows_cluster(cx) {
        return Some(false);
    }
    let since = cx.memory.race.free_since()?;
    // After a pause there is no deadline, and another member may take over after the takeover wait (guarantee S2).
    let until = since + Duration::from_millis(native.wait_ms).saturating_sub(RESERVE);
    if cx.seen.guardian.armed.is_none() {
        if cx.seen.now >= until {
            return Some(true);
        }
        cx.wake(until);
    }
    let others = peers::known(cx);
    let round = peers::recent(cx, &others, since, answers::ASK_AGAIN)?;
    if let Some((name, epoch)) = later_epoch(cx, since) {
        cx.log(
            LogLevel::Warning,
            format!(
                "etcd has lost the keys of this cluster, but {name} knows of epoch {epoch}: others have led \
                 since we did"
            ),
        );
        return Some(true);
    }
    let silent = others
        .iter()
        .filter(|name| round.status(name).is_none())
        .count();
    (silent <= 1).then_some(false)
}

/// A member that has reported, after `since`, a later epoch than any we know.
pub fn later_epoch(cx: &Context, since: MonoTime) -> Option<(MemberName, Epoch)> {
    let mine = epochs::highest_epoch(cx);
    let round = peers::received(cx, since);
    let epochs = round
        .answers()
        .iter()
        .filter_map(|(name, a)| Some((a.status.as_ref()?.epoch, name)));
    let (epoch, name) = epochs.max()?;
    (epoch > mine).then(|| (name.clone(), epoch))
}

/// Guarantees S3, S23: after etcd or the lease record was lost, the leader of the last epoch has
/// every acknowledged commit. A member on a newer timeline that knows no later epoch was promoted
/// manually, so its timeline is ignored.
pub fn promoted_by_hand(cx: &Context, sample: &SqlSample, answer: &PeerAnswer) -> bool {
    let led = cx
        .memory
        .leading
        .led()
        .or(cx.seen.postgres.led)
        .filter(|led| led.native);
    let (Some(led), Some(status)) = (led, &answer.status) else {
        return false;
    };
    let newer = status.timeline > sample.timeline;
    let ours = status.epoch > Epoch(0) && status.epoch <= led.epoch;
    let unknown = |view| !outdated::knows_cluster(cx) || led_in_the_deleted_record(view, sample);
    newer && ours && cx.view().is_some_and(unknown) && epochs::led_last(cx)
}

/// Whether etcd shows no promotion since we led. This is reliable if all members run garden-agent, which records a
/// promotion in advance.
fn led_in_the_deleted_record(view: &ClusterView, sample: &SqlSample) -> bool {
    let promoted = view.highest_timeline();
    view.record.is_none()
        && promoted.is_none_or(|last| sample.timeline >= Some(last))
        && protocol::all_ours(view)
}
