//! A member whose disk or postmaster does not work reports that, and a primary requests a failover
//! if the problem persists.
//!
//! The worst case is a failover for a stall that would have ended a moment later. It costs what any failover costs, and
//! `garden.primary_stall_timeout: 0` rules it out.

use super::context::Context;
use super::handover;
use super::steps::successor::{self, Takeover};
use crate::core::decision::LogLevel;
use crate::core::judge::{health, transactions};
use crate::core::reason::Reason;
use crate::core::seen::{DISK_SILENT, DataDir, Process, Task};
use crate::dcs::{PgRole, Trouble};
use std::time::Duration;

pub fn take_note(cx: &mut Context) {
    let (seen, config) = (cx.seen, &cx.settings.cluster);
    let orphans = &mut cx.memory.server.orphans_since;
    *orphans = (seen.postgres.process == Process::Orphans).then(|| orphans.unwrap_or(seen.now));
    for (.., counts) in health::findings(&seen.health, config).filter(|(.., at)| *at > seen.now) {
        cx.wake(counts);
    }
    let trouble = health::trouble(&seen.health, config, seen.now).map(|(trouble, _)| trouble);
    match (std::mem::replace(&mut cx.memory.trouble, trouble), trouble) {
        (before, Some(now)) if before != trouble => {
            cx.log(LogLevel::Warning, format!("{now}. {}", now.advice()));
        }
        (Some(before), None) if cx.alive() => {
            cx.log(LogLevel::Info, format!("this problem has ended: {before}"))
        }
        _ => {}
    }
}

/// Replaces a stalled primary. The failover is requested in etcd, so that it runs like a manual one and tools show it.
pub fn step_aside(cx: &mut Context) -> Option<Reason> {
    let (config, now) = (&cx.settings.cluster, cx.seen.now);
    let leads = cx.tenure().is_some() && cx.memory.role == Some(PgRole::Primary);
    let view = cx
        .view()
        .filter(|_| leads && cx.alive() && cx.seen.dcs.confirmed)?;
    if cx.request().is_some() {
        // While the disk hangs, the rules that normally process the request are not reached.
        let silent =
            matches!(&cx.seen.postgres.data_dir, DataDir::Unreadable(why) if why == DISK_SILENT);
        return silent.then(|| handover::decide(cx)).flatten();
    }
    let (trouble, since) = health::trouble(&cx.seen.health, config, now)?;
    let due = health::takeover_at((trouble, since), config)?;
    if now < due {
        cx.wake(due);
        return None;
    }
    // Do not fail over if overload has stalled the postmaster: the same load would stall the next
    // leader.
    let overloaded = cx
        .memory
        .stalls
        .last_at
        .is_some_and(|at| at >= since && now.since(at) < config.timing.ttl() / 3);
    let refused = cx
        .outcome(Task::Failover)
        .is_some_and(|last| now.since(last.at) < config.timing.loop_wait());
    if (trouble == Trouble::NoSessions && overloaded) || refused {
        return None;
    }
    cx.wake_in(Duration::from_secs(1));
    let Takeover::By(candidate) = successor::search(cx, successor::best) else {
        return None;
    };
    // Do not fail over from a full disk to a candidate whose disk is nearly full.
    let same_fate = trouble == Trouble::DiskFull && view.member(&candidate)?.trouble.is_some();
    if same_fate {
        return None;
    }
    cx.write(
        Task::Failover,
        transactions::request_failover(view, cx.settings, &candidate),
    );
    Some(Reason::StepAside {
        trouble: trouble.to_string(),
        lasted: now.since(since),
        candidate,
    })
}

/// Killed processes that wait for a disk keep PostgreSQL from starting. The lock cannot be released
/// while they remain (guarantee S10), so the lease is left to expire.
pub fn give_up_for_orphans(cx: &mut Context) {
    let since = cx.memory.server.orphans_since;
    let config = &cx.settings.cluster;
    let due = since.and_then(|since| health::takeover_at((Trouble::CannotWrite, since), config));
    if due.is_some_and(|due| cx.seen.now >= due) {
        cx.keep_leading = false;
    }
}

/// Whether to cancel a restart of the primary. Its stop has no time limit, and would keep a failover waiting.
pub fn outlasts_restart(cx: &mut Context) -> bool {
    let hangs = cx.memory.trouble.is_some_and(Trouble::hangs);
    let wanted = cx.has_stalled_too_long() || cx.request().is_some();
    hangs && wanted && matches!(successor::search(cx, successor::best), Takeover::By(_))
}
