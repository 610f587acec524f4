//! The requests to the agent that has a copy.

use crate::access::cluster::Cluster;
use crate::access::progress::Progress;
use crate::access::session::{QUESTION_LIMIT, SILENCE_LIMIT, Session};
use crate::error::{CtlError, CtlResult, chain, says};
use crate::{failed, say};
use futures_util::future::join_all;
use garden_backup::copy::{Stage, Status};
use garden_client::http::HttpResponse;
use hyper::Method;
use proto::dcs::MemberRecord;
use proto::ids::MemberName;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::{Duration, Instant};

/// The shortest and the longest pause between two requests for the status.
const PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

const UPDATE: &str = "install this version of garden-agent on all members";

/// A member's agent.
#[derive(Clone, Copy)]
pub struct Member<'a> {
    session: &'a Session,
    pub name: &'a MemberName,
    record: &'a MemberRecord,
}

/// The copies of all members that respond. With `is_strict`, any other member makes the exit status 1.
pub async fn existing<'a>(
    session: &'a Session,
    cluster: &'a Cluster,
    is_strict: bool,
) -> Vec<(Member<'a>, Status)> {
    let members = Member::responding(session, cluster);
    let asked = members.map(|member| async move { (member.name, member.copy().await) });
    let mut copies = Vec::new();
    for (name, found) in join_all(asked).await {
        match found {
            Ok(copy) => copies.extend(copy),
            Err(err) if is_strict => failed!("{name} may have a copy: {}.", chain(&err)),
            Err(_) => {}
        }
    }
    copies
}

impl<'a> Member<'a> {
    fn responding(session: &'a Session, cluster: &'a Cluster) -> impl Iterator<Item = Self> {
        let members = cluster.members();
        let members = members.filter(move |(name, _)| cluster.report(name).is_some());
        members.map(move |(name, record)| Self {
            session,
            name,
            record,
        })
    }

    /// The member with this name.
    pub fn named(session: &'a Session, cluster: &'a Cluster, name: &str) -> CtlResult<Self> {
        match cluster.member(name) {
            Some((name, record)) => Ok(Self {
                session,
                name,
                record,
            }),
            None => says(
                format!("{name} is not a member of the cluster"),
                format!("name one of {}", cluster.names()),
            ),
        }
    }

    /// A running standby, or else the leader, or else any member. Only a running server knows the cluster's history.
    pub fn least_needed(session: &'a Session, cluster: &'a Cluster) -> CtlResult<Self> {
        let rank = |member: &Self| {
            let leads = cluster.leader() == Some(member.name);
            (!member.record.is_running(), leads)
        };
        match Self::responding(session, cluster).min_by_key(rank) {
            Some(member) => Ok(member),
            None => says("no agent responds", "run `gardenctl explain`"),
        }
    }

    /// Sends a request. Any response but a success is an error.
    pub async fn send(
        self,
        method: Method,
        endpoint: &str,
        body: Option<Value>,
    ) -> CtlResult<HttpResponse> {
        let (name, body) = (self.name, body.map(|body| body.to_string()));
        let request = self
            .session
            .demand(name, self.record, method, endpoint, body);
        self.accepted(request.await?)
    }

    fn accepted(self, response: HttpResponse) -> CtlResult<HttpResponse> {
        let advice = match response.status.as_u16() {
            200 | 202 => return Ok(response),
            409 | 503 => "correct the cause, and repeat the command",
            401 | 403 => {
                "run the command with a member's configuration, from a host in restapi.allowlist"
            }
            code => {
                let text = format!("{} does not know this request (status {code})", self.name);
                return says(text, UPDATE);
            }
        };
        says(format!("{}: {}", self.name, response.text()), advice)
    }

    fn read<T: DeserializeOwned>(self, response: &HttpResponse) -> CtlResult<T> {
        serde_json::from_slice(&response.body)
            .or_else(|err| says(format!("{}: unexpected response: {err}", self.name), UPDATE))
    }

    /// Sends a request, and reads the JSON of its response.
    pub async fn ask<T: DeserializeOwned>(
        self,
        method: Method,
        endpoint: &str,
        body: Option<Value>,
    ) -> CtlResult<T> {
        self.read(&self.send(method, endpoint, body).await?)
    }

    async fn status(self) -> CtlResult<Option<Status>> {
        let (session, endpoint) = (self.session, Some("garden/copy"));
        let request = session.request(self.record, Method::GET, endpoint, None, QUESTION_LIMIT);
        let response = request.await.map_err(|source| CtlError::Member {
            member: self.name.to_string(),
            source,
        })?;
        let response = self.accepted(response)?;
        // An older agent responds with its report, as to any path below `/garden`.
        match response.json().is_ok_and(|json| json.get("rule").is_some()) {
            true => Ok(None),
            false => self.read(&response),
        }
    }

    /// This member's copy, if it has one.
    pub async fn copy(self) -> CtlResult<Option<(Self, Status)>> {
        let status = self.status().await?.filter(Status::exists);
        Ok(status.map(|status| (self, status)))
    }

    /// Waits until the agent has stopped working on this copy. `None` if the agent does not know it any longer.
    /// With `prints`, prints how far a search has come.
    async fn settled(self, id: u64, prints: bool) -> CtlResult<Option<Status>> {
        let mut printed = 0;
        let progress = Progress::start(self.name.to_string());
        let (began, mut heard) = (Instant::now(), Instant::now());
        let outcome = loop {
            let status = self.status().await;
            let status = status.map(|status| status.filter(|status| status.id == id));
            if let Ok(Some(status)) = &status
                && prints
            {
                for note in status.searched.iter().skip(printed) {
                    progress.clear();
                    say!("{note}");
                }
                printed = status.searched.len();
            }
            match status {
                Ok(Some(Status {
                    stage: Stage::Working(activity),
                    ..
                })) => {
                    progress.show(&activity);
                    heard = Instant::now();
                }
                Err(_) if heard.elapsed() < SILENCE_LIMIT => {}
                outcome => break outcome,
            }
            tokio::time::sleep((began.elapsed() / 20).clamp(PAUSES.0, PAUSES.1)).await;
        };
        progress.clear();
        outcome
    }

    /// Waits until the copy accepts queries.
    pub async fn opened(self, id: u64) -> CtlResult<Status> {
        self.awaited(id, false).await
    }

    /// Like [`Self::opened`], and prints how far a search has come.
    pub async fn made(self, id: u64) -> CtlResult<Status> {
        self.awaited(id, true).await
    }

    async fn awaited(self, id: u64, tells: bool) -> CtlResult<Status> {
        let why = match self.settled(id, tells).await? {
            Some(Status {
                stage: Stage::Removed(why) | Stage::Stuck(why),
                ..
            }) => why,
            Some(status) => return Ok(status),
            None => String::from("its agent was restarted, which removes a copy"),
        };
        says(
            format!("{} has no copy: {why}", self.name),
            "the cluster is unchanged. Correct the cause, and repeat the command",
        )
    }

    /// Removes the copy, and waits until its files are gone.
    pub async fn remove(self, id: u64) -> CtlResult<()> {
        let endpoint = format!("garden/copy?id={id}");
        self.send(Method::DELETE, &endpoint, None).await?;
        match self.settled(id, false).await?.filter(Status::exists) {
            Some(_) => says(
                format!("{} still has its copy", self.name),
                "its agent's log has the cause",
            ),
            None => Ok(()),
        }
    }
}
