//! `GET /garden/logins`: whether this member can log in wherever a failover needs it, and which
//! other prerequisites of a failover it lacks. Each request opens sessions on every member, so it
//! needs the same authorization as unsafe requests, and only one request runs at a time.

use super::answer::Answer;
use super::shared::{Shared, Tried};
use crate::clock;
use crate::postgres::Refusal;
use crate::postgres::logins as try_all;
use crate::preflight;
use axum::extract::State;
use garden_report::rest::json::to_text;
use garden_report::rest::preflight::{Problem, Topic};
use proto::core::seen::RESPONSE_LIMIT;
use proto::dcs::{ClusterView, MemberEntry};
use proto::ids::MemberName;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The members that refuse this member's logins, each with the user and PostgreSQL's error. `gardenctl doctor` shows
/// them.
pub(super) async fn logins(State(shared): State<Arc<Shared>>) -> Answer {
    let Some(seen) = shared.last_seen() else {
        let why = "this agent has not reached etcd since it was started";
        return Answer::page_because(503, why);
    };
    let asked = clock::now();
    let mut last = shared.logins.lock().await;
    // Reuse a result that was completed while this request waited for the lock.
    if let Some(tried) = last.as_ref().filter(|tried| tried.at >= asked) {
        return Answer::json(200, tried.document.clone());
    }
    let (postgres, servers) = (&shared.state.postgres, servers(&seen));
    let hands_over = servers.len() > 1 && shared.published().writable;
    let cache = async {
        match hands_over {
            true => crate::postgres::upkeep::advice(postgres).await,
            false => None,
        }
    };
    let (refused, mut problems, poolers, cache, unreachable) = tokio::join!(
        try_all(postgres, &servers),
        preflight::problems(postgres, &seen),
        crate::pooler::findings(postgres),
        cache,
        shared
            .state
            .peers
            .unreachable(other_agents(&shared, &seen), RESPONSE_LIMIT)
    );
    problems.extend(cache.map(|text| Problem::new(Topic::Other, text)));
    problems.extend(preflight::configuration(shared.state.loader.clone()).await);
    let obstacles = crate::procedure::obstacles_to_a_restore(postgres).await;
    problems.extend(
        obstacles
            .into_iter()
            .map(|text| Problem::new(Topic::Other, text)),
    );
    let refused = refused
        .iter()
        .map(|(name, found)| (name.as_str(), described(found)));
    let refused: BTreeMap<_, _> = refused.collect();
    let document = to_text(
        &json!({ "refused": refused, "problems": problems, "checks_wraparound": true, "poolers": poolers.problems,
            "without_prepared_statements": poolers.without_prepared_statements, "unreachable": unreachable }),
    );
    let at = clock::now();
    *last = Some(Tried {
        document: document.clone(),
        at,
    });
    Answer::json(200, document)
}

/// The members whose PostgreSQL is running and should accept this member's logins.
fn servers(view: &ClusterView) -> BTreeMap<MemberName, String> {
    let running = view
        .members
        .iter()
        .filter(|(_, member)| member.record.is_running());
    let url = |(name, member): (&MemberName, &MemberEntry)| {
        Some((name.clone(), member.record.conn_url.clone()?))
    };
    running.filter_map(url).collect()
}

fn other_agents(shared: &Shared, view: &ClusterView) -> BTreeMap<MemberName, String> {
    let me = &shared.published().settings.me;
    let others = view.members.iter().filter(|(name, _)| *name != me);
    others
        .filter_map(|(name, member)| Some((name.clone(), member.record.api_url.clone()?)))
        .collect()
}

fn described(refusals: &[Refusal]) -> Value {
    let one = |refused: &Refusal| json!({"user": refused.user, "for": refused.purpose, "reason": refused.reason, "cause": refused.cause});
    refusals.iter().map(one).collect()
}
