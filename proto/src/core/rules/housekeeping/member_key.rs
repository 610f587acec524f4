//! The local member key, which other members and tools read.

use crate::core::decision::Action;
use crate::core::judge::tenure::Lock;
use crate::core::judge::{defaults, lag, protocol, slots};
use crate::core::rules::context::Context;
use crate::core::rules::steps::{fence, standing};
use crate::core::seen::{DataDir, Job, SqlSample, Task};
use crate::dcs::{Key, MemberRecord, Op, Txn};
use serde_json::{Value, json};

/// Members and tools read a primary's position in `/status`. The copy in its own key is renewed after this many times
/// `loop_wait`, unless a Patroni member may read it.
const PRIMARY_POSITION_LOOPS: u32 = 6;

/// Updates our member key: at once if more than WAL positions have changed, otherwise once per
/// `loop_wait`. A primary in native mode (the leader lock is `/record`) waits
/// [`PRIMARY_POSITION_LOOPS`] times as long.
pub fn own_member_key(cx: &mut Context) {
    let Some(view) = cx.view() else { return };
    let Some(session) = cx.seen.dcs.session else {
        return;
    };
    if matches!(cx.seen.postgres.data_dir, DataDir::Unknown) {
        return;
    }
    let wanted = member_record(cx);
    let current = view.members.get(&cx.settings.me);
    let same_lease = current.is_some_and(|c| c.lease == session.id);
    let in_status = cx.tenure().is_some() && cx.is_primary() && cx.is_native();
    let loops = if in_status { PRIMARY_POSITION_LOOPS } else { 1 };
    let due =
        cx.memory.housekeeping.member_written.is_none_or(|at| {
            cx.seen.now.since(at) >= cx.settings.cluster.timing.loop_wait() * loops
        });
    let needed = match current.filter(|_| same_lease) {
        None => true,
        Some(entry) if entry.record == wanted => false,
        Some(entry) => due || !same_but_for_positions(&entry.record, &wanted),
    };
    if needed && cx.may(Task::Member) {
        cx.memory.housekeeping.member_written = Some(cx.seen.now);
        let put = Op::put_leased(Key::Member(cx.settings.me.clone()), wanted.to_value());
        cx.push(Action::Write {
            task: Task::Member,
            txn: Txn::always(vec![put]),
        });
    }
}

fn same_but_for_positions(published: &MemberRecord, wanted: &MemberRecord) -> bool {
    let moved = MemberRecord {
        xlog_location: wanted.xlog_location,
        replay_lsn: wanted.replay_lsn,
        receive_lsn: wanted.receive_lsn,
        ..published.clone()
    };
    moved == *wanted
}

fn member_record(cx: &Context) -> MemberRecord {
    let sample = cx.sample();
    let replica = sample.filter(|sample| sample.in_recovery);
    // WAL positions are not published during a job, except a promotion and the check before a reinitialization.
    let quiet = cx
        .seen
        .job
        .as_ref()
        .is_none_or(|j| matches!(j.job, Job::Promote { .. }) || j.only_checks());
    let leading = matches!(cx.lock, Lock::Mine(_));
    let unconfirmed = leading && sample.is_some_and(|s| !cx.memory.checkpoint.is_done(s.timeline));
    let mut tags = cx.settings.tags.published();
    // Publish `nosync` only while PostgreSQL runs. A stopped member cannot be synchronous, and shows its configured
    // tags.
    let copies = (cx.seen.job.as_ref()).is_some_and(|j| matches!(j.job, Job::CopySlots { .. }));
    let makes_way = cx.memory.logical_slots.makes_way(cx.seen.now)
        || (copies && cx.settings.cluster.is_synchronous());
    if (cx.memory.leaving_sync.is_some() && cx.alive()) || makes_way {
        tags.insert("nosync".into(), Value::Bool(true));
        tags.insert("sync_priority".into(), json!(0));
    }
    let pending = sample
        .filter(|s| !s.pending_restart.is_empty())
        .map(pending_reason);
    MemberRecord {
        conn_url: Some(cx.settings.conn_url.clone()),
        api_url: Some(cx.settings.api_url.clone()),
        state: Some(standing::state(cx).as_str().to_owned()),
        role: Some(standing::role(cx).as_str().to_owned()),
        version: Some(cx.settings.version.clone()),
        proxy_url: cx.settings.proxy_url.clone(),
        site: cx.settings.site.clone(),
        checkpoint_after_promote: unconfirmed.then_some(false),
        tags,
        pending_restart: pending.is_some(),
        pending_restart_reason: pending,
        xlog_location: sample
            .filter(|_| quiet)
            .and_then(|s| lag::position(s).some()),
        replay_lsn: replica.filter(|_| quiet).and_then(|s| s.replay_lsn.some()),
        receive_lsn: replica.filter(|_| quiet).and_then(|s| s.receive_lsn.some()),
        replication_state: replica.and_then(standing::replication_state),
        timeline: sample
            .filter(|_| !is_unpublished(cx))
            .and_then(|s| s.timeline),
        scheduled_restart: cx
            .seen
            .requests
            .scheduled_restart
            .as_ref()
            .map(standing::scheduled_restart),
        // Guarantee S2x: the others take the end of the pause in this key as proof that our primary has a deadline.
        pause: cx.paused() || fence::reclaims_until(cx).is_some(),
        choices: defaults::own_choices(cx.seen, cx.settings),
        capabilities: Some(protocol::capabilities()),
        logical_slots: cx
            .view()
            .zip(sample)
            .and_then(|(view, sample)| slots::copies(view, &cx.settings.cluster, sample)),
        trouble: cx.memory.trouble,
        awaits_clone: (cx.seen.job.as_ref()).is_some_and(|j| j.only_checks()),
        rewinding: (cx.seen.job.as_ref()).is_some_and(|j| matches!(j.job, Job::Rewind { .. })),
        damaged: cx.seen.postgres.damaged,
        scans: cx.seen.postgres.scans,
    }
}

/// A timeline in a member key shows the others that a cluster exists, so the server of an unfinished bootstrap has none.
fn is_unpublished(cx: &Context) -> bool {
    cx.memory.bootstrap.is_made() || cx.seen.postgres.data_dir.never_presented()
}

fn pending_reason(sample: &SqlSample) -> Value {
    let reasons = sample
        .pending_restart
        .iter()
        .map(|(name, (old, new))| (name.clone(), json!({"old_value": old, "new_value": new})));
    Value::Object(reasons.collect())
}
