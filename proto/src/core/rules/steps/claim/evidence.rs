//! The two kinds of evidence that a claim needs. Each constructor checks what its result stands for.

use crate::core::judge::election::{Elected, Proof, due_request};
use crate::core::judge::tenure::Lock;
use crate::core::judge::{cut_offs, failsafe};
use crate::core::rules::context::Context;
use crate::core::rules::steps::peers::Round;
use crate::core::rules::steps::{epochs, fence, older_data, outdated, upstream};
use crate::core::seen::{ControlData, ControlState, SqlSample};
use crate::dcs::{Initialize, RecordState};
use crate::ids::{MemberName, SystemId};
use crate::wal::Timeline;

/// Why no other primary can acknowledge a commit (guarantee S1).
pub struct Excluded(pub(super) Exclusion);

#[derive(PartialEq, Eq)]
pub(super) enum Exclusion {
    /// The last leader has released the lock, or its lease is over.
    LockFree,
    /// The lock is free, and an operator has stated that the old primary is down.
    Operator,
    /// These standbys have disconnected from the leader.
    CutOff(Vec<MemberName>),
    /// The lock has our name, or it is free and our server is the running primary.
    Ourselves,
    /// The lock is free, and our stopped primary is about to start again in pause.
    Restart,
    /// There has never been a primary.
    NewCluster(SystemId),
}

/// Why this member has every acknowledged commit, or need not have it (guarantee S3).
pub struct Complete(pub(super) Proof);

impl Excluded {
    pub fn lock_is_free(cx: &Context) -> Option<Self> {
        let overridden =
            outdated::is_named(cx) && cx.request().is_some_and(|r| r.old_primary_is_down);
        let why = if overridden {
            Exclusion::Operator
        } else {
            Exclusion::LockFree
        };
        (cx.lock == Lock::Free).then_some(Self(why))
    }
}

impl Complete {
    pub fn elected(elected: &Elected) -> Self {
        Self(elected.proof())
    }

    pub fn after_upgrade(cx: &Context) -> Option<Self> {
        is_first_start(cx)?.then_some(Self(Proof::LedLast))
    }

    /// We have released the lock exactly where our WAL ends, and neither etcd nor a member in `round` knows of anything
    /// later. Taking the lock fails if `/record` changes meanwhile.
    pub fn after_clean_stop(cx: &Context, round: &Round) -> Option<Self> {
        let (view, control) = (cx.view()?, cx.seen.postgres.control.as_ref()?);
        let (record, end) = (&view.record.as_ref()?.record, control.checkpoint_end?);
        let released = record.state == RecordState::Released
            && record.owner == cx.settings.me
            && record.final_position == Some((control.timeline, end))
            && view.initialize == Some(Initialize::System(control.system_id))
            && view.failover.is_none();
        let is_untouched = control.state == ControlState::ShutDown
            && !cx.seen.postgres.signal_file
            && !older_data::is_forked(cx)
            && !older_data::is_end_unknown(cx)
            && older_data::missing_on_disk(cx, None).is_none();
        let mut statuses = round.answers().values().filter_map(|a| a.status.as_ref());
        let is_superseded = statuses.any(|status| {
            let reached = status.timeline.unwrap_or(control.timeline);
            status.is_primary
                || status.etcd_outdated
                || status.epoch > record.epoch
                || (reached, status.position) > (control.timeline, end)
        });
        let is_latest = outdated::knows_cluster(cx)
            && epochs::highest_epoch(cx) <= record.epoch
            && Some(control.timeline) >= view.highest_timeline();
        let has_primary = cx.is_native() && cx.settings.cluster.standby_cluster.is_none();
        (released && is_untouched && is_latest && !is_superseded && has_primary)
            .then_some(Self(Proof::LedLast))
    }
}

/// Enough standbys have disconnected from the leader, and we have the most WAL of them, apart from `skip` members.
pub fn cut_offs(cx: &Context, skip: usize) -> Option<(Excluded, Complete)> {
    let view = cx.view()?;
    let epoch = view.record.as_ref()?.record.epoch;
    let set = cut_offs::takeover_set(view, &cx.settings.cluster, epoch, skip).ok()?;
    let wins = set.first() == Some(&cx.settings.me);
    wins.then_some((Excluded(Exclusion::CutOff(set)), Complete(Proof::Votes)))
}

/// The lock still has our name. A lease in `/record` cannot be resumed, so only a primary that has kept running in
/// pause takes that lock again without an election, also just after the pause.
pub fn inherited(cx: &Context) -> Option<(Excluded, Complete)> {
    let continues =
        !cx.is_native() || (cx.paused() && cx.is_primary()) || fence::reclaims_until(cx).is_some();
    (cx.lock == Lock::Inherited && continues)
        .then_some((Excluded(Exclusion::Ourselves), Complete(Proof::LedLast)))
}

