//! The data directory has no cluster in it, or one that must not be started.

use super::context::Context;
use super::steps::{claim, fence, release, stop, upstream};
use super::{inherit, rejoin, requests};
use crate::core::decision::Action;
use crate::core::judge::damage;
use crate::core::judge::remedy::Remedy;
use crate::core::judge::tenure::Lock;
use crate::core::judge::transactions;
use crate::core::reason::Reason;
use crate::core::rules::steps::upstream::Source;
use crate::core::seen::{DISK_SILENT, EtcdAddresses, Job, Process, StopReason, Task, TaskResult};
use crate::dcs::txn::TxnOutcome;
use crate::dcs::{ClusterView, Initialize};
use crate::ids::{LeaseId, MemberName, SystemId};
use std::time::Duration;

/// If we cannot delete our `/initialize` key within this time, it is left to expire with its etcd
/// lease.
const CLAIM_LIMIT: Duration = Duration::from_secs(5);

/// Handles files that the operating system refuses to open, so that PostgreSQL cannot accept new sessions either. A
/// hanging disk is treated differently, because it may recover.
pub fn unreadable(cx: &mut Context, why: String) -> Reason {
    if let Lock::Other(leader) = cx.lock.clone()
        && let Some(reason) = requests::requested_reinit(cx, &leader)
    {
        return reason;
    }
    if !matches!(cx.lock, Lock::Mine(_)) {
        return Reason::DataUnreadable { why };
    }
    if !cx.alive() {
        return release::begin(cx, None, Reason::ReleasedForData);
    }
    if why == DISK_SILENT {
        return Reason::DataUnreadable { why };
    }
    cx.unready = Some(format!("the data directory cannot be used: {why}"));
    Reason::DataUnreadable { why }
}

pub fn decide(cx: &mut Context) -> Reason {
    if !cx.memory.bootstrap.is_making() {
        cx.memory.role.data_removed();
    }
    if cx.alive() {
        // The files were removed while the server was running.
        stop::abort(cx, StopReason::DataDirGone);
        return Reason::DataUnreadable {
            why: "it is empty, although PostgreSQL is running".into(),
        };
    }
    if cx.seen.postgres.process != Process::Gone {
        return Reason::Orphans;
    }
    // Without data, nothing else shows that the cluster exists if etcd is then emptied. See `lives`.
    if let (Lock::Other(leader), Some(view)) = (cx.lock.clone(), cx.view()) {
        cx.memory.another_leads(cx.seen.now, view, &leader);
    }
    match cx.lock.clone() {
        Lock::Mine(_) if !cx.memory.bootstrap.is_making() => {
            release::begin(cx, None, Reason::ReleasedForData)
        }
        Lock::Inherited => inherit::inherit(cx),
        Lock::Unknown(_) => Reason::WaitLeader,
        _ if cx.paused() => Reason::PausedDown,
        Lock::Other(leader) => clone_from_cluster(cx, &leader),
        Lock::Free | Lock::Mine(_) => nobody_leads(cx),
    }
}

/// Whether the cluster is or was seen running. etcd has then merely lost its keys, and no member may bootstrap another
/// (guarantees S22, S23).
fn lives(cx: &Context, view: &ClusterView) -> bool {
    let mut others = view
        .members
        .iter()
        .filter(|(name, _)| **name != cx.settings.me);
    cx.memory.last_locked.is_some() || others.any(|(_, member)| member.record.timeline.is_some())
}

