//! Quorum failover: the synchronous standbys disconnect from a failed primary and record that (a cut-off). The primary
//! then cannot commit, so its successor need not wait for the lease to expire.
//!
//! ```text
//! streaming ──suspicion──▶ cut-off stored, stream cut, key written ──▶ cut-offs of F counted
//!     ▲                            │                                        │ we are the most advanced
//!     └── key cleared, then forgotten ◀── no quorum, or a newer epoch leads  ▼
//!                                                       one transaction: record, /sync, each cut-off
//! ```
//!
//! Why it is safe: an acknowledged commit is flushed on at least `k` members of the synchronous set
//! `S`. The set `F` of standbys with a cut-off has at least `|S| - k + 1` of them, so some member
//! of `F` holds the commit. The most advanced member of `F` holds all such commits, because `S`
//! received a single WAL history in this epoch: a member that has not streamed in this epoch has no
//! vote. After the cut-offs, fewer than `k` of `S` can still acknowledge. Clocks play no part
//! (guarantee S3).

use super::suspicion;
use crate::core::decision::Action;
use crate::core::judge::cut_offs::counts;
use crate::core::judge::cut_offs::{may_vote, needed, not_applicable, of_a_leader, takeover_set};
use crate::core::judge::election;
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::rules::steps::{claim, doubt, older_data, outdated, peers, withdraw};
use crate::core::seen::{SqlSample, Task};
use crate::dcs::ClusterView;
use crate::dcs::{RecordEntry, RecordState};
use crate::ids::{Epoch, MemberName};
use std::time::Duration;

/// How long the most advanced disconnected standby has to take over before the next one may try.
const BEST_GRACE: Duration = Duration::from_secs(1);

/// How long a standby stays disconnected from the old leader if that leader responds again.
const QUORUM_GRACE: Duration = Duration::from_secs(3);

/// Takes the next step of a quorum failover, if one is needed, on a standby of `leader`.
pub fn consider(cx: &mut Context, leader: &MemberName, sample: &SqlSample) -> Option<Reason> {
    let view = cx.view()?;
    if let Some(reason) = withdraw::withdraw_if_over(cx) {
        return Some(reason);
    }
    let entry = view.record.as_ref()?;
    note_epoch(cx, entry, leader, sample);
    if !cx.seen.dcs.confirmed || outdated::is_outdated(cx) {
        cx.memory.suspicion.interrupt();
        return None;
    }
    let is_cut_off = cx.seen.postgres.cut_off_epoch == Some(entry.record.epoch);
    let paused = cx.paused().then_some("the cluster is paused");
    if let Some(why) = not_applicable(view, cx.settings).or(paused) {
        cx.memory.suspicion.interrupt();
        return is_cut_off.then(|| withdraw::withdraw(cx, entry.record.epoch, why.to_owned()));
    }
    if is_cut_off {
        return Some(cut_off_state(cx, entry, leader, sample));
    }
    let votes = may_vote(view, &cx.settings.me, cx.seen.postgres.wal_epoch)
        && !sample.closed
        && !older_data::is_forked(cx)
        // Guarantee S23: only the leader race asks the other members whether etcd was restored.
        && !cx.memory.etcd.is_unproved()
        && sample.timeline.is_some_and(|mine| of_a_leader(view, mine));
    // Until its first renewal, a leader that has switched from `/leader` may not know that it can be cut off.
    // The switch leaves that key without an etcd lease.
    let is_first = entry.record.seq == 0 && view.leader.as_ref().is_none_or(|key| key.lease.0 == 0);
    if entry.record.state != RecordState::Held || !votes || is_first {
        return None;
    }
    suspicion::suspect(cx, entry, leader, sample)
}

fn note_epoch(cx: &mut Context, entry: &RecordEntry, leader: &MemberName, sample: &SqlSample) {
    let epoch = entry.record.epoch;
    // After a manual deletion `/record` may restart at a lower epoch. The epoch on disk never decreases.
    if cx.seen.postgres.wal_epoch >= epoch || entry.record.owner != *leader {
        return;
    }
    let on_its_branch = cx.member(leader).is_some_and(|m| {
        m.role.as_deref() == Some("primary")
            && m.timeline.is_some()
            && m.timeline == sample.timeline
    });
    let streams = sample
        .receiver
        .as_ref()
        .is_some_and(|r| r.streams() && r.timeline.is_some() && r.timeline == sample.timeline);
    if on_its_branch && streams && cx.memory.rejoin.state() != crate::core::seen::RewindState::Need
    {
        cx.push(Action::NoteWalEpoch(epoch));
    }
}

