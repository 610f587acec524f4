//! The keeper of leases: the etcd session and the record, each renewed at its own interval, and only while the member
//! loop makes progress. Follows `agent/src/etcd/{keeper,session,renewals}.rs`; the rules of a renewal are that code itself.

use super::clock::{MS, SEC, T, dur, nanos};
use super::mutation::Mutation;
use super::shell::Question;
use super::story::Tag;
use super::wire::{For, Req};
use super::world::{ToAgent, World};
use proto::core::decision::LeaseGoal;
use proto::core::judge::transactions;
use proto::core::seen::{HeldRecord, Session};
use proto::dcs::txn::{Compare, LeaseRef, Op, Txn, TxnOutcome};
use proto::dcs::{Entry, Key, LeaseRecord};
use proto::ids::{Epoch, LeaseId, MemberName};
use proto::lease::record::{Renewal, Resolved, Terms};
use proto::time::MonoTime;
use std::time::Duration;

const PROGRESS_LIMIT_MIN: Duration = Duration::from_secs(2);
pub const COMPATIBLE_MARGIN: Duration = Duration::from_secs(1);
const ATTEMPT_LIMIT: Duration = Duration::from_secs(1);
pub const RETRY_PAUSE: T = 100 * MS;
const IDLE: T = 60 * SEC;

/// The keeper's state.
#[derive(Clone, Debug)]
pub struct Keeper {
    pub goal: LeaseGoal,
    pub adopted: Option<(LeaseRecord, HeldRecord)>,
    pub progress: MonoTime,
    pub session: Option<(Session, Duration)>,
    pub session_tok: u64,
    pub record_tok: u64,
    pub session_busy: bool,
    /// `/leader` has hung on this lease as far as the member loop knew.
    pub led: bool,
    /// A server that answers keepalives and commits nothing is asked no more.
    pub left: bool,
    pub renewal: Option<Renewal>,
    pub leader_moved: bool,
    pub renewing: bool,
    pub dead_session: LeaseId,
    pub heartbeat_tok: u64,
    /// What the members were asked, while their answers are waited for.
    pub question: Option<Question>,
    /// They have not vouched, so etcd is asked next.
    pub unvouched: bool,
}

impl Keeper {
    pub fn new(now: MonoTime, ttl: Duration) -> Self {
        Self {
            goal: LeaseGoal::Session { ttl },
            adopted: None,
            progress: now,
            session: None,
            session_tok: 0,
            record_tok: 0,
            session_busy: false,
            led: false,
            left: false,
            renewal: None,
            leader_moved: false,
            renewing: false,
            dead_session: LeaseId(0),
            heartbeat_tok: 0,
            question: None,
            unvouched: false,
        }
    }

    pub fn session_id(&self) -> LeaseId {
        self.session.map_or(LeaseId(0), |(s, _)| s.id)
    }

    pub fn ttl(&self) -> Duration {
        match &self.goal {
            LeaseGoal::Session { ttl }
            | LeaseGoal::Leader { ttl }
            | LeaseGoal::Record { ttl, .. } => *ttl,
        }
    }

    fn leads(&self) -> bool {
        matches!(self.goal, LeaseGoal::Leader { .. })
    }
}

pub fn attempt_limit(length: Duration) -> T {
    nanos((length / 6).min(ATTEMPT_LIMIT))
}

impl World {
    // --- session ----------------------------------------------------------------------------------

    fn session_again(&mut self, n: usize, wait: T) {
        let keeper = &mut self.agent(n).keeper;
        keeper.session_tok += 1;
        let tok = keeper.session_tok;
        self.agent_after(n, wait, ToAgent::SessionTick { tok });
    }

    pub fn progressing(&mut self, n: usize, length: Duration) -> bool {
        let now = self.local(n);
        now.since(self.agent(n).keeper.progress) <= (length / 3).max(PROGRESS_LIMIT_MIN)
    }

    pub fn nudge_keeper(&mut self, n: usize) {
        if !self.agent(n).keeper.session_busy {
            self.session_again(n, 0);
        }
        if !self.agent(n).keeper.renewing {
            self.record_again(n, 0);
        }
    }

