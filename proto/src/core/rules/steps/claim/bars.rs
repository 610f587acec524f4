//! The conditions that forbid this member to take the lock. Each returns the reason if it applies.

use crate::core::judge::election::{Obstacle, Verdict, obstacles};
use crate::core::judge::{failsafe, protocol, status};
use crate::core::reason::{Cause, Reason};
use crate::core::rules::context::Context;
use crate::core::rules::steps::{epochs, older_data, outdated};
use crate::core::seen::StoredGrant;
use crate::dcs::ClusterView;
use crate::dcs::RecordState;
use crate::time::MonoTime;
use std::time::Duration;

/// The obstacles that this member also reports to the others.
pub fn obstacle(cx: &mut Context) -> Option<Reason> {
    let own = status::abilities(cx.seen, cx.settings, cx.sample(), older_data::is_forked(cx));
    let is_chosen = outdated::is_named(cx) && cx.request().is_some_and(|r| !r.is_switchover());
    obstacles(&own).find_map(|obstacle| match obstacle {
        Obstacle::Tagged => Some(forbidden(Some(Cause::NoFailoverTag), "nofailover")),
        Obstacle::LockedOut => Some(not_allowed("PostgreSQL rejects the agent's login")),
        Obstacle::Forked if is_chosen => None,
        Obstacle::Forked => Some(older_data::missing(cx).map_or_else(
            || {
                forbidden(
                    Some(Cause::Forked),
                    "this server has run as a primary on older data",
                )
            },
            older_data::reason,
        )),
        Obstacle::CannotFence if cx.paused() => None,
        Obstacle::CannotFence => {
            let cause = match cx.seen.watchdog_failed {
                true => Cause::WatchdogUnusable,
                false => Cause::GuardianUnfit,
            };
            Some(forbidden(
                Some(cause),
                "watchdog or guardian cannot be used",
            ))
        }
    })
}

/// Guarantee S20: the last leader may be continuing without etcd, and without a grant from this member.
pub fn not_in_failsafe(cx: &mut Context) -> Option<Reason> {
    let (view, config, me) = (cx.view()?, &cx.settings.cluster, &cx.settings.me);
    let was_leader = cx.seen.postgres.led.is_some() && epochs::led_last(cx);
    let unlisted = failsafe::may_continue_without(view, config, me)
        || (!was_leader && failsafe::may_continue_unannounced(view, config, me));
    unlisted.then_some(Reason::NotBest {
        verdict: Verdict::NotInFailsafe,
    })
}

/// Keeps the time for [`just_listed`]. Runs before the rules in every decision.
pub fn note_listing(cx: &mut Context) {
    if let Some(view) = cx.view() {
        let unlisted = failsafe::may_continue_without(view, &cx.settings.cluster, &cx.settings.me);
        cx.memory.candidacy.note_listing(unlisted, cx.seen.now);
    }
}

/// Guarantee S20: the lease may rest on grants that the leader requested before it listed this member. The worst case:
/// the leader is lost between that write and its renewal, and this member waits for the takeover wait twice.
pub fn just_listed(cx: &mut Context) -> Option<Reason> {
    let record = &cx.view()?.record.as_ref()?.record;
    let until = cx.memory.candidacy.listed_at()? + Duration::from_millis(record.wait_ms());
    if record.state != RecordState::Held || record.owner == cx.settings.me || cx.seen.now >= until {
        return None;
    }
    cx.wake(until);
    Some(not_allowed(
        "/failsafe has only just listed this member: waiting until the last leader's lease is over",
    ))
}

/// A request that names this member ends the wait of [`failed_lately`], because the leader stops for its candidate. The
/// worst case: the promotion fails once more for each request.
pub fn note_request(cx: &mut Context) {
    if cx.is_named() && cx.tenure().is_none() {
        cx.memory.candidacy.stand_again();
    }
}

pub fn failed_lately(cx: &mut Context) -> Option<Reason> {
    let at = cx
        .memory
        .candidacy
        .not_before()
        .filter(|at| cx.seen.now < *at)?;
    cx.wake(at);
    Some(not_allowed("a recent promotion has failed"))
}