fn nobody_leads(cx: &mut Context) -> Reason {
    let Some(view) = cx.view() else {
        return Reason::WaitLeader;
    };
    let may_bootstrap =
        cx.settings.can_bootstrap && !cx.settings.tags.nofailover() && !lives(cx, view);
    match &view.initialize {
        None if may_bootstrap => claim_initialize(cx),
        Some(Initialize::System(_)) if cx.settings.can_clone_without_leader => {
            if let Some(reason) = copy_too_early(cx) {
                return reason;
            }
            upstream::clone(cx, None, Source::Nobody);
            Reason::Clone {
                source: "a replica method that needs no leader".into(),
            }
        }
        // While a write of `/initialize` is in flight, the key that we see may be one that we have
        // just created or deleted.
        Some(Initialize::Bootstrapping(_)) if cx.seen.in_flight.contains(&Task::Initialize) => {
            Reason::ClaimInitialize
        }
        // We hold `/initialize`, even if etcd's response was lost. No other member can claim it
        // while our etcd lease lasts, so we must bootstrap, or the whole cluster would wait
        // (guarantee L1).
        Some(Initialize::Bootstrapping(lease)) if may_bootstrap && is_ours(cx, *lease) => {
            cx.memory.bootstrap.claimed();
            create(cx)
        }
        Some(Initialize::Bootstrapping(lease)) => {
            cx.memory.bootstrap.abandoned();
            // If we hold the key but must not bootstrap any more, it would block the member that has the data.
            if let Some(session) = cx.seen.dcs.session.filter(|session| session.id == *lease) {
                cx.write(Task::Initialize, transactions::give_up_initialize(&session));
            }
            Reason::WaitBootstrap
        }
        None => Reason::WaitBootstrap,
        Some(_) => Reason::WaitLeader,
    }
}

/// Guarantee S22: `/initialize` excludes only the members that use the same etcd cluster.
fn claim_initialize(cx: &mut Context) -> Reason {
    match cx.seen.dcs.addresses.clone() {
        EtcdAddresses::One => {
            cx.write(Task::Initialize, transactions::claim_initialize());
            cx.memory.bootstrap.claimed();
        }
        // The addresses are compared in the background.
        EtcdAddresses::Uncompared => cx.wake_in(Duration::from_millis(100)),
        EtcdAddresses::Split { addresses } => return Reason::EtcdSplit { addresses },
    }
    Reason::ClaimInitialize
}

/// Creates the cluster after we have claimed `/initialize`. The first member of a standby cluster clones the remote
/// primary.
fn create(cx: &mut Context) -> Reason {
    let Some(cluster) = &cx.settings.cluster.standby_cluster else {
        if cx.too_early() {
            return Reason::StartBackoff {
                failed: cx.memory.starts.failed(),
            };
        }
        // The guardian process needs no deadline for killing PostgreSQL yet. The cluster has no
        // leader until we write its keys, so the new server cannot be a second primary. The
        // deadline is set before that write.
        cx.start(Job::Bootstrap);
        return Reason::Bootstrap;
    };
    if let Some(reason) = copy_too_early(cx) {
        return reason;
    }
    upstream::clone(cx, Some(upstream::remote(cluster)), Source::Outside);
    Reason::Clone {
        source: "the remote primary".into(),
    }
}

/// Guarantee L10: a clone that has failed is repeated only after a delay.
fn copy_too_early(cx: &mut Context) -> Option<Reason> {
    cx.too_early().then_some(Reason::CopyBackoff {
        failed: cx.memory.starts.failed(),
    })
}

/// Whether `/initialize` is attached to our etcd lease, which identifies the member that claimed it.
fn is_ours(cx: &Context, lease: LeaseId) -> bool {
    cx.seen.dcs.session.as_ref().is_some_and(|s| s.id == lease)
}

fn clone_from_cluster(cx: &mut Context, leader: &MemberName) -> Reason {
    let known = cx
        .view()
        .and_then(|v| v.initialize.as_ref())
        .is_some_and(|i| i.system().is_some());
    let ready = cx.member(leader).is_some_and(|m| {
        m.is_running() && matches!(m.role.as_deref(), Some("primary" | "standby_leader"))
    });
    if !known || !ready {
        cx.wake_in(Duration::from_millis(500));
        return Reason::WaitLeader;
    }
    if let Some(reason) = requests::requested_reinit(cx, leader).or_else(|| copy_too_early(cx)) {
        return reason;
    }
    let Some(source) = upstream::offers_copy(cx, leader) else {
        return Reason::WaitLeader;
    };
    let Some(from) = cx.upstream_of(&source) else {
        return Reason::WaitLeader;
    };
    upstream::clone(cx, Some(from), Source::Leader(leader));
    let source = if source == *leader {
        format!("leader '{source}'")
    } else {
        format!("replica '{source}'")
    };
    Reason::Clone { source }
}

