//! Decides when a synchronous standby disconnects from a failed leader. The leader must not have renewed `/record`, for
//! a time that depends on the evidence:
//!
//! | evidence | verdict |
//! |---|---|
//! | its agent answers, its kernel accepts connections, or WAL or heartbeats arrive | alive: only the end of its lease replaces it |
//! | its machine refuses connections to the agent, and our stream continues | alive: the agent is being restarted |
//! | its machine refuses connections to the agent, and our stream has ended | dead: at once |
//! | nothing | silent: after `garden.patience` and one heartbeat without a sign of life |
//!
//! Only the agent's port is tried, so an overloaded PostgreSQL loses no connection and no WAL sender to these checks.

use crate::config::garden::DOUBT;
use crate::core::decision::Action;
use crate::core::judge::cut_offs;
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::rules::steps::{doubt::Signs, peers};
use crate::core::seen::{Host, SqlSample, Task, TaskResult};
use crate::dcs::txn::TxnOutcome;
use crate::dcs::{Compare, Key, RecordEntry, Txn};
use crate::ids::MemberName;
use crate::time::MonoTime;
use std::time::Duration;

/// The minimum interval between two requests to the leader, because a request may fail immediately.
const ASK_PAUSE: Duration = Duration::from_millis(100);

/// Disconnects this standby (a cut-off) from a leader that is dead, or has been silent for long enough.
pub fn suspect(
    cx: &mut Context,
    entry: &RecordEntry,
    leader: &MemberName,
    sample: &SqlSample,
) -> Option<Reason> {
    let now = cx.seen.now;
    let seen = cx.seen.dcs.record_seen;
    let seen = seen.filter(|seen| seen.modified == entry.modified)?.since;
    let alive = last_sign(cx, entry, seen, leader, sample);
    let silence = allowed_silence(cx, entry);
    let first_look = renewal_limit(entry).map(|limit| seen + limit);
    if first_look.is_none_or(|at| now < at) {
        cx.memory.suspicion.interrupt();
        cx.wake(first_look?);
        return None;
    }
    let since = cx.memory.suspicion.begin(now);
    cx.probe(Duration::from_millis(100));
    let is_overdue = has_missed_a_renewal(cx, entry, since);
    let streams = (sample.receiver.as_ref()).is_some_and(|r| r.streams());
    let due = alive.max(seen - cut_offs::CHALLENGE_DELAY) + silence;
    let Some(answer) = peers::received_from(cx, leader, since) else {
        return ask_at(cx, leader, now);
    };
    let how = match answer.host {
        Host::Refuses if !streams => "its machine refuses connections",
        Host::Silent if answer.status.is_none() && answer.asked_at >= due => match is_overdue {
            true => "it does not respond",
            false => return ask_at(cx, leader, answer.asked_at + peers::FIRST_RESULTS),
        },
        Host::Silent if answer.status.is_none() => {
            // Send another request before `due` only if it can finish in time. It must not delay
            // the request at `due`, which decides whether we disconnect.
            let fits = now + peers::FIRST_RESULTS + ASK_PAUSE < due;
            let next = if fits {
                answer.asked_at + ASK_PAUSE
            } else {
                due
            };
            return ask_at(cx, leader, next);
        }
        _ => {
            cx.memory.doubt.was_alive(answer.asked_at);
            return ask_at(cx, leader, answer.asked_at + peers::FIRST_RESULTS);
        }
    };
    if cx.may(Task::CutOff) {
        cx.memory.suspicion.cuts_off(now, entry.record.seq);
        cx.push(Action::CutOff(entry.record.epoch));
    }
    Some(Reason::Suspect {
        leader: leader.clone(),
        silent: now.since(alive),
        how: how.into(),
    })
}

/// How long the leader may be silent. An isolated leader stops by its own settings (guarantee S2x), and may have missed
/// a change. The worst case: a shorter limit takes effect only at the next renewal.
pub(super) fn allowed_silence(cx: &mut Context, entry: &RecordEntry) -> Duration {
    let config = &cx.settings.cluster;
    let limit = cut_offs::silence_limit(entry.record.l_ms, config);
    let renewal = (entry.record.epoch, entry.record.seq);
    cx.memory.doubt.longest_silence(renewal, limit)
}

/// Whether `/record` is unchanged although etcd works. An outage of etcd stops the renewals, too, and a cut-off could
/// not be withdrawn during it. A challenge is such evidence; without one, a transaction that only compares provides it.
fn has_missed_a_renewal(cx: &mut Context, entry: &RecordEntry, since: MonoTime) -> bool {
    let compared = cx.outcome(Task::Challenge).is_some_and(|outcome| {
        outcome.at > since && matches!(outcome.result, TaskResult::Txn(TxnOutcome::Committed(_)))
    });
    if entry.record.challenger.is_some() || compared {
        return true;
    }
    let unchanged = Compare::Unchanged(Key::Record, entry.modified);
    cx.write(Task::Challenge, Txn::when(vec![unchanged], Vec::new()));
    false
}

fn ask_at(cx: &mut Context, leader: &MemberName, at: MonoTime) -> Option<Reason> {
    cx.member(leader)?;
    if cx.seen.now < at {
        cx.wake(at);
    } else {
        peers::once(cx, &peers::only(leader), at);
    }
    None
}

/// The leader's last sign of life. `seen`: when we first saw this revision of the lease record.
fn last_sign(
    cx: &mut Context,
    entry: &RecordEntry,
    seen: MonoTime,
    leader: &MemberName,
    sample: &SqlSample,
) -> MonoTime {
    let agent = Signs::of(cx, leader, entry).alive();
    let doubt = &mut cx.memory.doubt;
    // New WAL is a sign of life, but its time of arrival is known only while samples are frequent.
    let grew = doubt.has_new_wal(sample.receive_lsn);
    let wal = (cx.memory.suspicion.since())
        .filter(|since| grew && cx.seen.postgres.sql_at > *since + 2 * ASK_PAUSE);
    let wal = wal.map(|_| cx.seen.postgres.sql_at);
    let last = doubt.last_sign().max(agent).max(wal).unwrap_or(seen);
    doubt.was_alive(last);
    last
}

/// How long `/record` may remain unchanged before we check the leader. `None` if the leader renews it only on request,
/// and no member has requested that.
fn renewal_limit(entry: &RecordEntry) -> Option<Duration> {
    match (entry.record.challenge_ms, &entry.record.challenger) {
        (None, _) => Some(DOUBT),
        // A leader that can reach etcd renews at once when a member requests it.
        (Some(_), Some(_)) => Some(DOUBT / 4),
        (Some(_), None) => None,
    }
}
