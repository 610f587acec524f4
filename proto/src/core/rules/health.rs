//! Tracks and reports problems of the local disk and postmaster.

use super::context::Context;
use super::handover;
use crate::core::decision::LogLevel;
use crate::core::judge::health;
use crate::core::reason::Reason;
use crate::core::seen::{DISK_SILENT, DataDir};
use crate::dcs::{PgRole, Trouble};

pub fn take_note(cx: &mut Context) {
    let (seen, config) = (cx.seen, &cx.settings.cluster);
    cx.memory.server.observe(seen);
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

/// Processes a request for another leader while the disk hangs, when the rules for a running server are not reached.
pub fn hand_over_without_disk(cx: &mut Context) -> Option<Reason> {
    let leads = cx.tenure().is_some() && cx.memory.role.is(PgRole::Primary) && cx.alive();
    let silent =
        matches!(&cx.seen.postgres.data_dir, DataDir::Unreadable(why) if why == DISK_SILENT);
    (leads && silent && cx.request().is_some()).then(|| handover::decide(cx))?
}

/// Killed processes that wait for a disk keep PostgreSQL from starting. The lock cannot be released
/// while they remain (guarantee S10), so the lease is left to expire.
pub fn give_up_for_orphans(cx: &mut Context) {
    let since = cx.memory.server.orphans_since();
    let config = &cx.settings.cluster;
    let due = since.and_then(|since| health::takeover_at((Trouble::CannotWrite, since), config));
    if due.is_some_and(|due| cx.seen.now >= due) {
        cx.keep_leading = false;
    }
}
