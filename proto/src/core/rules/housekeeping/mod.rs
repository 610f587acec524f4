//! What every member does besides its decision: its own key, the leader's keys, slots, checkpoints.
//!
//! Nothing here decides who leads. Each order compares what should be with what is, so a lost write is
//! simply ordered again.

mod defaults;
mod member_key;
mod own_slots;

use super::context::Context;
use super::steps::outdated;
use super::steps::remember;
use super::steps::{claim, epochs, fence, older_data, withdraw};
use crate::core::decision::{Action, LogLevel};
use crate::core::judge::standby_names::is_replicated;
use crate::core::judge::tenure::Lock;
use crate::core::judge::{failsafe, history, lag, protocol, slots, sync, tenure, transactions};
use crate::core::seen::{DataDir, Led, Session, SqlSample, StoredGrant, Task, TaskResult};
use crate::dcs::{
    ClusterView, Compare, ConfigRecord, Initialize, Key, MemberEntry, Op, StatusRecord, Txn,
};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// What the standbys need soon is written to `/status` after this delay instead of `loop_wait`.
const URGENT_STATUS_DELAY: Duration = Duration::from_secs(1);

pub fn housekeeping(cx: &mut Context) {
    log_garbled(cx);
    if !cx.seen.dcs.confirmed {
        return own_slots::move_without_etcd(cx);
    }
    if let Some(failsafe) = cx.view().and_then(|v| v.failsafe.as_ref())
        && *cx.memory.housekeeping.failsafe_members != failsafe.members
    {
        cx.memory.housekeeping.failsafe_members = Arc::new(failsafe.members.clone());
    }
    let leaves = cx.seen.requests.shutdown && cx.memory.preparation.is_none();
    // Guarantees S3, S8: a server with older data or of another system may hold the lock in pause, but does not speak for the cluster.
    let speaks =
        cx.keep_leading && cx.foreign_system().is_none() && older_data::missing(cx).is_none();
    // Guarantee S3: if a restart in pause failed, an emptied etcd would have `/initialize` and no `/sync`.
    let is_early = cx.paused() && cx.sample().is_none() && !outdated::knows_cluster(cx);
    if matches!(cx.lock, Lock::Mine(_)) && speaks && !leaves && !is_early {
        leader_keys(cx);
    }
    remove_abandoned_leader_key(cx);
    own_slots::look_after(cx);
    member_key::own_member_key(cx);
}

/// Beside `/record`, `/leader` may have no etcd lease. If `/record` is deleted and the leader is gone, it would stay
/// for ever.
fn remove_abandoned_leader_key(cx: &mut Context) {
    let Some(view) = cx
        .view()
        .filter(|view| view.record.is_none() && !view.record_garbled)
    else {
        return;
    };
    // The disk forgets the lost lease when it has ended, and the leader's traces expire with its member key.
    let watched = cx
        .memory
        .etcd
        .missing_since()
        .max(cx.seen.dcs.watching_since);
    let after_ttl = watched.map(|since| since + cx.settings.cluster.timing.ttl());
    let end = outdated::lost_lease_ends(cx).or(after_ttl);
    if let Some(leader) = &view.leader
        && leader.lease.0 == 0
        && view.member(&leader.name).is_none()
        && !cx.paused()
        && end.is_some_and(|end| cx.seen.now >= end)
    {
        let when = vec![
            Compare::Unchanged(Key::Leader, leader.modified),
            Compare::Absent(Key::Record),
        ];
        cx.write(
            Task::Challenge,
            Txn::when(when, vec![Op::Delete(Key::Leader)]),
        );
    }
}

fn log_garbled(cx: &mut Context) {
    let Some(view) = cx.view() else { return };
    for garbled in &view.garbled {
        if cx.memory.housekeeping.logged_garbled.get(&garbled.key) != Some(&garbled.modified) {
            cx.memory
                .housekeeping
                .logged_garbled
                .insert(garbled.key.clone(), garbled.modified);
            let text = format!(
                "the value of {} in etcd cannot be read: {}",
                garbled.key, garbled.problem
            );
            cx.log(LogLevel::Error, text);
        }
    }
}

fn leader_keys(cx: &mut Context) {
    switch_mode(cx);
    restore_initialize(cx);
    restore_config(cx);
    list_members(cx);
    defaults::list_joined(cx);
    let Some(sample) = cx.sample() else { return };
    if sample.in_recovery && cx.settings.cluster.standby_cluster.is_none() {
        return;
    }
    let _ = withdraw::withdraw_if_over(cx);
    checkpoint(cx, sample);
    status(cx, sample);
    if !sample.in_recovery {
        write_history(cx, sample);
        note_own_epoch(cx);
        defaults::write_mode(cx);
    }
}

