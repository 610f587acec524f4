//! State that cannot be observed: what began when, and what was tried. Plain data, part of the journal; losing it (an
//! agent restart) costs time. What must survive a restart is [`Remembered`](super::Remembered).
//!
//! Each part of [`Memory`] has one owner. A part that several rules change owns itself: its fields are private, and the
//! rules report what has happened through its methods. Any other part is changed by one module of the rules. Rust
//! cannot restrict a field to a sibling module, so the test `tidy` has the table of owners, and checks it.
//!
//! Three events concern several parts at once: [`Memory::we_lead`], [`Memory::another_leads`] and [`Memory::is_up`].

mod aborts;
mod bootstrap;
mod doubt;
mod etcd;
mod fencing;
mod handover;
mod hold;
mod housekeeping;
mod leading;
mod own_wal;
mod preparation;
mod promotion;
mod race;
mod reads;
mod rejoin;
mod requests;
mod role;
mod senders;
mod server;
mod slots;
mod stalls;
mod stream;
mod suspicion;
mod sync;

pub use aborts::Aborts;
pub use bootstrap::Bootstrap;
pub use doubt::Doubt;
pub use etcd::{EtcdProgress, RecordRead};
pub use fencing::{ARM_AGAIN, Fencing};
pub use handover::{FailoverCheckpoint, Handover, LeaderRequest, Refusal};
pub use hold::{ClientHold, HoldAttempt, HoldStep, OpenHold};
pub use housekeeping::{Checkpoint, Housekeeping};
pub use leading::{Leading, Recovered, SteppingDown};
pub use own_wal::OwnWal;
pub use preparation::{Checkpoints, Preparation};
pub use promotion::{Candidacy, Promotion};
pub use race::Race;
pub use reads::Reads;
pub use rejoin::{Rejoin, RewindState};
pub use requests::{Asked, Requests};
pub use role::Role;
pub use senders::{ForeignSender, NameUse, SenderCheck, Senders};
pub use server::{Server, Starts};
pub use slots::{LogicalSlots, SlotHistory, SlotMemory, SlotUse};
pub use stalls::Stalls;
pub use stream::Stream;
pub use suspicion::Suspicion;
pub use sync::SyncMemory;

use crate::dcs::{ClusterView, PgRole, PlannedChange, RecordState, Trouble};
use crate::ids::{Epoch, JobId, MemberName};
use crate::time::MonoTime;
use crate::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// What a member remembers from one decision to the next. Each decision copies it, so what is large and
/// seldom changes is shared.
///
/// The journal stores all fields in one flat object under stable names, so every version can read the journals of the
/// others.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Memory {
    /// When this agent took its first decision.
    pub began: Option<MonoTime>,
    /// The rule of the last decision, to distinguish a change from a repetition.
    pub last_rule: Cow<'static, str>,
    /// The published role.
    #[serde(default)]
    pub role: Role,
    /// The last job whose result has been processed.
    pub seen_job: Option<JobId>,
    /// The leader and the members, as of the last time that the cluster had a leader.
    pub last_locked: Option<Arc<LastLocked>>,
    /// The highest epoch seen in etcd. It is remembered because `/record` may be deleted manually.
    #[serde(default)]
    pub epoch_seen: Epoch,
    /// What shows that etcd was restored from a backup.
    #[serde(default)]
    pub etcd: EtcdProgress,
    /// The local timeline, if a promotion by hand has created it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by_hand: Option<Timeline>,
    /// What shows that the local disk went back in time.
    #[serde(default, skip_serializing_if = "OwnWal::is_empty")]
    pub own_wal: OwnWal,
    /// When the last decision was made without confirmed etcd keys, unless the leader was heard since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub without_etcd_at: Option<MonoTime>,
    /// When the cluster was last seen paused, or when the end of the pause was seen.
    #[serde(default)]
    pub paused_at: Option<MonoTime>,
    /// The cluster was paused at the last decision. That may be long ago, since little happens in pause.
    #[serde(default)]
    pub was_paused: bool,
    /// Since when we have been waiting to be removed from `/sync`, before a shutdown of the agent.
    pub leaving_sync: Option<MonoTime>,
    /// Stalls that this member has survived.
    #[serde(default)]
    pub stalls: Stalls,
    /// What was wrong with this member's machine at the last decision.
    #[serde(default)]
    pub trouble: Option<Trouble>,

    /// The state of the local PostgreSQL processes.
    #[serde(flatten)]
    pub server: Server,
    /// Failed starts of PostgreSQL since it last ran.
    #[serde(flatten)]
    pub starts: Starts,
    /// The state of a bootstrap.
    #[serde(flatten)]
    pub bootstrap: Bootstrap,

    /// The state of the fencing rule.
    #[serde(flatten)]
    pub fencing: Fencing,
    /// The race for a free lock.
    #[serde(flatten)]
    pub race: Race,
    /// Failed promotions, which keep this member out of elections for a time.
    #[serde(flatten)]
    pub candidacy: Candidacy,
    /// The progress of a promotion: we hold the lock, and PostgreSQL is still in recovery.
    #[serde(default)]
    pub promotion: Option<Promotion>,
    /// Our own leadership, until another member leads.
    #[serde(flatten)]
    pub leading: Leading,
    /// After crash recovery: the wait until the standbys have the recovered WAL.
    #[serde(flatten)]
    pub recovered: Recovered,
    /// Progress of synchronous replication.
    pub sync: SyncMemory,
    /// Which WAL senders of our primary belong to the members whose names they use.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub senders: Senders,
    /// The checkpoint that a new timeline needs.
    #[serde(flatten)]
    pub checkpoint: Checkpoint,
    /// A switchover or failover that we, as the leader, are carrying out.
    pub handover: Option<Handover>,
    /// The work before a planned stop of our primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preparation: Option<Box<Preparation>>,
    /// When a leader last failed, if no leader has handed over cleanly since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_failed_at: Option<MonoTime>,
    /// The leaders in a row that gave way before they had worked.
    #[serde(default)]
    pub aborts: Aborts,
    /// The state of pausing and resuming the poolers.
    #[serde(default, skip_serializing_if = "ClientHold::is_empty")]
    pub hold: ClientHold,
    /// The request in `/failover`.
    #[serde(flatten)]
    pub leader_request: LeaderRequest,
    /// We have given up leadership and must not take it back until the key is gone.
    pub stepping_down: Option<SteppingDown>,

    /// The state of the divergence check and of rewinds.
    #[serde(flatten)]
    pub rejoin: Rejoin,
    /// Signs of life from a leader that rarely rewrites its lease record.
    #[serde(default)]
    pub doubt: Doubt,
    /// Whether WAL arrives.
    #[serde(default)]
    pub stream: Stream,
    /// Why this standby gets no readers.
    #[serde(default, skip_serializing_if = "Reads::is_empty")]
    pub reads: Reads,
    /// The state of a quorum failover from a leader that is suspected to be down.
    pub suspicion: Suspicion,
    /// Logical slots that are copied from the leader.
    #[serde(flatten)]
    pub logical_slots: LogicalSlots,

    /// What operators have asked this member for.
    #[serde(flatten)]
    pub requests: Requests,
    /// When keys, slots and checkpoints were last maintained.
    #[serde(flatten)]
    pub housekeeping: Housekeeping,
}

