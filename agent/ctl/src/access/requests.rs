//! Requests the status of all members in parallel, with a timeout of one second. garden-agent returns its status and
//! its last decision in one response; Patroni returns only its status.

use crate::access::cluster::Cluster;
use crate::access::contacts::{self, Contacts};
use crate::access::session::{QUESTION_LIMIT, Session};
use crate::args::Group;
use crate::error::{Stranger, chain};
use crate::output::console;
use garden_client::etcd::EtcdClient;
use garden_client::http::{HttpError, HttpResponse};
use garden_report::overview::NoReport;
use garden_report::rest::MemberReport;
use garden_report::rest::live::{self, Answer};
use garden_report::rest::records;
use hyper::Method;
use proto::dcs::{MemberRecord, PgState, Snapshot};
use proto::ids::MemberName;
use proto::lease::peer::{self, Identity};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::task::JoinSet;

/// The response or error of each member.
pub type Answers = BTreeMap<MemberName, Result<HttpResponse, HttpError>>;

/// Timeout of a status request, short enough for `list` to show a dead member within two seconds.
pub const ASK_LIMIT: Duration = Duration::from_secs(1);

impl Session {
    /// Updates the member data that was read from etcd with the status that each agent reports now.
    pub async fn refresh(&self, cluster: &mut Cluster) {
        let is_ours = |name: &MemberName| {
            let record = cluster.view.member(name);
            record.is_some_and(|record| record.capabilities.is_some())
        };
        let urls = cluster.contacts().into_iter();
        let (ours, others): (Contacts, Contacts) = urls.partition(|(name, _)| is_ours(name));
        let (mut told, statuses) = tokio::join!(
            self.ask_all(&cluster.scope, &ours, Some("garden"), ASK_LIMIT),
            self.ask_all(&cluster.scope, &others, None, ASK_LIMIT)
        );
        let mut busy = ours;
        busy.retain(|name, _| {
            told.get(name).is_some_and(is_silence)
                && cluster.view.member(name).is_some_and(loads_its_machine)
        });
        told.extend(
            self.ask_all(&cluster.scope, &busy, Some("garden"), QUESTION_LIMIT)
                .await,
        );
        match judged(told.iter().chain(&statuses)) {
            Some(answers) => cluster.heard = live::refresh(&mut cluster.view, &answers),
            None if told.is_empty() && statuses.is_empty() => {}
            None => console::note(
                "no agent can be reached from here, so this is what etcd holds. A dead member stays in etcd for up to half a minute",
            ),
        }
        let words = |(name, answer): (MemberName, Result<HttpResponse, HttpError>)| {
            let words = match answer {
                Ok(response) => Ok(report(&response)?),
                Err(err) => Err(no_report(&err)),
            };
            Some((name, words))
        };
        cluster.words = told.into_iter().filter_map(words).collect();
    }

    /// The reports of those of these members that respond successfully within `limit`.
    pub async fn reports(
        &self,
        scope: &str,
        urls: &Contacts,
        limit: Duration,
    ) -> BTreeMap<MemberName, MemberReport> {
        let answers = self.ask_all(scope, urls, Some("garden"), limit).await;
        let reports = answers.into_iter().filter_map(|(name, answer)| {
            let response = answer
                .ok()
                .filter(|response| response.status.is_success())?;
            Some((name, report(&response)?))
        });
        reports.collect()
    }

