//! Guarantee S3: notices that the local data directory went back in time, and keeps the position by which the other
//! members notice that of theirs.
//!
//! The worst case: intact data is mistaken for older data. A stopped primary then takes part in an election instead of
//! starting in place, and a running one is replaced and must be reinitialized. So must a standby.

use super::by_hand;
use super::peers::Round;
use crate::core::judge::remedy::divergence::{self, Divergence};
use crate::core::judge::tenure::Lock;
use crate::core::judge::{confirmed, lag};
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::seen::{ControlState, DataDir, Lineage, OwnCheckpoint, Process, SqlSample};
use crate::dcs::WalPoint;
use crate::wal::{Lsn, Timeline};

/// Updates [`Memory::own_wal`](crate::core::seen::Memory::own_wal). Runs before the rules in every decision.
pub fn take_note(cx: &mut Context) {
    keep_stop(cx);
    if let Some(timeline) = left_the_leader(cx) {
        cx.memory.own_wal.note_fork(timeline);
    }
    keep_fork(cx);
    let postmaster = match cx.seen.postgres.process {
        Process::Alive { pid } => Some(pid),
        Process::Unknown | Process::Gone | Process::Orphans => None,
    };
    cx.memory.own_wal.leads_with(postmaster);
    if !cx.paused() || cx.is_primary() || matches!(cx.lock, Lock::Other(_)) {
        cx.memory.own_wal.forget_revert();
    }
    if !cx.settings.cluster.is_synchronous() || cx.sample().is_some_and(|s| s.in_recovery) {
        cx.memory.own_wal.forget_confirmed();
    }
    let (Some(sample), Some(end)) = (cx.sample(), primary_end(cx)) else {
        return;
    };
    if has_forked(cx, sample, end) {
        cx.memory.own_wal.note_fork(end.timeline);
    }
    if cx.tenure().is_none() || is_forked(cx) {
        return;
    }
    cx.memory.own_wal.note_flushed(end);
    if let Some(lsn) = confirmed_now(cx, sample) {
        let point = WalPoint { lsn, ..end };
        cx.memory.own_wal.note_confirmed(point);
        let is_new =
            published(cx).is_none_or(|known| (known.timeline, known.lsn) < (point.timeline, lsn));
        if let Some(postmaster) = postmaster.filter(|_| is_new) {
            cx.memory.own_wal.note_progress(postmaster, point);
        }
    }
}

/// A slow leader responds only after the standby has started. The standby streams only after that comparison, which
/// settles the question.
fn keep_stop(cx: &mut Context) {
    let has_just_started = cx.memory.began == Some(cx.seen.now);
    if has_just_started && let Some(known) = cx.remembered() {
        cx.memory.own_wal.note_stop(known.stopped_at);
    }
    let Some(control) = &cx.seen.postgres.control else {
        return;
    };
    let streams = cx.sample().is_some_and(|sample| sample.receiver.is_some());
    let is_stopped_primary =
        control.state == ControlState::ShutDown || (control.state.is_of_a_primary() && !cx.alive());
    // The state file shows that of a former leader, so a switchover writes nothing more to the disk.
    if is_stopped_primary && !has_led_last(cx) {
        cx.memory.own_wal.note_stop(Some(control.checkpoint));
    } else if streams || cx.memory.own_wal.stopped_at() != Some(control.checkpoint) {
        cx.memory.own_wal.note_stop(None);
    }
}

/// Whether the data has led, and has received no WAL from a later leader.
fn has_led_last(cx: &Context) -> bool {
    let postgres = &cx.seen.postgres;
    let led = postgres.led;
    led.is_some_and(|led| led.native && led.epoch >= postgres.wal_epoch)
}

/// Whether this data may have written its last checkpoint itself. A real standby has only a leader's checkpoints, so if
/// a leader lacks one of those, that leader has lost it.
pub fn has_written(cx: &Context) -> bool {
    cx.seen.postgres.control.as_ref().is_some_and(|control| {
        control.state.is_of_a_primary()
            || cx.memory.own_wal.stopped_at() == Some(control.checkpoint)
            || has_led_last(cx)
    })
}

/// Whether `lineage` leaves open that our data has left the leader's timeline, so that it must be read again.
///
/// The worst case: an intact copy of a stopped primary does not connect for as long as the leader does not respond.
pub fn is_inconclusive(cx: &Context, lineage: &Lineage) -> bool {
    lineage.own_checkpoint == OwnCheckpoint::Unknown && has_written(cx)
}