/// Guarantee S18: PostgreSQL is never started after an interrupted rewind or clone. The member is
/// reinitialized if the settings allow it, and only while another primary is running (guarantee
/// S7).
pub fn unfinished(cx: &mut Context, why: String) -> Reason {
    if cx.alive() && cx.seen.postgres.data_dir.replaced() {
        // Also in pause: the server's commits go to a directory that its next start would not find.
        stop::abort(cx, StopReason::DataDirGone);
        return Reason::DataUnreadable { why };
    }
    if matches!(cx.lock, Lock::Mine(_)) {
        return release::begin(cx, None, Reason::ReleasedForData);
    }
    if cx.alive() && cx.seen.postgres.data_dir.never_presented() && !cx.paused() {
        // The agent was killed during a bootstrap. The server was never published in etcd, and its data is not kept.
        stop::abort(cx, StopReason::LostLock);
        return Reason::WaitRecopy { why };
    }
    if let Lock::Other(leader) = cx.lock.clone()
        && let Some(reason) = requests::requested_reinit(cx, &leader)
    {
        return reason;
    }
    let allowed = match rejoin::remedy(cx, None) {
        Remedy::LeaveAlone { why } if !cx.seen.postgres.data_dir.abandoned() => {
            cx.wake_in(Duration::from_secs(5));
            return Reason::LeftAlone { why };
        }
        Remedy::CopyAnew { why } => Some(why),
        _ => None,
    };
    let Lock::Other(leader) = cx.lock.clone() else {
        // Without a leader, a bootstrap or clone is repeated only if it began in an empty directory.
        let again =
            cx.lock == Lock::Free && !cx.seen.postgres.data_dir.may_be_last_copy() && !cx.paused();
        if again && cx.seen.postgres.process == Process::Gone {
            return nobody_leads(cx);
        }
        return Reason::WaitRecopy { why };
    };
    let role = |member: &crate::dcs::MemberRecord| {
        let standby_cluster = cx.settings.cluster.standby_cluster.is_some();
        let leads = member.role.as_deref();
        leads == Some("primary") || (standby_cluster && leads == Some("standby_leader"))
    };
    let ready = cx
        .member(&leader)
        .is_some_and(|m| m.is_running() && role(m));
    let waits = cx.too_early();
    let Some(allowed) =
        allowed.filter(|_| ready && !waits && cx.seen.postgres.process == Process::Gone)
    else {
        cx.wake_in(Duration::from_millis(500));
        return Reason::WaitRecopy { why };
    };
    let Some(source) = cx.upstream_of(&leader) else {
        return Reason::WaitRecopy { why };
    };
    let kept = cx.view().and_then(damage::forbids_removal);
    if let Some(kept) = kept.filter(|_| cx.seen.postgres.data_dir.may_be_last_copy()) {
        let why = format!("{why}, but {kept}");
        return Reason::WaitRecopy { why };
    }
    rejoin::throw_away(cx, &leader, source, &allowed);
    Reason::Recopy { why }
}

/// Whether another member has created the cluster after we lost our claim on `/initialize`.
pub fn made_by_another(cx: &Context) -> bool {
    let known = |i: &Initialize| i.system().is_some();
    cx.view()
        .filter(|_| cx.seen.dcs.confirmed)
        .is_some_and(|view| {
            let led = view
                .leader_name()
                .is_some_and(|name| *name != cx.settings.me);
            led || view.initialize.as_ref().is_some_and(known)
        })
}