    pub fn set_goal(&mut self, n: usize, goal: LeaseGoal) {
        let keeper = &mut self.agent(n).keeper;
        if keeper.goal == goal {
            return;
        }
        let left = Terms::of(&keeper.goal).map(|t| t.epoch) != Terms::of(&goal).map(|t| t.epoch);
        let beats = |goal| Terms::of(goal).map(|terms| terms.heartbeat);
        let other_beats = beats(&keeper.goal) != beats(&goal);
        keeper.goal = goal;
        if left && keeper.renewing {
            // An attempt for another goal is abandoned; its outcome stays unknown.
            (keeper.renewing, keeper.question) = (false, None);
            let agent = self.agent(n);
            agent.pending.retain(|(_, what)| !{
                matches!(
                    what,
                    For::Renew(..) | For::CheckRecord(..) | For::ReadRecord(_)
                )
            });
        }
        if other_beats {
            self.heartbeat_again(n, 0);
        }
        self.nudge_keeper(n);
    }

    pub fn session_step(&mut self, n: usize) {
        let now = self.local(n);
        let ttl = self.agent(n).keeper.ttl();
        match self.agent(n).keeper.session {
            Some((session, asked)) if asked == ttl => {
                let leads = self.agent(n).keeper.leads();
                let keeper = &mut self.agent(n).keeper;
                let by_record = matches!(keeper.goal, LeaseGoal::Record { .. });
                keeper.led = !by_record && (keeper.led || leads);
                if leads && !self.progressing(n, session.ttl) {
                    return self.session_again(n, RETRY_PAUSE);
                }
                self.agent(n).keeper.session_busy = true;
                let limit = attempt_limit(session.ttl);
                self.request(n, Req::Beat(session.id), limit, For::Beat(now));
            }
            _ => {
                self.agent(n).keeper.session_busy = true;
                let seconds = ttl.as_secs().max(1);
                let limit = nanos(ATTEMPT_LIMIT);
                self.request(n, Req::Grant(seconds), limit, For::Grant(ttl, now));
            }
        }
    }

    pub fn session_done(&mut self, n: usize, pause: T) {
        self.agent(n).keeper.session_busy = false;
        self.session_again(n, pause);
    }

    pub fn granted(&mut self, n: usize, asked: Duration, sent_at: MonoTime, id: LeaseId, ttl: T) {
        let previous = self.agent(n).keeper.session;
        let session = Session {
            id,
            ttl: dur(ttl),
            sent_at,
        };
        self.agent(n).keeper.session = Some((session, asked));
        self.agent(n).keeper.led = false;
        if let Some((previous, _)) = previous {
            let me = self.names[n].as_str().to_owned();
            let moving = Txn::when(
                vec![Compare::OnLease(Key::Leader, previous.id)],
                vec![Op::Put {
                    key: Key::Leader,
                    value: me,
                    lease: LeaseRef::Other(id),
                }],
            );
            let limit = attempt_limit(session.ttl);
            self.request(n, Req::Txn(moving, id), limit, For::Move);
        }
        self.agent(n).o.dcs.session = Some(session);
        self.session_done(n, 0);
        self.decide(n);
    }

    pub fn beat(&mut self, n: usize, sent_at: MonoTime) {
        let Some((session, asked)) = self.agent(n).keeper.session else {
            return self.session_done(n, 0);
        };
        let session = Session { sent_at, ..session };
        self.agent(n).keeper.session = Some((session, asked));
        if self.agent(n).keeper.led && self.has(Mutation::KeepaliveTrusted) {
            self.leader_is_ours(n, sent_at, Some(true));
        } else if self.agent(n).keeper.led {
            let txn = Txn::when(vec![Compare::OnLease(Key::Leader, session.id)], Vec::new());
            let limit = attempt_limit(session.ttl);
            self.request(
                n,
                Req::Txn(txn, session.id),
                limit,
                For::LeaderIsOurs(sent_at),
            );
        } else {
            self.session_done(n, beat_every(session.ttl));
            self.loop_fact(n, |agent| agent.o.dcs.session = Some(session));
        }
    }

    /// A keepalive that counts for nothing. A leader's proof goes through the same server, which commits nothing.
    pub fn stale_beat(&mut self, n: usize, sent_at: MonoTime) {
        if !self.agent(n).keeper.led || self.has(Mutation::KeepaliveTrusted) {
            return self.beat(n, sent_at);
        }
        self.agent(n).keeper.left = true;
        self.session_done(n, RETRY_PAUSE);
    }

