//! Quorum-fenced failover: the standbys of a synchronous primary cut it off
//! themselves, so that its successor need not wait for a lease to run out.
//!
//! ```text
//! streaming ──suspicion──▶ promise stored, stream cut, key written ──▶ promises of F counted
//!     ▲                            │                                        │ we are the most advanced
//!     └── key deleted, then forgotten ◀── no quorum, or a newer epoch leads  ▼
//!                                                       one transaction: record, /sync, each promise
//! ```
//!
//! Why it is safe: a commit that was acknowledged is flushed on at least `k` of the synchronous set
//! `S`; `F` has at least `|S| - k + 1` of it, so some member of `F` holds the commit, and the most
//! advanced one holds all of them, since `S` only ever received one line of WAL in this epoch: a
//! member that has not streamed in this epoch has no vote. After `F` has promised, fewer than `k` of
//! `S` can still acknowledge. Clocks play no part (S3).

use crate::core::decision::Action;
use crate::core::judge::promises::{may_vote, needed, not_applicable, of_a_leader, takeover_set};
use crate::core::judge::{election, transactions};
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::rules::steps::{ask, claim, doubt, epochs, outdated, withdraw};
use crate::core::seen::{SqlSample, Suspicion, Task, TaskResult};
use crate::dcs::{RecordEntry, RecordState};
use crate::ids::{Epoch, MemberName};
use crate::time::MonoTime;
use std::time::Duration;

/// How long the most advanced promiser is left alone before another set of promises is looked for.
const BEST_GRACE: Duration = Duration::from_secs(1);

/// How long promises are waited for before they are withdrawn, if the old leader came back.
const QUORUM_GRACE: Duration = Duration::from_secs(3);

/// A PostgreSQL that does not answer within this, while its agent is silent too, is not there.
const SQL_LIMIT: Duration = Duration::from_millis(500);

/// Called by a standby whose cluster has a leader other than itself.
pub fn consider(cx: &mut Context, leader: &MemberName, sample: &SqlSample) -> Option<Reason> {
    let view = cx.view()?;
    let entry = view.record.as_ref()?;
    if let Some(reason) = withdraw::withdraw_if_over(cx, entry) {
        return Some(reason);
    }
    note_epoch(cx, entry, leader, sample);
    if !cx.seen.dcs.confirmed || outdated::is_outdated(cx) {
        cx.memory.suspicion = Suspicion::default();
        return None;
    }
    let promised = cx.seen.postgres.promised == Some(entry.record.epoch);
    let paused = cx.paused().then_some("the cluster is paused");
    if let Some(why) = not_applicable(view, cx.settings).or(paused) {
        cx.memory.suspicion = Suspicion::default();
        return promised.then(|| withdraw::withdraw(cx, entry.record.epoch, why.to_owned()));
    }
    if promised {
        return Some(promised_state(cx, entry, leader, sample));
    }
    let votes = may_vote(view, &cx.settings.me, cx.seen.postgres.wal_epoch)
        && sample.timeline.is_some_and(|mine| of_a_leader(view, mine));
    if entry.record.state != RecordState::Held || !votes {
        return None;
    }
    suspect(cx, entry, leader, sample)
}

fn note_epoch(cx: &mut Context, entry: &RecordEntry, leader: &MemberName, sample: &SqlSample) {
    let epoch = entry.record.epoch;
    // A record that was deleted by hand may begin with a lower one: what is on disk stays.
    if cx.seen.postgres.wal_epoch >= epoch || entry.record.owner != *leader {
        return;
    }
    let on_its_branch = cx.member(leader).is_some_and(|m| {
        m.role.as_deref() == Some("primary")
            && m.timeline.is_some()
            && m.timeline == sample.timeline
    });
    let streams = sample.receiver.as_ref().is_some_and(|r| {
        r.status == "streaming" && r.timeline.is_some() && r.timeline == sample.timeline
    });
    if on_its_branch && streams && cx.memory.rejoin.state != crate::core::seen::RewindState::Need {
        cx.push(Action::NoteWalEpoch(epoch));
    }
}

