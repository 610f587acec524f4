//! A candidate narrows `/sync` to itself before its promotion. If it releases the lock without having been promoted, it
//! has acknowledged nothing, and lists the members that have every commit again (guarantees S3, L10).
//!
//! The worst case: its agent restarts or is lost meanwhile, and only this member can be elected, as with Patroni.

use super::{outdated, peers, successor};
use crate::config::SyncMode;
use crate::core::judge::tenure::Lock;
use crate::core::judge::{election, lag};
use crate::core::rules::context::Context;
use crate::core::seen::{ControlState, DataDir, Process, RESPONSE_LIMIT, Task};
use crate::dcs::ClusterView;
use crate::ids::MemberName;
use crate::time::MonoTime;
use crate::wal::{Lsn, Timeline};
use std::collections::BTreeSet;

/// Remembers the members that could have taken the lock without votes, as we take it.
pub fn note_claim(cx: &mut Context, view: &ClusterView) {
    let config = &cx.settings.cluster;
    let are_complete = config.synchronous_mode == SyncMode::On
        && election::quorum(view, config) == 0
        && outdated::knows_cluster(cx);
    let standbys = view.sync.standbys.iter().map(|name| name.as_str().into());
    let mut names: Vec<MemberName> = standbys.chain(view.sync.leader.clone()).collect();
    names.retain(|name| are_complete && !cx.settings.me.same_standby(name.as_str()));
    cx.memory.candidacy.pass_over(names);
}

/// Forgets them once any server may have acknowledged a later commit. Runs before the rules in every decision.
pub fn take_note(cx: &mut Context) {
    let postgres = &cx.seen.postgres;
    // PostgreSQL removes the signal file before it accepts writes.
    let is_standby = postgres.signal_file && postgres.data_dir == DataDir::Initialised;
    let is_promoted =
        !is_standby || cx.is_primary() || cx.memory.server.told_to_promote().is_some();
    let is_beaten = matches!(cx.lock, Lock::Other(_)) && !cx.seen.in_flight.contains(&Task::Lock);
    if is_promoted || is_beaten {
        cx.memory.candidacy.pass_over(Vec::new());
    }
}

/// The end of our WAL, while we hold the lock and PostgreSQL is in recovery.
pub fn unpromoted(cx: &Context) -> Option<(Timeline, Lsn)> {
    let sample = cx.sample().filter(|sample| sample.in_recovery)?;
    Some((sample.timeline?, lag::position(sample)))
}

/// Whether nobody could take the lock from us yet, but another member may soon have all our WAL: it may be restarting,
/// or catching up. The worst case: a lock that no running member can take is released `patience` later.
pub fn may_still_appear(cx: &Context, round: &peers::Round, since: MonoTime) -> bool {
    let listed = cx.memory.candidacy.passed_over();
    cx.seen.now < since + cx.settings.cluster.native.patience.duration()
        && listed.iter().all(|name| round.status(name).is_none())
        && peers::present(cx).iter().any(|name| !listed.contains(name))
        && unpromoted(cx).is_some_and(|end| successor::heirs(cx, round, end).is_empty())
}

/// The standbys that `/sync` must list when we release the lock now; none if it stays as it is.
pub fn at_release(cx: &Context, view: &ClusterView) -> Vec<String> {
    if !election::sync_active(view, &cx.settings.cluster)
        || cx.may_write()
        || !has_stayed_in_recovery(cx)
    {
        return Vec::new();
    }
    let is_narrowed = view.sync.leader.as_ref() == Some(&cx.settings.me) && view.sync.quorum == 0;
    let mut names = BTreeSet::new();
    if let Some(down) = cx.memory.stepping_down
        && let Some(end) = down.unpromoted()
    {
        // These are the responses on which the decision to step down was based.
        let round = peers::received(cx, down.since() - (peers::FRESH + RESPONSE_LIMIT));
        names.extend(successor::heirs(cx, &round, end));
    }
    // Without slots, every listed member must vote, so one that may be down would block the others.
    if is_narrowed && (names.is_empty() || cx.settings.cluster.use_slots) {
        names.extend(cx.memory.candidacy.passed_over().iter().cloned());
    }
    names.iter().map(ToString::to_string).collect()
}

fn has_stayed_in_recovery(cx: &Context) -> bool {
    let state = cx
        .seen
        .postgres
        .control
        .as_ref()
        .map(|control| control.state);
    match cx.seen.postgres.process {
        Process::Gone => matches!(
            state,
            Some(ControlState::InArchiveRecovery | ControlState::ShutDownInRecovery)
        ),
        _ => cx.sample().is_some_and(|sample| sample.in_recovery),
    }
}
