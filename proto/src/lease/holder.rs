//! Tracks the leader lease that this member holds in `/record`. The guardian process keeps a copy, so that a crash of
//! the agent does not cause a failover.

use super::millis;
use crate::core::Observation;
use crate::core::seen::{Armed, HeldRecord, Sql, TaskResult};
use crate::dcs::txn::TxnOutcome;
use crate::dcs::{Key, LeaseRecord, Op, RecordState, Txn};
use crate::fence::Basis;
use crate::ids::{Epoch, MemberName};
use crate::time::MonoTime;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A lease record that this member wrote or tried to write, and when it sent the transaction.
pub type Claim = (LeaseRecord, MonoTime);

/// The lease state that the guardian process stores across a restart of the agent. Other versions
/// of the agent read and write the same format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Kept {
    epoch: Epoch,
    length_ms: u64,
}

/// The I/O that the caller must perform.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(
    clippy::large_enum_variant,
    reason = "an order is carried out at once, and never stored"
)]
pub enum Order {
    /// Store these bytes in the guardian, for a restarted agent. An empty value clears the stored lease.
    Keep(Vec<u8>),
    /// Pass this lease record to the renewal thread.
    Renew(LeaseRecord, HeldRecord),
}

/// What the HA loop remembers about its own leader lease, besides the observation.
#[derive(Clone, Debug, Default)]
pub struct Holder {
    /// A transaction that writes the lease record is in flight, or its outcome is unknown.
    claimed: Option<Claim>,
    /// The deadline at which the guardian process kills PostgreSQL, and the length of the lease.
    /// Both date from before the agent was restarted.
    inherited: Option<(Armed, Duration)>,
}

impl Holder {
    /// Restores the lease state from the guardian process, which outlives the agent: its kill
    /// deadline, and the bytes of the last [`Order::Keep`]. Call this before the first snapshot of
    /// etcd is processed, so that a `/record` with the guardian's session id is recognized as ours
    /// and PostgreSQL keeps running.
    pub fn inherit(
        o: &mut Observation,
        session: String,
        armed: Option<Armed>,
        kept: &[u8],
    ) -> Self {
        let kept = serde_json::from_slice::<Kept>(kept).ok();
        // Remember the guardian's epoch. The guardian refuses lower epochs,
        // even after its deadline has passed and `/record` was deleted.
        o.guardian.epoch = kept.map_or(Epoch(0), |kept| kept.epoch);
        o.guardian.session = session;
        let same = armed.zip(kept).filter(|(a, kept)| a.epoch == kept.epoch);
        Self {
            claimed: None,
            inherited: same.map(|(armed, kept)| (armed, Duration::from_millis(kept.length_ms))),
        }
    }

    /// Notes a transaction that is sent `now`. If it writes the lease record, pass the returned
    /// [`Claim`] to [`Self::written`] later.
    pub fn sending(&mut self, txn: &Txn, now: MonoTime) -> (Option<Claim>, Vec<Order>) {
        // A write that asks the leader to renew `/record` (a challenge) is not an attempt to take
        // the lock, even if that leader is another agent with our name.
        let challenges = |r: &LeaseRecord| r.state == RecordState::Held && r.challenger.is_some();
        let Some(record) = record_in(txn).filter(|record| !challenges(record)) else {
            return (None, Vec::new());
        };
        // etcd may have committed an earlier attempt for the same epoch, whose outcome we do not know. So the lease
        // counts from the first attempt.
        let earlier = self.claimed.take();
        let earlier = earlier.filter(|(claim, _)| claim.epoch == record.epoch);
        let first = earlier.map_or(now, |(_, at)| at.min(now));
        self.claimed = Some((record.clone(), first));
        // The release of the leader lock may take effect at any moment from here on, so a restarted
        // agent must not resume the lease.
        let forget = (record.state == RecordState::Released).then(|| Order::Keep(Vec::new()));
        (Some((record, now)), forget.into_iter().collect())
    }

