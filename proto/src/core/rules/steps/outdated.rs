//! Guarantee S23: detects that etcd was restored from a backup. `/record` and `/sync` are then
//! stale, and a member that they name may lack commits acknowledged since.

use super::{epochs, peers};
use crate::core::judge::{protocol, tenure};
use crate::core::rules::context::Context;
use crate::core::seen::{HeartbeatSeen, RecordRead, Remembered};
use crate::dcs::{ClusterView, FailoverRecord, Initialize, LeaseRecord};
use crate::ids::Epoch;
use crate::ids::Revision;
use crate::time::MonoTime;
use crate::wal::Timeline;
use std::time::Duration;

/// Tracks the newest state seen in etcd, and remembers the lease record if etcd falls back to an
/// older state.
pub fn take_note(cx: &mut Context) {
    let Some(view) = cx
        .view()
        .filter(|view| view.revision != Revision::default() || cx.seen.dcs.confirmed)
    else {
        return cx.memory.etcd.keys_lost();
    };
    let record = match &view.record {
        None => return cx.memory.etcd.record_missing(cx.seen.now),
        Some(_) if !tenure::is_native(view) => return cx.memory.etcd.record_unused(),
        Some(entry) => &entry.record,
    };
    let watching_since = cx.seen.dcs.watching_since;
    let is_new = |beat: &HeartbeatSeen| watching_since.is_some_and(|since| beat.at > since);
    let is_heard = cx.seen.heartbeats.get(&record.owner).is_some_and(is_new);
    let disk = cx.remembered();
    let disk_is_later = disk.is_some_and(|known| remembers_later(known, view, record.epoch));
    let read = RecordRead {
        record,
        sync: view.sync.modified,
        disk,
        disk_is_later,
        // A leader that has not noticed a restore yet still sends heartbeats, so they do not overrule the disk.
        is_confirmed: cx.tenure().is_some() || (is_heard && !disk_is_later),
    };
    cx.memory.etcd.record_read(&read, cx.seen.now);
}

/// Whether `record` may be from a backup, and the disk has a longer lease of the same leader.
pub fn remembers_longer_lease(cx: &Context, record: &LeaseRecord) -> bool {
    cx.memory.etcd.shortened_at().is_some()
        && cx
            .remembered()
            .is_some_and(|known| known.has_longer_lease(record))
}

/// How long a lease that etcd no longer shows may last. None is longer than `ttl`, but a backup may have lowered that too.
pub fn longest_lease(cx: &Context) -> Duration {
    let on_disk = cx.remembered().and_then(Remembered::wait_ms);
    let seen = cx.memory.etcd.wait_before_ms().max(on_disk);
    Duration::from_millis(seen.unwrap_or(0)).max(cx.settings.cluster.timing.ttl())
}

/// Whether the disk knows a later leadership or a later `/sync`. Keys that were copied to another etcd have lower
/// revisions, but the same values.
fn remembers_later(known: &Remembered, view: &ClusterView, epoch: Epoch) -> bool {
    let (old, new) = (&known.sync, &view.sync);
    let differs = new.is_active() && (&old.standbys, old.quorum) != (&new.standbys, new.quorum);
    known.record.as_ref().is_some_and(|record| {
        record.epoch > epoch || (record.epoch == epoch && differs && old.modified > new.modified)
    })
}

/// When a lease in a `/record` that has disappeared is over for certain (guarantee S2x). It may be a later and longer
/// one than the disk remembers.
pub fn lost_lease_ends(cx: &Context) -> Option<MonoTime> {
    let since = cx.memory.etcd.missing_since()?;
    let ttl = cx.settings.cluster.timing.ttl();
    let Some(record) = cx.remembered().and_then(|known| known.record.as_ref()) else {
        // The key may have come and gone while we did not watch. A lease that is longer than `ttl` outlasts all traces.
        let wait = Duration::from_millis(cx.settings.cluster.native.wait_ms);
        let end = since.max(cx.seen.dcs.watching_since?) + wait.max(ttl);
        let may_be_held = wait > ttl || has_traces_of_a_leader(cx);
        return (may_be_held && cx.settings.cluster.native.record_lease).then_some(end);
    };
    let wait = Duration::from_millis(record.wait_ms()).max(ttl);
    let vouched = record
        .vouch_ms
        .filter(|_| !record.members.contains(&cx.settings.me));
    Some(since + wait + Duration::from_millis(vouched.unwrap_or(0)))
}

/// Whether another member that would use `/record` is the primary by its key, or has reserved the last timeline. That
/// key outlasts a lease that is no longer renewed.
fn has_traces_of_a_leader(cx: &Context) -> bool {
    let Some(view) = cx.view().filter(|view| protocol::all_ours(view)) else {
        return false;
    };
    let promoted = view.claimed_timeline().map(|claim| &claim.member);
    let mut others = view
        .members
        .iter()
        .filter(|(name, _)| **name != cx.settings.me);
    others.any(|(name, entry)| entry.record.is_primary() || promoted == Some(name))
}

/// After a restore of etcd, remembers the later epoch that a peer has reported, because the peer may not respond again.
pub fn remember(cx: &mut Context, epoch: Epoch) {
    if epoch != Epoch::UNKNOWN && is_outdated(cx) {
        epochs::note_used(cx, epoch);
        cx.memory.etcd.epoch_reported(epoch);
    }
}

/// Whether we know of a later state of the cluster than etcd does: from memory, from our own disk, or from a peer.
pub fn is_outdated(cx: &Context) -> bool {
    let Some(view) = cx.view() else { return false };
    let own = cx.sample().and_then(|sample| sample.timeline);
    // An unreadable state file may have recorded any epoch.
    let on_disk = cx.seen.postgres.cut_off_epoch.unwrap_or_default();
    cx.memory.etcd.is_outdated()
        || is_reported(cx)
        || is_later(view, epochs::highest_epoch(cx).max(on_disk), own)
        || peers::numbers_in_use(cx).any(|(epoch, timeline)| is_later(view, epoch, timeline))
}

/// Whether another member has reported a restore that we cannot rule out.
fn is_reported(cx: &Context) -> bool {
    let since = cx
        .seen
        .dcs
        .watching_since
        .filter(|_| cx.memory.etcd.is_unproved());
    since.is_some_and(|since| {
        peers::received(cx, since)
            .answers()
            .values()
            .filter_map(|answer| answer.status.as_ref())
            .any(|status| status.etcd_outdated)
    })
}

/// Whether this epoch and timeline show a leader that etcd does not know. Both must be newer: a
/// timeline alone may come from a manual promotion, and an epoch alone from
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