/// Stores on disk that we lead in this epoch, and that our WAL belongs to it. This survives a loss of the lease record.
fn note_own_epoch(cx: &mut Context) {
    let (Some(tenure), Some(view)) = (cx.tenure(), cx.view()) else {
        return;
    };
    // There are no epochs while `/leader` is the lock, so keep the last epoch in which we led.
    let before = cx
        .memory
        .leading
        .led()
        .or(cx.seen.postgres.led)
        .map(|led| led.epoch);
    let led = Led {
        epoch: tenure.epoch.max(before.unwrap_or_default()),
        native: tenure::is_native(view) && wants_native(cx, view),
    };
    cx.memory.leading.leads_in(led);
    if cx.seen.postgres.led != Some(led) {
        cx.push(Action::NoteLed(led));
    }
}

/// Whether `/record` should be the leader lock: `record_lease` is on, and every member runs garden-agent.
fn wants_native(cx: &Context, view: &ClusterView) -> bool {
    // Our member key may have expired. That is no reason to switch the lock back to `/leader`.
    let known = tenure::is_native(view) || view.members.contains_key(&cx.settings.me);
    let ours = |m: &MemberEntry| protocol::speaks_our_protocol(m.record.capabilities);
    cx.settings.cluster.native.record_lease && known && view.members.values().all(ours)
}

/// Switches the leader lock to `/record` when every member runs garden-agent, and back to `/leader` as soon as one does
/// not.
fn switch_mode(cx: &mut Context) {
    let Some(view) = cx.view() else { return };
    let native = tenure::is_native(view);
    let wanted = wants_native(cx, view);
    if wanted == native || cx.seen.job.is_some() {
        return;
    }
    // After `ttl` was lowered, the renewal thread may already be moving `/leader` to a shorter lease.
    let shortest = cx.seen.dcs.session.map(|session| Session {
        ttl: session.ttl.min(cx.settings.cluster.timing.ttl()),
        ..session
    });
    if wanted {
        let (Some(session), Some(leader)) = (cx.seen.dcs.session, view.leader.as_ref()) else {
            return;
        };
        if leader.lease != session.id || cx.seen.guardian.session.is_empty() {
            return;
        }
        cx.write(
            Task::Lock,
            transactions::go_native(view, &epochs::claimant(cx), &session),
        );
    } else if let (Some(session), Some(tenure)) = (&shortest, cx.tenure())
        && tenure.ends_before(session, cx.fencing_time())
        // Switch only after our disk records that this epoch is no longer ours
        // alone: with `/leader` as the lock, a new leader keeps the same epoch.
        && cx.seen.postgres.led.is_none_or(|led| !led.native || led.epoch != tenure.epoch)
        && let Some(txn) = transactions::go_compatible(view, cx.settings)
        && fence::within(cx, session)
    {
        cx.write(Task::Lock, txn);
    }
}

/// The leader rewrites `/initialize` after etcd has lost it.
fn restore_initialize(cx: &mut Context) {
    let Some(view) = cx.view() else { return };
    let Some(system) = cx
        .seen
        .postgres
        .control
        .as_ref()
        .map(|c| c.system_id)
        .filter(|s| s.0 != 0)
    else {
        return;
    };
    let compare = match &view.initialize {
        Some(Initialize::System(_)) => return,
        None => Compare::Absent(Key::Initialize),
        Some(Initialize::Bootstrapping(_)) => Compare::Value(Key::Initialize, String::new()),
        Some(Initialize::Invalid(_)) => Compare::Present(Key::Initialize),
    };
    let txn = Txn::when(
        vec![compare],
        vec![Op::put(Key::Initialize, system.to_string())],
    );
    cx.write(Task::Initialize, txn);
}

/// The leader restores the configuration that is missing, cannot be read, or comes from a backup of etcd.
fn restore_config(cx: &mut Context) {
    let Some(view) = cx.view() else { return };
    let is_current =
        view.config.document().is_some() && view.config.modified() != cx.seen.dcs.outdated_config;
    if is_current || cx.settings.dynamic.is_empty() {
        return;
    }
    let compare = match &view.config {
        ConfigRecord::Absent => Compare::Absent(Key::Config),
        ConfigRecord::Document { modified, .. } | ConfigRecord::Garbled { modified, .. } => {
            Compare::Unchanged(Key::Config, *modified)
        }
    };
    let value = Value::Object(cx.settings.dynamic.clone()).to_string();
    cx.write(
        Task::Config,
        Txn::when(vec![compare], vec![Op::put(Key::Config, value)]),
    );
}

