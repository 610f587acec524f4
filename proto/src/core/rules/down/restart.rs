//! An operator requests the start of a stopped PostgreSQL in pause.
//!
//! Nothing stops a primary before the pause ends, and a released lock tells the others that its owner cannot write. So a
//! primary takes the lock before it starts (guarantees S2x, S24). If the start fails, the lock is released again. The
//! worst case: the agent ends before that, and a failover then needs `--old-primary-is-down`, as after a reboot in pause.

use crate::core::judge::election::Verdict;
use crate::core::judge::tenure::Lock;
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::rules::requests;
use crate::core::rules::steps::upstream::Source;
use crate::core::rules::steps::{claim, older_data, peers, release, upstream};
use crate::dcs::WalPoint;
use std::time::Duration;

/// Whether a primary that starts in place would have all WAL that the cluster has.
enum Data {
    Awaited,
    Complete,
    EndUnknown,
    Lacks(WalPoint),
}

/// Starts a standby, or takes the free lock for a primary. Returns `None` if there is no request, or it was refused.
pub fn without_lock(cx: &mut Context) -> Option<Reason> {
    let id = pending(cx)?;
    if cx.seen.postgres.signal_file {
        return requests::requested_restart(cx);
    }
    if cx.lock != Lock::Free || is_failover_due(cx) {
        let why = "it would start as a primary while another member may lead; resume first";
        return refuse(cx, id, why);
    }
    match examine(cx)? {
        Data::Awaited => Some(Reason::PausedDown),
        // After an upgrade by hand, the lock still belongs to the old data.
        Data::Complete if cx.foreign_system().is_some() => requests::requested_restart(cx),
        Data::Complete => take_lock(cx, id),
        Data::EndUnknown => {
            let why = "the end of its WAL cannot be read, so its data may be older than the cluster's; resume first";
            refuse(cx, id, why)
        }
        Data::Lacks(reached) => Some(start_as_standby(cx, id, reached)),
    }
}

/// Starts the primary. Returns `None` if no request needs the lock.
pub fn with_lock(cx: &mut Context) -> Option<Reason> {
    pending(cx).filter(|_| !cx.seen.postgres.signal_file && !is_failover_due(cx))?;
    match examine(cx)? {
        Data::Awaited => Some(Reason::PausedDown),
        Data::Complete => requests::requested_restart(cx).or(Some(Reason::PausedDown)),
        Data::EndUnknown | Data::Lacks(_) => None,
    }
}

/// The id of the request that has no response yet.
fn pending(cx: &Context) -> Option<u64> {
    let id = cx.seen.requests.restart.as_ref()?.id;
    (!cx.memory.requests.is_restart_done(id)).then_some(id)
}

fn is_failover_due(cx: &Context) -> bool {
    let failover = cx.view().and_then(|view| view.failover.as_ref());
    failover.is_some_and(|request| request.scheduled_at.is_none())
}

/// Disks are usually reverted in pause. The standbys show that even if the last position has not reached etcd.
fn examine(cx: &mut Context) -> Option<Data> {
    let asked_at = cx.memory.requests.restart()?.since;
    let round = peers::once(cx, &peers::present(cx), asked_at).filter(peers::Round::is_complete);
    if round.is_none() || cx.seen.postgres.sql_at < asked_at {
        cx.probe(Duration::from_millis(100));
        return Some(Data::Awaited);
    }
    Some(match older_data::missing_on_disk(cx, round.as_ref()) {
        Some(reached) => Data::Lacks(reached),
        None if older_data::is_end_unknown(cx) => Data::EndUnknown,
        None => Data::Complete,
    })
}

fn take_lock(cx: &mut Context, id: u64) -> Option<Reason> {
    let Some(evidence) = claim::evidence::stopped_primary(cx) else {
        let why = "it would start as a primary although another member has led since; resume first";
        return refuse(cx, id, why);
    };
    claim::claim(cx, evidence).or(Some(Reason::Claim {
        verdict: Verdict::Best,
    }))
}

fn start_as_standby(cx: &mut Context, id: u64, reached: WalPoint) -> Reason {
    let (scope, me) = (&cx.settings.scope, &cx.settings.me);
    let why = format!(
        "PostgreSQL is started as a standby, because its data is older than the cluster's, which has reached {reached}. \
         To give up the later commits, run `gardenctl failover {scope} --candidate {me}`. To keep them, resume"
    );
    requests::refuse_restart(cx, id, why);
    release::leftover(cx);
    older_data::await_choice(cx, reached);
    upstream::start(cx, Source::Outside);
    older_data::reason(reached)
}

fn refuse(cx: &mut Context, id: u64, why: &str) -> Option<Reason> {
    requests::refuse_restart(cx, id, why.into());
    None
}