    pub fn session_lost(&mut self, n: usize) {
        let id = self.agent(n).keeper.session_id();
        self.agent(n).keeper.session = None;
        self.agent(n).keeper.led = false;
        self.tell(n, Tag::Etcd, || format!("session {id} is gone"));
        self.session_done(n, 0);
        self.loop_fact(n, |agent| {
            if agent.o.dcs.session.is_some_and(|s| s.id == id) {
                agent.o.dcs.session = None;
            }
        });
    }

    pub fn leader_is_ours(&mut self, n: usize, sent_at: MonoTime, ours: Option<bool>) {
        let Some((session, _)) = self.agent(n).keeper.session else {
            return self.session_done(n, 0);
        };
        match ours {
            Some(true) => {
                let from = match self.mutation {
                    Some(Mutation::DeadlineFromReply) => self.local(n),
                    _ => sent_at,
                };
                let deadline = from + session.ttl.saturating_sub(COMPATIBLE_MARGIN);
                if self.agent(n).keeper.leads() {
                    self.earned(n, None, deadline);
                }
                let session = Session { sent_at, ..session };
                self.session_done(n, beat_every(session.ttl));
                self.loop_fact(n, |agent| agent.o.dcs.session = Some(session));
            }
            Some(false) if self.agent(n).keeper.leads() => self.session_done(n, 500 * MS),
            Some(false) => self.session_lost(n),
            None => self.session_done(n, RETRY_PAUSE),
        }
    }

    /// Right after a renewal: the guardian first.
    fn earned(&mut self, n: usize, epoch: Option<Epoch>, deadline: MonoTime) {
        if deadline > self.local(n) {
            let epoch = epoch.unwrap_or(self.agent(n).tenure_epoch);
            self.arm(n, epoch, deadline);
        }
    }

    // --- record -----------------------------------------------------------------------------------

    fn record_again(&mut self, n: usize, wait: T) {
        let keeper = &mut self.agent(n).keeper;
        keeper.record_tok += 1;
        let tok = keeper.record_tok;
        self.agent_after(n, wait, ToAgent::RecordTick { tok });
    }

    pub fn record_step(&mut self, n: usize) {
        let now = self.local(n);
        let keeper = &mut self.agent(n).keeper;
        if let Some((record, held)) = keeper.adopted.take() {
            keeper.renewal = Some(Renewal::adopt(record, held));
        }
        let terms = Terms::of(&keeper.goal);
        let terms = terms.filter(|t| {
            keeper
                .renewal
                .as_ref()
                .is_some_and(|r| r.epoch() == t.epoch)
        });
        let Some(terms) = terms else {
            return self.record_again(n, IDLE);
        };
        if !self.progressing(n, terms.length) {
            return self.record_again(n, RETRY_PAUSE);
        }
        let keeper = &mut self.agent(n).keeper;
        let session = keeper.session_id();
        let moved = std::mem::take(&mut keeper.leader_moved);
        let with_leader = session.0 != 0 && session != keeper.dead_session && !moved;
        let agent = self.agent(n);
        let seen = agent
            .o
            .dcs
            .view
            .as_ref()
            .and_then(|v| v.leader_name())
            .cloned();
        let keeper = &mut agent.keeper;
        let Some(renewal) = keeper.renewal.as_mut() else {
            return;
        };
        let early = now.until(renewal.due(&terms));
        if !early.is_zero() {
            return self.record_again(n, nanos(early));
        }
        let seen = seen.as_ref().map(MemberName::as_str);
        let leader = with_leader.then(|| transactions::leader_beside_record(seen, renewal.owner()));
        let leader = leader.flatten();
        let missing = matches!(leader, Some(Compare::Absent(_)));
        keeper.renewing = true;
        let limit = attempt_limit(terms.length);
        if !missing && renewal.may_check(&terms, now) {
            let txn = renewal.check();
            if self.ask_members(n, &terms) {
                return;
            }
            let txn = self.mistaken_check(txn);
            let what = For::CheckRecord(terms, now);
            return self.request(n, Req::Txn(txn, LeaseId(0)), limit, what);
        }
        let (written, txn) = renewal.attempt(&terms, now, leader);
        let txn = self.mistaken_renewal(txn);
        let what = For::Renew(terms, written, txn.clone(), session);
        self.request(n, Req::Txn(txn, session), limit, what);
    }

