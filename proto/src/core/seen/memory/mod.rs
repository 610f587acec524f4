//! The little that cannot be observed: what began when, and what was tried. Plain data, part of the
//! journal; losing it (an agent restart) may cost time, never safety.
//!
//! Each concern is a value of its own, in the file of its name. It is forgotten as a whole when its phase is over, and
//! the functions here say when that is: when we lead, when another member leads, when PostgreSQL is up.

mod bootstrap;
mod doubt;
mod etcd;
mod handover;
mod hold;
mod housekeeping;
mod leading;
mod promotion;
mod race;
mod rejoin;
mod requests;
mod server;
mod slots;
mod stalls;
mod suspicion;
mod sync;

pub use bootstrap::Bootstrap;
pub use doubt::Doubt;
pub use etcd::EtcdProgress;
pub use handover::{Handover, LeaderRequest, Refusal};
pub use hold::{ClientHold, HoldAttempt, HoldStep, OpenHold};
pub use housekeeping::{Checkpoint, Housekeeping};
pub use leading::{Leading, Recovered, SteppingDown};
pub use promotion::{Candidacy, Promotion};
pub use race::Race;
pub use rejoin::{Rejoin, RewindState};
pub use requests::{Asked, Requests};
pub use server::{Server, Starts};
pub use slots::{LogicalSlots, SlotHistory, SlotMemory, SlotUse};
pub use stalls::Stalls;
pub use suspicion::Suspicion;
pub use sync::{Progress, SyncMemory};

use crate::dcs::{ClusterView, PgRole, Trouble};
use crate::ids::{Epoch, JobId, MemberName};
use crate::time::MonoTime;
use crate::wal::Timeline;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// What a member remembers from one decision to the next. Each decision copies it, so what is large and
/// seldom changes is shared.
///
/// A journal has the fields of all concerns side by side, under names that no version changes: so each version
/// reads the journals of all others.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Memory {
    /// When this agent took its first decision.
    pub began: Option<MonoTime>,
    /// Reason of the last decision that was logged, to tell changes from repeats.
    pub last_rule: Cow<'static, str>,
    /// The role as members are told; `None` before PostgreSQL was looked at.
    pub role: Option<PgRole>,
    /// The job whose end has been taken note of.
    pub seen_job: Option<JobId>,
    /// Members and leader of the last view in which somebody led.
    pub last_locked: Option<Arc<LastLocked>>,
    /// The highest epoch that we have seen in etcd. The record may be deleted by hand.
    #[serde(default)]
    pub epoch_seen: Epoch,
    /// What shows that etcd was restored from a backup.
    #[serde(default)]
    pub etcd: EtcdProgress,
    /// When the cluster was last seen paused, or when the end of the pause was seen.
    #[serde(default)]
    pub paused_at: Option<MonoTime>,
    /// The cluster was paused at the last decision. That may be long ago, since little happens in pause.
    #[serde(default)]
    pub was_paused: bool,
    /// Since when we ask to be let out of synchronous duty, because the agent ends.
    pub leaving_sync: Option<MonoTime>,
    /// Stalls that this member has survived.
    #[serde(default)]
    pub stalls: Stalls,
    /// What was wrong with this member's machine at the last decision.
    #[serde(default)]
    pub trouble: Option<Trouble>,

    /// Our PostgreSQL as a process.
    #[serde(flatten)]
    pub server: Server,
    /// Starts of it that failed.
    #[serde(flatten)]
    pub starts: Starts,
    /// Making a new cluster.
    #[serde(flatten)]
    pub bootstrap: Bootstrap,

    /// The race for a free lock.
    #[serde(flatten)]
    pub race: Race,
    /// What keeps us from standing for election.
    #[serde(flatten)]
    pub candidacy: Candidacy,
    /// The lock is ours, and PostgreSQL is in recovery still.
    #[serde(default)]
    pub promotion: Option<Promotion>,
    /// Our own leadership, until another member leads.
    #[serde(flatten)]
    pub leading: Leading,
    /// A primary that has recovered, and holds clients back.
    #[serde(flatten)]
    pub recovered: Recovered,
    /// Progress of synchronous replication.
    pub sync: SyncMemory,
    /// The checkpoint that a new timeline needs.
    #[serde(flatten)]
    pub checkpoint: Checkpoint,
    /// A switchover or failover that we, as the leader, are carrying out.
    pub handover: Option<Handover>,
    /// Clients that are held in the poolers.
    #[serde(default, skip_serializing_if = "ClientHold::is_empty")]
    pub hold: ClientHold,
    /// The request in `/failover`.
    #[serde(flatten)]
    pub leader_request: LeaderRequest,
    /// We have given up leadership and must not take it back until the key is gone.
    pub stepping_down: Option<SteppingDown>,

    /// Coming back to the leader's line of WAL.
    #[serde(flatten)]
    pub rejoin: Rejoin,
    /// Whether the leader is there.
    #[serde(default)]
    pub doubt: Doubt,
    /// Quorum-fenced failover.
    pub suspicion: Suspicion,
    /// Logical slots that are copied from the leader.
    #[serde(flatten)]
    pub logical_slots: LogicalSlots,

    /// What operators have asked this member for.
    #[serde(flatten)]
    pub requests: Requests,
    /// When keys and slots were last looked after.
    #[serde(flatten)]
    pub housekeeping: Housekeeping,
}

/// The last view in which somebody led.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LastLocked {
    /// Who.
    pub leader: Option<MemberName>,
    /// Since when, in our eyes.
    pub since: MonoTime,
    /// Name and REST URL of everybody.
    pub members: BTreeMap<MemberName, String>,
    /// The timeline that it has published; its key forgets it when its server is gone.
    #[serde(default)]
    pub timeline: Option<Timeline>,
    /// The site that it has published.
    #[serde(default)]
    pub site: Option<String>,
}

impl Memory {
    /// We lead: the race is over.
    pub fn we_lead(&mut self, now: MonoTime, view: &ClusterView, me: &MemberName) {
        self.race = Race {
            // Whether more WAL has come since is asked in the next race, too.
            position: self.race.position,
            ..Race::default()
        };
        self.note_locked(now, view, me);
    }

    /// Another member leads: the race is over, and so is our own leadership, and handing it over.
    pub fn another_leads(&mut self, now: MonoTime, view: &ClusterView, leader: &MemberName) {
        self.race = Race::default();
        self.note_locked(now, view, leader);
        self.leading = Leading::default();
        self.handover = None;
    }

    /// PostgreSQL has come up in this role: the starts that failed before are forgotten.
    pub fn is_up(&mut self, role: PgRole) {
        self.role = Some(role);
        self.server.was_running = true;
        self.starts = Starts::default();
        self.rejoin.connects_anew();
    }

    /// Remembers the members of a locked view.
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
        if let Some(last) = same
            && last.timeline == timeline
            && last.site == site
            && last.members.iter().eq(reachable.clone())
        {
            return;
        }
        if let Some(last) = &self.last_locked
            && (last.leader.as_ref() != Some(leader) || before.is_some_and(|_| before != timeline))
        {
            // What was compared with one leader says nothing about the next (S18). If the same member leads on a new
            // timeline, another one may have led in between.
            self.rejoin.doubt();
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
        }));
    }
}
