//! We hold the lock, and PostgreSQL is in recovery: becoming the primary.

use crate::config::SyncMode;
use crate::core::judge::tenure::{Lock, Tenure};
use crate::core::judge::{history, lag, sync, transactions};
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::rules::steps::{configure, fence, peers, release, upstream};
use crate::core::seen::{
    Candidacy, CommitWait, Job, Process, Promotion, RunningJob, Task, TaskResult,
};
use crate::dcs::SyncRecord;
use crate::wal::Timeline;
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
    let Some(sample) = cx
        .sample()
        .filter(|s| leads && s.in_recovery && !cx.paused())
    else {
        cx.memory.promotion = None;
        return;
    };
    let script = cx
        .seen
        .job
        .as_ref()
        .is_some_and(|job| promoting(job) && !told(job));
    let (now, replayed) = (cx.seen.now, sample.replay_lsn);
    let promotion = cx
        .memory
        .promotion
        .get_or_insert(Promotion::new(now, replayed));
    promotion.observe(now, replayed, script);
}

pub fn promote(cx: &mut Context, tenure: Tenure) -> Reason {
    if cx.seen.watchdog_failed {
        return release::begin(cx, None, Reason::ReleasedForWatchdog);
    }
    if !cx.seen.guardian.fit {
        return release::begin(cx, None, Reason::GuardianLost);
    }
    if cx
        .memory
        .candidacy
        .not_before()
        .is_some_and(|at| cx.seen.now < at)
    {
        let why = "see the line above".to_owned();
        return release::begin(cx, None, Reason::ReleasedForPrePromote { why });
    }
    if cx.memory.candidacy.failed_promotions() >= PROMOTIONS_BEFORE_STEPPING_ASIDE {
        // Let other members try, instead of taking the lock back at once and failing again
        // (guarantee L10).
        cx.memory.candidacy = Candidacy::default();
        cx.memory.candidacy.abstain(cx.seen.now + STEP_ASIDE);
        cx.memory.starts.count_anew();
        return release::begin(cx, None, Reason::ReleasedForStart);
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
    cx.start(Job::Promote {
        epoch: tenure.epoch,
        above,
    });
    Reason::Promote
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
    let all = [Some(mine), files].into_iter();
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
    let claimant = history::Claimant {
        me: &cx.settings.me,
        timeline: highest_timeline(cx, sample.timeline?),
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
    let strict = cx.settings.cluster.synchronous_mode_strict;
    let role = configure::Role::Promoting(view, &cx.settings.me);
    match cx.settings.cluster.synchronous_mode {
        SyncMode::Off if view.sync.is_active() => {
            // If the mode were switched on again, the standbys would rely on this outdated key (guarantee S3).
            cx.write(
                Task::Sync,
                transactions::delete_sync(&view.sync, cx.settings),
            );
            return Some(Reason::PreparePromotion {
                what: "the sync key".into(),
            });
        }
        SyncMode::Off => {
            // Commits are asynchronous, so a configuration that PostgreSQL rejects need not block the promotion.
            let settled = configure::as_role(cx, role) || refuses_configuration(cx);
            return (!settled).then(|| Reason::PreparePromotion {
                what: "configuration".into(),
            });
        }
        SyncMode::On => {
            let prepared = sync::pre_promotion(view, &cx.settings.me, strict);
            // If we are promoted again, `/sync` already names us as leader. It must still be
            // rewritten if it lists standbys that commits will no longer wait for (guarantee S3).
            let named: BTreeSet<&String> = view.sync.standbys.iter().collect();
            let same = view.sync.leader.as_ref() == Some(&cx.settings.me)
                && named == prepared.standbys.iter().collect();
            if !same || !cx.sync_key_is_known() {
                let txn = transactions::write_sync(&view.sync, cx.settings, &prepared.standbys, 0);
                cx.write(Task::Sync, txn);
                return Some(Reason::PreparePromotion {
                    what: "the sync key".into(),
                });
            }
        }
        SyncMode::Quorum => {
            if view.sync.leader.as_ref() == Some(&cx.settings.me) && !cx.sync_key_is_known() {
                // A write of `/sync` from before the agent's restart may still be in flight, and its condition on the
                // leader's name holds again. Rewriting the key unchanged makes that write fail.
                let SyncRecord {
                    standbys, quorum, ..
                } = &view.sync;
                let txn = transactions::write_sync(&view.sync, cx.settings, standbys, *quorum);
                cx.write(Task::Sync, txn);
                return Some(Reason::PreparePromotion {
                    what: "the sync key".into(),
                });
            }
        }
    }
    let unprepared = Reason::PreparePromotion {
        what: "synchronous standby names".into(),
    };
    match configure::as_role(cx, role) {
        true => wait_for_checkpointer(cx, unprepared),
        false => Some(unprepared),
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