    /// Builds the cluster from the members' responses while etcd is unavailable; `None` if no member responds.
    pub async fn ask_members(
        &self,
        scope: &str,
        group: Group,
        etcd: EtcdClient,
        why: &str,
    ) -> Option<Cluster> {
        let file = contacts::file();
        let mut known = file.map_or_else(Contacts::new, |f| {
            contacts::recall(&f, &self.contact_name(scope))
        });
        if let Some(own) = self.own_agent().filter(|_| self.scope() == Some(scope)) {
            known.insert(MemberName::from(""), own.to_owned());
        }
        let remembered = self
            .ask_all(scope, &known, Some("garden/records"), ASK_LIMIT)
            .await;
        let newest = remembered
            .values()
            .filter_map(seen)
            .min_by_key(|(age, _)| *age);
        known.remove(&MemberName::from(""));
        let snapshot = newest.as_ref().map_or_else(
            || members_alone(&known),
            |(_, texts)| records::snapshot(texts),
        );
        let mut cluster = Cluster::new(scope, group.group, snapshot, etcd);
        if cluster
            .view
            .config
            .document()
            .is_some_and(garden_config::hidden::is_partly_hidden)
        {
            console::note(
                "the members show *** for the free text of the dynamic configuration, because this host or its credentials \
                 may not change it: see restapi.authentication and restapi.allowlist",
            );
        }
        let urls = cluster.contacts();
        let answers = judged(self.ask_all(scope, &urls, None, ASK_LIMIT).await.iter())?;
        // Failed handshakes and error pages say nothing about the cluster.
        if !answers
            .values()
            .any(|answer| matches!(answer, Answer::Status(_)))
        {
            return None;
        }
        cluster.heard = live::refresh(&mut cluster.view, &answers);
        live::name_leader(&mut cluster.view);
        // Word the age as a lower bound. For some seconds, members confirm each other's cached keys
        // without contacting etcd, so their last read of etcd may be older than they report.
        let age = match newest {
            None => String::new(),
            Some((0, _)) => String::from(". They last read etcd some seconds ago"),
            Some((age, _)) => format!(". They last read etcd {age} s ago or earlier"),
        };
        let writes = match cluster.leader() {
            Some(_) => "",
            None if answers.values().any(|answer| *answer == Answer::Other) => {
                ", and it is not known whether a member leads"
            }
            None => ", and as nobody leads, there are no writes until etcd is back",
        };
        console::note(&format!(
            "etcd does not answer, so this comes from the members{age}. Without etcd there is no failover{writes}"
        ));
        cluster.etcd_away = Some(why.to_owned());
        Some(cluster)
    }

    /// Sends `GET` to all members in parallel. `endpoint` replaces the path. A response from the wrong member or
    /// cluster is an error.
    pub async fn ask_all(
        &self,
        scope: &str,
        urls: &Contacts,
        endpoint: Option<&str>,
        limit: Duration,
    ) -> Answers {
        let mut questions = JoinSet::new();
        for (name, url) in urls {
            let url = endpoint.map_or_else(|| Ok(url.clone()), |path| self.url(url, path));
            let (client, name) = (self.http().clone(), name.clone());
            questions.spawn(async move {
                let answer = match url {
                    Ok(url) => {
                        garden_client::dns::prepare(&url).await;
                        client.request(Method::GET, &url, None, limit).await
                    }
                    Err(err) => Err(err),
                };
                (name, answer)
            });
        }
        let mut answers = BTreeMap::new();
        while let Some(joined) = questions.join_next().await {
            let Ok((name, answer)) = joined else { continue };
            let answer = answer.and_then(|response| from_member(scope, &name, response));
            answers.insert(name, answer);
        }
        answers
    }
}

/// Whether the member's key shows work that can delay its agent's response. The worst case: it has died meanwhile, and
/// a command waits [`QUESTION_LIMIT`] longer until its key has expired.
fn loads_its_machine(record: &MemberRecord) -> bool {
    let states = [PgState::Initdb, PgState::CreatingReplica];
    states
        .iter()
        .any(|state| record.state.as_deref() == Some(state.as_str()))
}

/// Reads a response to `GET /garden`; `None` if it is not JSON.
pub fn report(response: &HttpResponse) -> Option<MemberReport> {
    Some(MemberReport::parse(&response.json().ok()?))
}

/// Summarizes a failed request to a member: the error message, and whether TLS or a wrong address caused it.
pub fn no_report(err: &HttpError) -> NoReport {
    let stranger = match err {
        HttpError::Broken(cause) => cause.downcast_ref::<Stranger>(),
        _ => None,
    };
    NoReport {
        error: stranger.map_or_else(|| chain(err), Stranger::to_string),
        tls: garden_client::http::tls_failure(err).is_some(),
        stranger: stranger.is_some(),
    }
}

fn from_member(
    scope: &str,
    name: &MemberName,
    response: HttpResponse,
) -> Result<HttpResponse, HttpError> {
    let found = Identity::of_status(&status(&response).unwrap_or_default());
    match peer::ClusterIdentity::of(scope, None).is_stranger(name, &found) {
        true => Err(HttpError::Broken(Box::new(Stranger(found)))),
        false => Ok(response),
    }
}

/// Classifies the responses. `None` if no member was reachable: a firewall may block this machine,
/// so the members' state is unknown.
fn judged<'a>(
    answers: impl Iterator<Item = (&'a MemberName, &'a Result<HttpResponse, HttpError>)> + Clone,
) -> Option<BTreeMap<MemberName, Answer>> {
    let heard = answers.clone().any(|(_, answer)| !is_silence(answer));
    let one = |answer: &Result<HttpResponse, HttpError>| match answer {
        Ok(response) => status(response).map_or(Answer::Other, Answer::Status),
        Err(err) if is_silence(answer) || is_refusal(err) => Answer::Silent,
        Err(_) => Answer::Other,
    };
    heard.then(|| {
        answers
            .map(|(name, answer)| (name.clone(), one(answer)))
            .collect()
    })
}

