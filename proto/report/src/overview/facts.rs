//! The input of an overview: the keys in etcd, and what the members report.

use super::receipt::Receipt;
use crate::findings::{self, Finding, Replies};
use crate::rest::MemberReport;
use crate::rest::live::{Heard, SILENT};
use crate::rest::profile::Profile;
use proto::config::ClusterConfig;
use proto::core::reason::{Cause, Rule};
use proto::dcs::{ClusterView, Initialize, MemberRecord, PgRole, Trouble};
use proto::ids::MemberName;
use proto::time::WallTime;
use std::collections::BTreeMap;

/// The response of each garden-agent to `GET /garden`, or why there is none. A Patroni member has no entry.
pub type Reports = BTreeMap<MemberName, Result<MemberReport, NoReport>>;

/// Why a request to an agent has failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NoReport {
    /// The error with its causes.
    pub error: String,
    /// The agent runs, and the TLS handshake has failed.
    pub tls: bool,
    /// Another member, or a member of another cluster, has responded.
    pub stranger: bool,
}

/// The state of etcd, as seen by the program that collects the facts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EtcdState {
    /// etcd responds, so the view of the cluster's keys is current.
    #[default]
    Available,
    /// etcd has reached its quota, so no member can take the lock.
    Full,
    /// etcd does not respond. The last known keys are used, and the leader is inferred by
    /// [`name_leader`](crate::rest::live::name_leader).
    Unavailable,
}

/// What is known about a cluster at one moment.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The name of the cluster.
    pub scope: String,
    /// The cluster's keys in etcd, updated with the agents' live status by
    /// [`refresh`](crate::rest::live::refresh).
    pub view: ClusterView,
    /// The dynamic configuration.
    pub config: ClusterConfig,
    /// Invalid values in the dynamic configuration, one sentence each.
    pub config_problems: Vec<String>,
    /// The state of etcd.
    pub etcd: EtcdState,
    /// Facts from the agents' live status that etcd lacks; the result of
    /// [`refresh`](crate::rest::live::refresh).
    pub heard: Heard,
    /// The members that an upgrade or a restore has parked. They have no key, but are not missing.
    pub parked: Vec<MemberName>,
    /// What the agents report about themselves. It may be empty.
    pub reports: Reports,
    /// The members' values in force, where they were requested and received.
    pub profiles: BTreeMap<MemberName, Profile>,
    /// What each change of leader has lost, if that was requested.
    pub receipts: Vec<Receipt>,
    /// What the members report about the backups, if that was requested.
    pub backups: Replies,
    /// etcd would lose its majority together with the leader's machine.
    pub etcd_needs_leader: bool,
    /// A standby was lost after the servers of etcd were counted, and one of them may have run on its machine.
    pub etcd_count_is_outdated: bool,
    /// When the facts were collected.
    pub now: WallTime,
}

impl Facts {
    /// The member that holds the lock.
    pub fn leader(&self) -> Option<&MemberName> {
        self.view.leader_name()
    }

    /// Whether [`Self::backup_findings`] names the repository as the reason why this member cannot archive or fetch WAL.
    pub fn repository_fails(&self, name: &MemberName) -> bool {
        let state = |name| self.backups.get(name)?.state();
        let mut states = [Some(name), self.leader()]
            .into_iter()
            .flatten()
            .filter_map(state);
        states.any(|state| {
            state.error.is_some() && state.repository.is_some() && !state.own_archive_command
        })
    }

    /// What needs an operator, as far as [`Self::backups`] shows it.
    pub fn backup_findings(&self) -> Vec<Finding> {
        let is_standby_cluster = self.config.standby_cluster.is_some();
        findings::of_cluster(&self.backups, self.leader(), is_standby_cluster, self.now)
    }

    /// The leader's member key, if it exists.
    pub fn leader_record(&self) -> Option<&MemberRecord> {
        self.view.member(self.leader()?)
    }

    /// The host of a running leader, if some standby is on another one.
    pub fn leader_host(&self) -> Option<String> {
        let host = |record: &MemberRecord| {
            Some(crate::rest::cluster::host_and_port(record.conn_url.as_deref()?)?.0)
        };
        let own = host(self.leader_record().filter(|record| record.is_running())?)?;
        self.standbys()
            .filter_map(|(_, record)| host(record))
            .any(|other| other != own)
            .then_some(own)
    }

    /// The members whose keys have expired, by name or else by the name of the slot that is kept for them.
    pub fn missing(&self) -> Vec<MemberName> {
        let mut missing = proto::core::judge::failsafe::missing(&self.view, &self.config);
        for name in proto::core::judge::defaults::absent(&self.view) {
            if !missing.contains(name) {
                missing.push(name.clone());
            }
        }
        for slot in &self.view.status.retain_slots {
            if self
                .view
                .members
                .keys()
                .chain(&missing)
                .all(|name| name.slot_name() != *slot)
            {
                missing.push(slot.as_str().into());
            }
        }
        let parked: Vec<_> = self.parked.iter().map(MemberName::slot_name).collect();
        missing.retain(|name| !parked.contains(&name.slot_name()));
        missing
    }

