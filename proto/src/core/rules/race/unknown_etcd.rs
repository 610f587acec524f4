//! Guarantee S23: etcd was wiped, replaced or restored from a backup, and knows nothing of the
//! present state of this cluster.

use super::answers;
use crate::core::decision::LogLevel;
use crate::core::judge::election;
use crate::core::reason::{Cause, Reason};
use crate::core::rules::context::Context;
use crate::core::rules::steps::{claim, epochs, fence, outdated, peers};
use crate::core::seen::{PeerAnswer, SqlSample};
use crate::dcs::{ClusterView, FailoverRecord, Initialize};
use crate::ids::{Epoch, MemberName};
use crate::time::MonoTime;
use std::time::Duration;

/// Members that were running when etcd lost its data get this long to appear, before a new standby cluster begins.
const SEED_WAIT: Duration = Duration::from_secs(3);

/// Guarantee S23: etcd was wiped or replaced, so it no longer says which members have all commits.
/// Only the last primary, or a member that an operator names, may lead. It first waits until any
/// lease from the lost etcd must have expired.
pub fn unknown_cluster(cx: &mut Context) -> Option<Reason> {
    let view = cx.view()?;
    if knows_cluster(cx) {
        return None;
    }
    if seeds_standby_cluster(cx, view) {
        let until = cx.seen.dcs.watching_since? + SEED_WAIT;
        if cx.seen.now >= until {
            return None;
        }
        cx.wake(until);
        let why = "etcd has no record of this standby cluster: waiting for other members";
        return Some(claim::not_allowed(cx, why));
    }
    let (what, led_last) = if outdated::is_outdated(cx) {
        let led = cx.memory.leading.led.or(cx.seen.postgres.led);
        let led_last = led.is_some_and(|led| led.epoch >= epochs::highest_epoch(cx));
        let owner = view.record.as_ref().map(|entry| &entry.record.owner);
        if led_last && owner == Some(&cx.settings.me) {
            // We were the last leader, so there is no other member's lease to wait for.
            return None;
        }
        ("etcd was restored from a backup", led_last)
    } else {
        let led_last = cx.memory.leading.last_primary && epochs::led_last(cx);
        ("etcd has no record of this cluster", led_last)
    };
    if !is_named(cx) && !led_last {
        let who = "only its last primary may lead, or a member named with gardenctl failover";
        return Some(claim::forbidden(
            cx,
            Some(Cause::NotLastPrimary),
            &format!("{what}: {who}"),
        ));
    }
    let native = Duration::from_millis(cx.settings.cluster.native.wait_ms);
    let quarantine = cx.settings.cluster.timing.ttl().max(native);
    let until = cx.seen.dcs.watching_since? + quarantine;
    if cx.seen.now >= until {
        return None;
    }
    cx.wake(until);
    // Round up to 10 s, because the message is logged again whenever its text changes.
    let left = cx.seen.now.until(until).as_millis().div_ceil(10_000) * 10;
    let why = format!("{what}: another member may still lead it; this wait ends within {left} s");
    Some(claim::not_allowed(cx, &why))
}

/// Whether this is a new standby cluster that begins with an existing data directory. Its leader takes no writes, but
/// it writes `standby_cluster` to `/config`, which would demote a real primary. That section may be left in the local
/// file from before the cluster was promoted. So there must be no sign of an existing cluster, such as a stored
/// configuration, a leader that this agent has seen, or a trace in etcd.
fn seeds_standby_cluster(cx: &Context, view: &ClusterView) -> bool {
    cx.settings.cluster.standby_cluster.is_some()
        && cx.seen.no_stored_config
        && cx.memory.last_locked.is_none()
        && view.initialize.is_none()
        && view.record.is_none()
        && !view.members.values().any(|entry| entry.record.is_primary())
}

pub fn knows_cluster(cx: &Context) -> bool {
    let initialize = cx.view().and_then(|view| view.initialize.as_ref());
    matches!(initialize, Some(Initialize::System(_))) && !outdated::is_outdated(cx)
}

/// The request in `/failover`, if it is due. A switchover in a restored etcd is ignored, because it came with the
/// backup.
pub fn request<'a>(cx: &Context<'a>) -> Option<&'a FailoverRecord> {
    cx.request()
        .filter(|request| !request.is_switchover() || !outdated::is_outdated(cx))
}

pub fn is_named(cx: &Context) -> bool {
    cx.is_named() && request(cx).is_some()
}

/// Guarantee S23: checks for a newer leader before a running primary reclaims the lock in an empty
/// etcd. While the primary was stalled, its standbys may have completed a quorum failover whose
/// records are lost. So all known members are queried. One unreachable member cannot hide an
/// acknowledged commit, which is on both the new primary and a standby. If more are unreachable,
/// the lease expires and [`unknown_cluster`] applies.
pub fn led_on_elsewhere(cx: &mut Context) -> Option<Reason> {
    let native = &cx.settings.cluster.native;
    let fenced =
        native.record_lease && native.quorum_failover && cx.settings.cluster.is_synchronous();
    if !fenced || cx.paused() || knows_cluster(cx) {
        return None;
    }
    let since = cx.memory.race.free_since?;
    let armed = cx.seen.guardian.armed.map(|armed| armed.deadline);
    let wait = Duration::from_millis(native.wait_ms);
    // Guarantee S2: PostgreSQL must not accept writes beyond our lease.
    let reserve = native.reserve(Duration::from_millis(native.lease_ms));
    let until = armed.unwrap_or(since + wait) - reserve;
    cx.wake(until);
    if cx.seen.now >= until {
        return Some(fence::depose(cx));
    }
    let others = peers::known(cx);
    let Some(round) = peers::recent(cx, &others, since, answers::ASK_AGAIN) else {
        return Some(Reason::AskPeers);
    };
    if let Some((name, epoch)) = later_epoch(cx, since) {
        cx.log(
            LogLevel::Warning,
            format!(
                "etcd has lost the keys of this cluster, but {name} knows of epoch {epoch}: others have led \
                 since we did"
            ),
        );
        return Some(fence::depose(cx));
    }
    let silent = others
        .iter()
        .filter(|name| round.status(name).is_none())
        .count();
    (silent > 1).then_some(Reason::AskPeers)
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
        .led
        .or(cx.seen.postgres.led)
        .filter(|led| led.native);
    let (Some(led), Some(status)) = (led, &answer.status) else {
        return false;
    };
    let newer = status.timeline > sample.timeline;
    let ours = status.epoch > Epoch(0) && status.epoch <= led.epoch;
    let unknown = |view| !knows_cluster(cx) || led_in_the_deleted_record(view, sample);
    newer && ours && cx.view().is_some_and(unknown) && epochs::led_last(cx)
}

/// Whether etcd shows no promotion since we led. This is reliable if all members run garden-agent, which records a
/// promotion in advance.
fn led_in_the_deleted_record(view: &ClusterView, sample: &SqlSample) -> bool {
    let promoted = view.highest_timeline();
    view.record.is_none()
        && promoted.is_none_or(|last| sample.timeline >= Some(last))
        && election::all_ours(view)
}
