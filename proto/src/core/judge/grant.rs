//! Decides whether to give a failsafe grant: an agreement not to take over from a leader that
//! cannot reach etcd (guarantee S20).

use super::failsafe::{listed, present};
use super::tenure::{self, Lock};
use super::{election, protocol};
use crate::config::Settings;
use crate::core::seen::{Memory, Observation, Process, RESPONSE_LIMIT, Sql};
use crate::dcs::SyncRecord;
use crate::ids::MemberName;

/// Whether to agree not to take over from `caller`, a leader that cannot reach etcd (a failsafe
/// grant). We then stay out of elections for the requested time.
///
/// # Errors
/// The reason for the refusal, as a message for the caller.
pub fn answer(
    o: &Observation,
    m: &Memory,
    s: &Settings,
    caller: &MemberName,
) -> Result<(), String> {
    let lock = tenure::lock(o, m, s);
    let sample = match (&o.postgres.process, &o.postgres.sql) {
        (Process::Alive { .. }, Sql::Sample(sample)) => Some(sample),
        _ => None,
    };
    if sample.is_some_and(|sample| !sample.in_recovery) || matches!(lock, Lock::Mine(_)) {
        return Err("Running as a leader".into());
    }
    let Some(view) = o.dcs.view.as_ref().filter(|_| o.dcs.confirmed) else {
        return Ok(());
    };
    if let Lock::Other(leader) = &lock
        && leader != caller
    {
        return Err(format!("{leader} is the leader"));
    }
    let by_default = s.cluster.failsafe_mode.is_none();
    if by_default && !protocol::all_ours(view) {
        return Err("a member has joined that gives no grants".into());
    }
    // Refuse if `/failsafe` lacks a member, because the leader does not ask that member. It may be
    // new, or a second agent with an existing member's name.
    let unasked = |member: &(_, _)| !listed(view).any(|listed| listed == *member);
    if let Some((name, url)) = present(view).find(unasked).filter(|_| by_default) {
        return Err(format!("{name} at {url} is not in the failsafe key"));
    }
    if lock != Lock::Free {
        return Ok(());
    }
    // The lock is free, so agreeing would delay an election. Refuse if an election is needed.
    let request = election::due_request(view, &s.cluster, o.wall);
    if request.is_some_and(|request| request.candidate.as_ref() == Some(&s.me)) {
        return Err("a request names this member as the next leader".into());
    }
    let receiver = sample.and_then(|sample| sample.receiver.as_ref());
    let streams = receiver.is_some_and(|receiver| receiver.streams())
        && m.stream.stalled_for(o.now) < 2 * s.cluster.native.patience.duration();
    let awaited = election::sync_active(view, &s.cluster) && view.sync.lists(&s.me);
    if awaited && !streams && !s.cluster.pause {
        // Without etcd the leader cannot remove us from `/sync`, so its commits would stay blocked.
        return Err("commits wait for this member, which does not stream".into());
    }
    if awaited && !s.cluster.pause && lacks_standbys(o, &view.sync) {
        return Err("commits wait for another member, which does not stream".into());
    }
    Ok(())
}

/// Whether commits wait for more than one standby. Then one that lacks etcd too may block them, and still give grants.
pub fn depends_on_others(sync: &SyncRecord) -> bool {
    sync.standbys.len() > sync.quorum as usize + 1
}

/// Whether too many synchronous standbys have just reported that they do not stream. The worst case: one of them
/// restarts for longer than the lease, and a failover replaces a primary whose commits would have resumed.
fn lacks_standbys(o: &Observation, sync: &SyncRecord) -> bool {
    let idle = o
        .recent_statuses(RESPONSE_LIMIT)
        .filter(|(name, status)| sync.lists(name) && !status.streaming);
    depends_on_others(sync) && idle.count() > sync.quorum as usize
}
