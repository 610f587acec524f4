//! `doctor`: checks a cluster for current and imminent problems. On a terminal, passed checks are shown only with
//! `--all`. The exit status is 1 if a problem needs immediate attention, or if a check was refused or not answered.
//!
//! ```text
//! configuration, records in etcd, answers of the agents ─▶ checks ─▶ findings ─▶ a table
//! ```

mod agents;
mod asking;
mod backups;
mod certificates;
mod checks;
mod client_path;
mod commits;
mod copies;
mod damage;
mod evidence;
mod exposure;
mod free_slot;
mod logins;
mod machines;
mod members;
mod moving;
mod notes;
mod notifications;
mod patch_day;
mod poolers;
mod preflight;
mod records;
mod recovery;
mod refused_settings;
mod replication;
mod rotation;
mod sites;
mod store;
mod successors;
mod table;
pub mod unattended;
mod versions;

use crate::access::certificates::{Certificate, of_this_host};
use crate::access::cluster::Cluster;
use crate::access::records::Records;
use crate::access::session::Session;
use crate::args::{Doctor, Format, Group};
use crate::error::{CtlError, CtlResult};
use crate::output::table::Empty;
use crate::{say, sayn};
use garden_client::etcd::EtcdError;
use garden_report::diagnosis::{Diagnosis, Finding, Level, Sight};
use garden_report::findings::Replies;
use garden_report::notify::Voice;
use garden_report::overview::receipt::{self, Receipt};
use garden_report::overview::{self, Facts, NoReport};
use garden_report::rest::MemberReport;
use garden_report::rest::host::Host;
use garden_report::rest::preflight::Problem;
use notes::Concern;
use proto::core::reason::{Cause, with_advice};
use proto::ids::MemberName;
use serde_json::Value;
use std::collections::BTreeMap;
use store::Store;

/// The result of the requests to the agent of a member.
#[derive(Clone, Debug, PartialEq)]
pub enum Agent {
    /// The agent has responded with these documents.
    Answers(Box<Documents>),
    /// There is no usable response: the error message, and what is known of its cause.
    Silent(NoReport),
}

impl Agent {
    fn silent(why: &str) -> Self {
        Self::Silent(NoReport {
            error: why.to_owned(),
            ..NoReport::default()
        })
    }
}

/// A response that only newer agents have.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Part<T> {
    /// The agent has sent it.
    Sent(T),
    /// The agent lacks the route.
    Older,
    /// The request has failed, or was refused.
    #[default]
    Missing,
}

/// The responses of one agent.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Documents {
    /// The member's status, as `GET /patroni` returns it.
    pub status: Value,
    /// `GET /garden`; `None` for a member of Patroni.
    pub report: Option<MemberReport>,
    /// The members whose REST API this member cannot reach, each with the address and the error.
    pub unreachable: Option<BTreeMap<MemberName, String>>,
    /// The members that refuse this member's logins; null if the agent has not reported them.
    pub logins: Value,
    /// The problems that the agent has found in the poolers; null if it has not checked them.
    pub poolers: Value,
    /// The consoles of the poolers that do not support prepared statements.
    pub without_prepared_statements: Vec<String>,
    /// The prerequisites of a failover that the member lacks; `None` if the agent has not checked them.
    pub problems: Option<Vec<Problem>>,
    /// Whether `problems` would include a shortage of transaction IDs.
    pub checks_wraparound: bool,
    /// `GET /garden/host`.
    pub host: Part<Host>,
    /// `GET /garden/notify`.
    pub voice: Part<Voice>,
    /// Seconds by which the member's clock is ahead of the local clock; negative if it is behind.
    pub clock_ahead: Option<i64>,
}

/// The input of all checks.
pub struct Patient<'c> {
    /// The cluster.
    pub cluster: &'c Cluster,
    /// The status of the etcd servers.
    pub store: Store,
    /// The etcd addresses that can be read without credentials, or have not responded.
    pub open_etcd: Vec<(exposure::Access, String)>,
    /// The response of each member's agent.
    pub agents: BTreeMap<MemberName, Agent>,
    /// Whether the leader renewed its lease in etcd (`/record`) during the check; `None` if no member holds the lease.
    pub record_renewed: Option<bool>,
    /// Warnings about the local configuration.
    pub notes: Vec<String>,
    /// The certificates in use, with their expiry.
    pub certificates: Vec<Certificate>,
    /// What the changes of leader have lost; empty if no member has discarded a commit.
    pub receipts: Vec<Receipt>,
    /// What each member reports about the backups.
    pub backups: Replies,
}

