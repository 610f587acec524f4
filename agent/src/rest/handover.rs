//! `POST /switchover`, `POST /failover` and `DELETE /switchover`: the request is written to etcd, where the leader
//! finds it, and the cluster's keys are watched until they show the result.

use super::answer::Answer;
use super::config::unconfirmed;
use super::extract::{Body, Now};
use super::shared::{Caller, Shared};
use crate::clock;
use axum::extract::{Extension, State};
use garden_report::rest::requests::Reply;
use garden_report::rest::{HandoverKind, HandoverRequest, Published};
use proto::config::ClusterConfig;
use proto::core::judge::defaults;
use proto::core::reason::Rule;
use proto::dcs::txn::TxnOutcome;
use proto::dcs::{ClusterView, Compare, FailoverRecord, Key, Op, Txn};
use proto::ids::{MemberName, Revision};
use proto::lease::peer::ClusterIdentity;
use serde_json::{Map, Value};
use std::sync::Arc;
use std::time::Duration;

/// How long a candidate may take to report whether it can become the leader.
const CANDIDATE_LIMIT: Duration = Duration::from_secs(2);

/// `POST /switchover`.
pub(super) async fn switchover(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    Now(published): Now,
    Body(body): Body,
) -> Answer {
    request(&shared, &published, HandoverKind::Switchover, &body, caller).await
}

/// `POST /failover`.
pub(super) async fn failover(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    Now(published): Now,
    Body(body): Body,
) -> Answer {
    request(&shared, &published, HandoverKind::Failover, &body, caller).await
}

/// Handles a switchover or failover request. When etcd does not respond, the connection is closed
/// without a response: `patronictl` then tries to write the request to etcd itself.
async fn request(
    shared: &Shared,
    published: &Published,
    kind: HandoverKind,
    body: &Map<String, Value>,
    caller: Caller,
) -> Answer {
    log(kind, body);
    let limit = shared.etcd_limit();
    let Some(snapshot) = shared.state.etcd.read(limit).await else {
        return Answer::nothing();
    };
    let view = ClusterView::read(&snapshot);
    let in_etcd = defaults::of_view(&view);
    let config = in_etcd.as_ref().unwrap_or(&published.settings.cluster);
    let request = match HandoverRequest::parse(kind, body, config.pause, clock::wall()) {
        Ok(request) => request,
        Err(reply) => return reply.into(),
    };
    if kind == HandoverKind::Failover && request.kind == HandoverKind::Switchover {
        tracing::warn!(
            "received a failover request that names a leader: treating it as a switchover"
        );
    }
    let named = body.get("by").and_then(Value::as_str);
    let by = match named.filter(|by| !by.is_empty()) {
        Some(by) => by.to_owned(),
        None => format!("{} (REST)", caller.address),
    };
    match carry_out(shared, &request, &by, &view, config).await {
        Ok(reply) | Err(reply) => reply.into(),
    }
}

/// Logs the request, even if it is refused later, because operators search the log for it.
fn log(kind: HandoverKind, body: &Map<String, Value>) {
    let shown = |key: &str| match body.get(key) {
        None | Some(Value::Null) => "None".to_owned(),
        Some(Value::String(text)) => printable(text),
        Some(other) => printable(&other.to_string()),
    };
    tracing::info!(
        "received {} request with leader={} candidate={} site={} scheduled_at={}",
        kind.name(),
        shown("leader"),
        shown("candidate"),
        shown("site"),
        shown("scheduled_at")
    );
}

/// Truncates untrusted text and replaces its control characters, for the log.
fn printable(text: &str) -> String {
    const SHOWN_MAX: usize = 100;
    let shown = text.chars().take(SHOWN_MAX);
    shown
        .map(|c| if c.is_control() { '?' } else { c })
        .collect()
}

