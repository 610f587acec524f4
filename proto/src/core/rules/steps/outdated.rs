//! Guarantee S23: detects that etcd was restored from a backup. `/record` and `/sync` are then
//! stale, and a member that they name may lack commits acknowledged since.

use super::{epochs, peers};
use crate::core::judge::tenure;
use crate::core::rules::context::Context;
use crate::dcs::{ClusterView, FailoverRecord, Initialize};
use crate::ids::Epoch;
use crate::wal::Timeline;

/// Tracks the newest state seen in etcd, and remembers the lease record if etcd falls back to an
/// older state.
pub fn take_note(cx: &mut Context) {
    let Some(view) = cx.view() else { return };
    let progress = &mut cx.memory.etcd;
    let Some(entry) = view.record.as_ref().filter(|_| tenure::is_native(view)) else {
        *progress = Default::default();
        return;
    };
    let (epoch, seq) = (entry.record.epoch, entry.record.seq);
    // With asynchronous replication `/sync` is absent, which is no sign of a restore.
    let sync = view.sync.modified.unwrap_or(progress.newest.1);
    let went_back = (epoch, sync) < progress.newest;
    // Any further change of `/record` shows that a running leader is renewing it, so etcd then
    // counts as current again.
    if went_back && *progress.outdated.get_or_insert((epoch, seq)) == (epoch, seq) {
        return;
    }
    (progress.newest, progress.outdated) = ((epoch, sync), None);
}

/// After a restore of etcd, remembers the later epoch that a peer has reported, because the peer may not respond again.
pub fn remember(cx: &mut Context, epoch: Epoch) {
    if epoch != Epoch::UNKNOWN && is_outdated(cx) {
        cx.memory.epoch_seen = cx.memory.epoch_seen.max(epoch);
        cx.memory.etcd.newest = cx.memory.etcd.newest.max((epoch, Default::default()));
    }
}

/// Whether we know of a later state of the cluster than etcd does: from memory, from our own disk, or from a peer.
pub fn is_outdated(cx: &Context) -> bool {
    let Some(view) = cx.view() else { return false };
    let own = cx.sample().and_then(|sample| sample.timeline);
    // An unreadable state file may have recorded any epoch.
    let on_disk = cx.seen.postgres.promised.unwrap_or_default();
    cx.memory.etcd.outdated.is_some()
        || is_later(view, epochs::highest_epoch(cx).max(on_disk), own)
        || peers::numbers_in_use(cx).any(|(epoch, timeline)| is_later(view, epoch, timeline))
}

/// Whether this epoch and timeline show a leader that etcd does not know. Both must be newer: a
/// timeline alone may come from a manual promotion, and an epoch (leadership number) alone from
/// another cluster whose backup was restored here.
fn is_later(view: &ClusterView, epoch: Epoch, timeline: Option<Timeline>) -> bool {
    let record = view.record.as_ref().filter(|_| tenure::is_native(view));
    record.is_some_and(|entry| entry.record.epoch < epoch)
        && timeline > Some(view.highest_timeline().unwrap_or(Timeline::FIRST))
}

pub fn knows_cluster(cx: &Context) -> bool {
    let initialize = cx.view().and_then(|view| view.initialize.as_ref());
    matches!(initialize, Some(Initialize::System(_))) && !is_outdated(cx)
}

/// The request in `/failover`, if it is due. A switchover in a restored etcd is ignored, because it came with the
/// backup.
pub fn request<'a>(cx: &Context<'a>) -> Option<&'a FailoverRecord> {
    cx.request()
        .filter(|request| !request.is_switchover() || !is_outdated(cx))
}

pub fn is_named(cx: &Context) -> bool {
    cx.is_named() && request(cx).is_some()
}