pub fn not_allowed(why: &str) -> Reason {
    forbidden(None, why)
}

/// As [`not_allowed`], with a cause where an operator has to act.
fn forbidden(cause: Option<Cause>, why: &str) -> Reason {
    Reason::NotAllowed {
        why: why.to_owned(),
        cause,
    }
}

/// Forbids taking the lock while we have agreed not to take over from a leader without etcd (a
/// failsafe grant, guarantee S20). The grant ends early if `/record` is released: only its holder
/// can have received a grant, and it releases the lock only when PostgreSQL cannot write (guarantee
/// S10). A missing `/leader` does not end the grant, since the key may merely have expired. Nor
/// does a released `/record` that is older than our WAL, because it comes from a backup of etcd.
pub fn open_grant(cx: &mut Context) -> Option<Reason> {
    let record = cx.view()?.record.as_ref().map(|entry| &entry.record);
    let known = cx.seen.postgres.wal_epoch;
    if record.is_some_and(|r| r.state == RecordState::Released && r.epoch >= known) {
        return None;
    }
    let until = granted_until(cx)?;
    if cx.seen.now >= until {
        return None;
    }
    cx.wake(until);
    Some(not_allowed(
        "I promised a primary in failsafe mode not to take over yet",
    ))
}

/// When our last agreement not to take over (a failsafe grant) expires. If the disk does not show
/// what was granted before the agent's restart, assume a grant at the restart, unless this server
/// was the primary. If `failsafe_mode` is not set, grants need not be stored: see
/// [`failsafe::terms`](crate::core::judge::failsafe::terms).
pub fn granted_until(cx: &Context) -> Option<MonoTime> {
    let ttl = cx.settings.cluster.timing.ttl();
    let asked = cx.seen.failsafe_caller.as_ref();
    let chosen = cx.settings.cluster.failsafe_mode == Some(true);
    let earlier = match cx.seen.postgres.stored_grant {
        StoredGrant::Nothing => None,
        StoredGrant::At(at) => Some(at),
        StoredGrant::Unknown if chosen && !cx.memory.leading.last_primary() => cx.memory.began,
        StoredGrant::Unknown => None,
    };
    let asked = asked.map(|caller| caller.until(ttl));
    asked.max(earlier.map(|at| at + ttl))
}

/// Members that were running when etcd lost its data get this long to appear, before a new standby cluster begins.
const SEED_WAIT: Duration = Duration::from_secs(3);

/// Guarantee S23: etcd was wiped or replaced, so it no longer says which members have all commits.
/// Only the last primary, or a member that an operator names, may lead. It first waits until any
/// lease from the lost etcd must have expired.
pub fn unknown_cluster(cx: &mut Context) -> Option<Reason> {
    let view = cx.view()?;
    if outdated::knows_cluster(cx) {
        return None;
    }
    if seeds_standby_cluster(cx, view) {
        let until = cx.seen.dcs.watching_since? + SEED_WAIT;
        if cx.seen.now >= until {
            return None;
        }
        cx.wake(until);
        let why = "etcd has no record of this standby cluster: waiting for other members";
        return Some(not_allowed(why));
    }
    let (what, led_last) = if outdated::is_outdated(cx) {
        let led = cx.memory.leading.led().or(cx.seen.postgres.led);
        let led_last = led.is_some_and(|led| led.epoch >= epochs::highest_epoch(cx));
        let owner = view.record.as_ref().map(|entry| &entry.record.owner);
        if led_last && owner == Some(&cx.settings.me) {
            // We were the last leader, so there is no other member's lease to wait for.
            return None;
        }
        ("etcd was restored from a backup", led_last)
    } else {
        let led_last = cx.memory.leading.last_primary() && epochs::led_last(cx);
        ("etcd has no record of this cluster", led_last)
    };
    if !outdated::is_named(cx) && !led_last {
        let who = "only its last primary may lead, or a member named with gardenctl failover";
        return Some(forbidden(
            Some(Cause::NotLastPrimary),
            &format!("{what}: {who}"),
        ));
    }
    let native = Duration::from_millis(cx.settings.cluster.native.wait_ms);
    let quarantine = outdated::longest_lease(cx).max(native);
    let until = cx.seen.dcs.watching_since? + quarantine;
    if cx.seen.now >= until {
        return None;
    }
    cx.wake(until);
    // Round up to 10 s, because the message is logged again whenever its text changes.
    let left = cx.seen.now.until(until).as_millis().div_ceil(10_000) * 10;
    let why = format!("{what}: another member may still lead it; this wait ends within {left} s");
    Some(not_allowed(&why))
}

