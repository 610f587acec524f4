//! We hold the lock, and PostgreSQL is in recovery: becoming the primary.

use crate::config::SyncMode;
use crate::core::judge::quorum;
use crate::core::judge::tenure::{Lock, Tenure};
use crate::core::judge::{history, lag, slots, sync, transactions};
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::rules::steps::{configure, fence, heirs, peers, release, upstream};
use crate::core::seen::{
    CommitWait, Job, Process, Promotion, RunningJob, Sql, SteppingDown, Task, TaskResult,
};

use crate::dcs::{ClusterView, PgRole, Txn};
use crate::wal::{Lsn, Timeline};
use std::collections::BTreeSet;
use std::time::Duration;

/// The number of failed promotions after which the leader lock is released.
const PROMOTIONS_BEFORE_STEPPING_ASIDE: u32 = 3;

/// How long a member whose promotions fail leaves the lock to others.
const STEP_ASIDE: Duration = Duration::from_secs(10);

/// Tracks a promotion: when it last made progress, and which postmaster was signalled.
pub fn watch(cx: &mut Context) {
    let promoting = |job: &RunningJob| matches!(job.job, Job::Promote { .. });
    let told = |job: &RunningJob| promoting(job) && job.phase.is_promoting();
    match cx.seen.postgres.process {
        Process::Alive { pid } if cx.seen.job.as_ref().is_some_and(told) => {
            cx.memory.server.promotion_signalled(pid);
        }
        Process::Alive { pid } if cx.memory.server.told_to_promote() != Some(pid) => {
            cx.memory.server.promotion_over()
        }
        Process::Alive { .. } | Process::Unknown => {}
        Process::Gone | Process::Orphans => cx.memory.server.promotion_over(),
    }
    if cx.is_primary() {
        cx.memory.server.promotion_over();
    }
    let leads = matches!(cx.lock, Lock::Mine(_)) && cx.settings.cluster.standby_cluster.is_none();
    if !leads || cx.paused() || !is_outstanding(cx) {
        cx.memory.promotion = None;
        return;
    }
    let script = cx
        .seen
        .job
        .as_ref()
        .is_some_and(|job| promoting(job) && !told(job));
    let (now, replayed) = (
        cx.seen.now,
        cx.sample().map_or(Lsn::NONE, |sample| sample.replay_lsn),
    );
    let promotion = cx
        .memory
        .promotion
        .get_or_insert(Promotion::new(now, replayed));
    promotion.observe(now, replayed, script);
}

/// Whether PostgreSQL runs as a standby. If it does not respond, its signal file shows that.
fn is_outstanding(cx: &Context) -> bool {
    let postgres = &cx.seen.postgres;
    match cx.sample() {
        Some(sample) => sample.in_recovery,
        None => {
            let is_standby = postgres.signal_file && !cx.memory.role.is(PgRole::Primary);
            cx.alive() && postgres.sql == Sql::Silent && is_standby
        }
    }
}

/// Releases the lock instead of promoting. In mode `on` we have narrowed `/sync`, so we first ask who has all our WAL.
fn decline(cx: &mut Context, reason: Reason) -> Reason {
    let mut down = SteppingDown::at(cx.seen.now);
    let is_complete = cx.sample().is_some_and(|sample| !sample.lower_bound);
    if cx.settings.cluster.synchronous_mode == SyncMode::On && is_complete {
        let since = cx
            .memory
            .promotion
            .as_ref()
            .map(Promotion::since)
            .unwrap_or_default();
        let round = peers::recent(cx, &peers::present(cx), since, peers::FRESH);
        let is_open = round.is_none_or(|round| heirs::may_still_appear(cx, &round, since));
        if is_open || cx.seen.postgres.sql_at < since {
            cx.probe(Duration::from_millis(20));
            return Reason::AskPeers;
        }
        down = down.without_promotion(heirs::unpromoted(cx));
    }
    release::begin_with(cx, down, reason)
}

