//! The keeper, the agent's thread that renews leases. It performs the steps of the real [`Sessions`] and [`Renewer`],
//! as `agent/src/lease/{session,renewals}.rs` do.

use super::clock::{SEC, T, nanos};
use super::mutation::Mutation;
use super::shell::Question;
use super::wire::{For, Rep, Req};
use super::world::{ToAgent, World};
use crate::trace::Tag;
use proto::core::decision::LeaseGoal;
use proto::core::seen::{Armed, HeldRecord};
use proto::dcs::Key;
use proto::dcs::txn::{Compare, LeaseRef, Op, Txn, TxnOutcome};
use proto::ids::{Epoch, LeaseId};
use proto::lease::heartbeat::Plan;
use proto::lease::record::Terms;
use proto::lease::renewer::{self, Limit, Renewer, Request};
use proto::lease::session::{self, SHORTEN_EVERY, Sessions};
use proto::lease::timeouts::Patience;
use proto::lease::{ATTEMPT_LIMIT, Facts, Pause, RETRY_PAUSE, holder};
use proto::time::MonoTime;
use std::time::Duration;

const IDLE: T = 60 * SEC;

/// The state of the agent's lease renewal thread (the keeper).
#[derive(Clone, Debug)]
pub struct Keeper {
    pub goal: LeaseGoal,
    pub progress: MonoTime,
    pub patience: Patience,
    sessions: Sessions,
    session: LeaseId,
    pub session_tok: u64,
    session_busy: bool,
    /// The last keepalive went to a server that responds to keepalives and commits nothing.
    stale: bool,
    /// Whether lease renewal has switched away from an etcd server that commits nothing.
    pub left: bool,
    pub renewer: Renewer,
    pub record_tok: u64,
    renewing: bool,
    pub plan: Option<Plan>,
    pub heartbeat_tok: u64,
    /// The request to the other members whose responses are awaited.
    pub question: Option<Question>,
}

impl Keeper {
    pub fn new(now: MonoTime, ttl: Duration) -> Self {
        Self {
            goal: LeaseGoal::Session { ttl },
            progress: now,
            patience: Patience::default(),
            sessions: Sessions::default(),
            session: LeaseId(0),
            session_tok: 0,
            session_busy: false,
            stale: false,
            left: false,
            renewer: Renewer::default(),
            record_tok: 0,
            renewing: false,
            plan: None,
            heartbeat_tok: 0,
            question: None,
        }
    }

    pub fn session_id(&self) -> LeaseId {
        self.session
    }
}

impl World {
    pub fn nudge_keeper(&mut self, n: usize) {
        if !self.agent(n).keeper.session_busy {
            self.session_again(n, 0);
        }
        if !self.agent(n).keeper.renewing {
            self.record_again(n, 0);
        }
    }

    pub fn set_goal(&mut self, n: usize, goal: LeaseGoal) {
        let agent = self.agent(n);
        let keeper = &mut agent.keeper;
        if keeper.goal == goal {
            return;
        }
        let epoch = |goal| Terms::of(goal).map(|terms| terms.epoch);
        if epoch(&keeper.goal) != epoch(&goal) && keeper.renewing {
            // Abandon the pending renewal, which was for the previous goal. Its outcome stays unknown.
            (keeper.renewing, keeper.question) = (false, None);
            agent.pending.retain(|(_, sent)| !sent.extends_the_lease());
        }
        keeper.goal = goal;
        self.nudge_keeper(n);
    }

    /// Calls `step`, which advances one of the lease renewal state machines, with the current facts.
    fn with_facts<S>(&mut self, n: usize, step: impl FnOnce(&mut Keeper, &Facts) -> S) -> S {
        let now = self.local(n);
        let unseen = self.has(Mutation::LongerDeadlineKept);
        let armed = self.armed(n).filter(|_| !unseen);
        let agent = self.agent(n);
        let goal = agent.keeper.goal.clone();
        let facts = Facts {
            now,
            goal: &goal,
            progress: agent.keeper.progress,
            watch: &agent.watched,
            fencing: proto::core::judge::fencing::time(&agent.o, &agent.s),
            guardian: armed.map(|armed| armed.deadline),
        };
        step(&mut agent.keeper, &facts)
    }

    fn armed(&self, n: usize) -> Option<Armed> {
        self.nodes[n].guard.as_ref()?.shown()
    }

    fn length(&mut self, n: usize, pause: Pause) -> T {
        let (now, dice) = (self.local(n), self.rng.u64(..));
        nanos(pause.length(self.agent(n).keeper.patience.pause(now, dice)))
    }

