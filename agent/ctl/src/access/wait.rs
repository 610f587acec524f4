//! Waits for the members of a site. A condition that does not hold yet gives a sentence that says why.

use crate::access::cluster::Cluster;
use crate::access::contacts::Contacts;
use crate::access::session::{QUESTION_LIMIT, Session};
use crate::error::chain;
use proto::ids::MemberName;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// The shortest and the longest interval between checks. Clients wait during the first ones.
const POLL: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

/// A value, or the reason why it is not available yet.
pub type Check<T> = Result<T, String>;

/// Repeats the check until it succeeds. After `limit`, returns its last reason.
pub async fn until<T>(limit: Duration, check: impl AsyncFn() -> Check<T>) -> Check<T> {
    let began = Instant::now();
    let mut why = String::from("etcd or an agent does not respond");
    while began.elapsed() < limit {
        match timeout_at(began + limit, check()).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(reason)) => why = reason,
            Err(_) => break,
        }
        between_checks(began).await;
    }
    Err(why)
}

/// Sleeps for longer the longer the wait has lasted.
pub async fn between_checks(began: Instant) {
    sleep((began.elapsed() / 20).clamp(POLL.0, POLL.1)).await;
}

/// One cluster, and the session that reaches it.
#[derive(Clone, Copy)]
pub struct Site<'a> {
    pub session: &'a Session,
    pub cluster: &'a Cluster,
}

impl Site<'_> {
    /// The site's current keys.
    pub async fn read(self) -> Check<Cluster> {
        self.cluster.read_again().await.map_err(|err| chain(&err))
    }

    /// The response of every one of these members to a `GET` request.
    pub async fn documents(
        self,
        members: &Contacts,
        endpoint: &str,
    ) -> Check<BTreeMap<MemberName, Value>> {
        let responses = self.responses(members, endpoint).await.into_iter();
        responses.map(|(name, body)| Ok((name, body?))).collect()
    }

    /// The response of each of these members to a `GET` request, or why there is none.
    pub async fn responses(
        self,
        members: &Contacts,
        endpoint: &str,
    ) -> BTreeMap<MemberName, Check<Value>> {
        let scope = &self.cluster.scope;
        let responses = self
            .session
            .ask_all(scope, members, Some(endpoint), QUESTION_LIMIT)
            .await;
        let document = |name: &MemberName| match responses.get(name) {
            Some(Ok(response)) => Ok(response.json().unwrap_or_default()),
            Some(Err(err)) => Err(format!("{name} does not respond: {}", chain(err))),
            None => Err(format!("{name} does not respond")),
        };
        members
            .keys()
            .map(|name| (name.clone(), document(name)))
            .collect()
    }

    /// The current leader, and its response to a `GET` request.
    pub async fn leader(self, endpoint: &str) -> Check<(MemberName, Value)> {
        let now = self.read().await?;
        let mut members = now.contacts();
        members.retain(|name, _| now.leader() == Some(name));
        let leader = self.documents(&members, endpoint).await?.pop_first();
        leader.ok_or_else(|| String::from("there is no leader"))
    }

    /// The leader and its status, if it runs as a primary.
    pub async fn primary(self) -> Check<(MemberName, Value)> {
        let (name, status) = self.leader("patroni").await?;
        match (text(&status, "/role"), text(&status, "/state")) {
            (Some("primary"), Some("running")) => Ok((name, status)),
            _ => Err(format!("{name} does not run as a primary")),
        }
    }
}

/// The string at this JSON pointer.
pub fn text<'a>(document: &'a Value, pointer: &str) -> Option<&'a str> {
    document.pointer(pointer)?.as_str()
}

/// The number at this JSON pointer.
pub fn number(document: &Value, pointer: &str) -> Option<u64> {
    document.pointer(pointer)?.as_u64()
}