/// The lock is free, and our server runs as the primary of the newest timeline.
pub fn running_primary(cx: &Context, sample: &SqlSample) -> Option<(Excluded, Complete)> {
    let complete = may_continue(cx, sample.timeline).filter(|_| !sample.in_recovery)?;
    Some((Excluded(Exclusion::Ourselves), complete))
}

/// As [`running_primary`], for a stopped primary in pause.
pub fn stopped_primary(cx: &Context) -> Option<(Excluded, Complete)> {
    let control = cx.seen.postgres.control.as_ref();
    let complete = may_continue(cx, control.map(ControlData::last_timeline))?;
    (cx.paused() && cx.is_down()).then_some((Excluded(Exclusion::Restart), complete))
}

/// Whether our primary, which is on this timeline, may take the free lock without an election.
fn may_continue(cx: &Context, timeline: Option<Timeline>) -> Option<Complete> {
    let up_to_date = timeline >= cx.view()?.highest_timeline();
    // A server that was promoted manually outside a pause may lack acknowledged commits (guarantee
    // S3), and may have agreed not to take over from a leader in failsafe mode (guarantee S20).
    let proof = match up_to_date && epochs::led_last(cx) {
        true => Proof::LedLast,
        false => {
            let is_chosen = up_to_date || !missed_a_leader(cx) || is_requested(cx);
            (cx.paused() && is_chosen).then_some(Proof::Operator)?
        }
    };
    (cx.lock == Lock::Free && cx.foreign_system().is_none()).then_some(Complete(proof))
}

/// Whether a request names this member, and would leave no second primary (guarantee S24).
fn is_requested(cx: &Context) -> bool {
    outdated::is_named(cx) && second_primary(cx).is_none()
}

/// Why a request that names this member could leave a second primary, unless the operator has ruled that out.
pub fn second_primary(cx: &Context) -> Option<String> {
    cx.request()
        .filter(|request| cx.is_named() && !request.old_primary_is_down)?;
    failsafe::second_primary(cx.view()?, &cx.settings.cluster, &cx.settings.me)
}

/// Whether another member has led since this one, which has not followed it. That its primary runs then shows no choice
/// by an operator. The worst case: an operator who starts it on purpose must also request a failover.
fn missed_a_leader(cx: &Context) -> bool {
    let last = cx
        .memory
        .last_locked
        .as_ref()
        .and_then(|last| last.leader.as_ref());
    let record = cx
        .view()
        .and_then(|view| view.record.as_ref())
        .filter(|_| cx.is_native());
    let led = cx.memory.leading.led().or(cx.seen.postgres.led);
    let wrote_its_wal = led.is_some_and(|led| led.epoch >= cx.seen.postgres.wal_epoch);
    (last == Some(&cx.settings.me) || wrote_its_wal)
        && record.is_some_and(|entry| entry.record.owner != cx.settings.me)
}

/// We have bootstrapped a cluster, and etcd knows no other.
pub fn new_cluster(cx: &Context, system: SystemId) -> Option<(Excluded, Complete)> {
    let known = cx.view()?.initialize.as_ref().and_then(Initialize::system);
    (cx.memory.bootstrap.is_made() && known.is_none()).then_some((
        Excluded(Exclusion::NewCluster(system)),
        Complete(Proof::LedLast),
    ))
}

/// Whether `/initialize` got our identifier after we had released the lock
/// (`gardenctl adopt-upgrade`). No member has then led with this identifier, so no commit can be
/// missing here (guarantee S3). Taking the lock fails if `/record` changes meanwhile.
fn is_first_start(cx: &Context) -> Option<bool> {
    let (view, control) = (cx.view()?, cx.seen.postgres.control.as_ref()?);
    let entry = view.record.as_ref()?;
    let record = &entry.record;
    let adopted = view.initialize == Some(Initialize::System(control.system_id))
        && view.initialize_modified? > entry.modified;
    let released = record.state == RecordState::Released && record.owner == cx.settings.me;
    // Guarantee S23: a restored etcd may show the same keys again. The later epoch (leadership
    // number) on our disk then shows that this is not the first start.
    let unused = control.state == ControlState::ShutDown
        && control.timeline == Timeline::FIRST
        && !cx.seen.postgres.signal_file
        && epochs::highest_epoch(cx) <= record.epoch;
    Some(adopted && released && unused && cx.settings.cluster.standby_cluster.is_none())
}

/// In a paused standby cluster, the member that already follows the remote primary takes a free lock again. No member
/// accepts writes there, and pause forbids pointing another member at that primary.
pub fn paused_standby_leader(cx: &Context, sample: &SqlSample) -> Option<(Excluded, Complete)> {
    let applies = cx.paused()
        && upstream::follows_remote(cx, sample)
        && due_request(cx.view()?, &cx.settings.cluster, cx.seen.wall).is_none()
        && outdated::knows_cluster(cx)
        && cx.foreign_system().is_none()
        && !cx.settings.tags.nostream();
    Excluded::lock_is_free(cx).zip(applies.then_some(Complete(Proof::Asynchronous)))
}