impl Patient<'_> {
    /// The level of a security finding. With Patroni members it is only a warning, so that it does not block a
    /// migration, which does not make the problem worse.
    fn exposure(&self) -> Concern {
        let mut members = self.cluster.members();
        match members.any(|(_, record)| record.capabilities.is_none()) {
            true => Concern::Warn,
            false => Concern::Fail,
        }
    }

    /// One member's `GET /garden`.
    fn report(&self, name: &MemberName) -> Option<&MemberReport> {
        self.reports().members.remove(name)
    }

    /// The cluster's facts with the reports on which the evidence rests, which had more time than the earlier ones.
    fn facts(&self) -> Facts {
        let mut facts = self.cluster.facts();
        for (name, report) in self.reports().members {
            facts.reports.insert(name.clone(), Ok(report.clone()));
        }
        facts.backups.clone_from(&self.backups);
        facts
    }

    /// The problem that a member reports, with advice.
    fn trouble(&self, name: &MemberName) -> Option<String> {
        let report = self.report(name)?;
        let (reason, advice) = overview::problems::decision(report)?;
        // No other advice can help before that.
        if self.facts().has_full_disk(name) && !report.has_cause(Cause::DiskFull) {
            return Some(String::from("its disk is full"));
        }
        advice.map(|advice| with_advice(reason, Some(&advice)))
    }

    /// How much the checks can see.
    fn sight(&self) -> Sight {
        let refuses_tls = |agent: &Agent| matches!(agent, Agent::Silent(why) if why.tls);
        // One member with an expired certificate leaves enough to check.
        let is_cut_off = self.cluster.etcd_away.is_some()
            || (!self.agents.is_empty() && self.agents.values().all(refuses_tls));
        match self.cluster.etcd_away {
            _ if is_cut_off && certificates::any_expired(&self.certificates) => Sight::LockedOut,
            _ if crate::procedure::outage(self.cluster).is_some() => Sight::Parked,
            Some(_) => Sight::WithoutEtcd,
            None => Sight::Whole,
        }
    }

    fn diagnosis(&self) -> Diagnosis {
        let (findings, facts) = (checks::all(self), self.facts());
        let silent = self
            .agents
            .iter()
            .filter(|(_, agent)| matches!(agent, Agent::Silent(_)));
        Diagnosis {
            sight: self.sight(),
            members: self.agents.keys().cloned().collect(),
            silent: silent
                .map(|(name, _)| name.clone())
                .chain(facts.missing())
                .collect(),
            serves: client_path::serves(self, &findings),
            is_changing: overview::is_changing(&facts),
            findings,
        }
    }
}

/// One run of the checks. There is no cluster if neither etcd nor a member can be asked.
async fn diagnose(
    session: &Session,
    named: Option<&str>,
    group: Group,
) -> CtlResult<(Option<Cluster>, Diagnosis)> {
    let look = || session.look_or(named, group);
    let mut cluster = match look().await {
        Err(CtlError::Expired { .. }) => {
            return Ok((None, certificates::locked_out(session.config()).await));
        }
        Err(CtlError::Etcd(err @ EtcdError::Unreachable { .. })) if session.is_unattended() => {
            return Ok((None, store::alone(&err.to_string())));
        }
        other => other?,
    };
    let mut diagnosis = examine(session, &mut cluster).await?;
    // Repeat the checks if the leader changed while they ran. An unresponsive member delays them long enough for a
    // failover to complete. One slow response must not fail a healthy cluster either; an agent repeats them anyway.
    let is_unclear =
        diagnosis.has(Level::Unchecked) && !diagnosis.has(Level::Fail) && !session.is_unattended();
    if is_unclear || has_another_leader(&cluster).await {
        cluster = look().await?;
        diagnosis = examine(session, &mut cluster).await?;
    }
    Ok((Some(cluster), diagnosis))
}

