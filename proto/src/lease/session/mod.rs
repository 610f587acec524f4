//! The session: the etcd lease of this process. `/members/<me>` is attached to it and, on a leader, `/leader`.
//!
//! It is kept alive, and replaced when etcd has lost it or when `ttl` has changed. The renewal
//! thread calls [`Sessions::step`], performs the step, reports the result, and starts over.
//!
//! ```text
//! grant ──▶ (guardian confirms a deadline within the new lease ──▶ /leader moves) ──▶ keepalive ──▶ (proof) ─┐
//!   ▲                                                                                    ▲                   │
//!   └──────────────────── lease gone, or another ttl ────────────────────────────────────┴───────────────────┘
//! ```

use super::{Facts, Pause, RETRY_PAUSE, attempt_limit, progressing};
use crate::core::decision::LeaseGoal;
use crate::core::judge::tenure::Tenure;
use crate::core::seen::Session;
use crate::ids::{Epoch, LeaseId};
use crate::time::MonoTime;
use std::time::Duration;

/// A keepalive is sent ten times per lease length. These are the bounds of that interval.
const BEAT_EVERY_MIN: Duration = Duration::from_millis(500);
const BEAT_EVERY_MAX: Duration = Duration::from_secs(3);

/// How often the guardian is asked for a shorter deadline. It confirms within a millisecond unless it is stalled.
pub const SHORTEN_EVERY: Duration = Duration::from_millis(20);

/// The I/O that the renewal thread must perform next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Do nothing for this long.
    Wait(Duration),
    /// Ask etcd for a lease of this length. Report [`Reply::Granted`].
    Grant(Duration),
    /// Send the guardian process this earlier deadline for killing PostgreSQL, and wait for
    /// [`SHORTEN_EVERY`].
    Shorten(MonoTime),
    /// Move `/leader` from the first etcd lease to the second, within this timeout. A failure is
    /// harmless, because the HA loop then moves the key. The old lease is left to expire, because
    /// the member key may still be attached to it.
    Move(LeaseId, LeaseId, Duration),
    /// Report this event to the HA loop, and take the next step.
    Tell(News),
    /// Send a keepalive. Report [`Reply::Alive`] or [`Reply::Gone`].
    Beat {
        /// The lease.
        id: LeaseId,
        /// The timeout for one etcd server.
        limit: Duration,
        /// If a keepalive stream to the server is open, wait until this time even if `limit` has passed.
        stay: Option<MonoTime>,
    },
    /// Verify with a transaction, within this timeout, that `/leader` is on this lease. Use the server and Raft term of
    /// the last keepalive: a deposed leader of etcd responds to keepalives without extending the lease (etcd issue
    /// 15247). Report [`Reply::Proof`].
    Prove(LeaseId, Duration),
}

/// The result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// etcd has granted this lease with this TTL. etcd raises a requested TTL that is below its
    /// minimum.
    Granted(LeaseId, Duration),
    /// The lease lasts for its whole length from this moment.
    Alive(MonoTime),
    /// etcd does not know the lease.
    Gone,
    /// Whether `/leader` is on our lease.
    Proof(bool),
    /// Any other error, or no response.
    Failed,
}

/// What the HA loop has to know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum News {
    /// The etcd lease was granted or kept alive. Transactions use it from now on.
    Session(Session),
    /// The etcd lease was renewed, and `/leader` is attached to it. If that key is still the leader
    /// lock, first send this new kill deadline to the guardian process.
    Leading(Session, MonoTime),
    /// This etcd lease must not be used any more.
    Lost(LeaseId),
    /// This member should hold `/leader`, but the key is not on this lease.
    NotOurs(LeaseId),
}

#[derive(Clone, Copy, Debug, Default)]
enum Phase {
    /// There is no lease.
    #[default]
    Missing,
    /// The lease is new, and the HA loop does not know it yet. `/leader` may be attached to the
    /// previous etcd lease.
    New(Option<LeaseId>),
    Kept,
    /// etcd has responded to a keepalive, but [`Step::Prove`] must still verify that `/leader` is
    /// attached to the lease.
    Unproven,
}