async fn carry_out(
    shared: &Shared,
    request: &HandoverRequest,
    by: &str,
    view: &ClusterView,
    config: &ClusterConfig,
) -> Result<Reply, Reply> {
    // A mistyped site is refused now, even if the switchover is scheduled.
    request.standbys(view)?;
    if request.scheduled_at.is_none() {
        // Before the other checks, because a damaged standby also ceases to be synchronous.
        request.damage(view).map_or(Ok(()), Err)?;
        let candidates = request.candidates(view, config)?;
        let cluster = ClusterIdentity::of(&shared.published().settings.scope, Some(view));
        let peers = &shared.state.peers;
        if let Err(mut refusal) =
            request.judge(&peers.ask(&cluster, &candidates, CANDIDATE_LIMIT).await)
        {
            for (name, why) in peers.unreachable(candidates, CANDIDATE_LIMIT).await {
                let text = format!(
                    "{} cannot reach {name} {why}",
                    shared.published().settings.me
                );
                tracing::warn!("{text}");
                // Scripts that were written for Patroni compare the whole text, and do not send `wait`.
                if request.wait {
                    refusal.text.extend(["; ", &text]);
                }
            }
            return Err(refusal);
        }
        if let Some(refusal) = request.second_primary(view, config)
            && !leader_responds(shared, &cluster, view).await
        {
            return Err(refusal);
        }
    }
    let value = FailoverRecord::signed(request.to_value(), Some(by));
    let txn = Txn::always(vec![Op::put(Key::Failover, value)]);
    let outcome = shared.state.etcd.commit(&txn, shared.etcd_limit()).await;
    let TxnOutcome::Committed(written) = outcome else {
        return Err(request.kind.not_written());
    };
    shared.wake();
    let dropped = request.drops(view);
    if let Some(dropped) = &dropped {
        tracing::warn!("{dropped}, because of the new request");
    }
    let timeout = timeout(shared, HandoverRequest::patience(config), request.wait);
    let outcome = outcome_of(shared, request, view, timeout, written).await;
    let Some(dropped) = dropped else {
        return outcome;
    };
    let with_it = |reply: Reply| Reply::new(reply.code, format!("{}; {dropped}", reply.text));
    outcome.map(with_it).map_err(with_it)
}

async fn leader_responds(shared: &Shared, cluster: &ClusterIdentity, view: &ClusterView) -> bool {
    let address = |name: &MemberName| Some((name.clone(), view.member(name)?.api_url.clone()?));
    let leader = view.leader_name().and_then(address).into_iter().collect();
    let answers = shared
        .state
        .peers
        .ask(cluster, &leader, CANDIDATE_LIMIT)
        .await;
    answers.values().any(|answer| answer.status.is_some())
}

/// Waits for the result of a request that is in etcd.
async fn outcome_of(
    shared: &Shared,
    request: &HandoverRequest,
    view: &ClusterView,
    timeout: impl Future<Output = Duration>,
    written: Revision,
) -> Result<Reply, Reply> {
    if request.scheduled_at.is_some() {
        return Ok(Reply::new(202, "Switchover scheduled"));
    }
    let began = clock::now();
    let result = async {
        loop {
            let reply = follow(shared, request, view.leader_name(), written).await?;
            if reply.code != 200 || until_promoted(shared).await? {
                return Some(reply);
            }
        }
    };
    let reply = tokio::select! {
        reply = result => reply.ok_or_else(|| request.undecided(clock::now().since(began)))?,
        waited = timeout => return Err(request.undecided(waited)),
    };
    match reply.code {
        200 => Ok(reply),
        _ => Err(with_reason(shared, reply, view, request.candidate.as_ref(), written).await),
    }
}

/// Ends after `patience`, as with Patroni, and returns the time that has passed. For a client that `waits`, the time
/// starts again while the members work on the request. Each of their steps ends when it makes no progress.
async fn timeout(shared: &Shared, patience: Duration, waits: bool) -> Duration {
    const STEP: Duration = Duration::from_secs(1);
    let (mut waited, mut idle) = (Duration::ZERO, Duration::ZERO);
    while idle < patience {
        tokio::time::sleep(STEP).await;
        waited += STEP;
        idle = match waits && is_in_progress(&shared.published()) {
            true => Duration::ZERO,
            false => idle + STEP,
        };
    }
    waited
}