/// After a failed bootstrap, releases `/initialize` so that other members need not wait for our lease to expire. Then
/// the agent exits with the error.
pub fn end_after_failure(cx: &mut Context) -> Reason {
    let (why, since) = cx.memory.bootstrap.failure().cloned().unwrap_or_default();
    let claim = cx.view().and_then(|view| view.initialize.as_ref());
    let ours = matches!(claim, Some(Initialize::Bootstrapping(lease)) if is_ours(cx, *lease));
    let answered = cx.outcome(Task::Initialize).is_some_and(|outcome| {
        let settled = matches!(
            outcome.result,
            TaskResult::Txn(TxnOutcome::Committed(_) | TxnOutcome::Refused)
        );
        settled && outcome.at >= since
    });
    let waits = ours && !answered && cx.seen.now.since(since) < CLAIM_LIMIT;
    if let Some(session) = cx.seen.dcs.session.as_ref().filter(|_| waits) {
        cx.write(Task::Initialize, transactions::give_up_initialize(session));
        cx.wake(since + CLAIM_LIMIT);
        return Reason::BootstrapFailed { why };
    }
    cx.push(Action::Exit {
        code: 1,
        why: format!("failed to bootstrap cluster: {why}"),
    });
    Reason::BootstrapFailed { why }
}

/// Completes a bootstrap: writes the new cluster's keys in one transaction, which makes us the leader.
pub fn finish_bootstrap(cx: &mut Context) -> Reason {
    let Some(view) = cx.view().filter(|_| cx.seen.dcs.confirmed) else {
        return Reason::FinishBootstrap;
    };
    let marked = cx.seen.postgres.data_dir.never_presented();
    let control = cx.seen.postgres.control.as_ref().filter(|_| !marked);
    let system = control.map(|c| c.system_id).filter(|id| id.0 != 0);
    let cluster = view.initialize.as_ref().and_then(Initialize::system);
    if view.leader_name() == Some(&cx.settings.me) || (cluster.is_some() && cluster == system) {
        // The keys were written. Another member may already lead our cluster by the time we learn of that.
        cx.memory.bootstrap.ended();
        cx.wake_in(Duration::from_millis(1));
        return Reason::FinishBootstrap;
    }
    if made_by_another(cx) {
        return overtaken(cx, marked, system, cluster);
    }
    let Some(session) = &cx.seen.dcs.session else {
        return Reason::FinishBootstrap;
    };
    if matches!(view.initialize, Some(Initialize::Bootstrapping(lease)) if lease != session.id) {
        // Another member holds `/initialize`. Wait until it has created the cluster or its lease has expired.
        return Reason::FinishBootstrap;
    }
    if lives(cx, view) {
        // A member with data has reached etcd since our claim. Without the marker, our write may yet be committed.
        if view.initialize == Some(Initialize::Bootstrapping(session.id)) {
            cx.write(Task::Initialize, transactions::give_up_initialize(session));
        }
        if marked {
            cx.start(Job::SetAside { system: None });
        }
        return Reason::BootstrapFailed {
            why: "another member has the data of an existing cluster".into(),
        };
    }
    if marked {
        // Guarantee S7: a directory with the bootstrap marker may be discarded, so remove the
        // marker before the cluster is published.
        if fence::ready_to_publish(cx, view, session) && cx.may(Task::ClearMark) {
            cx.push(Action::ClearMark);
        }
    } else if let Some(evidence) = system.and_then(|id| claim::evidence::new_cluster(cx, id)) {
        claim::claim(cx, evidence);
    }
    Reason::FinishBootstrap
}

/// Another member has created the cluster first. Our cluster was never published in etcd, so its
/// data directory is moved aside for a clone, once the system identifiers are known to differ.
fn overtaken(
    cx: &mut Context,
    marked: bool,
    ours: Option<SystemId>,
    cluster: Option<SystemId>,
) -> Reason {
    let why = "another member initialized the cluster meanwhile".to_owned();
    if marked || (ours.is_some() && cluster.is_some()) {
        cx.start(Job::SetAside { system: ours });
    } else if cx.alive() {
        stop::abort(cx, StopReason::LostLock);
    }
    Reason::BootstrapFailed { why }
}
