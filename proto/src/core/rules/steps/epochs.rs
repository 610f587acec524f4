//! Tracks the known epochs, and prepares the claim of the next one.

use super::peers;
use crate::core::judge::{protocol, transactions};
use crate::core::rules::context::Context;
use crate::ids::{Epoch, MemberName};

/// Remembers the highest epoch, so that epochs grow even after `/record` is
/// deleted (guarantee S4). Otherwise a standby's disconnection from an old primary could count
/// against a later one.
pub fn note_epoch(cx: &mut Context) {
    let Some(view) = cx.view() else { return };
    let record = view.record.iter().map(|entry| entry.record.epoch);
    let cut_off_epochs = view.fences.values().map(|fence| fence.cut_off.epoch);
    let highest = record.chain(cut_off_epochs).max().unwrap_or_default();
    note_used(cx, highest);
}

/// Remembers that a leader has used this epoch.
pub fn note_used(cx: &mut Context, epoch: Epoch) {
    cx.memory.epoch_seen = cx.memory.epoch_seen.max(epoch);
}

/// The highest epoch that we know from etcd, from our disk, or from having led.
pub fn highest_epoch(cx: &Context) -> Epoch {
    let known = [
        Some(cx.memory.epoch_seen),
        Some(cx.seen.postgres.wal_epoch),
        cx.seen.postgres.cut_off_epoch.and_then(Epoch::known),
        cx.seen.dcs.held.map(|held| held.epoch),
        cx.seen.guardian.armed.map(|armed| armed.epoch),
        Some(cx.seen.guardian.epoch),
        cx.remembered().map(|known| known.epoch),
    ];
    known.into_iter().flatten().max().unwrap_or_default()
}

/// The highest epoch that another member has reported. Version 0.1.0 may report
/// [`Epoch::UNKNOWN`].
fn told_epoch(cx: &Context) -> Epoch {
    let told = peers::numbers_in_use(cx).filter_map(|(epoch, _)| epoch.known());
    told.max().unwrap_or_default()
}

/// Whether this member was the last leader, according to its own disk. False for a manually promoted standby, which has
/// received WAL from a later leader.
pub fn led_last(cx: &Context) -> bool {
    let led = cx
        .memory
        .leading
        .led()
        .or(cx.seen.postgres.led)
        .map(|led| led.epoch);
    let armed = cx.seen.guardian.armed.map(|armed| armed.epoch);
    let record = cx.remembered().and_then(|known| known.record.as_ref());
    let foreign = record
        .filter(|record| record.owner != cx.settings.me)
        .map(|record| record.epoch);
    led.max(armed).unwrap_or_default()
        >= cx.seen.postgres.wal_epoch.max(foreign.unwrap_or_default())
}

/// This member, and all others that support `/record` as the leader lock.
pub fn record_members(cx: &Context) -> Vec<MemberName> {
    let mut names: Vec<MemberName> = cx
        .view()
        .map(|view| {
            view.members
                .iter()
                .filter(|(_, m)| protocol::speaks_our_protocol(m.record.capabilities))
                .map(|(name, _)| name.clone())
                .collect()
        })
        .unwrap_or_default();
    if !names.contains(&cx.settings.me) {
        names.push(cx.settings.me.clone());
        names.sort();
    }
    names
}

/// This member's data for the transaction that takes the leader lock.
pub fn claimant<'a>(cx: &Context<'a>) -> transactions::Claimant<'a> {
    transactions::Claimant {
        s: cx.settings,
        session: &cx.seen.guardian.session,
        members: record_members(cx),
        fencing: cx.fencing_time(),
        lease_ms: super::stalls::first_lease_ms(cx),
        // Use the epochs from peers' responses however old they are: epochs only grow, and a
        // response may be the only trace of a deleted `/record`.
        highest: highest_epoch(cx)
            .max(told_epoch(cx))
            .max(beyond_lost_epochs(cx)),
    }
}

/// After etcd has lost epochs, only members that are down may know the highest one. So the count continues from the
/// number of seconds since 1970, which no earlier epoch has reached (guarantee S4).
fn beyond_lost_epochs(cx: &Context) -> Epoch {
    let had_epochs = cx.remembered().is_some_and(|known| known.epoch > Epoch(0));
    let lost = cx.memory.etcd.missing_since().is_some() || super::outdated::is_outdated(cx);
    Epoch(
        u64::try_from(cx.seen.wall.0 / 1000)
            .ok()
            .filter(|_| had_epochs && lost)
            .unwrap_or(0),
    )
}