/// The leader's timeline, if our data has a checkpoint on it that the leader has never written. A backup has one after
/// it was tried as a primary. Positions do not show that, and the leader would take ours for acknowledgements.
fn left_the_leader(cx: &Context) -> Option<Timeline> {
    let (postgres, lineage) = (&cx.seen.postgres, cx.seen.lineage.as_ref()?);
    let control = postgres.control.as_ref()?;
    // Just after a clone, the control file may still be known only from the data that it has replaced.
    let finished = cx.seen.finished.as_ref();
    let is_outdated =
        finished.is_some_and(|last| last.job.replaces_data() && lineage.at <= last.at);
    let applies = lineage.own_checkpoint == OwnCheckpoint::Lacking(control.checkpoint)
        && !is_outdated
        && has_written(cx)
        && cx.lock == Lock::Other(lineage.leader.clone())
        && cx.settings.cluster.standby_cluster.is_none()
        && cx.seen.job.is_none()
        && lineage.system_id == control.system_id
        && lineage.history.timeline == control.last_timeline()
        // `pg_rewind` can repair what the timeline histories show.
        && !matches!(divergence::check(postgres, lineage), Divergence::Need { .. });
    applies.then_some(lineage.history.timeline)
}

/// See [`OwnWal::forked`](crate::core::seen::OwnWal::forked).
pub fn is_forked(cx: &Context) -> bool {
    cx.memory.own_wal.forked().is_some()
}

/// A fork is remembered, also by the next agent, until the data directory is replaced or promoted.
fn keep_fork(cx: &mut Context) {
    let has_just_started = cx.memory.began == Some(cx.seen.now);
    if has_just_started && let Some(timeline) = cx.remembered().and_then(|known| known.forked) {
        cx.memory.own_wal.note_fork(timeline);
    }
    let Some(forked) = cx.memory.own_wal.forked() else {
        return;
    };
    let dir = &cx.seen.postgres.data_dir;
    let is_promoted = primary_end(cx).is_some_and(|end| end.timeline != forked);
    if *dir == DataDir::Empty || dir.abandoned() || is_promoted {
        cx.memory.own_wal.forget_fork();
    } else {
        // No comparison of positions may connect this server to a leader.
        cx.memory.rejoin.compared(true);
    }
}

fn primary_end(cx: &Context) -> Option<WalPoint> {
    let sample = cx.sample().filter(|sample| !sample.in_recovery)?;
    Some(WalPoint {
        system: cx.seen.postgres.control.as_ref()?.system_id,
        timeline: sample.timeline?,
        lsn: sample.flush_lsn.some()?,
    })
}

fn is_of_our_data(cx: &Context, point: &WalPoint) -> bool {
    let control = cx.seen.postgres.control.as_ref();
    control.is_none_or(|control| control.system_id == point.system)
}

fn published(cx: &Context) -> Option<WalPoint> {
    confirmed::published(cx.view()?, &cx.settings.cluster).filter(|point| is_of_our_data(cx, point))
}

/// Whether this synchronous primary is writing a part of its timeline for the second time.
fn has_forked(cx: &Context, sample: &SqlSample, end: WalPoint) -> bool {
    let (Some(view), Some(confirmed)) = (cx.view(), published(cx)) else {
        return false;
    };
    // Just after a promotion, a standby may have flushed an incomplete record that we have discarded. It replays none.
    let senders = sample.wal_senders.iter();
    let mut ahead = senders.filter(|sender| sender.ahead && sender.replay_lsn > end.lsn);
    // That shows only that two histories differ. Ours is the cluster's if this postmaster has extended it.
    let is_proved = cx.memory.own_wal.has_published(confirmed);
    let standby_is_ahead = !is_proved
        && ahead.any(|sender| {
            let name = sender.application_name.as_str().into();
            view.sync.lists(&name)
                && view
                    .member(&name)
                    .is_some_and(|member| member.timeline == sample.timeline)
        });
    let mut reached = [confirmed].into_iter().chain(cx.memory.own_wal.flushed());
    // A promotion by hand can repeat the number of a timeline.
    !by_hand::applies(cx) && (standby_is_ahead || reached.any(|point| is_beyond(point, end)))
}

fn is_beyond(point: WalPoint, end: WalPoint) -> bool {
    point.system == end.system && point.timeline == end.timeline && point.lsn > end.lsn
}

