//! The session: the etcd lease of this process. `/members/<me>` is attached to it and, on a leader, `/leader`. This
//! loop keeps it alive, and asks for a new one when etcd has lost it or when `ttl` has changed.

use super::LeaseEvent;
use super::endpoints::ATTEMPT_LIMIT;
use super::error::{Fault, classify};
use super::keeper::{COMPATIBLE_MARGIN, Tools, attempt_limit, rest};
use super::store;
use crate::alarm::Alarm;
use crate::clock;
use etcd_client::{Client, LeaseKeepAliveStream, LeaseKeeper, ResponseHeader};
use proto::core::decision::LeaseGoal;
use proto::core::seen::Session;
use proto::dcs::{Compare, Key, Txn};
use proto::ids::{Epoch, LeaseId};
use proto::time::MonoTime;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// A keepalive is sent ten times within the length of the lease, but never more often or more rarely than this.
const BEAT_EVERY_MIN: Duration = Duration::from_millis(500);
const BEAT_EVERY_MAX: Duration = Duration::from_secs(3);

/// Limit for asking all endpoints for a new lease.
const GRANT_LIMIT: Duration = Duration::from_secs(3);

/// Pause after no endpoint has answered.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// After "lease not found" we wait this long and ask once more. An etcd server that has just become the leader may not
/// know of the lease yet, and we would give up our leadership without need.
const GONE_AGAIN: Duration = Duration::from_millis(50);

/// Our current lease.
#[derive(Clone, Copy)]
struct Lease {
    session: Session,
    /// The length that was asked for.
    asked: Duration,
}

/// An open keepalive stream.
struct Stream {
    url: Arc<str>,
    lease: LeaseId,
    keeper: LeaseKeeper,
    answers: LeaseKeepAliveStream,
    /// The number of the login with which it was opened.
    token: u64,
    /// A keepalive was sent and not answered in time. Its answer may still come.
    owed: bool,
}

/// A keepalive that was answered.
struct Beat {
    url: Arc<str>,
    /// The lease lasts for its whole length from this moment on.
    sent_at: MonoTime,
    /// etcd's raft term at the answer. A new term means that etcd has elected a new leader.
    term: u64,
}

/// The loop.
pub(crate) struct SessionLoop {
    tools: Tools,
    changes: watch::Receiver<u64>,
    lease: Option<Lease>,
    stream: Option<Stream>,
    /// The member loop may believe that `/leader` is on this lease.
    led: bool,
    /// Since when each look has found that it is not.
    doubted_since: Option<MonoTime>,
}

fn ttl_of(goal: &LeaseGoal) -> Duration {
    match goal {
        LeaseGoal::Session { ttl } | LeaseGoal::Leader { ttl } | LeaseGoal::Record { ttl, .. } => {
            *ttl
        }
    }
}

fn leads(goal: &LeaseGoal) -> bool {
    matches!(goal, LeaseGoal::Leader { .. })
}

/// The time between two keepalives. While the record is the lock, nobody's right to lead depends on them.
fn beat_every(length: Duration, by_record: bool) -> Duration {
    match by_record {
        true => length / 3,
        false => (length / 10).clamp(BEAT_EVERY_MIN, BEAT_EVERY_MAX),
    }
}

impl SessionLoop {
    /// Without a lease.
    pub(crate) fn new(tools: Tools) -> Self {
        let changes = tools.shared.changes();
        Self {
            tools,
            changes,
            lease: None,
            stream: None,
            led: false,
            doubted_since: None,
        }
    }

    /// Keeps the session until the future is dropped.
    pub(crate) async fn run(mut self) {
        let mut alarm = Alarm::default();
        loop {
            self.changes.mark_unchanged();
            let goal = self.tools.shared.goal();
            let pause = match self.lease {
                Some(lease) if lease.asked == ttl_of(&goal) => self.keep(lease, &goal).await,
                previous => self.grant(previous, ttl_of(&goal)).await,
            };
            self.tools.outbox.flush();
            rest(&mut self.changes, &mut alarm, pause).await;
        }
    }

