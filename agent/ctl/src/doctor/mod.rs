//! `doctor`: checks a cluster for current and imminent problems. On a terminal, passed checks are shown only with
//! `--all`. The exit status is 1 if a problem needs immediate attention, or if a check was refused or not answered.
//!
//! ```text
//! configuration, records in etcd, answers of the agents ─▶ checks ─▶ findings ─▶ a table
//! ```

mod agents;
mod backups;
mod certificates;
mod checks;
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
mod poolers;
mod preflight;
mod records;
mod recovery;
mod refused_settings;
mod replication;
mod sites;
mod store;
mod successors;
pub mod unattended;
mod versions;

pub use exposure::ACCESS_TO_ETCD;

use crate::access::cluster::Cluster;
use crate::access::records::Records;
use crate::access::requests::no_report;
use crate::access::session::{QUESTION_LIMIT, Session};
use crate::args::{Doctor, Format, Group};
use crate::error::{CtlError, CtlResult};
use crate::output::table::{Column, Empty, Sheet};
use crate::output::terminal::{Screen, Tone};
use crate::{say, sayn};
use certificates::Certificate;
use garden_report::findings::Replies;
use garden_report::overview::Facts;
use garden_report::overview::NoReport;
use garden_report::overview::receipt::{self, Receipt};
use garden_report::rest::MemberReport;
use garden_report::rest::preflight::Problem;
use hyper::Method;
use notes::Concern;
use proto::core::reason::with_advice;
use proto::dcs::{MemberRecord, RecordState};
use proto::ids::MemberName;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;
use std::time::Duration;
use store::Store;

/// How long to wait for the leader to renew its lease record in etcd; longer than the renewal interval.
const RENEWAL_LIMIT: Duration = Duration::from_secs(3);

/// Timeout of the request that makes an agent test its PostgreSQL logins, which takes up to 5 s.
const LOGINS_LIMIT: Duration = Duration::from_secs(7);

/// How serious a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// The check has passed.
    Ok,
    /// The check does not exist for some members, such as those of Patroni, and has passed for the others.
    Inapplicable,
    /// The check was refused or not answered, at least for one member. It may hide a failure.
    Unchecked,
    /// A problem that is not urgent.
    Warn,
    /// A problem that needs immediate attention.
    Fail,
}

impl Level {
    fn name(self) -> &'static str {
        match self {
            Self::Ok => "OK",
            Self::Inapplicable | Self::Unchecked => "SKIP",
            Self::Warn => "WARN",
            Self::Fail => "FAIL",
        }
    }
}

/// One line of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The name of the check.
    pub check: &'static str,
    /// The severity of the finding.
    pub level: Level,
    /// The finding and the recommended action.
    pub text: String,
}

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
        let (reason, advice) = garden_report::overview::problems::decision(
            &self.cluster.scope,
            name,
            self.report(name)?,
        )?;
        advice.map(|advice| with_advice(reason, Some(&advice)))
    }
}

fn has(findings: &[Finding], level: Level) -> bool {
    findings.iter().any(|one| one.level == level)
}

/// All findings, for the command and for the metrics.
async fn diagnose(
    session: &Session,
    named: Option<&str>,
    group: Group,
) -> CtlResult<(Cluster, Vec<Finding>)> {
    let look = || session.look_or(named, group);
    let mut cluster = look().await?;
    let mut findings = examine(session, &mut cluster).await?;
    // Repeat the checks if the leader changed while they ran. An unresponsive member delays them
    // long enough for a failover to complete. One slow response must not fail a healthy cluster either.
    let is_unclear = has(&findings, Level::Unchecked) && !has(&findings, Level::Fail);
    if is_unclear || has_another_leader(&cluster).await {
        cluster = look().await?;
        findings = examine(session, &mut cluster).await?;
    }
    Ok((cluster, findings))
}

/// `doctor`.
pub async fn doctor(session: &Session, args: Doctor) -> CtlResult<()> {
    let (cluster, findings) = diagnose(session, args.cluster_name.as_deref(), args.group).await?;
    let failed = has(&findings, Level::Fail) || has(&findings, Level::Unchecked);
    match args.format {
        Format::Pretty => print(&cluster, findings, args.all),
        format => sayn!("{}", documents(&findings).render(format, Empty::Null)),
    }
    if args.commits {
        say!("{}", commits::advice(session, &cluster).await);
    }
    match failed {
        true => Err(CtlError::Failed),
        false => Ok(()),
    }
}