    /// All members, ordered by name.
    pub fn members(&self) -> impl Iterator<Item = (&MemberName, &MemberRecord)> {
        let members = self.view.members.iter();
        members.map(|(name, entry)| (name, &entry.record))
    }

    /// All members but the leader.
    pub fn standbys(&self) -> impl Iterator<Item = (&MemberName, &MemberRecord)> {
        let leader = self.leader();
        self.members()
            .filter(move |(name, _)| Some(*name) != leader)
    }

    /// Whether this member's agent runs beside an empty data directory. Starting it again would not help.
    pub fn lacks_data(&self, name: &str) -> bool {
        self.members().any(|(member, record)| {
            member.same_standby(name)
                && record.role.as_deref() == Some(PgRole::Uninitialized.as_str())
                && record.state.as_deref() != Some(SILENT)
        })
    }

    /// Whether etcd knows a created cluster, but no member has data.
    pub fn are_all_empty(&self) -> bool {
        matches!(self.view.initialize, Some(Initialize::System(_)))
            && !self.view.members.is_empty()
            && self.missing().is_empty()
            && self
                .members()
                .all(|(name, _)| self.lacks_data(name.as_str()))
    }

    /// The members that may have all acknowledged commits: the last leader and its synchronous standbys.
    pub(super) fn keepers(&self) -> Vec<&str> {
        let sync = &self.view.sync;
        let owner = self.view.record.as_ref().map(|entry| &entry.record.owner);
        let leader = sync.leader.as_ref().or(owner).map(MemberName::as_str);
        leader
            .into_iter()
            .chain(sync.standbys.iter().map(String::as_str))
            .collect()
    }

    /// Those of [`Self::keepers`] whose PostgreSQL does not run.
    pub(super) fn stopped_keepers(&self) -> Vec<&str> {
        let runs = |name: &str| {
            self.standbys()
                .any(|(member, record)| member.same_standby(name) && record.is_running())
        };
        self.keepers()
            .into_iter()
            .filter(|name| !runs(name))
            .collect()
    }

    /// The response of a member to `GET /garden`, if there is one.
    pub fn report(&self, name: &MemberName) -> Option<&MemberReport> {
        self.reports.get(name)?.as_ref().ok()
    }

    /// Whether this member's disk is full, also if that keeps its PostgreSQL from running.
    pub fn has_full_disk(&self, name: &MemberName) -> bool {
        let trouble = self.view.member(name).and_then(|record| record.trouble);
        trouble == Some(Trouble::DiskFull)
            || self
                .report(name)
                .is_some_and(|report| report.has_cause(Cause::DiskFull))
    }

    /// The members whose disks are full.
    pub fn full_disks(&self) -> Vec<MemberName> {
        let names = self.members().map(|(name, _)| name);
        names
            .filter(|name| self.has_full_disk(name))
            .cloned()
            .collect()
    }

    /// Whether no change of leader can help, because the disk of every member is full.
    pub fn are_all_disks_full(&self) -> bool {
        !self.view.members.is_empty() && self.full_disks().len() == self.view.members.len()
    }

    /// Whether the keys were not read, not even from a member's memory. Their absence then proves nothing.
    pub fn are_keys_unknown(&self) -> bool {
        self.etcd == EtcdState::Unavailable && self.view.config.document().is_none()
    }

    /// Whether a standby reports that the last leader's PostgreSQL runs on without its agent, as it may after a pause.
    pub fn has_unattended_primary(&self) -> bool {
        let mut reports = self.reports.values().flatten();
        self.leader().is_none() && reports.any(|report| report.has_rule(Rule::Unattended))
    }

    /// Whether the cluster is paused for a migration, and its leader lock is still in etcd's v2 store.
    pub fn is_moving_from_v2(&self) -> bool {
        let mut reports = self.reports.values().flatten();
        self.config.pause && reports.any(|report| report.has_rule(Rule::LivesInOldStore))
    }

    /// Whether etcd may be unreachable only from the member that collected these facts. That is the
    /// case if another member reports contact with etcd, or if no other member has responded.
    pub fn others_may_reach_etcd(&self) -> bool {
        let reports = || self.reports.values().flatten();
        let isolated = reports().count() == 1 && self.view.members.len() > 1;
        self.etcd == EtcdState::Unavailable
            && (isolated || reports().any(|report| report.view_revision.is_some()))
    }

    /// Whether etcd has lost the keys of a cluster whose members have data: etcd was wiped, or
    /// restored from an older backup.
    pub fn is_forgotten(&self) -> bool {
        self.etcd != EtcdState::Unavailable
            && self.view.initialize.is_none()
            && self.members().any(|(_, record)| record.timeline.is_some())
    }
}

pub(super) fn is_streaming(record: &MemberRecord) -> bool {
    record.is_running() && record.streams()
}
