//! Collects the facts for the page from this member's last known etcd keys and the unauthenticated routes of the other
//! members.
//!
//! Nothing is sent to etcd: the page needs no authentication, and must not load the connections on
//! which the leader lease depends.

use crate::rest::report;
use crate::rest::shared::Shared;
use garden_client::http::{HttpClient, HttpError, sibling_url, tls_failure};
use garden_report::overview::change::{self, Entry};
use garden_report::overview::receipt::{self, LastChange, Sources};
use garden_report::overview::{EtcdState, Facts, NoReport, Reports};
use garden_report::rest::MemberReport;
use garden_report::rest::live::{self, Answer};
use garden_report::rest::{Published, records};
use hyper::Method;
use proto::causes::chain;
use proto::core::judge::defaults;
use proto::core::reason::Class;
use proto::dcs::{ClusterView, MemberRecord};
use proto::ids::MemberName;
use proto::lease::peer::{ClusterIdentity, Identity};
use proto::wal::Timeline;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinSet;

/// Timeout of each request. `gardenctl` uses the same, so both report the same members as unresponsive.
pub(super) const ASK_LIMIT: Duration = Duration::from_secs(1);

/// While etcd responds, the cached etcd keys are confirmed as current at least this often.
const CONFIRMED_WITHIN_MS: i64 = 2000;

/// Queries all members in parallel for the status page, for [`ASK_LIMIT`] at most.
pub(super) async fn facts(shared: &Shared, published: &Published) -> Facts {
    let settings = &published.settings;
    let mut view = match published.last_view.as_deref() {
        Some(view) => view.clone(),
        None => alone(&settings.me, &settings.api_url),
    };
    let cluster = ClusterIdentity::of(&settings.scope, Some(&view));
    let mut requests = JoinSet::new();
    for (name, entry) in (view.members.iter()).filter(|(name, _)| **name != settings.me) {
        let (client, name) = (shared.state.peers.client(), name.clone());
        let record = entry.record.clone();
        requests.spawn(async move { (name, ask(&client, &record).await) });
    }
    let own = report::of_member(shared, published).await;
    let mut answers = BTreeMap::from([(settings.me.clone(), status(&own))]);
    let mut reports = Reports::from([(settings.me.clone(), Ok(own))]);
    for (name, response) in requests.join_all().await {
        let (answer, report) = understand(&cluster, &name, response);
        if (view.member(&name)).is_some_and(|record| record.capabilities.is_some()) {
            reports.insert(name.clone(), report);
        }
        answers.insert(name, answer);
    }
    let heard = live::refresh(&mut view, &answers);
    // The agent keeps its cached etcd keys for `ttl`. Detect an etcd outage sooner, so that the
    // page does not predict a failover that is impossible without etcd.
    let age_ms = published.dcs_last_seen.millis_until(crate::clock::wall());
    let has_lost_etcd = published.failsafe_active && age_ms > CONFIRMED_WITHIN_MS;
    let etcd = match published.view {
        Some(_) if !has_lost_etcd => EtcdState::Available,
        _ => {
            live::name_leader(&mut view);
            EtcdState::Unavailable
        }
    };
    let document = view.config.document();
    let problems = document.map(garden_config::dynamic::problems);
    Facts {
        scope: settings.scope.clone(),
        config: defaults::of_view(&view).unwrap_or_else(|| settings.cluster.clone()),
        config_problems: (problems.iter().flatten().map(ToString::to_string)).collect(),
        view,
        etcd,
        heard,
        reports,
        now: crate::clock::wall(),
        ..Facts::default()
    }
}

/// A cluster state with only this member, used until the agent has reached etcd.
fn alone(me: &MemberName, api_url: &str) -> ClusterView {
    let record = json!({ "api_url": api_url }).to_string();
    let texts = Map::from_iter([(format!("members/{me}"), Value::from(record))]);
    ClusterView::read(&records::snapshot(&texts))
}