/// Three things together, never fewer: no renewal for the suspicion time or after a challenge, the leader's agent does not
/// answer, and its PostgreSQL does not either, be it that our stream from it broke or that it cannot be
/// reached any more. A record that is still renewed vetoes, and so do an agent that is being restarted
/// (its PostgreSQL streams) and a PostgreSQL that is (its agent answers).
fn suspect(
    cx: &mut Context,
    entry: &RecordEntry,
    leader: &MemberName,
    sample: &SqlSample,
) -> Option<Reason> {
    let Some(limit) = patience(cx, entry) else {
        cx.memory.suspicion = Suspicion::default();
        return None;
    };
    let seen = cx
        .seen
        .dcs
        .record_seen
        .filter(|seen| seen.modified == entry.modified)?;
    let silent = cx.seen.now.since(seen.since);
    if silent < limit {
        cx.memory.suspicion = Suspicion::default();
        cx.wake(seen.since + limit);
        return None;
    }
    let again = cx
        .memory
        .suspicion
        .found_alive
        .map(|at| at + ask::ASK_LIMIT);
    if let Some(again) = again.filter(|again| cx.seen.now < *again) {
        cx.wake(again);
        return None;
    }
    let since = *cx.memory.suspicion.since.get_or_insert(cx.seen.now);
    cx.probe(Duration::from_millis(100));
    let url = cx.member(leader).and_then(|m| m.api_url.clone())?;
    let streams = sample
        .receiver
        .as_ref()
        .is_some_and(|r| r.status == "streaming");
    // Both questions at once: each may cost its whole limit.
    let sql = if streams {
        leader_sql(cx, leader)
    } else {
        Some(false)
    };
    let asked = ask::asked_since(cx, [(leader.clone(), url)].into(), since, ask::ASK_LIMIT);
    let (true, Some(sql)) = (asked, sql) else {
        return None;
    };
    let agent = cx
        .seen
        .peers
        .get(leader)
        .is_some_and(|answer| answer.status.is_some());
    if agent || sql {
        // Alive; looked at again from the start, in a while: every answer wakes us.
        cx.memory.suspicion = Suspicion {
            found_alive: Some(cx.seen.now),
            ..Suspicion::default()
        };
        cx.wake_in(ask::ASK_LIMIT);
        return None;
    }
    if cx.may(Task::Promise) {
        cx.memory.suspicion.promised_at = Some(cx.seen.now);
        cx.push(Action::Promise(entry.record.epoch));
    }
    Some(Reason::Suspect {
        leader: leader.clone(),
        silent,
    })
}

/// How long the record may stand still before we look at the leader. `None` for one that stands still while all is well.
fn patience(cx: &Context, entry: &RecordEntry) -> Option<Duration> {
    let limit = Duration::from_millis(cx.settings.cluster.native.suspect_ms);
    match (entry.record.challenge_ms, &entry.record.challenger) {
        (None, _) => Some(limit),
        // A leader that has etcd answers a challenge at once.
        (Some(_), Some(_)) => Some(limit / 4),
        (Some(_), None) => None,
    }
}

/// Whether the leader's PostgreSQL answers; `None` while that is being found out. A stream says nothing
/// here: over a network that swallows packets it looks alive for seconds.
fn leader_sql(cx: &mut Context, leader: &MemberName) -> Option<bool> {
    let Some(asked) = cx.memory.suspicion.sql_asked else {
        if cx.may(Task::Lineage) {
            let upstream = cx.upstream_of(leader)?;
            cx.memory.suspicion.sql_asked = Some(cx.seen.now);
            cx.push(Action::AskLineage {
                leader: leader.clone(),
                upstream,
            });
        }
        cx.wake_in(SQL_LIMIT);
        return None;
    };
    if let Some(outcome) = cx
        .outcome(Task::Lineage)
        .filter(|outcome| outcome.at >= asked)
    {
        return Some(outcome.result == TaskResult::Done);
    }
    if cx.seen.now.since(asked) >= SQL_LIMIT {
        return Some(false);
    }
    cx.wake(asked + SQL_LIMIT);
    None
}

