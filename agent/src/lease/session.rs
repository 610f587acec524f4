//! Performs the steps of [`Sessions`]: obtains this agent's etcd lease, keeps it alive, and verifies the keepalives.

use super::LeaseEvent;
use super::keeper::{Tools, rest};
use crate::alarm::Alarm;
use crate::clock;
use etcd_client::{Client, LeaseKeepAliveStream, LeaseKeeper, ResponseHeader};
use garden_client::etcd::error::{Fault, classify};
use garden_client::etcd::store;
use proto::core::decision::LeaseGoal;
use proto::dcs::{Compare, Key, Txn};
use proto::ids::{Epoch, LeaseId};
use proto::lease::ATTEMPT_LIMIT;
use proto::lease::session::{News, Reply, SHORTEN_EVERY, Sessions, Step};
use proto::time::MonoTime;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// The timeout for requesting a new etcd lease, over all endpoints.
const GRANT_LIMIT: Duration = Duration::from_secs(3);

/// The pause before the single retry after "lease not found". A newly elected etcd leader may not
/// know the lease yet, so without the retry this member could give up the leader lock needlessly.
const GONE_AGAIN: Duration = Duration::from_millis(50);

/// An open keepalive stream.
struct Stream {
    url: Arc<str>,
    lease: LeaseId,
    keeper: LeaseKeeper,
    answers: LeaseKeepAliveStream,
    /// The generation of the etcd authentication token with which the stream was opened.
    token: u64,
    /// A keepalive was sent and not answered in time. Its answer may still come.
    owed: bool,
}

/// A keepalive that was answered.
struct Beat {
    url: Arc<str>,
    /// When the keepalive was sent. The lease is valid for its full TTL from then.
    sent_at: MonoTime,
    /// etcd's raft term at the answer. A new term means that etcd has elected a new leader.
    term: u64,
}

/// The loop that keeps this agent's etcd lease alive.
pub(crate) struct SessionLoop {
    tools: Tools,
    changes: watch::Receiver<u64>,
    sessions: Sessions,
    stream: Option<Stream>,
    /// The last keepalive, kept until the transaction that verifies it is sent.
    beat: Option<Beat>,
}

impl SessionLoop {
    /// A loop that has no etcd lease yet.
    pub(crate) fn new(tools: Tools) -> Self {
        let changes = tools.shared.changes();
        Self {
            tools,
            changes,
            sessions: Sessions::default(),
            stream: None,
            beat: None,
        }
    }

    /// Keeps this agent's etcd lease alive until the future is dropped.
    pub(crate) async fn run(mut self) {
        let mut alarm = Alarm::default();
        loop {
            self.changes.mark_unchanged();
            let pause = self.step().await;
            self.tools.outbox.flush();
            if !pause.is_zero() {
                rest(&mut self.changes, &mut alarm, pause).await;
            }
        }
    }

    /// Performs one step, such as a keepalive, and returns the pause before the next.
    async fn step(&mut self) -> Duration {
        let (goal, sessions) = (self.tools.shared.goal(), &mut self.sessions);
        let slow = self.tools.endpoints.patient(Duration::ZERO);
        let result = match self
            .tools
            .with_facts(&goal, |facts| sessions.step(facts, slow))
        {
            Step::Wait(pause) => return pause,
            Step::Shorten(deadline) => {
                if let Some(guardian) = self.tools.shared.guardian() {
                    guardian.shorten(deadline);
                }
                return SHORTEN_EVERY;
            }
            Step::Move(from, to, limit) => {
                self.move_leader(from, to, limit).await;
                return Duration::ZERO;
            }
            Step::Tell(news) => {
                self.tell(news);
                return Duration::ZERO;
            }
            Step::Grant(ttl) => self.grant(ttl).await,
            Step::Beat { id, limit, stay } => self.keep_alive(id, limit, stay).await,
            Step::Prove(id, limit) => self.prove(id, limit).await,
        };
        let reply = result.unwrap_or_else(|fault| match fault {
            Fault::LeaseGone => Reply::Gone,
            fault => {
                tracing::debug!(error = fault.text(), "a request for the session has failed");
                Reply::Failed
            }
        });
        let (news, pause) = self.sessions.answered(reply, clock::now());
        if let Some(news) = news {
            self.tell(news);
        }
        pause.length(self.tools.endpoints.pause())
    }

