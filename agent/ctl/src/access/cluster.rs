//! One cluster, as etcd or its members describe it.

use crate::access::contacts::Contacts;
use crate::args::Role;
use crate::error::{CtlError, CtlResult};
use garden_client::etcd::EtcdClient;
use garden_config::dynamic;
use garden_report::overview::way_out::{self, Goal};
use garden_report::overview::{EtcdState, Facts, Reports};
use garden_report::rest::MemberReport;
use garden_report::rest::live::Heard;
use garden_report::rest::profile::Profile;
use proto::config::{ClusterConfig, Tags};
use proto::core::judge::defaults;
use proto::dcs::txn::TxnOutcome;
use proto::dcs::{ClusterView, MemberRecord, Snapshot, Txn};
use proto::ids::MemberName;
use proto::procedure::Procedure;
use proto::time::WallTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// Timeout of one read or write in etcd.
pub const ETCD_LIMIT: Duration = Duration::from_secs(10);

/// A member's name and the content of its member key.
pub type Chosen<'c> = (&'c MemberName, &'c MemberRecord);

/// The state of one cluster, read from etcd and from its members.
pub struct Cluster {
    /// The name of the cluster.
    pub scope: String,
    /// The Citus group, if the operator specified a group.
    pub group: Option<i64>,
    /// The cluster's etcd keys with their raw values.
    pub snapshot: Snapshot,
    /// The cluster's etcd keys, parsed.
    pub view: ClusterView,
    /// The parsed dynamic configuration.
    pub config: ClusterConfig,
    /// Why etcd is unavailable. If this is set, the other fields come from the members.
    pub etcd_away: Option<String>,
    /// etcd has reached its quota, so no member can take the leader lock.
    pub etcd_full: bool,
    /// What the agents' responses add to the information in etcd.
    pub heard: Heard,
    /// The response of each agent to `GET /garden`. Empty while etcd is unavailable.
    pub words: Reports,
    /// The members' values in force, after they were requested.
    pub profiles: BTreeMap<MemberName, Profile>,
    etcd_needs_leader: bool,
    etcd: EtcdClient,
}

impl Cluster {
    /// Builds the cluster from a snapshot of its keys.
    pub fn new(scope: &str, group: Option<i64>, snapshot: Snapshot, etcd: EtcdClient) -> Self {
        let view = ClusterView::read(&snapshot);
        let config = defaults::of_view(&view).unwrap_or_default();
        Self {
            scope: scope.to_owned(),
            group,
            snapshot,
            view,
            config,
            etcd_away: None,
            etcd_full: false,
            heard: Heard::default(),
            words: Reports::new(),
            profiles: BTreeMap::new(),
            etcd_needs_leader: false,
            etcd,
        }
    }

    /// The response of a member to `GET /garden`, if there is one.
    pub fn report(&self, name: &MemberName) -> Option<&MemberReport> {
        self.words.get(name)?.as_ref().ok()
    }

    /// The members that have no key because an upgrade or a restore has parked them.
    pub fn parked(&self) -> Vec<MemberName> {
        let procedure = Procedure::read(&self.snapshot).ok().flatten();
        let parking = procedure.filter(|procedure| procedure.stage.parks());
        let members = parking
            .into_iter()
            .flat_map(|procedure| procedure.members.into_keys());
        members
            .filter(|name| self.view.member(name).is_none())
            .collect()
    }

    /// The dynamic configuration, unless it comes from members that have hidden a part of it.
    pub fn complete_config(&self) -> Option<&serde_json::Map<String, serde_json::Value>> {
        let document = self.view.config.document()?;
        let is_partial =
            self.etcd_away.is_some() && garden_config::hidden::is_partly_hidden(document);
        (!is_partial).then_some(document)
    }

    /// The cluster's state in the form from which [`garden_report::overview`] derives problems and the failover forecast.
    pub fn facts(&self) -> Facts {
        let problems = self.complete_config().map(dynamic::problems);
        let problems = problems.into_iter().flatten();
        Facts {
            scope: self.scope.clone(),
            view: self.view.clone(),
            config: self.config.clone(),
            config_problems: problems.map(|problem| problem.to_string()).collect(),
            etcd: match (&self.etcd_away, self.etcd_full) {
                (Some(_), _) => EtcdState::Unavailable,
                (None, true) => EtcdState::Full,
                (None, false) => EtcdState::Available,
            },
            heard: self.heard.clone(),
            parked: self.parked(),
            reports: self.words.clone(),
            profiles: self.profiles.clone(),
            receipts: Vec::new(),
            backups: BTreeMap::new(),
            etcd_needs_leader: self.etcd_needs_leader,
            etcd_count_is_outdated: false,
            now: WallTime(jiff::Timestamp::now().as_millisecond()),
        }
    }

