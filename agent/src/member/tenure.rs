//! This member's own tenure as leader: the lease record in its name, and what the guardian keeps of it, so that a crash
//! of the agent does not lead to a failover.

use super::Member;
use crate::etcd::Etcd;
use crate::guardian::{GuardianClient, Hello};
use proto::config::ClusterConfig;
use proto::core::seen::{HeldRecord, TaskResult};
use proto::dcs::txn::TxnOutcome;
use proto::dcs::{ClusterView, Key, LeaseRecord, Op, RecordEntry, RecordState, Txn};
use proto::ids::{Epoch, Revision};
use proto::time::MonoTime;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// A lease record that this member wrote or tried to write, and when it sent the transaction.
pub(super) type Claim = (LeaseRecord, MonoTime);

/// What the guardian keeps for the next agent, so that it can go on as the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Kept {
    epoch: u64,
    length_ms: u64,
}

/// What the loop remembers of the tenure, besides the observation.
pub(super) struct Tenure {
    /// The epoch under which the guardian is told of renewals.
    epoch: Arc<AtomicU64>,
    /// A transaction that makes this member the leader is under way, or its outcome is unknown.
    claimed: Option<Claim>,
    /// The tenure that the previous agent on this node left to this one.
    inherited: Option<HeldRecord>,
}

impl Tenure {
    /// Goes on with the epoch that the guardian is armed with. From here on, each renewal moves the guardian's deadline.
    pub fn new(
        etcd: &Etcd,
        guardian: &GuardianClient,
        cluster: watch::Receiver<Arc<ClusterConfig>>,
    ) -> Self {
        let armed = guardian.armed().map_or(0, |armed| armed.epoch.0);
        let epoch = Arc::new(AtomicU64::new(armed));
        arm_on_renewal(etcd, guardian.clone(), Arc::clone(&epoch), cluster);
        Self {
            epoch,
            claimed: None,
            inherited: None,
        }
    }

    /// The loop has armed the guardian for this epoch.
    pub fn armed(&self, epoch: Epoch) {
        self.epoch.store(epoch.0, Ordering::Release);
    }
}

impl Member {
    /// Takes over what the guardian kept of the previous agent. This comes before the first view of the cluster: a
    /// record with the guardian's session is then known as our own, and PostgreSQL can go on running.
    pub(super) fn inherit(&mut self, hello: Hello) {
        self.tenure.inherited = inherited(&hello);
        // The guardian refuses lower epochs, even when its deadline has passed and the record was deleted.
        self.observation.guardian.epoch = kept(&hello).map_or(Epoch(0), |kept| Epoch(kept.epoch));
        self.observation.guardian.session = hello.session;
    }

    /// Notes that this transaction is about to write a lease record, if it does; returns the record.
    pub(super) fn claim(&mut self, txn: &Txn, sent_at: MonoTime) -> Option<Claim> {
        let record = record_in(txn)?;
        // etcd may have committed an earlier attempt for the same epoch, whose outcome we do not know. So the lease
        // counts from the first attempt.
        let earlier = self.tenure.claimed.take();
        let earlier = earlier.filter(|(claim, _)| claim.epoch == record.epoch);
        let first = earlier.map_or(sent_at, |(_, at)| at.min(sent_at));
        self.tenure.claimed = Some((record.clone(), first));
        if record.state == RecordState::Released {
            // The tenure may end at any moment from here on, so the next agent must not go on with it.
            let forgotten = self.guardian.keep(record.session.clone(), Vec::new());
            if let Err(err) = forgotten {
                tracing::warn!(
                    "the guardian cannot forget this leadership, which is being given up: {err}"
                );
            }
        }
        Some((record, sent_at))
    }

    /// The transaction that wrote a lease record has ended.
    pub(super) fn record_written(&mut self, (written, sent_at): Claim, result: &TaskResult) {
        let TaskResult::Txn(outcome) = result else {
            return;
        };
        let by_us = written.owner == self.settings.me && written.state == RecordState::Held;
        match outcome {
            TxnOutcome::Committed(revision) if by_us => {
                let held = HeldRecord {
                    epoch: written.epoch,
                    sent_at,
                    length: Duration::from_millis(written.l_ms),
                    modified: *revision,
                    seq: written.seq,
                };
                self.hold_record(written, held);
            }
            TxnOutcome::Committed(_) => self.observation.dcs.held = None,
            // etcd may have committed it; the next view shows whether it has.
            TxnOutcome::Unknown(_) => {}
            TxnOutcome::Refused | TxnOutcome::LeaseGone => self.tenure.claimed = None,
        }
    }

    /// Finds a record in our name that we do not hold yet. Either a claim of ours succeeded although its outcome was
    /// unknown, or the previous agent on this node was the leader.
    pub(super) fn adopt_own_record(&mut self, view: &ClusterView) {
        let Some(entry) = &view.record else { return };
        let record = &entry.record;
        let ours = record.owner == self.settings.me
            && record.session == self.observation.guardian.session
            && record.state == RecordState::Held;
        let held = self.observation.dcs.held;
        if !ours || held.is_some_and(|held| held.epoch == record.epoch) {
            return;
        }
        let claimed = self.tenure.claimed.as_ref();
        let claimed = claimed.filter(|(claim, _)| claim.epoch == record.epoch);
        let inherited = self.tenure.inherited;
        let inherited = inherited.filter(|held| held.epoch == record.epoch);
        if let Some(held) = adopted(entry, claimed.map(|(_, at)| *at), inherited) {
            self.hold_record(record.clone(), held);
        }
    }