fn documents(findings: &[Finding]) -> Sheet {
    let row = |one: &Finding| {
        vec![
            json!(one.check),
            json!(one.level.name()),
            json!(![Level::Inapplicable, Level::Unchecked].contains(&one.level)),
            json!(one.text),
        ]
    };
    Sheet {
        columns: ["check", "result", "checked", "finding"]
            .map(Column::left)
            .into(),
        rows: findings.iter().map(row).collect(),
        tone: None,
    }
}

fn print(cluster: &Cluster, mut findings: Vec<Finding>, all: bool) {
    let unchecked = findings.iter().filter(|one| one.level == Level::Unchecked);
    let unchecked: BTreeSet<&str> = unchecked.map(|finding| finding.check).collect();
    if findings
        .iter()
        .all(|finding| finding.level < Level::Unchecked)
        && !all
    {
        let (scope, names) = (&cluster.scope, cluster.names());
        let checked = findings
            .iter()
            .filter(|finding| finding.level == Level::Ok)
            .count();
        let but = match findings.len() - checked {
            0 => String::new(),
            count => format!(" Checks that could not be made: {count}."),
        };
        crate::prose!(
            "No problems found in cluster {scope} ({names}); --all shows what was checked ({checked}).{but}"
        );
    }
    // Scripts search the output for passed checks, too.
    if !all && std::io::stdout().is_terminal() {
        findings.retain(|finding| finding.level > Level::Ok);
    }
    // The most severe findings come first.
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.level));
    if !findings.is_empty() {
        let caption = format!("Cluster: {}", cluster.scope);
        sayn!(
            "{}",
            table(&findings).draw(Some(&caption), Screen::of_output())
        );
    }
    // `migrate-node` reads this line.
    if !unchecked.is_empty() {
        let names = Vec::from_iter(unchecked).join(", ");
        crate::prose!("Checks that were refused or not answered, and may hide a problem: {names}.");
    }
}

/// Collects the facts, and runs the checks.
async fn examine(session: &Session, cluster: &mut Cluster) -> CtlResult<Vec<Finding>> {
    cluster.add_etcd_majority().await;
    // The profiles come first, because they and the logins together could use up a full server's reserved connections.
    session.add_complete_profiles(cluster).await;
    let (findings, copies, failures) = tokio::join!(
        examine_running(session, cluster),
        copies::findings(session, cluster),
        versions::next_start(session, cluster)
    );
    let mut findings = findings?;
    findings.extend(copies);
    members::add_start_failures(&mut findings, failures);
    Ok(findings)
}