    /// Processes the outcome of a transaction that writes `/record`.
    pub fn written(
        &mut self,
        o: &mut Observation,
        me: &MemberName,
        (written, sent_at): Claim,
        result: &TaskResult,
    ) -> Vec<Order> {
        let TaskResult::Txn(outcome) = result else {
            return Vec::new();
        };
        match outcome {
            TxnOutcome::Committed(modified)
                if written.owner == *me && written.state == RecordState::Held =>
            {
                // The watch may have shown the record first, and the renewal thread may be rewriting it already.
                let is_adopted = |held: HeldRecord| {
                    held.epoch == written.epoch
                        && held.sent_at >= sent_at
                        && held.modified >= *modified
                };
                if o.dcs.held.is_some_and(is_adopted) {
                    return Vec::new();
                }
                let held = HeldRecord {
                    epoch: written.epoch,
                    sent_at,
                    length: Duration::from_millis(written.l_ms),
                    modified: *modified,
                    seq: written.seq,
                    unvouched: false,
                };
                return self.hold(o, written, held);
            }
            TxnOutcome::Committed(_) => o.dcs.held = None,
            // The next snapshot of etcd shows whether the transaction was committed.
            TxnOutcome::Unknown(_) => {}
            TxnOutcome::Refused | TxnOutcome::LeaseGone => self.claimed = None,
        }
        Vec::new()
    }

    /// Checks a new snapshot of etcd for a `/record` in our name that we do not hold yet. Either
    /// our attempt to take the lock succeeded although its outcome was unknown, or this member was
    /// the leader before the agent was restarted.
    pub fn adopt(&mut self, o: &mut Observation, me: &MemberName) -> Vec<Order> {
        let Some(entry) = o.dcs.view.as_ref().and_then(|view| view.record.as_ref()) else {
            return Vec::new();
        };
        let record = &entry.record;
        let ours = record.owner == *me
            && record.session == o.guardian.session
            && record.state == RecordState::Held;
        if !ours || o.dcs.held.is_some_and(|held| held.epoch == record.epoch) {
            return Vec::new();
        }
        let Some((sent_at, length)) = self.lease_of(record) else {
            return Vec::new();
        };
        let held = HeldRecord {
            epoch: record.epoch,
            sent_at,
            length,
            modified: entry.modified,
            seq: record.seq,
            unvouched: false,
        };
        let record = record.clone();
        self.hold(o, record, held)
    }

    /// The start and length of the lease that a `/record` in our name gives us. A lease from before
    /// a restart of the agent ends at the guardian's kill deadline. The length in `/record` is then
    /// ignored: the previous agent may have increased it in a renewal whose response it never saw.
    fn lease_of(&self, record: &LeaseRecord) -> Option<(MonoTime, Duration)> {
        match (&self.claimed, self.inherited) {
            (Some((claim, at)), _) if claim.epoch == record.epoch => {
                Some((*at, Duration::from_millis(record.l_ms)))
            }
            (_, Some((armed, length))) if armed.epoch == record.epoch => {
                Some((armed.deadline - length, length))
            }
            _ => None,
        }
    }

    fn hold(&mut self, o: &mut Observation, record: LeaseRecord, held: HeldRecord) -> Vec<Order> {
        o.dcs.held = Some(held);
        *self = Self::default();
        vec![keep(&held), Order::Renew(record, held)]
    }
}

/// Notes that the renewal thread has extended the lease.
pub fn renewed(o: &mut Observation, held: HeldRecord) -> Vec<Order> {
    let before = o.dcs.held;
    if before.is_none_or(|before| before.epoch <= held.epoch) {
        o.dcs.held = Some(held);
    }
    let resized = before.is_some_and(|b| b.epoch == held.epoch && b.length != held.length);
    resized.then(|| keep(&held)).into_iter().collect()
}

/// Notes that the renewal thread has found that we no longer hold `/record` in this epoch.
pub fn lost(o: &mut Observation, epoch: Epoch) {
    o.dcs.held.take_if(|held| held.epoch == epoch);
}

/// The new deadline at which the guardian process kills PostgreSQL, if it changes. `armed` is the
/// current deadline, and `earned` the deadline from the latest lease renewal.
///
/// A renewal only extends an existing deadline. The HA loop sets the first deadline, because there
/// must be none during a pause or on a standby. A renewal never shortens the deadline, because a
/// late response would undo an extension by failsafe mode. Shortening the lease must therefore wait
/// for the guardian: see [`super::session`] and [`super::record::Renewal::guarded_until`].
pub fn extension(armed: Option<Armed>, earned: Armed, paused: bool) -> Option<Armed> {
    let later = |armed: Armed| armed.epoch == earned.epoch && earned.deadline > armed.deadline;
    (!paused && armed.is_some_and(later)).then_some(earned)
}