/// The state of the loop.
#[derive(Clone, Debug, Default)]
pub struct Sessions {
    phase: Phase,
    lease: Option<Session>,
    /// The length that was requested for `lease`.
    asked: Duration,
    /// The length and the time of the request in flight, if that is for a new lease.
    granting: Option<(Duration, MonoTime)>,
    /// `/record` is the leader lock, so leadership does not depend on the etcd lease.
    by_record: bool,
    /// This member should hold `/leader` as the leader lock, as in Patroni.
    leads: bool,
    /// The HA loop may believe that `/leader` is on this lease.
    led: bool,
    /// Since when every check has found `/leader` missing from our lease.
    doubted_since: Option<MonoTime>,
    /// [`Facts::fencing`] at the last step.
    fencing: Duration,
}

impl Sessions {
    /// The next step. `slow` is how long a request may take while all servers are slow; otherwise zero.
    pub fn step(&mut self, facts: &Facts, slow: Duration) -> Step {
        let (LeaseGoal::Session { ttl }
        | LeaseGoal::Leader { ttl }
        | LeaseGoal::Record { ttl, .. }) = *facts.goal;
        self.fencing = facts.fencing;
        self.leads = matches!(facts.goal, LeaseGoal::Leader { .. });
        // The transaction that makes the lease record the lock also detaches `/leader` from our
        // lease, and the watch may show that before the HA loop has changed the goal.
        self.by_record =
            matches!(facts.goal, LeaseGoal::Record { .. }) || facts.watch.has_record_in_force();
        match (self.phase, self.lease) {
            (Phase::New(previous), Some(session)) => self.introduce(facts, session, previous, slow),
            (Phase::Unproven, Some(session)) => Step::Prove(session.id, limit(&session, slow)),
            (Phase::Kept, Some(session)) if self.asked == ttl => self.keep(facts, session, slow),
            _ => {
                self.granting = Some((ttl, facts.now));
                Step::Grant(ttl)
            }
        }
    }

    /// Switches to a new etcd lease. Once `/leader` is attached to a shorter lease, another member
    /// may lead when that lease expires. So the guardian process must first confirm that it kills
    /// PostgreSQL before then (guarantee S2). Until it has, the new lease is hidden from the HA
    /// loop, which would move the key itself.
    fn introduce(
        &mut self,
        facts: &Facts,
        session: Session,
        previous: Option<LeaseId>,
        slow: Duration,
    ) -> Step {
        let Some(previous) = previous else {
            (self.phase, self.led, self.doubted_since) = (Phase::Kept, false, None);
            return Step::Tell(News::Session(session));
        };
        let latest = deadline(&session, self.fencing);
        if self.by_record || facts.guardian.is_none_or(|armed| armed <= latest) {
            self.phase = Phase::New(None);
            return Step::Move(previous, session.id, limit(&session, slow));
        }
        if facts.now < session.sent_at + session.ttl / 2 {
            return Step::Shorten(latest);
        }
        // Too little time is left of the new etcd lease, so request another. `/leader` is still
        // attached to the previous lease.
        self.granting = Some((self.asked, facts.now));
        Step::Grant(self.asked)
    }

    fn keep(&mut self, facts: &Facts, session: Session, slow: Duration) -> Step {
        self.led = !self.by_record && (self.led || self.leads);
        let (id, length) = (session.id, session.ttl);
        if self.leads && !progressing(facts.progress, facts.now, length) {
            return Step::Wait(RETRY_PAUSE);
        }
        let (limit, stay) = match self.by_record {
            // Wait longer for the same server: this keepalive is not urgent, and thousands of
            // members switching servers would overload a slow etcd.
            true => (
                attempt_limit(length).max(length / 10).max(slow),
                Some(session.sent_at + length * 3 / 4),
            ),
            false => (limit(&session, slow), None),
        };
        Step::Beat { id, limit, stay }
    }