/// Our promise is on disk. Whether its key is in etcd yet, the view tells.
fn promised_state(
    cx: &mut Context,
    entry: &RecordEntry,
    leader: &MemberName,
    sample: &SqlSample,
) -> Reason {
    let Some(view) = cx.view() else {
        return Reason::EtcdNeverRead;
    };
    let epoch = entry.record.epoch;
    let need = u32::try_from(needed(view)).unwrap_or(u32::MAX);
    cx.probe(Duration::from_millis(200));
    cx.wake_in(Duration::from_millis(200));
    let promised_at = *cx.memory.suspicion.promised_at.get_or_insert(cx.seen.now);
    // However many promises there are: their members may all be unable to lead, and commits wait for us.
    if heard_at(cx, entry, leader) > Some(promised_at)
        && cx.seen.now.since(promised_at) >= QUORUM_GRACE
        && cx.may(Task::Promise)
    {
        let why = format!("{leader} is alive and no member has taken over");
        return withdraw::withdraw(cx, epoch, why);
    }
    if view
        .fences
        .get(&cx.settings.me)
        .is_none_or(|f| f.promise.epoch != epoch)
    {
        // An earlier life stored it and did not publish it, or the write is under way. It says how much WAL we hold,
        // which a server that replays its own does not know yet (S3).
        if !sample.lower_bound && cx.may(Task::Promise) {
            cx.push(Action::Promise(epoch));
        }
        return Reason::WaitPromises { have: 0, need };
    }
    let config = &cx.settings.cluster;
    if let Err(have) = takeover_set(view, config, epoch, 0) {
        cx.memory.suspicion.quorum_since = None;
        return Reason::WaitPromises {
            have: u32::try_from(have).unwrap_or(u32::MAX),
            need,
        };
    }
    let quorum_since = *cx.memory.suspicion.quorum_since.get_or_insert(cx.seen.now);
    // The most advanced of all promises takes over. If it does not, the next set is asked.
    let skip =
        usize::try_from(cx.seen.now.since(quorum_since).as_millis() / BEST_GRACE.as_millis())
            .unwrap_or(usize::MAX);
    let set = takeover_set(view, config, epoch, skip).unwrap_or_default();
    let Some(best) = set.first() else {
        return Reason::EtcdNeverRead;
    };
    if *best != cx.settings.me {
        return Reason::LeaveToPromised { best: best.clone() };
    }
    let promise = view.fences.get(best).map(|entry| &entry.promise);
    let end = promise.map(|p| (p.timeline, p.lsn)).unwrap_or_default();
    if let Some(verdict) = election::barred(view, config, best, end) {
        return Reason::NotBest { verdict };
    }
    if let Some(reason) = claim::held_back(cx) {
        return reason;
    }
    let claimant = epochs::claimant(cx);
    if let Some(txn) = transactions::fenced_claim(view, &claimant, &set) {
        cx.write(Task::Lock, txn);
    }
    Reason::FencedClaim {
        epoch: Epoch(epoch.0.saturating_add(1)),
    }
}

/// The leader's last sign of life: it has renewed its record, said that it leads, or asked for a failsafe grant.
fn heard_at(cx: &Context, entry: &RecordEntry, leader: &MemberName) -> Option<MonoTime> {
    let record = cx.seen.dcs.record_seen;
    let renewed = record.filter(|seen| seen.modified == entry.modified);
    let asked = cx.leader_without_key(leader).map(|caller| caller.at);
    let told = doubt::told_at(cx, leader, &entry.record);
    renewed.map(|seen| seen.since).max(told).max(asked)
}
