//! Determines who holds the leader lock, and until when.
//!
//! There are two modes. *Compatible*: `/leader` on an etcd lease, as Patroni holds it. *Native*: `/record`, renewed by
//! compare-and-set, taken over only after it has been unchanged for the takeover wait. The mode is read from etcd:
//! while `/record` exists and does not say otherwise, the cluster is native. Only a leader changes that, in a
//! transaction, so all members switch at one revision.

use super::fencing;
use crate::config::Settings;
use crate::config::garden::RESERVE;
use crate::core::seen::{Armed, DataDir, HeldRecord, Memory, Observation, Process, Session, Sql};
use crate::dcs::{ClusterView, LeaseRecord, RecordState};
use crate::ids::{Epoch, MemberName};
use crate::time::MonoTime;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Why nothing is known about the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unknown {
    /// etcd was never read.
    NeverRead,
    /// Our cached copy of the etcd keys may be outdated, because the watch is broken or silent.
    NotConfirmed,
    /// `/record` cannot be parsed. No member may lead until an operator has intervened.
    RecordGarbled,
}

/// Who holds the lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lock {
    /// The holder is unknown. Never the same as [`Lock::Free`].
    Unknown(Unknown),
    /// We hold the lock, and our lease has not expired.
    Mine(Tenure),
    /// The lock has our name from before a restart of the agent. We may lead only after an etcd
    /// transaction has confirmed that we still hold the lock.
    Inherited,
    /// Another member holds the lock. If the name is ours, it is an agent at another address.
    Other(MemberName),
    /// The lock is free and may be taken.
    Free,
}

/// This member's current period as the leader, with the deadlines of its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenure {
    /// The epoch; zero if `/record` has never been the leader lock.
    pub epoch: Epoch,
    /// When the last successful lease renewal was sent.
    pub sent_at: MonoTime,
    /// The guardian process kills PostgreSQL at this time, after which no write may be accepted
    /// (guarantee S2).
    pub deadline: MonoTime,
    /// From this time on the agent shuts PostgreSQL down cleanly.
    pub soft_deadline: MonoTime,
}

impl Tenure {
    fn new(epoch: Epoch, sent_at: MonoTime, length: Duration, reserve: Duration) -> Self {
        Self {
            epoch,
            sent_at,
            deadline: sent_at + length,
            soft_deadline: sent_at + length.saturating_sub(reserve),
        }
    }

    /// The deadlines while `/leader` is the lock: the TTL of the etcd lease minus a margin for `fencing`. `epoch` is the
    /// last one from `/record`, so that it never decreases.
    pub fn compatible(session: &Session, epoch: Epoch, fencing: Duration) -> Self {
        let length = fencing::leads_for(session.ttl, fencing);
        Self::new(epoch, session.sent_at, length, (length / 5).max(RESERVE))
    }

    /// While `/record` is the lock, the deadline is the first attempt of the last renewal plus the lease length.
    pub fn native(held: &HeldRecord) -> Self {
        Self::new(held.epoch, held.sent_at, held.length, RESERVE)
    }

    /// Whether PostgreSQL would be killed before this etcd lease can expire, allowing 1000 ppm of
    /// drift for each clock. If so, `/leader` on that lease can safely replace `/record` as the
    /// lock, even if we never see the response to that switch.
    pub fn ends_before(&self, session: &Session, fencing: Duration) -> bool {
        let fenced = self.deadline + fencing;
        fenced + session.ttl / 500 < session.sent_at + session.ttl
    }

    /// Extends the deadline for as long as the members have agreed, in failsafe mode, not to take
    /// over (guarantee S20).
    fn extended(self, until: Option<MonoTime>) -> Self {
        match until {
            Some(until) if until > self.deadline => Self {
                deadline: until,
                soft_deadline: until - self.deadline.since(self.soft_deadline),
                ..self
            },
            _ => self,
        }
    }
}

/// Whether the lease record is the leader lock (native mode).
pub fn is_native(view: &ClusterView) -> bool {
    view.record
        .as_ref()
        .is_some_and(|entry| entry.record.state != RecordState::Compatible)
}