/// The checks of the cluster as it runs now.
async fn examine_running(session: &Session, cluster: &Cluster) -> CtlResult<Vec<Finding>> {
    let config = session.config();
    let etcd = async {
        let store = Store::ask(cluster).await;
        let open = match session.probes_etcd() {
            true => exposure::open_addresses(config, cluster, &store.servers).await,
            false => Vec::new(),
        };
        (store, open)
    };
    let ((agents, served), of_etcd, (store, open_etcd), record_renewed, backups) = tokio::join!(
        ask_agents(session, cluster),
        certificates::of_etcd(config),
        etcd,
        watch_record(cluster),
        session.backups(cluster)
    );
    let mut certificates = certificates::of_files(config);
    certificates.extend(of_etcd);
    certificates.extend(served);
    certificates.extend(certificates::of_members(cluster));
    let mut patient = Patient {
        cluster,
        store,
        open_etcd,
        agents,
        record_renewed: record_renewed?,
        notes: session.notes().to_vec(),
        receipts: Vec::new(),
        certificates,
        backups,
    };
    patient.receipts = receipts(session, &patient).await;
    Ok(checks::all(&patient))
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

fn table(findings: &[Finding]) -> Sheet {
    let row = |finding: &Finding| {
        let (level, check) = (finding.level.name(), finding.check);
        vec![json!(level), json!(check), json!(finding.text)]
    };
    Sheet {
        columns: vec![
            Column::left("Result"),
            Column::left("Check"),
            Column::text("Finding"),
        ],
        rows: findings.iter().map(row).collect(),
        tone: Some(|_, text| match text {
            "OK" => Some(Tone::Good),
            "WARN" => Some(Tone::Notice),
            "FAIL" => Some(Tone::Bad),
            _ => None,
        }),
    }
}

/// Requests the documents of all members, and collects their server certificates.
async fn ask_agents(
    session: &Session,
    cluster: &Cluster,
) -> (BTreeMap<MemberName, Agent>, Vec<Certificate>) {
    let urls = cluster.contacts();
    let asked = jiff::Timestamp::now();
    let statuses = async {
        let answers = session
            .ask_all(&cluster.scope, &urls, None, QUESTION_LIMIT)
            .await;
        (answers, jiff::Timestamp::now())
    };
    let ((statuses, answered), mut reports) = tokio::join!(
        statuses,
        session.reports(&cluster.scope, &urls, QUESTION_LIMIT)
    );
    // Patroni responds with its status document.
    reports.retain(|_, report| report.rule.is_some());
    let (mut agents, mut served) = (BTreeMap::new(), Vec::new());
    for (name, record) in cluster.members() {
        let agent = match statuses.get(name) {
            None => Agent::silent("its record in etcd has no address of its agent"),
            Some(Err(err)) => Agent::Silent(no_report(err)),
            Some(Ok(answer)) => {
                served.extend(answer.certificate_until.map(|until| Certificate {
                    of: format!("the REST API of {name}"),
                    until,
                }));
                let date = answer
                    .headers
                    .get("date")
                    .and_then(|date| date.to_str().ok());
                match answer.json() {
                    Ok(status) => Agent::Answers(Box::new(Documents {
                        status,
                        report: reports.remove(name),
                        clock_ahead: date.and_then(|date| ahead(date, asked, answered)),
                        ..trial(session, record).await.unwrap_or_default()
                    })),
                    Err(_) => Agent::silent(&format!(
                        "status {} and no status document",
                        answer.status.as_u16()
                    )),
                }
            }
        };
        agents.insert(name.clone(), agent);
    }
    (agents, served)
}

/// Makes a member test its logins. Each test takes a WAL sender on every server, so the members must take turns.
async fn trial(session: &Session, record: &MemberRecord) -> Option<Documents> {
    let request = session.request(
        record,
        Method::GET,
        Some("garden/logins"),
        None,
        LOGINS_LIMIT,
    );
    let response = request
        .await
        .ok()
        .filter(|response| response.status.is_success())?;
    let document = response.json().ok()?;
    let field = |key: &str| document.get(key).cloned().unwrap_or_default();
    Some(Documents {
        logins: field("refused"),
        poolers: field("poolers"),
        without_prepared_statements: serde_json::from_value(field("without_prepared_statements"))
            .unwrap_or_default(),
        problems: serde_json::from_value(field("problems")).ok(),
        checks_wraparound: field("checks_wraparound") == true,
        unreachable: serde_json::from_value(field("unreachable")).ok(),
        ..Documents::default()
    })
}

/// The minimum number of seconds by which an HTTP date is ahead of the local clock. The response was written between
/// `asked` and `answered`, which are far apart if another member timed out.
fn ahead(date: &str, asked: jiff::Timestamp, answered: jiff::Timestamp) -> Option<i64> {
    let theirs = jiff::fmt::rfc2822::parse(date)
        .ok()?
        .timestamp()
        .as_second();
    Some(theirs - theirs.max(asked.as_second()).min(answered.as_second()))
}

/// Polls the etcd key `/record` until the leader renews its lease there. Does not poll if the key
/// is in quiet mode, in which even a healthy leader does not rewrite it.
async fn watch_record(cluster: &Cluster) -> CtlResult<Option<bool>> {
    let record = cluster.view.record.as_ref();
    let Some(before) = record.filter(|r| r.record.state == RecordState::Held) else {
        return Ok(None);
    };
    if before.record.challenge_ms.is_some() {
        return Ok(Some(false));
    }
    let until = tokio::time::Instant::now() + RENEWAL_LIMIT;
    while tokio::time::Instant::now() < until {
        tokio::time::sleep(RENEWAL_LIMIT / 10).await;
        let now = cluster.read_again().await?;
        let record = now.view.record.as_ref();
        if record.is_none_or(|record| record.modified != before.modified) {
            return Ok(Some(true));
        }
    }
    Ok(Some(false))
}

#[cfg(test)]
mod tests {
    use super::ahead;

    #[test]
    fn a_slow_response_is_not_taken_for_a_wrong_clock() {
        let at = |second| jiff::Timestamp::from_second(second).expect("a time");
        let date = "Thu, 01 Jan 1970 00:01:40 GMT";
        assert_eq!(ahead(date, at(100), at(107)), Some(0));
        assert_eq!(ahead(date, at(93), at(100)), Some(0));
        assert_eq!(ahead(date, at(110), at(117)), Some(-10));
        assert_eq!(ahead(date, at(80), at(87)), Some(13));
        assert_eq!(ahead("soon", at(80), at(87)), None);
    }
}
