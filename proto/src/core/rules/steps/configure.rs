//! Orders the configuration that [`wanted`](crate::core::judge::wanted) chooses for a role.

pub use crate::core::judge::wanted::Role;

use crate::core::decision::{Action, WantedConf};
use crate::core::judge::tenure::Lock;
use crate::core::judge::{sync, transactions};
use crate::core::rules::context::Context;
use crate::core::seen::{Sql, SqlSample, Task};

/// Orders a configuration change unless the configuration for `role` is known to be in force. Returns whether it is.
pub fn as_role(cx: &mut Context, role: Role<'_>) -> bool {
    let wanted = WantedConf::new(role, &cx.settings.cluster, cx.settings.conf_generation);
    // A standby's names are in a separate file, which may have been removed.
    let has_none =
        |sample: &SqlSample| sample.in_recovery && sample.synchronous_standby_names.is_empty();
    let lost = !wanted.as_primary
        && wanted.sync_names().is_some_and(|names| !names.is_empty())
        && cx.sample().is_some_and(has_none);
    let in_force = !lost
        && !super::archive::must_change(cx)
        && cx
            .seen
            .postgres
            .conf
            .as_ref()
            .is_some_and(|conf| wanted.is(conf));
    if !in_force && cx.may(Task::Configure) {
        cx.push(Action::Configure(wanted));
    }
    in_force
}

/// Applies changed settings to a standby whose other rules cannot, because they lack a session or a leader. The change may
/// be the repair of just that.
pub fn changed_settings(cx: &mut Context) {
    let Some(conf) = &cx.seen.postgres.conf else {
        return;
    };
    let is_silent = cx.seen.postgres.sql == Sql::Silent;
    // A job writes the files itself, and so does the promotion after a claim.
    let takes_over =
        |action: &Action| matches!(action, Action::Start(_)) || action.task() == Some(Task::Lock);
    // A silent server still replays. Its archive is switched on again when the rules have a sample.
    let stops_archive = is_silent && cx.archive_off && super::archive::must_change(cx);
    let is_current = conf.generation == cx.settings.conf_generation && !stops_archive;
    if is_current || cx.actions.iter().any(takes_over) {
        return;
    }
    if cx.seen.postgres.signal_file && !cx.may_write() {
        let has_no_leader = cx.lock == Lock::Free && !cx.seen.in_flight.contains(&Task::Lock);
        let is_stuck = |sample: &SqlSample| sample.locked_out || has_no_leader;
        if is_silent || cx.sample().is_some_and(is_stuck) {
            as_role(cx, Role::Standby);
        }
    }
}

/// Whether a primary that is launched now has names that cover `/sync`. If not, they are ordered.
pub fn before_start(cx: &mut Context) -> bool {
    let conf = cx.seen.postgres.conf.as_ref();
    if conf.is_none() && !settle_sync_key(cx) {
        return false;
    }
    let ready = !cx.replicates_synchronously() || conf.is_some_and(|conf| conf.as_primary);
    ready
        || cx
            .view()
            .is_none_or(|view| as_role(cx, Role::Starting(view, &cx.settings.me, conf)))
}

/// Whether no earlier write of our `/sync` can still arrive, or be missing from the view (guarantee S3). If one can, the
/// key is rewritten unchanged.
pub fn settle_sync_key(cx: &mut Context) -> bool {
    let in_doubt = cx.settings.cluster.is_synchronous() && !cx.sync_key_is_known();
    let key = cx.view().map(|view| &view.sync);
    let Some(key) = key.filter(|key| in_doubt && sync::keeps_key(key, &cx.settings.me)) else {
        return true;
    };
    let txn = transactions::write_sync(key, cx.settings, &key.standbys, key.quorum);
    cx.write(Task::Sync, txn);
    false
}

/// As [`before_start`], for a restart in the same role. In synchronous mode the placeholder suffices, so that a server
/// that cannot reload can still be restarted.
pub fn before_restart(cx: &mut Context) -> bool {
    cx.seen.postgres.signal_file || cx.settings.cluster.is_synchronous() || before_start(cx)
}