    fn tell(&mut self, news: News) {
        let shared = &self.tools.shared;
        let event = match news {
            News::Session(session) => {
                shared.set_session(session.id);
                LeaseEvent::Session(session)
            }
            News::Leading(session, deadline) => {
                let leads = |goal: &LeaseGoal| matches!(goal, LeaseGoal::Leader { .. });
                shared.renewed(Epoch(0), deadline, leads);
                LeaseEvent::Session(session)
            }
            News::Lost(id) => {
                self.stream = None;
                shared.set_session(LeaseId(0));
                LeaseEvent::SessionLost(id)
            }
            News::NotOurs(id) => {
                LeaseEvent::Refused(format!("/leader is not on our etcd lease {id}"))
            }
        };
        self.tools.tell(event);
    }

    async fn grant(&self, ttl: Duration) -> Result<Reply, Fault> {
        let seconds = i64::try_from(ttl.as_millis().div_ceil(1000))
            .unwrap_or(i64::MAX)
            .max(1);
        let ask = |mut client: Client| async move { client.lease_grant(seconds, None).await };
        let endpoints = &self.tools.endpoints;
        let [all, one] = [GRANT_LIMIT, ATTEMPT_LIMIT].map(|limit| endpoints.patient(limit));
        let (granted, _) = endpoints.repeat(all, one, ask).await?;
        let ttl = Duration::from_secs(u64::try_from(granted.ttl()).unwrap_or(0));
        Ok(Reply::Granted(LeaseId(granted.id()), ttl))
    }

    async fn move_leader(&self, from: LeaseId, to: LeaseId, limit: Duration) {
        let moving = store::move_leader(&self.tools.keyspace, from, to);
        let url = self.tools.endpoints.current();
        if let Err(fault) = self.tools.attempt(&url, limit, &moving).await {
            tracing::debug!(
                error = fault.text(),
                "/leader may still be attached to the previous session"
            );
        }
    }

    async fn keep_alive(
        &mut self,
        id: LeaseId,
        limit: Duration,
        stay: Option<MonoTime>,
    ) -> Result<Reply, Fault> {
        let beat = self.beat_somewhere(id, limit, stay).await?;
        self.tools.view.lock().kept_alive(clock::now());
        Ok(Reply::Alive(self.beat.insert(beat).sent_at))
    }

    /// Sends a keepalive, to one endpoint after the other until one answers. On a stream that is already open, the
    /// timeout `limit` is extended until `stay`.
    async fn beat_somewhere(
        &mut self,
        id: LeaseId,
        limit: Duration,
        stay: Option<MonoTime>,
    ) -> Result<Beat, Fault> {
        let mut last = Fault::Away(String::from("there is no endpoint"));
        for _ in 0..self.tools.endpoints.urls().len() {
            match self.beat(id, limit, stay).await {
                Err(Fault::LeaseGone) => {
                    tokio::time::sleep(GONE_AGAIN).await;
                    match self.beat(id, limit, stay).await {
                        Err(fault @ Fault::Away(_)) => last = fault,
                        other => return other,
                    }
                }
                Err(fault) => last = fault,
                Ok(beat) => return Ok(beat),
            }
        }
        Err(last)
    }

