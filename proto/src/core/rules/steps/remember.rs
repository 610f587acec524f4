//! Keeps the disk's copy of the cluster's state up to date. An etcd that has lost data never overwrites it.

use super::{epochs, outdated};
use crate::core::judge::{failsafe, tenure};
use crate::core::rules::context::Context;
use crate::core::seen::{DataDir, Remembered};
use crate::dcs::{ClusterView, LeaseRecord};
use crate::ids::Epoch;

/// What the disk should remember, if it has something else.
pub fn to_store(cx: &mut Context) -> Option<Box<Remembered>> {
    // These jobs may replace the directory.
    let job = cx.seen.job.as_ref();
    if job.is_some_and(|running| running.job.replaces_data())
        || cx.seen.postgres.data_dir != DataDir::Initialised
    {
        return None;
    }
    // This needs no etcd, and cannot wait for it: the evidence is gone once the server runs as a standby.
    let by_hand = cx.memory.by_hand;
    let forked = cx.memory.own_wal.forked();
    let stopped_at = cx.memory.own_wal.stopped_at();
    if let Some(known) = cx.remembered().filter(|known| {
        known.by_hand != by_hand || known.forked != forked || known.stopped_at != stopped_at
    }) {
        cx.memory.etcd.disk_differs();
        return Some(Box::new(Remembered {
            by_hand,
            forked,
            stopped_at,
            ..known.clone()
        }));
    }
    from_etcd(cx)
}

fn from_etcd(cx: &mut Context) -> Option<Box<Remembered>> {
    let view = cx.view().filter(|_| cx.seen.dcs.confirmed)?;
    let before = cx.remembered();
    if before.is_some() && cx.memory.etcd.is_stored(view.revision) {
        return None;
    }
    let system = view.initialize.as_ref()?.system()?;
    if cx.seen.postgres.control.as_ref()?.system_id != system || outdated::is_outdated(cx) {
        return None;
    }
    let (me, stored) = (
        &cx.settings.me,
        view.failsafe.as_ref().map(|list| &list.members),
    );
    let listed = stored
        .or(before.map(|known| &known.listed))
        .cloned()
        .unwrap_or_default();
    let joining = failsafe::present(view)
        .chain([(me, &cx.settings.api_url)])
        .filter(|(name, url)| listed.get(*name) != Some(url));
    let now = Remembered {
        scope: cx.settings.scope.clone(),
        system,
        joining: joining
            .map(|(name, url)| (name.clone(), url.clone()))
            .collect(),
        listed,
        joined: view.joined.clone().unwrap_or_default().members,
        epoch: epochs::highest_epoch(cx).known().unwrap_or_default(),
        timeline: view
            .highest_timeline()
            .max(before.and_then(|known| known.timeline)),
        record: record(cx, view),
        sync: view.sync.clone(),
        writable: cx.settings.cluster.standby_cluster.is_none(),
        by_hand: cx.memory.by_hand,
        forked: cx.memory.own_wal.forked(),
        stopped_at: cx.memory.own_wal.stopped_at(),
        paused_leadership: paused_leadership(cx, view),
    };
    if before == Some(&now) {
        cx.memory.etcd.disk_matches(view.revision);
        return None;
    }
    cx.memory.etcd.disk_differs();
    Some(Box::new(now))
}

/// The epoch of the last leader, until its member key shows that it knows of no pause. The key may expire before that.
pub fn paused_leadership(cx: &Context, view: &ClusterView) -> Option<Epoch> {
    let record = &view.record.as_ref()?.record;
    let is_paused = match view.member(&record.owner) {
        Some(member) => member.pause,
        None => cx.remembered()?.paused_leadership == Some(record.epoch),
    };
    (is_paused && tenure::is_native(view)).then_some(record.epoch)
}

/// Renewals and challenges cause no write to the disk.
fn record(cx: &Context, view: &ClusterView) -> Option<LeaseRecord> {
    let before = cx.remembered().and_then(|known| known.record.as_ref());
    let Some(record) = view.record.as_ref().map(|entry| &entry.record) else {
        let is_needed = view.leader.is_none() || outdated::lost_lease_ends(cx) > Some(cx.seen.now);
        return before.filter(|_| is_needed).cloned();
    };
    // Guarantee S2x: a backup may show a shorter lease than its owner has, and a restarted agent needs the longer one.
    let keeps = record.challenger.is_some() || outdated::remembers_longer_lease(cx, record);
    let same = before
        .filter(|before| keeps && (before.epoch, before.state) == (record.epoch, record.state));
    tenure::is_native(view).then(|| LeaseRecord {
        seq: 0,
        ..same.unwrap_or(record).clone()
    })
}

/// Whether the disk knows every member that has a key. The leader lists no other, because after a restart without etcd
/// it would not ask that member for a grant (guarantee S20).
pub fn has_all_members(cx: &Context, view: &ClusterView) -> bool {
    cx.remembered().is_none_or(|known| {
        failsafe::present(view)
            .all(|(name, url)| *name == cx.settings.me || known.address(name) == Some(url))
    })
}