    /// After a lease renewal, extends the deadline at which the guardian kills PostgreSQL.
    fn earned(&mut self, n: usize, epoch: Epoch, deadline: MonoTime) {
        let (armed, paused) = (self.armed(n), self.agent(n).s.cluster.pause);
        let earned = Armed { epoch, deadline };
        if deadline > self.local(n) && holder::extension(armed, earned, paused).is_some() {
            self.arm(n, epoch, deadline);
        }
    }

    // --- session ----------------------------------------------------------------------------------

    pub fn session_again(&mut self, n: usize, wait: T) {
        let keeper = &mut self.agent(n).keeper;
        keeper.session_busy = false;
        keeper.session_tok += 1;
        let tok = keeper.session_tok;
        self.agent_after(n, wait, ToAgent::SessionTick { tok });
    }

    pub fn session_step(&mut self, n: usize) {
        let now = self.local(n);
        let slow = self.agent(n).keeper.patience.stretch(Duration::ZERO, now);
        let step = self.with_facts(n, |keeper, facts| keeper.sessions.step(facts, slow));
        let (req, limit, what) = match step {
            session::Step::Wait(pause) => return self.session_again(n, nanos(pause)),
            session::Step::Shorten(deadline) => {
                self.cover("deadline-shortened");
                if let Some(armed) = self.armed(n) {
                    self.arm(n, armed.epoch, deadline);
                }
                return self.session_again(n, nanos(SHORTEN_EVERY));
            }
            session::Step::Tell(news) => {
                self.session_again(n, 0);
                return self.session_news(n, news);
            }
            session::Step::Grant(ttl) => {
                let limit = ATTEMPT_LIMIT.max(slow);
                (Req::Grant(ttl.as_secs().max(1)), limit, For::Session)
            }
            session::Step::Move(from, to, limit) => {
                let put = Op::Put {
                    key: Key::Leader,
                    value: self.agent(n).s.me.as_str().to_owned(),
                    lease: LeaseRef::Other(to),
                };
                let moving = Txn::when(vec![Compare::OnLease(Key::Leader, from)], vec![put]);
                (Req::Txn(moving, to), limit, For::Move)
            }
            session::Step::Beat { id, limit, .. } => (Req::Beat(id), limit, For::Session),
            session::Step::Prove(id, limit) => return self.prove(n, id, limit),
        };
        self.agent(n).keeper.session_busy = true;
        self.request(n, req, nanos(limit), what);
    }

    fn prove(&mut self, n: usize, id: LeaseId, limit: Duration) {
        if self.has(Mutation::KeepaliveTrusted) {
            return self.session_reply(n, session::Reply::Proof(true));
        }
        let keeper = &mut self.agent(n).keeper;
        if keeper.stale {
            keeper.left = true;
            return self.session_reply(n, session::Reply::Failed);
        }
        keeper.session_busy = true;
        let txn = Txn::when(vec![Compare::OnLease(Key::Leader, id)], Vec::new());
        self.request(n, Req::Txn(txn, id), nanos(limit), For::Session);
    }

    pub fn session_answered(&mut self, n: usize, sent_at: MonoTime, rep: Option<Rep>) {
        let (now, late) = (self.local(n), self.has(Mutation::DeadlineFromReply));
        let agent = self.agent(n);
        agent.keeper.stale = matches!(rep, Some(Rep::StaleBeat));
        let reply = match rep {
            Some(Rep::Granted(id, ttl)) => session::Reply::Granted(id, Duration::from_nanos(ttl)),
            Some(Rep::Beat(true) | Rep::StaleBeat) => {
                agent.watched.kept_alive(now);
                session::Reply::Alive(if late { now } else { sent_at })
            }
            Some(Rep::Beat(false)) => session::Reply::Gone,
            Some(Rep::Txn(outcome)) => {
                session::Reply::Proof(matches!(outcome, TxnOutcome::Committed(_)))
            }
            _ => session::Reply::Failed,
        };
        self.session_reply(n, reply);
    }

    fn session_reply(&mut self, n: usize, reply: session::Reply) {
        let now = self.local(n);
        let (news, pause) = self.agent(n).keeper.sessions.answered(reply, now);
        let pause = self.length(n, pause);
        self.session_again(n, pause);
        if let Some(news) = news {
            self.session_news(n, news);
        }
    }

    fn session_news(&mut self, n: usize, news: session::News) {
        let session = match news {
            session::News::Session(session) => Some(session),
            session::News::Leading(session, deadline) => {
                let agent = self.agent(n);
                if let (LeaseGoal::Leader { .. }, epoch) = (&agent.keeper.goal, agent.tenure_epoch)
                {
                    self.earned(n, epoch, deadline);
                }
                Some(session)
            }
            session::News::Lost(id) => {
                self.tell(n, Tag::Etcd, || format!("session {id} is gone"));
                None
            }
            session::News::NotOurs(_) => return,
        };
        self.agent(n).keeper.session = session.map_or(LeaseId(0), |session| session.id);
        self.loop_fact(n, |agent| agent.o.dcs.session = session);
    }

