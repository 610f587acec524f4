//! Carries out the changes of `/sync` and `synchronous_standby_names` that [`sync`] and [`quorum`] choose, one at a
//! time.

use crate::config::SyncMode;
use crate::core::decision::LogLevel;
use crate::core::judge::sync::{SyncStep, SyncWait};
use crate::core::judge::{defaults, quorum, senders, sync, transactions};
use crate::core::rules::context::Context;
use crate::core::rules::handover;
use crate::core::rules::steps::configure::{self, Role};
use crate::core::rules::steps::peers;
use crate::core::seen::{SqlSample, Task, TaskResult};
use crate::dcs::txn::TxnOutcome;
use crate::ids::STRICT_PLACEHOLDER;
use std::time::Duration;

/// After a switchover the standbys connect within this time, so no warning is logged before it has
/// passed.
const RECONNECT_GRACE: Duration = Duration::from_secs(2);

pub fn replicate_synchronously(cx: &mut Context, sample: &SqlSample) {
    log_changes(cx, sample);
    if !cx.seen.dcs.confirmed {
        return;
    }
    let Some(view) = cx.view() else { return };
    // Guarantee L8: sample often, because commits block until a lost standby is detected.
    if cx.settings.cluster.is_synchronous() {
        cx.probe(Duration::from_millis(500));
    }
    let round = peers::received(cx, cx.seen.now - cx.settings.cluster.timing.ttl());
    let barred = senders::barred(&cx.memory.senders).into_keys();
    let successor = handover::switchover_candidate(cx);
    let input = sync::SyncInput {
        successor: successor.as_ref(),
        barred: &barred.map(|name| name.to_string()).collect(),
        now: cx.seen.now,
        me: &cx.settings.me,
        view,
        sample,
        sampled_at: cx.seen.postgres.sql_at,
        written: cx
            .seen
            .postgres
            .conf
            .as_ref()
            .map(|conf| conf.sync_names.as_str()),
        in_flight: &cx.seen.in_flight,
        peers: round.answers(),
        config: &cx.settings.cluster,
    };
    let step = match cx.settings.cluster.synchronous_mode {
        SyncMode::Off => sync::switch_off(&input),
        SyncMode::On => sync::step_on(&input, &mut cx.memory.sync),
        SyncMode::Quorum => quorum::step_quorum(&input, &mut cx.memory.sync),
    };
    log_blocked(cx, &step, sample);
    let known = cx.sync_key_is_known();
    let step = sync::unless_in_doubt(step, &view.sync, &cx.settings.me, known);
    carry_out(cx, step, sample);
}

/// Logs for which standbys commits wait, when PostgreSQL shows a change.
fn log_changes(cx: &mut Context, sample: &SqlSample) {
    let (names, config) = (sync::names_in_effect(sample), &cx.settings.cluster);
    if !config.is_synchronous() {
        return;
    }
    let patience = config.native.patience.duration();
    let late = names != sample.synchronous_standby_names.trim();
    if cx
        .memory
        .sync
        .warns_of_checkpointer(cx.seen.now, late, patience)
    {
        let text = "commits may not wait for the synchronous standbys yet: PostgreSQL's checkpointer is busy, and \
                    loads synchronous_standby_names when its checkpoint ends";
        cx.log(LogLevel::Warning, text);
    }
    if cx.memory.sync.logged() == Some(names) {
        return;
    }
    let alone = sync::commits_alone(config, sample);
    if alone
        && cx
            .view()
            .is_some_and(|view| defaults::is_single(config, view))
    {
        return;
    }
    if alone && cx.memory.sync.logged().is_none() {
        // A new primary has no synchronous standby until its standbys have connected, also after a
        // planned switchover.
        let lasted = cx.memory.sync.starts_alone(cx.seen.now);
        if lasted.is_none() {
            let text = "commits do not wait until the first synchronous standby has connected";
            cx.log(LogLevel::Info, text);
        }
        if lasted.unwrap_or_default() < patience {
            return;
        }
    }
    cx.memory.sync.note_logged(names);
    if alone {
        let text = "there is no synchronous standby: commits are acknowledged without one, and a failover could lose them. \
                    If a checkpoint is running, they may wait until it ends";
        cx.log(LogLevel::Warning, text);
    } else if !names.is_empty() {
        // Scripts search for Patroni's words.
        let text = format!("Assigning synchronous_standby_names to {names}");
        cx.log(LogLevel::Info, text);
    }
}

/// Strict mode: warns once each time that commits are left without a standby. Monitoring searches for this text.
fn log_blocked(cx: &mut Context, step: &SyncStep, sample: &SqlSample) {
    let confirms = sample.wal_senders.iter().any(|s| s.sync_state.confirms());
    let (blocks, grace) = match step {
        SyncStep::SetNames(names) if names.contains(STRICT_PLACEHOLDER) => (true, Duration::ZERO),
        SyncStep::Wait(SyncWait::NoStandby) => (true, RECONNECT_GRACE),
        // A standby may return and leave again before `/sync` has settled.
        _ if confirms || matches!(step, SyncStep::Settled) => (false, Duration::ZERO),
        _ => return,
    };
    let strict = cx.settings.cluster.synchronous_mode_strict;
    if cx
        .memory
        .sync
        .warns_of_blocking(cx.seen.now, strict && blocks, grace)
    {
        let text = "No active replication connections from Patroni members and \
                    synchronous_mode_strict is requested";
        cx.log(LogLevel::Warning, text);
    }
}

fn carry_out(cx: &mut Context, step: SyncStep, sample: &SqlSample) {
    let Some(view) = cx.view() else { return };
    if !matches!(step, SyncStep::WriteKey { .. } | SyncStep::DeleteKey) {
        // Also applies other changed settings.
        configure::as_role(cx, Role::Primary(&step, sample));
    }
    match step {
        SyncStep::WriteKey { standbys, quorum } => {
            let txn = transactions::write_sync(&view.sync, cx.settings, &standbys, quorum);
            cx.write(Task::Sync, txn);
        }
        SyncStep::SetNames(_) => {
            cx.probe(Duration::from_millis(50));
            cx.wake_in(Duration::from_millis(50));
        }
        SyncStep::DeleteKey => {
            if view.sync.modified.is_some() {
                cx.write(
                    Task::Sync,
                    transactions::delete_sync(&view.sync, cx.settings),
                );
            }
        }
        SyncStep::Wait(SyncWait::Return(names)) => {
            peers::poll(cx, &names.into_iter().collect(), 2 * peers::FIRST_RESULTS);
            cx.probe(Duration::from_millis(100));
        }
        SyncStep::Wait(_) => {
            cx.probe(Duration::from_millis(100));
        }
        SyncStep::Settled => {
            // A write without a response is not repeated here, because etcd may be full.
            let result = cx.outcome(Task::Sync).map(|outcome| &outcome.result);
            if result == Some(&TaskResult::Txn(TxnOutcome::Refused))
                && view.leader_name() == Some(&cx.settings.me)
            {
                configure::settle_sync_key(cx);
            }
        }
    }
}