/// Whether a leader has the request, which it would refuse if it could not begin, or the next one is being promoted.
fn is_in_progress(published: &Published) -> bool {
    let Some(view) = published.view.as_deref() else {
        return false;
    };
    let leader = view.leader_name().and_then(|name| view.member(name));
    leader.is_some_and(|leader| {
        leader.capabilities.is_some()
            && (view.failover.is_some() || leader.role.as_deref() == Some("promoted"))
    })
}

/// Waits for the promotion, because the client may write as soon as it gets the response. Returns
/// `true` if the new leader has left recovery, `false` if it has lost the leader lock, and `None`
/// if this agent exits first.
async fn until_promoted(shared: &Shared) -> Option<bool> {
    let mut published = shared.state.published.clone();
    let first = published.borrow_and_update().view.clone();
    let leader = first.as_deref().and_then(ClusterView::leader_name);
    loop {
        let view = published.borrow_and_update().view.clone();
        if let Some(view) = view {
            let role = leader.and_then(|name| view.member(name)?.role.as_deref());
            if view.leader_name() != leader || role != Some("promoted") {
                return Some(view.leader_name() == leader);
            }
        }
        published.changed().await.ok()?;
    }
}

/// Appends the reason why the leader, or without a leader the candidate, has refused. The reason is not in etcd, so it
/// is requested from that member. A Patroni member reports none.
async fn with_reason(
    shared: &Shared,
    reply: Reply,
    view: &ClusterView,
    candidate: Option<&MemberName>,
    written: Revision,
) -> Reply {
    let Some(leader) = view.leader_name().or(candidate) else {
        return reply;
    };
    let published = shared.published();
    let url = view.member(leader).and_then(|m| m.api_url.as_deref());
    let refusal = match url {
        _ if *leader == published.settings.me => published.refused.clone(),
        Some(url) => shared.state.peers.refusal(url, CANDIDATE_LIMIT).await,
        None => None,
    };
    match refusal.filter(|refusal| refusal.request >= written) {
        Some(refusal) => Reply::new(reply.code, format!("{}: {}", reply.text, refusal.why)),
        None => reply,
    }
}

/// Watches the cluster's etcd keys until they show the result of the request; `None` if the agent
/// exits first.
async fn follow(
    shared: &Shared,
    request: &HandoverRequest,
    before: Option<&MemberName>,
    written: Revision,
) -> Option<Reply> {
    let mut published = shared.state.published.clone();
    loop {
        let view = published.borrow_and_update().view.clone();
        match view.and_then(|view| request.progress(&view, before, written)) {
            Some(reply) => return Some(reply),
            None => published.changed().await.ok()?,
        }
    }
}

/// `DELETE /switchover`: removes a switchover that is scheduled or being prepared, unless it is changed concurrently.
pub(super) async fn cancel(State(shared): State<Arc<Shared>>) -> Answer {
    let limit = shared.etcd_limit();
    let Some(snapshot) = shared.state.etcd.read(limit).await else {
        return Answer::nothing();
    };
    let failover = ClusterView::read(&snapshot).failover;
    let prepares = Rule::of(&shared.published().rule) == Rule::HandoverPreparing;
    let Some(scheduled) = failover
        .filter(|request| request.scheduled_at.is_some() || (prepares && request.is_switchover()))
    else {
        return Answer::text(404, "no switchover is scheduled");
    };
    let when = vec![Compare::Unchanged(Key::Failover, scheduled.modified)];
    let txn = Txn::when(when, vec![Op::put(Key::Failover, "{}")]);
    match shared.state.etcd.commit(&txn, limit).await {
        TxnOutcome::Committed(_) => {
            shared.wake();
            match scheduled.scheduled_at {
                Some(_) => Answer::text(200, "scheduled switchover deleted"),
                None => Answer::text(200, "switchover cancelled"),
            }
        }
        TxnOutcome::Refused | TxnOutcome::LeaseGone => Answer::page(409),
        TxnOutcome::Unknown(why) => unconfirmed(503, &why),
    }
}