    fn hold_record(&mut self, record: LeaseRecord, held: HeldRecord) {
        self.keep_tenure(record.session.clone(), &held);
        self.etcd.keeper().adopt_record(record, held);
        self.observation.dcs.held = Some(held);
        self.tenure.claimed = None;
        self.tenure.inherited = None;
    }

    /// Gives the guardian what the next agent needs to go on with this tenure.
    pub(super) fn keep_tenure(&self, session: String, held: &HeldRecord) {
        let kept = Kept {
            epoch: held.epoch.0,
            length_ms: u64::try_from(held.length.as_millis()).unwrap_or(u64::MAX),
        };
        if let Ok(blob) = serde_json::to_vec(&kept)
            && let Err(err) = self.guardian.keep(session, blob)
        {
            tracing::warn!("the guardian cannot keep this leadership for the next agent: {err}");
        }
    }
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

fn kept(hello: &Hello) -> Option<Kept> {
    serde_json::from_slice(&hello.kept.as_ref()?.blob).ok()
}

/// The tenure of the previous agent, if the guardian is still armed for it.
fn inherited(hello: &Hello) -> Option<HeldRecord> {
    let armed = hello.armed?;
    let kept = kept(hello)?;
    (kept.epoch == armed.epoch.0).then(|| HeldRecord {
        epoch: armed.epoch,
        sent_at: armed.deadline - Duration::from_millis(kept.length_ms),
        length: Duration::from_millis(kept.length_ms),
        modified: Revision(0),
        seq: 0,
    })
}

/// How long a record in our name lets us lead: its own length from when the claim was sent, or, for an inherited one,
/// until the deadline that the guardian kept. The length in the record does not count then: the previous agent may have
/// written a longer one with a renewal whose answer it never saw.
fn adopted(
    entry: &RecordEntry,
    claimed: Option<MonoTime>,
    inherited: Option<HeldRecord>,
) -> Option<HeldRecord> {
    let claimed = claimed.map(|at| (at, Duration::from_millis(entry.record.l_ms)));
    let (sent_at, length) = claimed.or(inherited.map(|held| (held.sent_at, held.length)))?;
    Some(HeldRecord {
        epoch: entry.record.epoch,
        sent_at,
        length,
        modified: entry.modified,
        seq: entry.record.seq,
    })
}

/// Makes the keeper move the guardian's deadline after each renewal, directly from its own thread. So a busy member loop
/// does not delay it.
fn arm_on_renewal(
    etcd: &Etcd,
    guardian: GuardianClient,
    tenure: Arc<AtomicU64>,
    cluster: watch::Receiver<Arc<ClusterConfig>>,
) {
    etcd.keeper().on_renewed(Box::new(move |epoch, deadline| {
        // Only the loop arms the guardian. In pause and on a standby it is not armed, and must stay so.
        let Some(armed) = guardian.armed() else {
            return;
        };
        // With `/leader` as the lock, the keeper does not know the epoch.
        let epoch = match epoch {
            Epoch(0) => Epoch(tenure.load(Ordering::Acquire)),
            known => known,
        };
        if !cluster.borrow().pause
            && armed.epoch == epoch
            && deadline > armed.deadline
            && let Err(err) = guardian.extend(epoch, deadline)
        {
            tracing::warn!("the guardian could not be told that the lease was renewed: {err}");
        }
    }));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::guardian::Armed;
    use proto::dcs::RECORD_VERSION;

    fn entry(l_ms: u64) -> RecordEntry {
        let record = LeaseRecord {
            v: RECORD_VERSION,
            epoch: Epoch(3),
            owner: "a".into(),
            session: "s".into(),
            seq: 9,
            state: RecordState::Held,
            l_ms,
            w_ms: 8600,
            members: Vec::new(),
            challenge_ms: None,
            vouch_ms: None,
            challenger: None,
            final_position: None,
        };
        let text = record.to_value();
        RecordEntry::parse(&text, Revision(20)).expect("just written")
    }

    #[test]
    fn a_tenure_is_inherited_only_with_its_epoch() {
        let kept = |epoch: u64| proto::fence::wire::Kept {
            session: String::from("s"),
            blob: serde_json::to_vec(&Kept {
                epoch,
                length_ms: 8000,
            })
            .expect("plain data"),
        };
        let deadline = MonoTime(20_000_000_000);
        let mut hello = Hello {
            armed: Some(Armed {
                epoch: Epoch(3),
                deadline,
            }),
            ..Hello::default()
        };
        hello.kept = Some(kept(3));
        let held = inherited(&hello).expect("same epoch");
        assert_eq!(held.sent_at, MonoTime(12_000_000_000));
        hello.kept = Some(kept(2));
        assert_eq!(inherited(&hello), None);
        hello.kept = None;
        assert_eq!(inherited(&hello), None);
    }

    /// Otherwise, after the lease was made longer, a restarted agent would count the longer lease from when the shorter
    /// one began, and lead for too long.
    #[test]
    fn a_restarted_agent_holds_until_the_deadline_of_the_guardian_and_no_longer() {
        let second = |n: u64| MonoTime(n * 1_000_000_000);
        let kept = HeldRecord {
            epoch: Epoch(3),
            sent_at: second(15),
            length: Duration::from_secs(5),
            modified: Revision(0),
            seq: 0,
        };
        let held = adopted(&entry(8000), None, Some(kept)).expect("inherited");
        assert_eq!(held.sent_at + held.length, second(20));
        assert_eq!((held.modified, held.seq), (Revision(20), 9));
        let held = adopted(&entry(8000), Some(second(12)), None).expect("claimed");
        assert_eq!(held.sent_at + held.length, second(20));
        assert_eq!(adopted(&entry(8000), None, None), None);
    }
}