/// Orders a checkpoint on our current timeline, which `pg_rewind` needs on its source.
fn checkpoint(cx: &mut Context, sample: &SqlSample) {
    if sample.in_recovery || cx.memory.checkpoint.is_done(sample.timeline) {
        return;
    }
    let control = cx.seen.postgres.control.as_ref().map(|c| c.timeline);
    let ordered = cx.memory.checkpoint.ordered_at(sample.timeline);
    let outcome = cx.outcome(Task::Checkpoint).zip(ordered);
    let done = outcome.is_some_and(|(o, at)| o.result == TaskResult::Done && o.at >= at);
    if done || (control.is_some() && control == sample.timeline) {
        cx.memory.checkpoint.note_done(sample.timeline);
        return;
    }
    let since = cx
        .memory
        .checkpoint
        .needed_since(sample.timeline, cx.seen.now);
    let (waited, settings) = (cx.seen.now.since(since), cx.settings);
    let conf = cx.seen.postgres.conf.as_ref();
    let server = (sample, conf.map(|conf| conf.sync_names.as_str()));
    let allows =
        |view| sync::allows_checkpoint(view, &settings.me, &settings.cluster, server, waited);
    if cx.view().is_some_and(allows) && cx.may(Task::Checkpoint) {
        cx.memory
            .checkpoint
            .note_order(sample.timeline, cx.seen.now);
        cx.push(Action::Checkpoint);
    }
}

fn status(cx: &mut Context, sample: &SqlSample) {
    let Some(view) = cx.view() else { return };
    let Some(optime) = lag::position(sample).some() else {
        return;
    };
    let confirmed = older_data::to_publish(cx);
    // A standby that has disconnected may return with an older disk.
    let is_at_risk = confirmed != view.status.confirmed
        && confirmed.is_some_and(|point| !is_replicated(sample, point.lsn));
    // Standbys copy a logical slot only when `/status` has it.
    let has_new_slot = slots::has_unpublished(&cx.slot_input(view, sample));
    let every = match is_at_risk || has_new_slot {
        true => URGENT_STATUS_DELAY,
        false => cx.settings.cluster.timing.loop_wait(),
    };
    let written = cx.memory.housekeeping.status_written;
    let due = written.is_none_or(|at| cx.seen.now.since(at) >= every);
    if !due || cx.seen.job.is_some() {
        return;
    }
    let retain_slots = cx.memory.housekeeping.retained.retain(
        view,
        &cx.settings.me,
        &cx.settings.cluster,
        cx.seen.now,
    );
    let wanted = StatusRecord {
        present: true,
        optime: Some(optime),
        replicated: lag::replicated(view, &cx.settings.cluster, sample),
        confirmed,
        slots: slots::status_slots(&cx.slot_input(view, sample)),
        retain_slots,
        logical_slots: own_slots::records(cx, view, sample),
        current_site: cx.settings.site.clone(),
    };
    if wanted != view.status {
        own_slots::log_gaps(cx, &view.status, &wanted);
        cx.memory.housekeeping.status_written = Some(cx.seen.now);
        cx.write(
            Task::Status,
            Txn::when(
                still_leader(cx),
                vec![Op::put(Key::Status, wanted.to_value())],
            ),
        );
    }
}

/// The leader's own keys are only written while the leader key is still ours.
fn still_leader(cx: &Context) -> Vec<Compare> {
    vec![Compare::Value(
        Key::Leader,
        cx.settings.me.as_str().to_owned(),
    )]
}

/// Maintains `/failsafe` even while failsafe mode is off. The mode turns on automatically when the last Patroni member
/// has left, and that member may return.
fn list_members(cx: &mut Context) {
    let Some(view) = cx.view() else { return };
    let last_read = &cx.memory.housekeeping.failsafe_members;
    if let Some(txn) = failsafe::update_list(view, cx.settings, last_read)
        && remember::has_all_members(cx, view)
    {
        cx.write(Task::Failsafe, txn);
    }
}

fn write_history(cx: &mut Context, sample: &SqlSample) {
    let Some(view) = cx.view() else { return };
    let Some(timeline) = sample.timeline else {
        return;
    };
    let next = history::next(
        &view.history,
        timeline,
        cx.seen.postgres.history.as_ref(),
        &cx.settings.me,
        cx.settings.cluster.max_timelines_history,
    );
    if let Some(next) = next {
        let put = Op::put(Key::History, next.to_value());
        cx.write(Task::History, Txn::when(still_leader(cx), vec![put]));
    }
}

/// Records on disk that all our agreements not to take over (failsafe grants) have expired, so that
/// this member need not wait for their expiry after a power failure.
pub fn forget_what_is_over(cx: &mut Context) {
    let postgres = &cx.seen.postgres;
    let known = postgres.stored_grant == StoredGrant::Nothing;
    let chosen = cx.settings.cluster.failsafe_mode == Some(true);
    if known || !chosen || postgres.data_dir != DataDir::Initialised {
        return;
    }
    let ttl = cx.settings.cluster.timing.ttl();
    // Do not retry at once if the write to disk has failed.
    let lately = cx
        .memory
        .housekeeping
        .time_forgotten
        .is_some_and(|at| cx.seen.now < at + ttl);
    if !lately && claim::granted_until(cx).is_none_or(|until| cx.seen.now >= until) {
        cx.memory.housekeeping.time_forgotten = Some(cx.seen.now);
        cx.push(Action::ForgetGrant {
            before: cx.seen.now - ttl,
        });
    }
}