    /// Asks for a lease: the first one, one in place of a lost one, or one of another length. In the last case
    /// `/leader` moves to the new lease. The old lease expires by itself, because the member key may still be attached
    /// to it.
    async fn grant(&mut self, previous: Option<Lease>, ttl: Duration) -> Duration {
        let sent_at = clock::now();
        let seconds = i64::try_from(ttl.as_millis().div_ceil(1000))
            .unwrap_or(i64::MAX)
            .max(1);
        let ask = |mut client: Client| async move { client.lease_grant(seconds, None).await };
        let endpoints = &self.tools.endpoints;
        let [all, one] = [GRANT_LIMIT, ATTEMPT_LIMIT].map(|limit| endpoints.patient(limit));
        let (granted, _) = match endpoints.repeat(all, one, ask).await {
            Ok(granted) => granted,
            Err(fault) => {
                tracing::debug!(error = fault.text(), "etcd has not granted a session");
                return endpoints.pause();
            }
        };
        let id = LeaseId(granted.id());
        // etcd raises a length that is too small for it, so the granted one counts.
        let ttl_granted = Duration::from_secs(u64::try_from(granted.ttl()).unwrap_or(0));
        if let Some(previous) = previous {
            let moving = store::move_leader(&self.tools.keyspace, previous.session.id, id);
            let url = self.tools.endpoints.current();
            let limit = attempt_limit(ttl_granted);
            if let Err(fault) = self.tools.attempt(&url, limit, &moving).await {
                tracing::debug!(
                    error = fault.text(),
                    "/leader may still be attached to the previous session"
                );
            }
        }
        let session = Session {
            id,
            ttl: ttl_granted,
            sent_at,
        };
        self.lease = Some(Lease {
            session,
            asked: ttl,
        });
        self.stream = None;
        self.led = false;
        self.doubted_since = None;
        self.tools.shared.set_session(id);
        self.tools.tell(LeaseEvent::Session(session));
        // No pause, because a leader must check at once that its key is attached to the new lease.
        Duration::ZERO
    }

    /// Sends a keepalive. If this member leads by `/leader`, it must also prove that the key is still its own; without
    /// that proof the member loop does not hear of the keepalive. Its copy of `/leader` may be out of date, and it
    /// could start a primary again that the guardian has just ended (S2).
    async fn keep(&mut self, lease: Lease, goal: &LeaseGoal) -> Duration {
        // If the record is the lock, `/leader` does not count. The transaction that makes the record the lock also detaches
        // `/leader` from our lease, and we may see that here before the member loop has changed the goal.
        let by_record =
            matches!(goal, LeaseGoal::Record { .. }) || self.tools.view.has_record_in_force();
        self.led = !by_record && (self.led || leads(goal));
        let length = lease.session.ttl;
        if leads(goal) && !self.tools.shared.progressing(length) {
            // `/leader` is attached to this lease, and an agent whose member loop hangs must not stay the leader.
            return RETRY_PAUSE;
        }
        let limit = match by_record {
            // There is time, and thousands of members that all try other servers would finish off a slow etcd.
            true => (self.tools.endpoints).patient(attempt_limit(length).max(length / 10)),
            false => attempt_limit(length),
        };
        let stay = by_record.then(|| lease.session.sent_at + length * 3 / 4);
        let beat = match self.beat_somewhere(lease.session.id, limit, stay).await {
            Ok(beat) => beat,
            Err(Fault::LeaseGone) => {
                self.lose(lease.session.id);
                return Duration::ZERO;
            }
            Err(fault) => {
                tracing::debug!(
                    error = fault.text(),
                    "the session's keepalive was not answered"
                );
                return match by_record {
                    true => self.tools.endpoints.pause().min(length / 10),
                    false => RETRY_PAUSE,
                };
            }
        };
        self.tools.view.kept_alive();
        let session = Session {
            sent_at: beat.sent_at,
            ..lease.session
        };
        self.lease = Some(Lease { session, ..lease });
        if !self.led {
            self.tools.tell(LeaseEvent::Session(session));
            // After a late answer a part of the lease is over already.
            let every = beat_every(length, by_record);
            return match by_record {
                true => clock::now().until(session.sent_at + every).max(every / 3),
                false => every,
            };
        }
        self.prove_leadership(&beat, session, goal).await
    }