/// `doctor`.
pub async fn doctor(session: &Session, args: Doctor) -> CtlResult<()> {
    let named = args.cluster_name.as_deref();
    let (cluster, diagnosis) = diagnose(session, named, args.group).await?;
    if let Some(cluster) = cluster
        .as_ref()
        .filter(|_| diagnosis.fails() || diagnosis.has(Level::Warn))
    {
        asking::outdate(session, cluster, &diagnosis.silent).await;
    }
    match args.format {
        Format::Pretty => {
            let names = cluster.as_ref().map(Cluster::names).unwrap_or_default();
            table::print(session.scope_or(named)?, &names, &diagnosis, args.all);
        }
        format => sayn!(
            "{}",
            table::documents(&diagnosis.findings).render(format, Empty::Null)
        ),
    }
    if let Some(cluster) = cluster.filter(|_| args.commits) {
        say!("{}", commits::advice(session, &cluster).await);
    }
    match diagnosis.fails() || (args.strict && diagnosis.has(Level::Warn)) {
        true => Err(CtlError::Failed),
        false => Ok(()),
    }
}

/// Collects the facts, and runs the checks.
async fn examine(session: &Session, cluster: &mut Cluster) -> CtlResult<Diagnosis> {
    cluster.add_etcd_majority().await;
    // The profiles come first, because they and the logins together could use up a full server's reserved connections.
    session.add_complete_profiles(cluster).await;
    let (diagnosis, copies, failures) = tokio::join!(
        examine_running(session, cluster),
        copies::findings(session, cluster),
        versions::next_start(session, cluster)
    );
    let mut diagnosis = diagnosis?;
    if diagnosis.sight != Sight::LockedOut {
        diagnosis.findings.extend(copies);
        members::add_start_failures(&mut diagnosis.findings, failures);
    }
    Ok(diagnosis)
}

/// The checks of the cluster as it runs now.
async fn examine_running(session: &Session, cluster: &Cluster) -> CtlResult<Diagnosis> {
    let config = session.config();
    let etcd = async {
        let store = Store::ask(cluster).await;
        let open = match session.probes_etcd() {
            true => exposure::open_addresses(config, cluster, &store.servers).await,
            false => Vec::new(),
        };
        (store, open)
    };
    let ((agents, served), mut certificates, (store, open_etcd), record_renewed, backups) = tokio::join!(
        asking::ask_agents(session, cluster),
        of_this_host(config),
        etcd,
        asking::watch_record(cluster),
        session.backups(cluster)
    );
    certificates.extend(served);
    certificates.extend(certificates::of_members(cluster));
    let mut patient = Patient {
        cluster,
        store,
        open_etcd,
        agents,
        record_renewed: record_renewed?,
        // The members report their own warnings, so that a finding does not depend on which of them runs the checks.
        notes: if session.is_unattended() {
            Vec::new()
        } else {
            session.notes().to_vec()
        },
        receipts: Vec::new(),
        certificates,
        backups,
    };
    patient.receipts = receipts(session, &patient).await;
    let mut diagnosis = patient.diagnosis();
    if matches!(diagnosis.sight, Sight::Whole | Sight::WithoutEtcd) {
        let found = patch_day::findings(&patient, session.is_unattended());
        diagnosis.findings.extend(found);
        diagnosis
            .findings
            .extend(rotation::finding(&cluster.snapshot));
    }
    Ok(diagnosis)
}

/// Reads the journals only if a member has discarded WAL.
async fn receipts(session: &Session, patient: &Patient<'_>) -> Vec<Receipt> {
    let reports = patient.reports().members;
    if !reports.values().any(|report| report.has_discarded()) {
        return Vec::new();
    }
    let mut records = Records::fetch(
        session,
        patient.cluster,
        crate::reports::lost::JOURNAL_ENTRIES,
    )
    .await;
    // A member that misses this request must not lose what it has reported.
    for (name, report) in reports {
        records
            .documents
            .entry(name.clone())
            .or_insert_with(|| report.clone());
    }
    receipt::all(&records.sources(patient.cluster))
}

/// Whether a different member has become the leader since `cluster` was read.
async fn has_another_leader(cluster: &Cluster) -> bool {
    if cluster.etcd_away.is_some() {
        return false;
    }
    let now = cluster.read_again().await;
    now.is_ok_and(|now| now.leader().is_some() && now.leader() != cluster.leader())
}