/// Whether this is a new standby cluster that begins with an existing data directory. Its leader takes no writes, but
/// it writes `standby_cluster` to `/config`, which would demote a real primary. That section may be left in the local
/// file from before the cluster was promoted. So there must be no sign of an existing cluster, such as a stored
/// configuration, a leader that this agent has seen, or a trace in etcd.
fn seeds_standby_cluster(cx: &Context, view: &ClusterView) -> bool {
    cx.settings.cluster.standby_cluster.is_some()
        && cx.seen.no_stored_config
        && !cx.remembered().is_some_and(|known| known.writable)
        && cx.memory.last_locked.is_none()
        && view.initialize.is_none()
        && view.record.is_none()
        && !view.members.values().any(|entry| entry.record.is_primary())
}

/// Guarantee S2x: `/record` was deleted, and the leader that held it may not have noticed.
pub fn lock_deleted(cx: &mut Context) -> Option<Reason> {
    let until = outdated::lost_lease_ends(cx).filter(|until| cx.seen.now < *until)?;
    cx.wake(until);
    Some(not_allowed(
        "/record was deleted: waiting for ttl, until the last leader's lease is over",
    ))
}

/// Guarantee S2x: the owner of a restored `/record` may have a longer lease than the key shows.
/// The worst case: the lease was merely shortened while this agent was down, and the failover takes as long as Patroni's.
pub fn lease_may_be_longer(cx: &mut Context) -> Option<Reason> {
    let record = &cx.view()?.record.as_ref()?.record;
    let until = cx.memory.etcd.shortened_at()? + outdated::longest_lease(cx);
    if record.state != RecordState::Held || record.owner == cx.settings.me || cx.seen.now >= until {
        return None;
    }
    cx.wake(until);
    Some(not_allowed(
        "/record may be from a backup: waiting for ttl, until the last leader's lease is over",
    ))
}

/// Guarantee S2x: a primary has no deadline in pause. After it, the primary's agent gets the takeover wait to renew its
/// lease or to stop, even if its standbys have disconnected or `/record` is missing. The worst case: a leader that is
/// lost just then is replaced that much later.
pub fn pause_just_ended(cx: &mut Context) -> Option<Reason> {
    let (view, native) = (cx.view()?, &cx.settings.cluster.native);
    let may_run = match view.record.as_ref().map(|entry| &entry.record) {
        Some(record) => record.state == RecordState::Held && record.owner != cx.settings.me,
        None => native.record_lease && protocol::all_ours(view),
    };
    let until = cx.memory.paused_at? + Duration::from_millis(native.wait_ms);
    if !may_run || cx.seen.now >= until {
        return None;
    }
    cx.wake(until);
    Some(not_allowed(
        "the pause has just ended: waiting for the last leader to renew its lease or to stop",
    ))
}

/// A leader that has crashed in pause may have asynchronous commits that we lack, and its agent starts it only after the
/// pause. It gets the takeover wait to recover. The worst case: it cannot start, and is replaced that much later.
pub fn crashed_in_pause(cx: &mut Context) -> Option<Reason> {
    let (view, config) = (cx.view()?, &cx.settings.cluster);
    let record = &view.record.as_ref()?.record;
    let has_crashed = record.state == RecordState::Released
        && record.final_position.is_none()
        && record.owner != cx.settings.me
        && view.member(&record.owner).is_some();
    let until = cx.memory.paused_at? + Duration::from_millis(config.native.wait_ms);
    if !has_crashed || config.is_synchronous() || cx.is_named() || cx.seen.now >= until {
        return None;
    }
    cx.wake(until);
    Some(not_allowed(
        "the pause has just ended: waiting for the last leader to recover from its crash",
    ))
}