/// Whether PostgreSQL runs but takes no writes: it is in recovery, or has written its shutdown checkpoint.
pub fn is_read_only(o: &Observation) -> bool {
    matches!(&o.postgres.sql, Sql::Sample(sample) if sample.in_recovery)
        || o.job.as_ref().is_some_and(|job| job.ended.is_some())
}

/// The reason why the guardian process may drop its deadline for killing PostgreSQL.
pub fn disarm_basis(o: &Observation, paused: bool) -> Basis {
    match (paused, is_read_only(o)) {
        (true, _) => Basis::Paused,
        (false, true) => Basis::InRecovery,
        (false, false) => Basis::Unknown,
    }
}

fn keep(held: &HeldRecord) -> Order {
    let kept = Kept {
        epoch: held.epoch,
        length_ms: millis(held.length),
    };
    Order::Keep(serde_json::to_vec(&kept).expect("two numbers"))
}

/// The lease record that a transaction writes.
fn record_in(txn: &Txn) -> Option<LeaseRecord> {
    txn.then.iter().find_map(|op| match op {
        Op::Put {
            key: Key::Record,
            value,
            ..
        } => serde_json::from_str(value).ok(),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{record, second, snapshot};
    use super::*;
    use crate::dcs::ClusterView;

    /// Runs `adopt` while etcd shows a lease record of 8 s in epoch 3.
    fn adopted(armed: Option<Armed>, kept: &str, claimed: &[u64]) -> Option<MonoTime> {
        let mut o = Observation::default();
        let mut holder = Holder::inherit(&mut o, "s".into(), armed, kept.as_bytes());
        let claim = Txn::always(vec![Op::put(Key::Record, record().to_value())]);
        for at in claimed {
            holder.sending(&claim, second(*at));
        }
        o.dcs.view = Some(ClusterView::read(&snapshot(&record(), 10)));
        holder.adopt(&mut o, &"a".into());
        o.dcs.held.map(|held| held.sent_at + held.length)
    }

    fn armed(epoch: u64, deadline: u64) -> Armed {
        Armed {
            epoch: Epoch(epoch),
            deadline: second(deadline),
        }
    }

    #[test]
    fn a_restarted_agent_leads_until_the_deadline_of_the_guardian() {
        let kept = r#"{"epoch":3,"length_ms":5000}"#;
        assert_eq!(adopted(Some(armed(3, 20)), kept, &[]), Some(second(20)));
        assert_eq!(adopted(Some(armed(2, 20)), kept, &[]), None);
        assert_eq!(adopted(None, kept, &[]), None);
        assert_eq!(adopted(Some(armed(3, 20)), "", &[]), None);
    }

    #[test]
    fn a_claim_without_a_response_counts_from_its_first_attempt() {
        assert_eq!(adopted(None, "", &[12, 14]), Some(second(20)));
    }

    #[test]
    fn the_late_response_to_a_claim_does_not_undo_a_renewal() {
        let (mut o, me) = (Observation::default(), "a".into());
        let mut holder = Holder::inherit(&mut o, "s".into(), None, b"");
        let txn = Txn::always(vec![Op::put(Key::Record, record().to_value())]);
        let claim = holder.sending(&txn, second(1)).0.expect("a claim");
        o.dcs.view = Some(ClusterView::read(&snapshot(&record(), 11)));
        holder.adopt(&mut o, &me);
        let committed = TaskResult::Txn(TxnOutcome::Committed(crate::ids::Revision(10)));
        assert_eq!(holder.written(&mut o, &me, claim, &committed), []);
    }

    #[test]
    fn the_guardian_forgets_a_tenure_before_its_release_is_sent() {
        let released = LeaseRecord {
            state: RecordState::Released,
            ..record()
        };
        let txn = Txn::always(vec![Op::put(Key::Record, released.to_value())]);
        let (_, orders) = Holder::default().sending(&txn, second(1));
        assert_eq!(orders, [Order::Keep(Vec::new())]);
    }

    #[test]
    fn the_keeper_only_postpones_a_deadline_that_the_loop_has_set() {
        let earned = armed(3, 20);
        assert_eq!(extension(Some(armed(3, 19)), earned, false), Some(earned));
        assert_eq!(extension(Some(armed(3, 19)), earned, true), None);
        for other in [None, Some(armed(2, 19)), Some(armed(3, 21))] {
            assert_eq!(extension(other, earned, false), None, "{other:?}");
        }
    }
}