/// Continues a quorum failover after this standby has recorded on disk that it is disconnected from the leader. The
/// matching key may not be in etcd yet.
fn cut_off_state(
    cx: &mut Context,
    entry: &RecordEntry,
    leader: &MemberName,
    sample: &SqlSample,
) -> Reason {
    let Some(view) = cx.view() else {
        return Reason::EtcdNeverRead;
    };
    let epoch = entry.record.epoch;
    let need = u32::try_from(needed(view, &cx.settings.cluster)).unwrap_or(u32::MAX);
    cx.probe(Duration::from_millis(200));
    cx.wake_in(Duration::from_millis(200));
    let (cut_off_at, seq) = (cx.memory.suspicion).cut_off_since(cx.seen.now, entry.record.seq);
    let is_back =
        entry.record.seq != seq || doubt::Signs::of(cx, leader, entry).leads() > Some(cut_off_at);
    let has_returned = cx.memory.suspicion.has_returned(is_back);
    // Reconnect even if enough standbys have disconnected: perhaps none of them may lead, and commits wait for us.
    if has_returned && cx.seen.now.since(cut_off_at) >= QUORUM_GRACE && cx.may(Task::CutOff) {
        let why = format!("{leader} is alive and no member has taken over");
        return withdraw::withdraw(cx, epoch, why);
    }
    if view
        .fences
        .get(&cx.settings.me)
        .is_none_or(|key| !counts(view, key, epoch))
    {
        // Our `/fence` key is missing (the agent was restarted, or the write is in flight). It
        // needs our final WAL position, which is unknown until local WAL is replayed (S3).
        if !sample.lower_bound && cx.may(Task::CutOff) {
            cx.push(Action::CutOff(epoch));
        }
        return Reason::WaitPromises { have: 0, need };
    }
    // Guarantee S2x: the leader counts its isolation from that contact, and would not stop in time. The worst case: it
    // is lost again at once, and the wait for its silence begins again.
    if has_returned {
        return claim::not_allowed("the leader has responded again");
    }
    // The previous agent may have seen such a contact. The worst case: a dead leader counts as merely silent.
    if cx.memory.suspicion.is_inherited()
        && cx.seen.now < cut_off_at + suspicion::allowed_silence(cx, entry) + peers::FIRST_RESULTS
    {
        return claim::not_allowed("the leader may have responded before this agent started");
    }
    take_over(cx, view, epoch, need)
}

/// Takes the lock if there are `need` cut-offs, and we are the best of those standbys.
fn take_over(cx: &mut Context, view: &ClusterView, epoch: Epoch, need: u32) -> Reason {
    let config = &cx.settings.cluster;
    if let Err(have) = takeover_set(view, config, epoch, 0) {
        cx.memory.suspicion.lacks_quorum();
        return Reason::WaitPromises {
            have: u32::try_from(have).unwrap_or(u32::MAX),
            need,
        };
    }
    let quorum_since = cx.memory.suspicion.has_quorum(cx.seen.now);
    // The most advanced disconnected standby takes over. If it does not, the next sufficient set is tried.
    let skip =
        usize::try_from(cx.seen.now.since(quorum_since).as_millis() / BEST_GRACE.as_millis())
            .unwrap_or(usize::MAX);
    let set = takeover_set(view, config, epoch, skip).unwrap_or_default();
    let Some(best) = set.first() else {
        return Reason::EtcdNeverRead;
    };
    let Some(evidence) = claim::evidence::cut_offs(cx, skip) else {
        return Reason::LeaveToPromised { best: best.clone() };
    };
    let cut_off = view.fences.get(best).map(|entry| &entry.cut_off);
    let backlog = cut_off.map_or(0, |cut_off| cut_off.backlog);
    let is_slow =
        election::preference(view, best, &cx.settings.tags, backlog, Default::default()).is_slow();
    if is_slow && skip == 0 && set.len() < view.sync.standbys.len() {
        // A fitter standby may be about to disconnect.
        let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        return Reason::WaitPromises {
            have: count(set.len()),
            need: count(view.sync.standbys.len()),
        };
    }
    let end = cut_off.map(|p| (p.timeline, p.lsn)).unwrap_or_default();
    if let Some(verdict) = election::barred(view, config, best, end) {
        return Reason::NotBest { verdict };
    }
    claim::claim(cx, evidence).unwrap_or(Reason::FencedClaim {
        epoch: Epoch(epoch.0.saturating_add(1)),
    })
}