    /// The steps to the goal, as the hint of a refusal.
    pub fn hint(&self, goal: Goal) -> String {
        let facts = self.facts();
        way_out::sentences(&facts, &way_out::steps(&facts, goal))
    }

    /// Finds out whether etcd would survive the loss of the leader's machine, for the forecast.
    pub async fn add_etcd_majority(&mut self) {
        if let Some(host) = self
            .facts()
            .leader_host()
            .filter(|_| self.etcd_away.is_none())
        {
            self.etcd_needs_leader = self.etcd.depends_on(&[host]).await == Some(true);
        }
    }

    /// The connection to etcd.
    pub fn etcd(&self) -> &EtcdClient {
        &self.etcd
    }

    /// Reads the cluster's keys from etcd again.
    pub async fn read_again(&self) -> CtlResult<Self> {
        let snapshot = self.etcd.read(ETCD_LIMIT).await?;
        let etcd = self.etcd.clone();
        Ok(Self::new(&self.scope, self.group, snapshot, etcd))
    }

    /// Commits a transaction in etcd; `false` if a concurrent change made it fail.
    pub async fn commit(&self, txn: &Txn) -> CtlResult<bool> {
        match self.etcd.commit(txn, ETCD_LIMIT).await {
            TxnOutcome::Committed(_) => Ok(true),
            TxnOutcome::Refused | TxnOutcome::LeaseGone => Ok(false),
            TxnOutcome::Unknown(why) => Err(CtlError::Ambiguous(why)),
        }
    }

    /// Deletes all of the cluster's keys in etcd.
    pub async fn delete_all(&self) -> CtlResult<()> {
        Ok(self.etcd.delete_all().await?)
    }

    /// The leader.
    pub fn leader(&self) -> Option<&MemberName> {
        self.view.leader_name()
    }

    /// The leader's name and the content of its member key; `None` if either is missing.
    pub fn leader_member(&self) -> Option<(&MemberName, &MemberRecord)> {
        self.member(self.leader()?.as_str())
    }

    /// A member by name.
    pub fn member(&self, name: &str) -> Option<(&MemberName, &MemberRecord)> {
        let (name, entry) = self.view.members.get_key_value(&MemberName::from(name))?;
        Some((name, &entry.record))
    }

    /// All members, ordered by name.
    pub fn members(&self) -> impl Iterator<Item = (&MemberName, &MemberRecord)> {
        self.view
            .members
            .iter()
            .map(|(name, entry)| (name, &entry.record))
    }

    /// All members but the leader.
    pub fn standbys(&self) -> impl Iterator<Item = (&MemberName, &MemberRecord)> {
        let leader = self.leader();
        self.members()
            .filter(move |(name, _)| Some(*name) != leader)
    }

    /// The leader, then the others by name.
    pub fn leader_first(&self) -> Vec<(&MemberName, &MemberRecord)> {
        self.leader_member()
            .into_iter()
            .chain(self.standbys())
            .collect()
    }

    /// The REST API URL of each member.
    pub fn contacts(&self) -> Contacts {
        let url = |(name, record): (&MemberName, &MemberRecord)| {
            Some((name.clone(), record.api_url.clone()?))
        };
        self.members().filter_map(url).collect()
    }

    /// The names of the members, separated by commas.
    pub fn names(&self) -> String {
        let names: Vec<&str> = self.members().map(|(name, _)| name.as_str()).collect();
        match names.as_slice() {
            [] => String::from("none"),
            names => names.join(", "),
        }
    }

    /// Fails the command if one of these names is not that of a member. The command may continue with the others.
    pub fn report_unknown(&self, named: &[String]) {
        for name in named.iter().filter(|name| self.member(name).is_none()) {
            crate::outcome::fail();
            let all = self.names();
            crate::output::console::note(&format!("{name} is not a member; members: {all}"));
        }
    }

    /// The members with a role.
    pub fn with_role(&self, role: Role) -> Vec<(&MemberName, &MemberRecord)> {
        let leader_unless = |roles: &[&str]| {
            let published = |record: &MemberRecord| record.role.clone().unwrap_or_default();
            let mut found: Vec<_> = self.leader_member().into_iter().collect();
            found.retain(|(_, record)| !roles.contains(&published(record).as_str()));
            found
        };
        match role {
            Role::Leader => leader_unless(&[]),
            Role::Primary => leader_unless(&["standby_leader", "promoted"]),
            Role::StandbyLeader => leader_unless(&["primary", "master", "promoted"]),
            Role::Replica | Role::Standby => self.standbys().collect(),
            Role::Any => self.members().collect(),
        }
    }
}

/// Whether the leader can choose this standby as a synchronous one.
pub fn can_be_synchronous(record: &MemberRecord) -> bool {
    let tags = Tags(record.tags.clone());
    !tags.nosync() && !tags.nostream() && tags.replicatefrom().is_none()
}