/// The cluster as last seen with a leader.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LastLocked {
    /// The name of the leader.
    pub leader: Option<MemberName>,
    /// When we first saw this leader.
    pub since: MonoTime,
    /// The name and REST URL of each member.
    pub members: BTreeMap<MemberName, String>,
    /// The leader's published timeline, which disappears from its key when its server stops.
    #[serde(default)]
    pub timeline: Option<Timeline>,
    /// The leader's published site.
    #[serde(default)]
    pub site: Option<String>,
    /// The leader has held `/record`, so it runs garden-agent.
    #[serde(default)]
    pub native: bool,
}

impl Memory {
    /// The memory of an agent that starts now. It had no etcd until then, even if its first decision has the keys.
    pub fn at_start(now: MonoTime) -> Self {
        Self {
            without_etcd_at: Some(now),
            ..Self::default()
        }
    }

    /// The member to which this leader is handing over.
    pub fn candidate(&self) -> Option<&MemberName> {
        self.handover.as_ref()?.candidate.as_ref()
    }

    /// Whether the stop of our primary is being prepared for this change. Its request then counts as begun.
    pub fn prepares(&self, change: PlannedChange) -> bool {
        self.preparation
            .as_ref()
            .is_some_and(|preparation| preparation.change == change)
    }

    /// Whether a switchover has begun with a working primary, and has not stopped it yet.
    pub fn awaits_switchover(&self) -> bool {
        let handover = self.handover.as_ref();
        handover
            .is_some_and(|it| it.switchover && it.written != Lsn::NONE && it.stop_ordered.is_none())
    }

    /// We lead: the race is over.
    pub fn we_lead(&mut self, now: MonoTime, view: &ClusterView, me: &MemberName) {
        self.race.won();
        self.note_locked(now, view, me);
    }

    /// Notes that another member leads, and resets the state of the leader race, of our leadership and of any handover.
    pub fn another_leads(&mut self, now: MonoTime, view: &ClusterView, leader: &MemberName) {
        self.race = Race::default();
        self.note_locked(now, view, leader);
        self.leading.superseded();
        self.handover = None;
    }

    /// PostgreSQL has come up in this role: the starts that failed before are forgotten.
    pub fn is_up(&mut self, role: PgRole) {
        self.role = Role::from(role);
        self.server.note_running();
        self.starts = Starts::default();
        self.rejoin.connects_anew();
    }

    /// Remembers the leader and the members while the cluster has a leader.
    fn note_locked(&mut self, now: MonoTime, view: &ClusterView, leader: &MemberName) {
        let since = self
            .last_locked
            .as_ref()
            .filter(|last| last.leader.as_ref() == Some(leader))
            .map_or(now, |last| last.since);
        let reachable = view
            .members
            .iter()
            .filter_map(|(name, entry)| Some((name, entry.record.api_url.as_ref()?)));
        let same = self.last_locked.as_ref();
        let same = same.filter(|last| last.leader.as_ref() == Some(leader));
        let before = same.and_then(|last| last.timeline);
        let record = view.member(leader);
        let timeline = record.and_then(|m| m.timeline).or(before);
        let site = match record {
            Some(record) => record.site.clone(),
            None => same.and_then(|last| last.site.clone()),
        };
        let native = match &view.record {
            Some(entry) => entry.record.state != RecordState::Compatible,
            None => same.is_some_and(|last| last.native),
        };
        if let Some(last) = same
            && last.native == native
            && last.timeline == timeline
            && last.site == site
            && last.members.iter().eq(reachable.clone())
        {
            return;
        }
        let members = reachable
            .map(|(name, url)| (name.clone(), url.clone()))
            .collect();
        self.last_locked = Some(Arc::new(LastLocked {
            leader: Some(leader.clone()),
            since,
            members,
            timeline,
            site,
            native,
        }));
    }
}