pub fn promote(cx: &mut Context, tenure: Tenure) -> Reason {
    if cx.seen.watchdog_failed {
        return decline(cx, Reason::ReleasedForWatchdog);
    }
    if !cx.seen.guardian.fit {
        return decline(cx, Reason::GuardianLost);
    }
    if cx
        .memory
        .candidacy
        .not_before()
        .is_some_and(|at| cx.seen.now < at)
    {
        let why = "see the line above".to_owned();
        return decline(cx, Reason::ReleasedForPrePromote { why });
    }
    if cx.memory.candidacy.failed_promotions() >= PROMOTIONS_BEFORE_STEPPING_ASIDE {
        let reason = decline(cx, Reason::ReleasedForStart);
        if cx.memory.stepping_down.is_none() {
            return reason;
        }
        // Let other members try, instead of taking the lock back at once and failing again
        // (guarantee L10).
        cx.memory.candidacy.stepped_aside(cx.seen.now + STEP_ASIDE);
        cx.memory.starts.count_anew();
        return reason;
    }
    if cx.too_early() {
        return Reason::PromotionPending;
    }
    let above = claim_timeline(cx);
    if let Some(reason) = prepare_sync(cx) {
        return reason;
    }
    let Some(above) = above else {
        return Reason::PreparePromotion {
            what: "the number of the new timeline".into(),
        };
    };
    if !fence::may_open(cx, &tenure) {
        return Reason::ArmFirst;
    }
    cx.probe(Duration::from_millis(20));
    let clean_end = cx.memory.candidacy.clean_end();
    let seen = cx.view().zip(cx.sample());
    cx.start(Job::Promote {
        epoch: tenure.epoch,
        above,
        advance_past: seen.and_then(|(view, sample)| slots::advance_past(view, sample, clean_end)),
    });
    Reason::Promote
}

/// Why the health checks fail although the promotion has ended. A client may override the read-only default, so it must
/// not be routed here yet.
pub fn unready(cx: &Context) -> Option<String> {
    (cx.seen.postgres.awaits_advance && cx.is_primary())
        .then(|| "the WAL is being advanced for the consumers of logical slots".to_owned())
}

/// The highest timeline known to be in use anywhere. A manual promotion does not reserve its number, and two timelines
/// with the same number would be indistinguishable.
pub fn highest_timeline(cx: &Context, mine: Timeline) -> Timeline {
    let files = cx
        .seen
        .postgres
        .history
        .as_ref()
        .map(|(file, _)| file.timeline);
    let keys = cx.view().into_iter().flat_map(|view| view.members.values());
    // Unless etcd has lost it, the remembered number may be our own reservation.
    let remembered = cx.remembered().and_then(|known| known.timeline);
    let lost =
        remembered.filter(|_| remembered > cx.view().and_then(ClusterView::highest_timeline));
    // Neither reverted data nor etcd may show a timeline that this server has just led.
    let system = cx.seen.postgres.control.as_ref().map(|c| c.system_id);
    let flushed = cx.memory.own_wal.flushed();
    let led = flushed.filter(|point| Some(point.system) == system);
    let all = [Some(mine), files, lost, led.map(|point| point.timeline)].into_iter();
    all.chain(keys.map(|m| m.record.timeline))
        .chain(peers::numbers_in_use(cx).map(|(_, timeline)| timeline))
        .flatten()
        .fold(mine, Timeline::max)
}

/// Reserves the next timeline number in `/timeline` (guarantee S4). Once that is done, returns the
/// number that the new timeline must exceed.
fn claim_timeline(cx: &mut Context) -> Option<Timeline> {
    let view = cx.view()?;
    let sample = cx.sample()?;
    let now = cx.seen.wall.to_iso();
    let unchecked = u32::from(cx.seen.archive_silent) * history::UNCHECKED_TIMELINES;
    let highest = highest_timeline(cx, sample.timeline?);
    let claimant = history::Claimant {
        me: &cx.settings.me,
        timeline: Timeline(highest.0.saturating_add(unchecked)),
        position: lag::position(sample),
        now: &now,
        system: cx.seen.postgres.control.as_ref().map(|c| c.system_id),
    };
    match history::claim(view, &claimant) {
        history::Claim::Above(timeline) => Some(timeline),
        history::Claim::Write(claim) => {
            let txn = transactions::claim_timeline(view, cx.settings, &claim);
            cx.write(Task::History, txn);
            None
        }
    }
}