    async fn beat(
        &mut self,
        id: LeaseId,
        limit: Duration,
        stay: Option<MonoTime>,
    ) -> Result<Beat, Fault> {
        let url = self.tools.endpoints.current();
        let mut stream = match self.stream.take() {
            Some(stream) if stream.url == url && stream.lease == id => stream,
            _ => self.open(&url, id, limit).await?,
        };
        let late = stream.owed;
        let sent_at = clock::now();
        let exchange = async {
            if !late {
                stream.keeper.keep_alive().await?;
            }
            stream.answers.message().await
        };
        let fault = match timeout(limit, exchange).await {
            Ok(Ok(Some(answer))) if answer.ttl() <= 0 => return Err(Fault::LeaseGone),
            Ok(Ok(Some(answer))) => {
                let term = answer.header().map_or(0, ResponseHeader::raft_term);
                stream.owed = false;
                self.stream = Some(stream);
                if late {
                    return self.remaining(&url, id, limit).await;
                }
                return Ok(Beat { url, sent_at, term });
            }
            Ok(Ok(None)) => Fault::Away(format!("{url} ended the stream of keepalives")),
            Ok(Err(err)) => classify(&err),
            Err(_) => {
                stream.owed = true;
                self.stream = Some(stream);
                let limit = stay.map_or(limit, |stay| clock::now().until(stay).max(limit));
                return self.remaining(&url, id, limit).await;
            }
        };
        if matches!(fault, Fault::Login(_)) {
            self.tools.endpoints.directory.login.expired(stream.token);
        }
        self.tools.endpoints.leave(&url);
        Err(fault)
    }

    async fn open(&self, url: &Arc<str>, id: LeaseId, limit: Duration) -> Result<Stream, Fault> {
        let endpoints = &self.tools.endpoints;
        // A stream reveals its etcd cluster only with its first response, so verify the endpoint first.
        endpoints.prove(url, limit).await?;
        let token = endpoints.directory.login.generation();
        let open = |mut client: Client| async move { client.lease_keep_alive(id.0).await };
        let (keeper, answers) = endpoints.attempt(url, limit, &open).await?;
        Ok(Stream {
            url: url.clone(),
            lease: id,
            keeper,
            answers,
            token,
            owed: false,
        })
    }

    /// Requests the remaining TTL of the etcd lease after a keepalive has timed out.
    /// `etcd grpc-proxy` responds to a keepalive only when it sends its own keepalive, three times
    /// per TTL, so a late response does not show when the lease expires. If the server hangs, this
    /// request times out too, and the agent switches to another server.
    async fn remaining(
        &mut self,
        url: &Arc<str>,
        id: LeaseId,
        limit: Duration,
    ) -> Result<Beat, Fault> {
        let asked_at = clock::now();
        let ask = |mut client: Client| async move { client.lease_time_to_live(id.0, None).await };
        let answer = self.tools.endpoints.attempt(url, limit, &ask).await?;
        let seconds = u64::try_from(answer.ttl()).map_err(|_| Fault::LeaseGone)?;
        let length = u64::try_from(answer.granted_ttl()).unwrap_or(0);
        let spent = Duration::from_secs(length.saturating_sub(seconds));
        Ok(Beat {
            url: url.clone(),
            sent_at: asked_at - spent,
            term: answer.header().map_or(0, ResponseHeader::raft_term),
        })
    }

    /// Verifies the last keepalive with a transaction that checks that `/leader` is on this lease ([`Step::Prove`]).
    async fn prove(&mut self, id: LeaseId, limit: Duration) -> Result<Reply, Fault> {
        let Some(beat) = self.beat.take() else {
            return Ok(Reply::Failed);
        };
        let txn = Txn::when(vec![Compare::OnLease(Key::Leader, id)], Vec::new());
        let request = store::to_etcd(&txn, &self.tools.keyspace, id);
        let response = self.tools.attempt(&beat.url, limit, &request).await?;
        let term = response.header().map_or(0, ResponseHeader::raft_term);
        if response.succeeded() && term != beat.term {
            return Err(Fault::Away(String::from(
                "etcd changed its leader between our keepalive and the check of /leader",
            )));
        }
        Ok(Reply::Proof(response.succeeded()))
    }
}
