//! The archive may hold WAL of the old primary that its successor lacks. A standby that replayed it would diverge, so
//! `restore_command` is off from a change of leader until the standby is on the new timeline. Its history file is not
//! enough: while the archive lacks the first segment of that timeline, PostgreSQL takes the old timeline's segment of the
//! same number, and replays it beyond the switch point.
//!
//! The worst case: a standby that cannot stream from the new primary uses the archive `ttl` later. One that answers no
//! query is reloaded for that even if it has no archive.

use super::{older_data, standing, upstream};
use crate::core::judge::remedy::divergence;
use crate::core::judge::tenure::Lock;
use crate::core::rules::context::Context;
use crate::core::seen::{ControlState, RewindState, Sql};
use crate::dcs::MemberRecord;

/// Sets [`Context::archive_off`].
pub fn take_note(cx: &mut Context) {
    let leader = leader(cx);
    let known = cx.sample().and_then(|sample| sample.timeline);
    // A silent server shows no timeline, so it only continues a wait that has begun.
    let lacks = (cx.sample().is_some() || is_off(cx))
        && leader.is_some_and(|leader| leader.is_primary() && leader.timeline > known);
    let waited = cx.memory.stream.lacks_timeline(lacks, cx.seen.now);
    let promotes =
        leader.is_some_and(|leader| matches!(leader.role.as_deref(), Some("replica" | "promoted")));
    cx.archive_off = promotes
        || awaits_comparison(cx)
        || recovers_from_crash(cx)
        || (is_off(cx) && older_data::has_written(cx) && may_have_diverged(cx))
        || cx.memory.own_wal.reverted_from().is_some()
        || waited.is_some_and(|waited| waited < cx.settings.cluster.timing.ttl());
}

/// Whether the data may have run as a second primary on the leader's timeline. The leader's WAL file of the same name
/// would replace ours, so that PostgreSQL could not find its checkpoint, nor could the comparison.
///
/// The worst case: an intact copy of a stopped primary uses the archive only after a leader has responded. If that
/// leader is lost first, the copy stands for election without the archive's WAL.
fn awaits_comparison(cx: &Context) -> bool {
    let Some(control) = &cx.seen.postgres.control else {
        return false;
    };
    let has_started_alone = is_off(cx)
        && cx.alive()
        && !cx.seen.postgres.upstream().streams()
        && older_data::has_written(cx);
    let Lock::Other(leader) = &cx.lock else {
        return has_started_alone && matches!(cx.lock, Lock::Unknown(_));
    };
    let shares_timeline =
        |its: &MemberRecord| its.is_primary() && its.timeline == Some(control.last_timeline());
    // A base backup has the state of a running primary, and cannot start without the archive.
    (has_started_alone || control.state == ControlState::ShutDown)
        && cx.member(leader).is_some_and(shares_timeline)
        && upstream::target(cx, leader).streams()
        && upstream::needs_comparison(cx, leader)
        && !cx.memory.rejoin.is_behind(leader)
}

/// Whether a crashed primary has yet to find the end of its WAL, while there may be a later timeline (guarantee S18).
/// Crash recovery ignores the switch point. PostgreSQL would then continue in the later timeline's segment from the
/// archive, on pages that may have diverged. It checks the switch point of a timeline that it finds after its start.
///
/// The worst case: such a server stands for election without the archive's WAL, if etcd was unavailable at its start.
fn recovers_from_crash(cx: &Context) -> bool {
    let postgres = &cx.seen.postgres;
    let Some(control) = &postgres.control else {
        return false;
    };
    // A new copy cannot start without the archive, and the control file may still be that of the old data.
    let job = cx.seen.job.as_ref();
    let is_copy = control.is_backup || job.is_some_and(|job| job.job.replaces_data());
    let has_crashed = control.state.is_of_a_primary() && control.state != ControlState::ShutDown;
    let awaits_start = cx.sample().is_none() && (!cx.alive() || postgres.signal_file);
    let may_be_replaced = || match (&cx.settings.cluster.standby_cluster, &cx.lock) {
        // Without a stream, the start may never end.
        (Some(remote), _) => upstream::remote(remote).streams(),
        (None, Lock::Other(_) | Lock::Unknown(_)) => true,
        (None, Lock::Free) => standing::leaders_timeline(cx) > Some(control.last_timeline()),
        (None, Lock::Mine(_) | Lock::Inherited) => false,
    };
    has_crashed && !is_copy && awaits_start && may_be_replaced()
}

/// Whether this standby is beyond the end of its timeline according to `/history`, or is a former primary that waits for
/// the comparison with the leader's history.
///
/// The worst case: an intact former primary gets neither WAL from the archive nor readers until the leader responds.
pub fn may_have_diverged(cx: &Context) -> bool {
    let postgres = &cx.seen.postgres;
    let is_standby = cx.alive() && postgres.signal_file;
    let receiver = cx.sample().and_then(|sample| sample.receiver.as_ref());
    let streams = receiver.is_some_and(|receiver| receiver.streams());
    if !is_standby || streams || cx.settings.cluster.standby_cluster.is_some() {
        return false;
    }
    let noted = || {
        cx.view()
            .is_some_and(|view| divergence::noted(postgres, &view.history).is_some())
    };
    match &cx.lock {
        Lock::Mine(_) | Lock::Inherited => false,
        Lock::Free | Lock::Unknown(_) => noted(),
        Lock::Other(leader) if cx.memory.rejoin.is_behind(leader) => false,
        Lock::Other(leader) => {
            let waits = !postgres.upstream().streams() && upstream::target(cx, leader).streams();
            (waits && older_data::has_written(cx)) || noted()
        }
    }
}

/// The leader, if we are its running standby, and can do without our archive. A start cannot.
fn leader<'a>(cx: &Context<'a>) -> Option<&'a MemberRecord> {
    let Lock::Other(leader) = &cx.lock else {
        return None;
    };
    let postgres = &cx.seen.postgres;
    let restores = match postgres.sql == Sql::Silent && postgres.signal_file {
        true => true,
        false => {
            let sample = cx.open_sample().filter(|sample| sample.in_recovery)?;
            sample.has_restore_command || is_off(cx)
        }
    };
    let streams = cx.settings.cluster.standby_cluster.is_none() && !cx.settings.tags.nostream();
    let diverged = matches!(
        cx.memory.rejoin.state(),
        RewindState::Need | RewindState::Failed
    );
    cx.member(leader)
        .filter(|_| restores && streams && !diverged)
}

/// Whether the configuration in force lacks `restore_command`.
fn is_off(cx: &Context) -> bool {
    cx.seen
        .postgres
        .conf
        .as_ref()
        .is_some_and(|conf| conf.archive_off)
}

/// Whether the configuration must be written again for that reason. A cut-off keeps the archive off anyway.
pub fn must_change(cx: &Context) -> bool {
    cx.seen.postgres.cut_off_epoch.is_none() && is_off(cx) != cx.archive_off
}