    pub fn record_done(&mut self, n: usize, pause: T) {
        self.agent(n).keeper.renewing = false;
        self.record_again(n, pause);
    }

    pub fn renewed(
        &mut self,
        n: usize,
        terms: &Terms,
        written: LeaseRecord,
        txn: &Txn,
        session: LeaseId,
        outcome: TxnOutcome,
    ) {
        match outcome {
            TxnOutcome::Committed(revision) => {
                let Some(renewal) = self.agent(n).keeper.renewal.as_mut() else {
                    return self.record_done(n, 0);
                };
                let held = renewal.committed(written, revision);
                let held = self.heard(n, held, terms);
                self.record_earned(n, terms.epoch, held);
                self.fold_own(n, txn, session, revision);
            }
            TxnOutcome::Refused => self.look_at_record(n, terms),
            TxnOutcome::LeaseGone => {
                self.agent(n).keeper.dead_session = session;
                self.record_done(n, 0);
                self.nudge_keeper(n);
            }
            TxnOutcome::Unknown(_) => self.record_done(n, RETRY_PAUSE),
        }
    }

    fn look_at_record(&mut self, n: usize, terms: &Terms) {
        let limit = attempt_limit(terms.length);
        self.request(n, Req::Record, limit, For::ReadRecord(terms.clone()));
    }

    pub fn record_checked(
        &mut self,
        n: usize,
        terms: &Terms,
        sent_at: MonoTime,
        outcome: &TxnOutcome,
    ) {
        match (outcome, self.agent(n).keeper.renewal.as_mut()) {
            (TxnOutcome::Committed(_), Some(renewal)) => {
                let held = renewal.checked(sent_at);
                self.cover("lease-checked");
                let held = self.heard(n, held, terms);
                self.record_earned(n, terms.epoch, held);
            }
            (TxnOutcome::Refused, Some(_)) => self.look_at_record(n, terms),
            _ => self.record_done(n, RETRY_PAUSE),
        }
    }

    /// A renewal has succeeded: from when it counts, and the next one.
    pub fn heard(&mut self, n: usize, held: HeldRecord, terms: &Terms) -> HeldRecord {
        if !self.has(Mutation::DeadlineFromReply) {
            self.record_done(n, 0);
            return held;
        }
        self.record_done(n, nanos(terms.every));
        HeldRecord {
            sent_at: self.local(n),
            ..held
        }
    }

    pub fn record_earned(&mut self, n: usize, epoch: Epoch, held: HeldRecord) {
        self.agent(n).keeper.unvouched = false;
        self.earned(n, Some(epoch), held.sent_at + held.length);
        self.loop_fact(n, |agent| {
            let dcs = &mut agent.o.dcs;
            if dcs.held.is_none_or(|before| before.epoch <= held.epoch) {
                dcs.held = Some(held);
            }
        });
    }

    pub fn found_record(&mut self, n: usize, terms: &Terms, found: Option<&Entry>) {
        let Some(renewal) = self.agent(n).keeper.renewal.as_mut() else {
            return self.record_done(n, 0);
        };
        match renewal.resolve(found) {
            Resolved::Renewed(held) => {
                self.cover("renewal-found-in-record");
                let held = self.heard(n, held, terms);
                self.record_earned(n, terms.epoch, held);
            }
            Resolved::Again => {
                self.agent(n).keeper.leader_moved = true;
                self.record_done(n, RETRY_PAUSE);
            }
            Resolved::Challenged => {
                self.cover("challenge-answered");
                self.record_done(n, 0);
            }
            Resolved::Lost(why) => {
                self.agent(n).keeper.renewal = None;
                self.tell(n, Tag::Etcd, || format!("record lost: {why}"));
                self.record_done(n, 0);
                let epoch = terms.epoch;
                self.loop_fact(n, |agent| {
                    if agent.o.dcs.held.is_some_and(|held| held.epoch == epoch) {
                        agent.o.dcs.held = None;
                    }
                });
            }
        }
    }
}

fn beat_every(ttl: Duration) -> T {
    nanos((ttl / 10).clamp(Duration::from_millis(500), Duration::from_secs(3)))
}