    // --- record -----------------------------------------------------------------------------------

    pub fn record_again(&mut self, n: usize, wait: T) {
        let keeper = &mut self.agent(n).keeper;
        keeper.renewing = false;
        keeper.record_tok += 1;
        let tok = keeper.record_tok;
        self.agent_after(n, wait, ToAgent::RecordTick { tok });
    }

    pub fn record_step(&mut self, n: usize) {
        let step = self.with_facts(n, |keeper, facts| {
            keeper.renewer.step(facts, keeper.session)
        });
        self.plan_heartbeats(n);
        self.agent(n).keeper.renewing = true;
        match step {
            renewer::Step::Idle => self.record_again(n, IDLE),
            renewer::Step::Stalled(_) => self.record_again(n, nanos(RETRY_PAUSE)),
            renewer::Step::Wait(pause) => self.record_again(n, nanos(pause)),
            renewer::Step::Ask(sight, limit) => self.ask_members(n, sight, limit),
            renewer::Step::Send(request) => self.send_extension(n, request),
        }
    }

    fn send_extension(&mut self, n: usize, request: Box<Request>) {
        let txn = match request.written {
            Some(_) => self.mistaken_renewal(request.txn.clone()),
            None => self.mistaken_check(request.txn.clone()),
        };
        let (now, impatient) = (self.local(n), self.has(Mutation::SlowEtcdIsAbsent));
        let (each, total) = match request.limit {
            Limit::Urgent { next_server, .. } if impatient => (next_server, next_server),
            Limit::Urgent { next_server, total } => (next_server, total),
            Limit::Lenient(limit) | Limit::Fixed(limit) => (limit, limit),
            Limit::Patient(limit) => {
                let limit = self.agent(n).keeper.patience.stretch(limit, now);
                (limit, limit)
            }
        };
        let req = Req::Extend(txn, request.session);
        let what = For::Extend {
            request,
            again: (req.clone(), each),
            until: now + total,
        };
        self.request(n, req, nanos(each), what);
    }

    pub fn extension_answered(&mut self, n: usize, request: &Request, rep: Option<Rep>) {
        let (now, check) = (self.local(n), request.written.is_none());
        let (reply, reading) = match rep {
            Some(Rep::Extended(TxnOutcome::Committed(revision), _, read)) => {
                (renewer::Reply::Committed(revision), Some(read))
            }
            Some(Rep::Extended(TxnOutcome::Refused, found, _)) => {
                (renewer::Reply::Refused(found), None)
            }
            Some(Rep::Extended(TxnOutcome::LeaseGone, ..)) => (renewer::Reply::LeaseGone, None),
            _ if !check && self.has(Mutation::FailedWriteEndsChecks) => {
                return self.record_again(n, nanos(RETRY_PAUSE));
            }
            _ => (renewer::Reply::Failed(1), None),
        };
        let failed = matches!(reply, renewer::Reply::Failed(_));
        if (failed && !request.vouched) || (check && !failed) {
            self.heard_reading(n, reading.map(|read| read.sent(request.sent_at)));
        }
        let (news, pause) = (self.agent(n).keeper.renewer).answered(request, reply.clone(), now);
        let pause = self.length(n, pause);
        self.record_again(n, pause);
        match (&reply, &news) {
            (renewer::Reply::LeaseGone, _) => self.nudge_keeper(n),
            (renewer::Reply::Committed(_), _) if check => self.cover("lease-checked"),
            (renewer::Reply::Refused(_), Some(renewer::News::Earned(_))) => {
                self.cover("renewal-found-in-record");
            }
            (renewer::Reply::Refused(_), None) if pause == 0 => self.cover("challenge-answered"),
            _ => {}
        }
        let inc = self.inc(n);
        match news {
            Some(renewer::News::Earned(held)) => self.record_earned(n, held),
            Some(renewer::News::Lost(why)) => {
                self.tell(n, Tag::Etcd, || format!("record lost: {why}"));
                self.loop_fact(n, |agent| holder::lost(&mut agent.o, request.epoch));
            }
            None => {}
        }
        if let (renewer::Reply::Committed(revision), true) = (reply, self.lives(n, inc)) {
            self.fold_own(n, &request.txn, request.session, revision);
        }
    }

    pub fn record_earned(&mut self, n: usize, mut held: HeldRecord) {
        if self.has(Mutation::DeadlineFromReply) {
            held.sent_at = self.local(n);
            self.record_again(n, nanos(held.length / 4));
        }
        self.earned(n, held.epoch, held.sent_at + held.length);
        let orders = holder::renewed(&mut self.agent(n).o, held);
        self.lease_as_ordered(n, orders);
        self.decide(n);
    }
}
