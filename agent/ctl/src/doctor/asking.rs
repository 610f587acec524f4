//! The requests to the agents, and the look at the leader's lease.

use super::{Agent, Documents, Part};
use crate::access::certificates::Certificate;
use crate::access::cluster::Cluster;
use crate::access::requests::{ASK_LIMIT, Answers, no_report};
use crate::access::session::{QUESTION_LIMIT, Session};
use crate::error::CtlResult;
use futures_util::future::join_all;
use garden_report::notify::Voice;
use garden_report::rest::host::Host;
use hyper::Method;
use proto::dcs::{MemberRecord, RecordState};
use proto::ids::MemberName;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long to wait for the leader to renew its lease record in etcd; longer than the renewal interval.
const RENEWAL_LIMIT: Duration = Duration::from_secs(3);

/// Timeout of the request that makes an agent test its PostgreSQL logins, which takes up to 5 s.
const LOGINS_LIMIT: Duration = Duration::from_secs(7);

/// Requests the documents of all members, and collects their server certificates.
pub async fn ask_agents(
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
    let mut ours = urls.clone();
    ours.retain(|name, _| {
        cluster
            .view
            .member(name)
            .is_some_and(|record| record.capabilities.is_some())
    });
    let ask = |route| session.ask_all(&cluster.scope, &ours, Some(route), QUESTION_LIMIT);
    let ((statuses, answered), mut reports, hosts, voices) = tokio::join!(
        statuses,
        session.reports(&cluster.scope, &urls, QUESTION_LIMIT),
        ask("garden/host"),
        ask("garden/notify")
    );
    // Patroni responds with its status document.
    reports.retain(|_, report| report.rule.is_some());
    let (mut agents, mut served) = (BTreeMap::new(), Vec::new());
    for (name, record) in cluster.members() {
        let agent = match statuses.get(name) {
            None => Agent::silent("its record in etcd has no address of its agent"),
            Some(Err(err)) => Agent::Silent(no_report(err)),
            Some(Ok(answer)) => {
                served.extend(answer.validity.map(|validity| {
                    Certificate::new(format!("the REST API of {name}"), validity).on(name)
                }));
                let date = answer
                    .headers
                    .get("date")
                    .and_then(|date| date.to_str().ok());
                match answer.json() {
                    Ok(status) => Agent::Answers(Box::new(Documents {
                        status,
                        report: reports.remove(name),
                        host: part(&hosts, name, Host::parse),
                        voice: part(&voices, name, Voice::parse),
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

/// What a member has sent on a route that older agents lack. They respond with another document.
fn part<T>(answers: &Answers, name: &MemberName, parse: fn(&Value) -> Option<T>) -> Part<T> {
    let response = answers.get(name).and_then(|answer| answer.as_ref().ok());
    let response = response.filter(|response| response.status.is_success());
    match response.and_then(|response| response.json().ok()) {
        Some(document) => parse(&document).map_or(Part::Older, Part::Sent),
        None => Part::Missing,
    }
}

/// Tells the agents that `doctor` has found something, so that no status page shows an earlier diagnosis any more.
pub async fn outdate(session: &Session, cluster: &Cluster, silent: &BTreeSet<MemberName>) {
    let agents = cluster
        .members()
        .filter(|(name, record)| record.capabilities.is_some() && !silent.contains(name));
    let request = |(_, record)| {
        session.request(
            record,
            Method::DELETE,
            Some("garden/diagnosis"),
            None,
            ASK_LIMIT,
        )
    };
    // A page that misses this is up to date with its next run.
    join_all(agents.map(request)).await;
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
pub async fn watch_record(cluster: &Cluster) -> CtlResult<Option<bool>> {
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