/// The status document: either the whole response, or its field `status`.
fn status(response: &HttpResponse) -> Option<Map<String, Value>> {
    let Ok(Value::Object(mut document)) = response.json() else {
        return None;
    };
    match document.remove("status") {
        Some(Value::Object(status)) => Some(status),
        Some(_) | None => document.contains_key("state").then_some(document),
    }
}

/// Whether the request timed out or the host was unreachable, as when a machine is off or behind a firewall.
fn is_silence(answer: &Result<HttpResponse, HttpError>) -> bool {
    match answer {
        Err(HttpError::Timeout(_) | HttpError::Stalled(_)) => true,
        Err(HttpError::Connect { source, .. }) => matches!(
            source.kind(),
            ErrorKind::TimedOut | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable
        ),
        Ok(_) | Err(HttpError::Broken(_) | HttpError::NotUpgraded(_) | HttpError::Url(_)) => false,
    }
}

/// Whether the connection was refused.
fn is_refusal(err: &HttpError) -> bool {
    let HttpError::Connect { source, .. } = err else {
        return false;
    };
    source.kind() == ErrorKind::ConnectionRefused
}

/// The age in seconds and the content of the etcd keys that a member has cached.
fn seen(answer: &Result<HttpResponse, HttpError>) -> Option<(u64, Map<String, Value>)> {
    let response = answer.as_ref().ok().filter(|r| r.status.is_success())?;
    let document = response.json().ok()?;
    let texts = document.get("records")?.as_object()?.clone();
    Some((document.get("age_seconds")?.as_u64()?, texts))
}

/// A snapshot that contains only the addresses of the members.
fn members_alone(known: &Contacts) -> Snapshot {
    let member = |(name, url): (&MemberName, &String)| {
        let value = json!({ "api_url": url }).to_string();
        (format!("members/{name}"), Value::from(value))
    };
    records::snapshot(&known.iter().map(member).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::{HeaderMap, StatusCode};

    fn answer(body: &str) -> Result<HttpResponse, HttpError> {
        Ok(HttpResponse {
            status: StatusCode::OK,
            headers: HeaderMap::new(),
            body: body.to_owned().into(),
            validity: None,
        })
    }

    fn failed(kind: ErrorKind) -> Result<HttpResponse, HttpError> {
        let (address, source) = (String::new(), kind.into());
        Err(HttpError::Connect { address, source })
    }

    #[test]
    fn an_unreachable_member_counts_as_down_unless_all_are_unreachable() {
        let judge = |answers: Vec<Result<HttpResponse, HttpError>>| {
            let names = ["a", "b"].map(MemberName::from);
            let answers: Answers = names.into_iter().zip(answers).collect();
            judged(answers.iter()).map(|answers| answers.into_values().collect::<Vec<_>>())
        };
        let silent = || Err(HttpError::Timeout(ASK_LIMIT));
        assert_eq!(judge(vec![silent(), silent()]), None);
        assert_eq!(judge(vec![]), None);
        let status = Map::from_iter([(String::from("state"), Value::from("running"))]);
        let both = judge(vec![answer(r#"{"state": "running"}"#), silent()]);
        assert_eq!(
            both,
            Some(vec![Answer::Status(status.clone()), Answer::Silent])
        );
        let inside =
            r#"{"state": "streaming", "rule": "following", "status": {"state": "running"}}"#;
        let both = judge(vec![answer(inside), silent()]);
        assert_eq!(both, Some(vec![Answer::Status(status), Answer::Silent]));
        let refused = || failed(ErrorKind::ConnectionRefused);
        let both = judge(vec![refused(), refused()]);
        assert_eq!(both, Some(vec![Answer::Silent, Answer::Silent]));
        // An untrusted certificate does not mean that the member is down.
        let both = judge(vec![answer("ok"), failed(ErrorKind::InvalidData)]);
        assert_eq!(both, Some(vec![Answer::Other, Answer::Other]));
    }

    #[test]
    fn records_are_read_with_their_age() {
        let texts = Map::from_iter([(String::from("leader"), Value::from("a"))]);
        let document = r#"{"age_seconds": 7, "records": {"leader": "a"}}"#;
        assert_eq!(seen(&answer(document)), Some((7, texts)));
        assert_eq!(seen(&answer("{}")), None);
    }
}
