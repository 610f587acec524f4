//! Safeguards that prevent a `restart` of several members from stopping the whole cluster.

use crate::access::cluster::Cluster;
use crate::access::patience::Patience;
use crate::access::requests;
use crate::access::session::{QUESTION_LIMIT, Session};
use crate::actions::select::Chosen;
use crate::error::{CtlResult, says};
use crate::roll::survey;
use crate::{failed, say};
use garden_client::http::HttpResponse;
use garden_report::rest::MemberReport;
use hyper::Method;
use proto::dcs::MemberRecord;
use proto::ids::MemberName;
use proto::wal::Lsn;
use serde_json::Value;
use std::time::{Duration, Instant};

/// How long the standbys may take to stream again, counted from the last progress of replay.
const STREAM_LIMIT: Duration = Duration::from_secs(300);

/// An agent's response if `--pending` or `--pg-version` does not apply to its member. That is the case if no restart is
/// pending any more, or if the leader must restart first (as when `max_connections` is lowered).
pub const NOT_NOW: &str = "restart conditions are not satisfied";

/// Pause between two checks.
const POLL: Duration = Duration::from_millis(200);

/// Waits until the agents have loaded the last change of the configuration, and updates their pending restarts.
pub async fn update_pending(session: &Session, cluster: &mut Cluster) {
    let mut asked = false;
    for member in cluster.members().filter(|(_, record)| record.is_running()) {
        // Ignore errors here. If an agent does not respond, the restart request reports that later.
        let report = survey::of_member(session, cluster, member).await;
        asked |= matches!(report, Ok(Some(_)));
    }
    if asked {
        session.refresh(cluster).await;
    }
}

/// Prints the result of one request, in the words of `patronictl`.
pub fn report(name: &MemberName, answer: &HttpResponse) {
    let (code, text) = (answer.status.as_u16(), answer.text());
    let refusal = format!("Failed: restart for member {name}, status code={code}, ({text})");
    match code {
        200 => say!("Success: restart on member {name}"),
        202 => say!("Success: restart scheduled on member {name}"),
        409 => failed!("Failed: another restart is already scheduled on member {name}"),
        // The operator has asked for no restart of such a member.
        _ if text.contains(NOT_NOW) => say!("{refusal}"),
        _ => failed!("{refusal}"),
    }
}

/// The error after a failed restart, with PostgreSQL's reason if the agent has it.
pub async fn stop(
    session: &Session,
    (name, record): Chosen<'_>,
    left: &[Chosen<'_>],
    response: &HttpResponse,
) -> CtlResult<()> {
    let document = match response.text() == "restart failed" {
        true => last_decision(session, record).await,
        false => None,
    };
    let failure = document
        .as_ref()
        .and_then(|document| document.failure.as_deref());
    let why = failure.map(|why| format!(" ({why})")).unwrap_or_default();
    let left = match left {
        [] => String::new(),
        left => format!(". Not restarted: {}", crate::actions::select::names(left)),
    };
    says(
        format!("the restart of {name} has failed{why}{left}"),
        "correct the cause and run the command again",
    )
}

/// Waits until `restarted` streams again or, if it is the leader, until its standbys do.
///
/// # Errors
/// When a standby is not streaming within five minutes.
pub async fn until_streaming(
    session: &Session,
    before: &Cluster,
    restarted: &MemberName,
) -> CtlResult<()> {
    let affected = |name: &MemberName| name == restarted || before.leader() == Some(restarted);
    let goal = before
        .leader_member()
        .and_then(|(_, leader)| leader.position());
    let mut patience = Patience::new(STREAM_LIMIT, goal, Instant::now());
    for (name, record) in before.standbys() {
        if !affected(name) || !record.streams() {
            continue;
        }
        while let Err(replayed) = streams(session, record).await {
            patience.note(name, replayed, Instant::now());
            if patience.is_over(Instant::now()) {
                return says(
                    format!(
                        "{name} does not stream after the restart of {restarted}, so no other member is restarted"
                    ),
                    format!("`gardenctl explain {name}` shows why"),
                );
            }
            tokio::time::sleep(POLL).await;
        }
    }
    Ok(())
}

/// Checks that the member streams or leads. The error is how far it has replayed, if that is known.
async fn streams(session: &Session, record: &MemberRecord) -> Result<(), Option<Lsn>> {
    let request = session.request(record, Method::GET, None, None, QUESTION_LIMIT);
    let response = request.await.map_err(|_| None)?;
    // Without a status document there is nothing to wait for.
    let Ok(status) = response.json() else {
        return response.status.is_success().then_some(()).ok_or(None);
    };
    let text = |key: &str| status.get(key).and_then(Value::as_str);
    if text("replication_state") == Some("streaming") || text("role") == Some("primary") {
        return Ok(());
    }
    Err(status
        .pointer("/xlog/replayed_location")
        .and_then(Value::as_u64)
        .map(Lsn))
}

async fn last_decision(session: &Session, record: &MemberRecord) -> Option<MemberReport> {
    let request = session.request(record, Method::GET, Some("garden"), None, QUESTION_LIMIT);
    requests::report(&request.await.ok()?)
}