fn confirmed_now(cx: &Context, sample: &SqlSample) -> Option<Lsn> {
    if !cx.settings.cluster.is_synchronous() {
        return None;
    }
    let lsn = confirmed::of_primary(cx.view()?, sample)?;
    // A standby that has not passed the switch point still reports the previous timeline.
    let begins = match &cx.seen.postgres.history {
        _ if sample.timeline == Some(Timeline::FIRST) => Lsn::NONE,
        Some((history, _)) if Some(history.timeline) == sample.timeline => {
            history.switches.last()?.switch
        }
        // Without a published position, nothing would show that a disk has gone back in time.
        _ if cx.seen.postgres.history_unknown => cx.memory.own_wal.first_flushed()?.lsn,
        _ => return None,
    };
    (lsn > begins).then_some(lsn)
}

/// The confirmed position that the leader writes to `/status`. It never decreases.
pub fn to_publish(cx: &Context) -> Option<WalPoint> {
    let own = cx
        .memory
        .own_wal
        .confirmed()
        .filter(|point| is_of_our_data(cx, point));
    own.into_iter()
        .chain(published(cx))
        .max_by_key(|point| (point.timeline, point.lsn))
}

/// The confirmed position, if the running server does not have it.
pub fn missing(cx: &Context) -> Option<WalPoint> {
    let point = published(cx)?;
    let sample = cx.sample()?;
    if is_forked(cx) {
        return Some(point);
    }
    // A primary on a later timeline has been promoted, as a leader or by an operator who has restored a backup.
    if !sample.in_recovery && sample.timeline > Some(point.timeline) {
        return None;
    }
    confirmed::missing(
        cx.view()?,
        &cx.settings.cluster,
        sample.timeline,
        lag::position(sample),
    )
}

/// A position that the cluster has reached and the stopped primary lacks. A start in place would write other WAL at the
/// same positions, which the standbys could not distinguish from theirs. That also applies to asynchronous commits.
pub fn missing_on_disk(cx: &Context, peers: Option<&Round>) -> Option<WalPoint> {
    let view = cx.view()?;
    let control = cx.seen.postgres.control.as_ref()?;
    // During an upgrade by hand, the keys and the standbys still describe the old data.
    if view.initialize.as_ref()?.system()? != control.system_id {
        return None;
    }
    let timeline = control.last_timeline();
    if let Some(point) = published(cx).filter(|point| is_forked(cx) || point.timeline > timeline) {
        return Some(point);
    }
    let at = |lsn| WalPoint {
        system: control.system_id,
        timeline,
        lsn,
    };
    let end = at(control.wal_ends_by?);
    let left_at = view
        .history
        .lines
        .iter()
        .find(|line| line.timeline >= timeline);
    // `optime` has no timeline of its own.
    let is_current = timeline == view.history.cluster_timeline().unwrap_or(Timeline::FIRST);
    let in_etcd = match is_current {
        true => view.status.optime,
        false => left_at.map(|line| line.lsn),
    };
    let on_standbys = peers
        .into_iter()
        .flat_map(|round| round.answers().values())
        .filter_map(|answer| answer.status.as_ref())
        .filter(|status| status.timeline == Some(timeline) && !status.is_primary && !status.by_hand)
        .map(|status| status.position);
    let reported = on_standbys.chain(in_etcd).max().map(at);
    let mut reached = [reported, cx.memory.own_wal.flushed(), published(cx)]
        .into_iter()
        .flatten();
    // If the cluster has left our timeline, it does not help to have all of it. But `/history` may not show yet that an
    // operator has made the replaced primary the leader again.
    let has_led_on_it = cx
        .memory
        .own_wal
        .flushed()
        .is_some_and(|point| point.timeline == timeline);
    let later_timeline = view
        .history
        .cluster_timeline()
        .filter(|later| *later > timeline && !has_led_on_it);
    reached.find(|point| is_beyond(*point, end)).or_else(|| {
        Some(WalPoint {
            system: control.system_id,
            timeline: later_timeline?,
            lsn: view.history.lines.last()?.lsn,
        })
    })
}

/// Whether [`missing_on_disk`] proves nothing, because the end of the stopped primary's WAL could not be read.
pub fn is_end_unknown(cx: &Context) -> bool {
    let cluster = cx
        .view()
        .and_then(|view| view.initialize.as_ref()?.system());
    let control = cx.seen.postgres.control.as_ref();
    control
        .is_none_or(|control| control.wal_ends_by.is_none() && Some(control.system_id) == cluster)
}

/// Keeps the data as old as it is, until the operator has chosen between it and the later commits in the archive.
pub fn await_choice(cx: &mut Context, reached: WalPoint) {
    cx.memory.own_wal.note_revert(reached);
    cx.archive_off = true;
}

/// The reason to report for a position that this member lacks.
pub fn reason(reached: WalPoint) -> Reason {
    Reason::OlderData {
        reached: reached.to_string(),
    }
}