    /// Processes the result of a step. Returns what to report, and the pause before the next step.
    pub fn answered(&mut self, reply: Reply, now: MonoTime) -> (Option<News>, Pause) {
        if let Some((asked, sent_at)) = self.granting.take() {
            let Reply::Granted(id, ttl) = reply else {
                return (None, Pause::Backoff(Duration::MAX));
            };
            if !matches!(self.phase, Phase::New(_)) {
                self.phase = Phase::New(self.lease.map(|previous| previous.id));
            }
            // The HA loop recognises a lease from before a change of `ttl` by its length.
            let ttl = ttl.min(asked);
            (self.lease, self.asked) = (Some(Session { id, ttl, sent_at }), asked);
            return (None, Pause::NONE);
        }
        let Some(session) = self.lease else {
            return (None, Pause::NONE);
        };
        self.phase = Phase::Kept;
        match reply {
            Reply::Alive(sent_at) => self.alive(Session { sent_at, ..session }, now),
            Reply::Proof(ours) => self.proved(session, ours, now),
            Reply::Gone => self.lose(session.id),
            Reply::Failed | Reply::Granted(..) => {
                self.doubted_since = None;
                match self.by_record {
                    true => (None, Pause::Backoff(session.ttl / 10)),
                    false => (None, Pause::For(RETRY_PAUSE)),
                }
            }
        }
    }

    /// Processes a successful keepalive. If `/leader` is the lock, the leader must verify that the
    /// key is still its own before the HA loop is notified. Otherwise the loop could rely on an
    /// outdated copy of the key, and restart a primary that the guardian process has stopped
    /// (guarantee S2).
    fn alive(&mut self, session: Session, now: MonoTime) -> (Option<News>, Pause) {
        self.lease = Some(session);
        if self.led {
            self.phase = Phase::Unproven;
            return (None, Pause::NONE);
        }
        let third = session.ttl / 3;
        let pause = match self.by_record {
            // Count from when the keepalive was sent, because a late response has used up part of
            // the lease.
            true => now.until(session.sent_at + third).max(third / 3),
            false => beat_every(&session),
        };
        (Some(News::Session(session)), Pause::For(pause))
    }

    fn proved(&mut self, session: Session, ours: bool, now: MonoTime) -> (Option<News>, Pause) {
        let since = self.doubted_since.unwrap_or(now);
        self.doubted_since = (!ours).then_some(since);
        if ours {
            let news = News::Leading(session, deadline(&session, self.fencing));
            return (Some(news), Pause::For(beat_every(&session)));
        }
        if !self.leads {
            // We no longer lead. Replace the lease, so that an old snapshot cannot show `/leader` as still ours.
            return self.lose(session.id);
        }
        // The HA loop may be about to write `/leader`, so wait before reporting it lost. Measure time instead of
        // counting checks, because new orders can trigger the next check at once.
        let lasts = now.since(since) >= BEAT_EVERY_MIN;
        let news = lasts.then_some(News::NotOurs(session.id));
        (news, Pause::For(BEAT_EVERY_MIN))
    }

    fn lose(&mut self, id: LeaseId) -> (Option<News>, Pause) {
        (self.phase, self.lease) = (Phase::Missing, None);
        (Some(News::Lost(id)), Pause::NONE)
    }
}

/// Until when PostgreSQL may accept writes if `/leader` is attached to this etcd lease.
fn deadline(session: &Session, fencing: Duration) -> MonoTime {
    Tenure::compatible(session, Epoch(0), fencing).deadline
}

/// The timeout for one etcd server while `/leader` is the lock. It is capped, so that several can be tried within the
/// lease.
fn limit(session: &Session, slow: Duration) -> Duration {
    attempt_limit(session.ttl).max(slow).min(session.ttl / 6)
}

fn beat_every(session: &Session) -> Duration {
    (session.ttl / 10).clamp(BEAT_EVERY_MIN, BEAT_EVERY_MAX)
}

#[cfg(test)]
mod tests;