/// The member's `GET /garden`, with its status document in `status`; empty for a response that is not JSON.
async fn ask(client: &HttpClient, record: &MemberRecord) -> Result<MemberReport, HttpError> {
    let api_url = record.api_url.as_deref().unwrap_or_default();
    if record.capabilities.is_some() {
        let url = sibling_url(api_url, "garden")?;
        let document = client.poll(&url, ASK_LIMIT).await?.json();
        return Ok(MemberReport::parse(&document.unwrap_or_default()));
    }
    // Patroni reports its status only at `api_url`. Do not use `poll`: its connection must stay free for elections.
    let response = client
        .request(Method::GET, api_url, None, ASK_LIMIT)
        .await?;
    Ok(MemberReport {
        status: response.json().unwrap_or_default().as_object().cloned(),
        ..MemberReport::default()
    })
}

fn status(report: &MemberReport) -> Answer {
    match &report.status {
        Some(status) if status.contains_key("state") => Answer::Status(status.clone()),
        _ => Answer::Other,
    }
}

/// Classifies a member's response, and returns its `/garden` document or the reason why there is none.
fn understand(
    cluster: &ClusterIdentity,
    name: &MemberName,
    response: Result<MemberReport, HttpError>,
) -> (Answer, Result<MemberReport, NoReport>) {
    let failed = |error: String, tls, stranger| {
        Err(NoReport {
            error,
            tls,
            stranger,
        })
    };
    let document = match response {
        Ok(document) => document,
        Err(err) => {
            let tls = tls_failure(&err).is_some();
            let answer = match err {
                HttpError::Timeout(_) | HttpError::Stalled(_) => Answer::Silent,
                HttpError::Connect { .. } if !tls => Answer::Silent,
                _ => Answer::Other,
            };
            return (answer, failed(chain(&err), tls, false));
        }
    };
    let answer = status(&document);
    let (why, stranger) = match &answer {
        Answer::Status(status) if cluster.is_stranger(name, &Identity::of_status(status)) => {
            ("its address belongs to another member or cluster", true)
        }
        Answer::Status(_) => return (answer, Ok(document)),
        Answer::Other | Answer::Silent => ("its response is not a status document", false),
    };
    (Answer::Other, failed(why.to_owned(), false, stranger))
}

/// The members' journals of decisions, as last read. A journal is kept when its member stops
/// responding.
#[derive(Default)]
pub(super) struct Journals(BTreeMap<MemberName, (Stage, Vec<Entry>)>);

/// A member's progress in a change of leader. The member's journal is read again when this changes.
#[derive(PartialEq)]
struct Stage {
    leader: Option<MemberName>,
    timeline: Option<Timeline>,
    /// Whether the member is leading or following again. It writes its last journal entries after
    /// the leader and timeline have changed, so those two fields are not enough.
    settled: bool,
}

impl Journals {
    /// Reads the journals that are out of date, for [`ASK_LIMIT`] at most, adds the receipts to `facts`, and finds the
    /// last change of leader.
    pub(super) async fn last_change(
        &mut self,
        shared: &Shared,
        facts: &mut Facts,
    ) -> Option<LastChange> {
        self.0.retain(|name, _| facts.view.member(name).is_some());
        let me = shared.published().settings.me.clone();
        let mut documents = BTreeMap::new();
        let mut requests = JoinSet::new();
        for (name, record) in facts.members() {
            let Some(report) = facts.report(name) else {
                continue;
            };
            documents.insert(name.clone(), report.clone());
            let stage = Stage {
                leader: facts.leader().cloned(),
                timeline: record.timeline,
                settled: report.has_class(Class::Settled),
            };
            if self.0.get(name).is_some_and(|(read, _)| *read == stage) {
                continue;
            }
            let own = (*name == me).then(|| shared.state.journal.lines(usize::MAX));
            let (peers, name) = (shared.state.peers.clone(), name.clone());
            let url = record.api_url.clone().unwrap_or_default();
            requests.spawn(async move {
                let lines = match own {
                    Some(lines) => lines,
                    None => peers.journal(&url, ASK_LIMIT).await?,
                };
                let entries = change::parse(&lines, name.as_str());
                Some((name, (stage, entries)))
            });
        }
        self.0
            .extend(requests.join_all().await.into_iter().flatten());
        let entries = self.0.values().flat_map(|(_, entries)| entries);
        let sources = Sources {
            view: &facts.view,
            entries: &entries.cloned().collect::<Vec<_>>(),
            documents: &documents,
        };
        facts.receipts = receipt::all(&sources);
        receipt::last(&sources)
    }
}