/// Guarantee S9: sets `synchronous_standby_names` to match `/sync` before the promotion, so that
/// the next election finds every acknowledged commit.
fn prepare_sync(cx: &mut Context) -> Option<Reason> {
    let view = cx.view()?;
    let preparing = |what: &str| Reason::PreparePromotion { what: what.into() };
    if let Some(txn) = change_of_sync_key(cx, view) {
        cx.write(Task::Sync, txn);
        return Some(preparing("the sync key"));
    }
    // A write from before the agent's restart may still be in flight, and its condition on the leader's name holds again.
    if !configure::settle_sync_key(cx) {
        return Some(preparing("the sync key"));
    }
    if cx.settings.cluster.is_synchronous() && cx.seen.dcs.watching_since.is_none() {
        // Our own commits do not reach the view while the watch is interrupted.
        return Some(preparing("the sync key"));
    }
    let configured = configure::as_role(cx, configure::Role::Promoting(view, &cx.settings.me));
    if cx.settings.cluster.synchronous_mode == SyncMode::Off {
        // Commits are asynchronous, so a configuration that PostgreSQL rejects need not block the promotion.
        return (!configured && !refuses_configuration(cx)).then(|| preparing("the configuration"));
    }
    let unprepared = preparing("synchronous standby names");
    match configured {
        true => wait_for_checkpointer(cx, unprepared),
        false => Some(unprepared),
    }
}

/// The write of `/sync` that must precede the promotion.
fn change_of_sync_key(cx: &Context, view: &ClusterView) -> Option<Txn> {
    let (key, settings) = (&view.sync, cx.settings);
    let is_ours = key.leader.as_ref() == Some(&settings.me);
    match settings.cluster.synchronous_mode {
        // If the mode were switched on again, the standbys would rely on this outdated key (guarantee S3).
        SyncMode::Off => key
            .is_active()
            .then(|| transactions::delete_sync(key, settings)),
        SyncMode::On => {
            let prepared =
                sync::pre_promotion(view, &settings.me, settings.cluster.synchronous_mode_strict);
            // If we are promoted again, `/sync` already names us as leader. It must still be
            // rewritten if it lists standbys that commits will no longer wait for (guarantee S3).
            let named: BTreeSet<&String> = key.standbys.iter().collect();
            let same = is_ours && named == prepared.standbys.iter().collect();
            (!same).then(|| transactions::write_sync(key, settings, &prepared.standbys, 0))
        }
        SyncMode::Quorum if is_ours => None,
        SyncMode::Quorum => {
            // The standby may have caught up while our write is in flight. That write must not arrive after the promotion.
            let unchanged = || {
                cx.sync_write_is_open()
                    .then(|| (key.standbys.clone(), key.quorum))
            };
            let (voters, quorum) =
                quorum::without_diverged(view, &settings.me).or_else(unchanged)?;
            // Guarantee S3: with a lower quorum, the key's leader could win without the removed voters. We start alone
            // instead, as in mode `on`. The worst case: no other member can be elected until it has caught up with us.
            if quorum < key.quorum && !quorum::names_last_primary(view) {
                return Some(transactions::write_sync(key, settings, &[], 0));
            }
            Some(transactions::narrow_sync(key, settings, &voters, quorum))
        }
    }
}

/// Guarantee S3: the first commits after the promotion must already wait for the standbys that are named.
fn wait_for_checkpointer(cx: &mut Context, waiting: Reason) -> Option<Reason> {
    let (sample, conf) = (cx.sample()?, cx.seen.postgres.conf.as_ref()?);
    if conf.sync_names.is_empty() || sample.commit_wait == CommitWait::Proved {
        return None;
    }
    if sample.closed {
        // Without a session, only a start shows which names the checkpointer has.
        upstream::restart(cx, upstream::Source::Nobody, cx.start_limit(), None);
        return Some(Reason::StartForPromotion);
    }
    cx.probe(Duration::from_millis(50));
    Some(waiting)
}

/// Whether applying the PostgreSQL configuration has failed since the promotion began.
fn refuses_configuration(cx: &Context) -> bool {
    let began = cx.memory.promotion.as_ref().map(Promotion::since);
    cx.outcome(Task::Configure).is_some_and(|outcome| {
        matches!(outcome.result, TaskResult::Failed(_)) && Some(outcome.at) >= began
    })
}

#[cfg(test)]
mod tests;