    /// Tells the member loop of an answered keepalive if `/leader` is still on that lease. Returns the pause before the
    /// next keepalive.
    async fn prove_leadership(
        &mut self,
        beat: &Beat,
        session: Session,
        goal: &LeaseGoal,
    ) -> Duration {
        let length = session.ttl;
        let ours = self
            .leader_is_ours(beat, session.id, attempt_limit(length))
            .await;
        let now = clock::now();
        let since = self.doubted_since.unwrap_or(now);
        self.doubted_since = matches!(ours, Ok(false)).then_some(since);
        match ours {
            Ok(true) => {
                let deadline = session.sent_at + length.saturating_sub(COMPATIBLE_MARGIN);
                self.tools.shared.renewed(Epoch(0), deadline, leads);
                self.tools.tell(LeaseEvent::Session(session));
                beat_every(length, false)
            }
            Ok(false) if leads(goal) => {
                // The member loop may be about to write the key, so look again soon. New orders may bring that look at
                // once, which is why the time counts and not the number of looks.
                if now.since(since) >= BEAT_EVERY_MIN {
                    let why = format!("/leader is not on our etcd lease {}", session.id);
                    self.tools.tell(LeaseEvent::Refused(why));
                }
                BEAT_EVERY_MIN
            }
            Ok(false) => {
                // We have lost the leadership meanwhile. A new lease makes sure that the member loop does not conclude the
                // opposite from an old snapshot.
                self.lose(session.id);
                Duration::ZERO
            }
            Err(fault) => {
                tracing::debug!(
                    error = fault.text(),
                    "etcd has not answered whether /leader is ours"
                );
                RETRY_PAUSE
            }
        }
    }

    fn lose(&mut self, id: LeaseId) {
        self.lease = None;
        self.stream = None;
        self.tools.shared.set_session(LeaseId(0));
        self.tools.tell(LeaseEvent::SessionLost(id));
    }

    /// Sends a keepalive, to one endpoint after the other until one answers. A server with an open stream is
    /// waited for until `stay`, if that is later than `limit`.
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
        // A stream tells only with its first answer which cluster it belongs to, so ask for that first.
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

    /// Asks how long the lease still lasts, when a keepalive was not answered in time. `etcd grpc-proxy` answers a
    /// keepalive only when it sends its own one, which it does three times within the length of the lease. So a late
    /// answer does not say until when the lease lasts. A server that hangs does not answer this question either, and we
    /// leave it.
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

    /// Asks with a transaction whether `/leader` is attached to our lease. An etcd server that is not the leader any
    /// more, and does not know it, still answers keepalives, but they do not extend the lease (etcd issue 15247). So
    /// this transaction must be committed through the same server and in the same raft term as the keepalive.
    async fn leader_is_ours(
        &self,
        beat: &Beat,
        id: LeaseId,
        limit: Duration,
    ) -> Result<bool, Fault> {
        let txn = Txn::when(vec![Compare::OnLease(Key::Leader, id)], Vec::new());
        let request = store::to_etcd(&txn, &self.tools.keyspace, id);
        let response = self.tools.attempt(&beat.url, limit, &request).await?;
        let term = response.header().map_or(0, ResponseHeader::raft_term);
        if response.succeeded() && term != beat.term {
            return Err(Fault::Away(String::from(
                "etcd changed its leader between our keepalive and the check of /leader",
            )));
        }
        Ok(response.succeeded())
    }
}