/// Determines the state of the leader lock.
pub fn lock(o: &Observation, m: &Memory, s: &Settings) -> Lock {
    let Some(view) = &o.dcs.view else {
        return Lock::Unknown(Unknown::NeverRead);
    };
    if view.record_garbled {
        return Lock::Unknown(Unknown::RecordGarbled);
    }
    let mine = if is_native(view) {
        // A restored etcd may name us as the leader although another member has led since
        // (guarantee S23).
        own_record(o, view, s).filter(|tenure| tenure.epoch >= m.epoch_seen)
    } else {
        own_leader_key(o, view, s)
    };
    match mine {
        // Our lease is measured on our own clock, so it is valid until its deadline even if etcd is unreachable.
        Some(tenure) => {
            let tenure = tenure.extended(m.leading.failsafe_until());
            if o.now < tenure.deadline {
                return Lock::Mine(tenure);
            }
            if !o.dcs.confirmed {
                return Lock::Unknown(Unknown::NotConfirmed);
            }
            // Our lease has expired, so treat `/record` like that of any earlier leader.
            if is_native(view) {
                foreign_record(o, view, m, s)
            } else {
                Lock::Inherited
            }
        }
        None if !o.dcs.confirmed => Lock::Unknown(Unknown::NotConfirmed),
        None if is_native(view) => foreign_record(o, view, m, s),
        None => match view.leader_name() {
            Some(name) if *name == s.me => Lock::Inherited,
            Some(name) => Lock::Other(name.clone()),
            None => Lock::Free,
        },
    }
}

fn own_leader_key(o: &Observation, view: &ClusterView, s: &Settings) -> Option<Tenure> {
    let leader = view.leader.as_ref().filter(|l| l.name == s.me)?;
    let session = o
        .dcs
        .session
        .as_ref()
        .filter(|session| session.id == leader.lease)?;
    let epoch = view
        .record
        .as_ref()
        .map_or(Epoch(0), |entry| entry.record.epoch);
    Some(Tenure::compatible(session, epoch, fencing::time(o, s)))
}

fn own_record(o: &Observation, view: &ClusterView, s: &Settings) -> Option<Tenure> {
    let record = &view.record.as_ref()?.record;
    let held = o.dcs.held.as_ref()?;
    let ours = record.owner == s.me
        && record.state == RecordState::Held
        && record.epoch == held.epoch
        // A Patroni member may have taken `/leader` by its own rules, and is then the leader.
        && view.leader_name().is_none_or(|name| *name == s.me);
    ours.then(|| Tenure::native(held))
}

/// Whether `/record` has our name but another address. The writer may be this member before it moved, or a copy of it
/// that still runs, so it is treated like any other leader.
fn is_of_a_namesake(
    o: &Observation,
    view: &ClusterView,
    record: &LeaseRecord,
    s: &Settings,
) -> bool {
    let listed = || view.failsafe.as_ref()?.members.get(&s.me);
    let address = record.api_url.as_ref().or_else(listed);
    record.session != o.guardian.session
        && o.postgres.data_dir == DataDir::Initialised
        && address.is_some_and(|address| *address != s.api_url)
}

/// The state of the leader lock when we have no valid lease on `/record`.
fn foreign_record(o: &Observation, view: &ClusterView, m: &Memory, s: &Settings) -> Lock {
    let Some(entry) = &view.record else {
        return Lock::Unknown(Unknown::RecordGarbled);
    };
    let record = &entry.record;
    // Another member in `/leader` took it by Patroni's rules, possibly after the lease record was
    // released.
    if let Some(other) = view
        .leader_name()
        .filter(|n| **n != record.owner && **n != s.me)
    {
        return Lock::Other(other.clone());
    }
    if record.state == RecordState::Released {
        return Lock::Free;
    }
    // Guarantee S23: if `/record` has an older epoch than our unexpired lease, etcd was restored
    // from a backup.
    let leads_on = |armed: Armed| armed.epoch > record.epoch && o.now < armed.deadline;
    let primary = matches!(&o.postgres.sql, Sql::Sample(sample) if !sample.in_recovery);
    if primary && o.guardian.armed.is_some_and(leads_on) {
        return Lock::Free;
    }
    if record.owner == s.me && !is_of_a_namesake(o, view, record, s) {
        // `/record` is from an earlier time when we led. PostgreSQL must be stopped or in recovery before we claim the
        // next epoch.
        return match (&o.postgres.process, &o.postgres.sql) {
            (Process::Gone, _) => Lock::Free,
            (Process::Alive { .. }, Sql::Sample(sample)) if sample.in_recovery => Lock::Free,
            _ => Lock::Inherited,
        };
    }
    // The wait before a takeover counts from when we first saw this revision, on our clock, never
    // on etcd's (guarantee S1).
    let wait = Duration::from_millis(record.stands_ms(&s.me).max(s.cluster.native.wait_ms));
    let stood = o
        .dcs
        .record_seen
        .filter(|seen| seen.modified == entry.modified);
    // PostgreSQL is not killed at the end of its lease during a pause (guarantee S13), so a primary
    // may write although `/record` was not renewed. The wait before a takeover therefore restarts
    // when the pause ends, which gives the primary time to renew or stop (guarantee S2).
    let paused = m.was_paused.then_some(o.now).or(m.paused_at);
    let paused = paused.filter(|_| !s.cluster.pause);
    match stood {
        Some(seen) if o.now.since(seen.since.max(paused.unwrap_or(seen.since))) >= wait => {
            Lock::Free
        }
        _ => Lock::Other(record.owner.clone()),
    }
}
