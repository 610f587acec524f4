//! The replication tree: each member below the one from which it replicates.

use super::facts::is_streaming;
use super::forecast::{self, Loss};
use super::{EtcdState, Facts, Severity, verdict};
use crate::cluster_table::{self, MemberRow, WalCell};
use crate::diagnosis::Finding;
use crate::rest::cluster::member_role;
use proto::config::Tags;
use proto::dcs::MemberRecord;
use proto::ids::MemberName;
use serde_json::Value;

/// The role of a member in replication.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// The member holds the leader lock.
    Leader,
    /// The member holds the leader lock of a standby cluster.
    StandbyLeader,
    /// Every commit waits for this standby.
    Synchronous,
    /// This standby counts in quorum commits.
    Quorum,
    /// No commit waits for this standby.
    #[default]
    Replica,
}

impl Role {
    /// The name in `gardenctl list`.
    pub fn label(self) -> &'static str {
        match self {
            Self::Leader => "Leader",
            Self::StandbyLeader => "Standby Leader",
            Self::Synchronous => "Sync Standby",
            Self::Quorum => "Quorum Standby",
            Self::Replica => "Replica",
        }
    }

    fn of(facts: &Facts, name: &MemberName) -> Self {
        match member_role(&facts.view, &facts.config, name) {
            "leader" | "promoted" => Self::Leader,
            "standby_leader" => Self::StandbyLeader,
            "sync_standby" => Self::Synchronous,
            "quorum_standby" => Self::Quorum,
            _ => Self::Replica,
        }
    }
}

/// One member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// The member's name.
    pub name: MemberName,
    /// The depth in the tree: 0 for the leader or, without a leader, for the topmost standbys.
    pub depth: usize,
    /// The member from which this member is configured to replicate.
    pub upstream: Option<MemberName>,
    /// The member's role in replication.
    pub role: Role,
    /// The member's state, as `gardenctl list` shows it.
    pub state: String,
    /// The severity of the member's worst problem.
    pub severity: Severity,
    /// The member is running, and receives WAL by streaming.
    pub streaming: bool,
    /// The member's host, as `gardenctl list` shows it.
    pub host: String,
    /// The member's site, if one is configured.
    pub site: Option<String>,
    /// The REST API URL that the member has published.
    pub api_url: Option<String>,
    /// The member's timeline, if known.
    pub timeline: Option<u32>,
    /// Bytes of the leader's WAL that the member has not received; `None` for the leader, and if
    /// unknown.
    pub receive_lag: Option<u64>,
    /// Bytes that the member has not replayed; `None` for the leader, and if unknown.
    pub replay_lag: Option<u64>,
    /// A changed parameter needs a restart.
    pub pending_restart: bool,
    /// The member's tags, with their values as text.
    pub tags: Vec<(String, String)>,
    /// What the member does and whether it could take over, as text; see [`place`].
    pub place: String,
    /// The reason for the member's last decision, if reported.
    pub reason: Option<String>,
    /// The name of the rule behind the member's last decision.
    pub rule: Option<String>,
}

/// Every member, depth first.
pub(super) fn of(facts: &Facts, problems: &[Finding]) -> Vec<Node> {
    let mut rows = cluster_table::tree(&facts.view, &facts.config);
    // Add the members that replicate from each other in a cycle, which the tree omits.
    for row in cluster_table::rows(&facts.view, &facts.config) {
        if rows.iter().all(|shown| shown.name != row.name) {
            rows.push(MemberRow { depth: 1, ..row });
        }
    }
    let rootless = usize::from(facts.leader_record().is_none());
    let node = |mut row: MemberRow| {
        let record = facts.view.member(&row.name)?;
        row.depth = row.depth.saturating_sub(rootless);
        Some(node(facts, row, record, problems))
    };
    let gone = |name| Node {
        name,
        depth: 1 - rootless,
        state: String::from("down"),
        severity: Severity::Critical,
        place: String::from("has no key in etcd: its agent or its machine is down"),
        ..Node::default()
    };
    rows.into_iter()
        .filter_map(node)
        .chain(facts.missing().into_iter().map(gone))
        .collect()
}

fn node(facts: &Facts, row: MemberRow, record: &MemberRecord, problems: &[Finding]) -> Node {
    let name = &row.name;
    let lag = |cell: WalCell| match cell {
        WalCell::At { lsn, .. } => Some(facts.view.status.optime?.bytes_ahead_of(lsn)),
        WalCell::Leader | WalCell::Unknown => None,
    };
    let report = facts.report(name);
    let filled = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
    let tag = |(key, value): (&String, &Value)| {
        let text = value.as_str().map(str::to_owned);
        (key.clone(), text.unwrap_or_else(|| value.to_string()))
    };
    let own = problems.iter().filter(|p| p.member.as_ref() == Some(name));
    Node {
        depth: row.depth,
        upstream: upstream(facts, name, record).cloned(),
        role: Role::of(facts, name),
        severity: own
            .map(|p| p.level.severity())
            .fold(Severity::Ok, Severity::max),
        streaming: is_streaming(record),
        api_url: record.api_url.clone(),
        timeline: row.timeline,
        receive_lag: lag(row.receive),
        replay_lag: lag(row.replay),
        pending_restart: row.pending_restart,
        tags: row.tags.iter().map(tag).collect(),
        place: place(facts, name, record),
        reason: report.and_then(|report| filled(&report.reason)),
        rule: report.and_then(|report| filled(&report.rule)),
        state: row.state,
        host: row.host,
        site: row.site,
        name: row.name,
    }
}

/// The member that `replicatefrom` names if it exists, otherwise the leader; `None` for the leader itself.
pub(super) fn upstream<'f>(
    facts: &'f Facts,
    name: &MemberName,
    record: &MemberRecord,
) -> Option<&'f MemberName> {
    if facts.leader() == Some(name) {
        return None;
    }
    let source = Tags(record.tags.clone()).replicatefrom();
    let source = source.filter(|source| source != name);
    let source = source.and_then(|source| facts.view.members.get_key_value(&source));
    source.map(|(source, _)| source).or(facts.leader())
}

/// What a member does and whether it could take over, as a predicate: "follows node1, and could take over".
pub fn place(facts: &Facts, name: &MemberName, record: &MemberRecord) -> String {
    if facts.leader() == Some(name) {
        return String::from(match record.is_running() {
            true => "leads",
            false => "is the leader, and does not work",
        });
    }
    let role = match facts.leader().and(upstream(facts, name, record)) {
        Some(source) if !record.is_running() => format!("should follow {source}"),
        Some(source) if record.replication_state.is_some() => format!("follows {source}"),
        Some(source) => format!("does not stream from {source}"),
        None => String::from("has no leader to follow"),
    };
    if facts.etcd != EtcdState::Available || facts.etcd_needs_leader || facts.etcd_count_is_outdated
    {
        return role;
    }
    if let Some(why) = forecast::obstacle(facts, name, record) {
        return format!("{role}, and could not take over: {why}");
    }
    match forecast::loss(facts, &[name]) {
        loss @ Loss::Timeline(_) => format!("{role}, and could take over{}", verdict::cost(loss)),
        _ => format!("{role}, and could take over"),
    }
}
