//! The leader's heartbeats, and the members' answers. Follows `agent/src/etcd/{heartbeats,line}.rs`.

use super::super::clock::{T, nanos};
use super::super::keeper::attempt_limit;
use super::super::mutation::Mutation;
use super::super::network::Plane;
use super::super::wire::{For, Req};
use super::super::world::{Ev, ToAgent, World};
use super::index_of;
use proto::core::judge::vouching::{Answer, Heard, Heartbeat, Sight, verdict};
use proto::core::seen::HeartbeatSeen;
use proto::ids::{LeaseId, MemberName};
use proto::lease::record::{Renewal, Terms};
use proto::time::MonoTime;
use std::time::Duration;

/// For so long after etcd's last answer, a member that sees the same as others believes that it is up to date.
const AGREED_FOR: Duration = Duration::from_secs(16);

/// A question to all other members of the record.
#[derive(Clone, Debug)]
pub struct Question {
    number: u64,
    at: MonoTime,
    terms: Terms,
    asked: Vec<MemberName>,
    heard: Heard,
}

impl World {
    pub fn heartbeat_again(&mut self, n: usize, wait: T) {
        let keeper = &mut self.agent(n).keeper;
        keeper.heartbeat_tok += 1;
        let tok = keeper.heartbeat_tok;
        self.agent_after(n, wait, ToAgent::HeartbeatTick { tok });
    }

    pub fn send_heartbeats(&mut self, n: usize, question: Option<u64>) {
        let terms = Terms::of(&self.agent(n).keeper.goal);
        let Some(terms) = terms.filter(|terms| !terms.heartbeat.is_zero()) else {
            return;
        };
        self.heartbeat_again(n, nanos(terms.heartbeat + Duration::from_millis(3)));
        let (now, from) = (self.local(n), (n, self.inc(n)));
        let progressing = self.progressing(n, terms.length);
        let agent = self.agent(n);
        let renewal = agent.keeper.renewal.as_ref();
        let Some(renewal) = renewal.filter(|r| progressing && now < r.deadline()) else {
            return;
        };
        let heartbeat = Heartbeat {
            leader: renewal.owner().clone(),
            lease_ms: now.until(renewal.deadline()).as_millis() as u64,
            next_ms: terms.heartbeat.as_millis() as u64,
            sight: Sight::of(&agent.watched),
            question,
        };
        let others: Vec<usize> = renewal.others().filter_map(index_of).collect();
        for to in others {
            let heartbeat = Box::new(heartbeat.clone());
            self.send_to_agent(n, to, ToAgent::Heartbeat { from, heartbeat });
        }
    }

    fn send_to_agent(&mut self, from: usize, n: usize, what: ToAgent) {
        if self.answers_rest(n) && self.net.both(Plane::Agent, from, n) {
            let (wait, inc) = (self.net.latency(Plane::Agent, &mut self.rng), self.inc(n));
            self.after(wait, Ev::Agent { n, inc, what });
        }
    }

    /// The kernel closes the connections of a process that has ended.
    pub fn end_heartbeats(&mut self, from: usize) {
        for n in 0..self.nodes.len() {
            let agent = self.nodes[n].agent.as_ref();
            let hears = agent.is_some_and(|a| a.o.heartbeats.contains_key(&self.names[from]));
            if hears && self.nodes[from].powered {
                self.send_to_agent(from, n, ToAgent::HeartbeatsEnd { from });
            }
        }
    }

    pub fn heartbeats_ended(&mut self, n: usize, from: usize) {
        let leader = self.names[from].clone();
        self.agent(n).o.heartbeats.remove(&leader);
        self.decide(n);
    }

    pub fn heartbeat_came(&mut self, n: usize, (from, inc): (usize, u32), heartbeat: &Heartbeat) {
        let (at, member) = (self.local(n), self.names[n].clone());
        let same = heartbeat.agrees_with(Sight::of(&self.agent(n).watched));
        if let Some(question) = heartbeat.question
            && self.lives(from, inc)
        {
            let answer = Answer {
                member,
                question,
                agrees: same,
            };
            self.send_to_agent(n, from, ToAgent::Vouch(answer));
        }
        if same {
            self.agreed(n);
        }
        let lease_left = Duration::from_millis(heartbeat.lease_ms);
        let next = Duration::from_millis(heartbeat.next_ms);
        let (leader, seen) = (
            heartbeat.leader.clone(),
            HeartbeatSeen {
                at,
                next,
                lease_left,
            },
        );
        self.agent(n).o.heartbeats.insert(leader, seen);
        self.decide(n);
    }

    fn agreed(&mut self, n: usize) {
        let now = self.local(n);
        let agent = self.agent(n);
        if now.since(agent.checked_at) < AGREED_FOR {
            agent.alive_at = Some(now);
        }
    }

    /// Asks the members to vouch, if that may take the place of the check that is due. Returns whether it has.
    pub fn ask_members(&mut self, n: usize, terms: &Terms) -> bool {
        self.requests += 1;
        let (at, number) = (self.local(n), self.requests);
        let agent = self.agent(n);
        let (keeper, sight) = (&mut agent.keeper, Sight::of(&agent.watched));
        let (Some(renewal), Some(sight)) = (keeper.renewal.as_ref(), sight) else {
            return false;
        };
        let asked: Vec<MemberName> = renewal.others().cloned().collect();
        if keeper.unvouched || asked.is_empty() || !renewal.may_ask_members(terms, at, &sight) {
            return false;
        }
        keeper.question = Some(Question {
            number,
            at,
            terms: terms.clone(),
            heard: asked.iter().map(|name| (name.clone(), None)).collect(),
            asked,
        });
        self.send_heartbeats(n, Some(number));
        let limit = attempt_limit(terms.length) / 4;
        self.agent_after(n, limit, ToAgent::VouchLimit { question: number });
        true
    }

    pub fn vouch_came(&mut self, n: usize, answer: &Answer) {
        let (now, one_will_do) = (self.local(n), self.has(Mutation::VouchedByOne));
        let keeper = &mut self.agent(n).keeper;
        let question = keeper.question.as_mut();
        let Some(question) = question.filter(|asked| asked.number == answer.question) else {
            return;
        };
        let from = answer.member.clone();
        if one_will_do {
            question.asked = vec![from.clone()];
        }
        question.heard.insert(from, Some(answer.clone()));
        match verdict(&question.heard, &question.asked, question.number) {
            None => return,
            Some(true) => {}
            Some(false) => {
                self.cover("vouch-refused");
                return self.not_vouched(n, answer.question);
            }
        }
        let (at, epoch) = (question.at, question.terms.epoch);
        let terms = question.terms.clone();
        let Some(held) = keeper.renewal.as_mut().and_then(|r| r.vouched(at, now)) else {
            return self.not_vouched(n, answer.question);
        };
        keeper.question = None;
        self.cover("lease-vouched");
        self.agreed(n);
        let renewal = self.agent(n).keeper.renewal.as_ref();
        match renewal.filter(|r| r.checks_early(at)).map(Renewal::check) {
            Some(check) => {
                let request = Req::Txn(self.mistaken_check(check), LeaseId(0));
                self.request(n, request, nanos(terms.every), For::CheckRecord(terms, now));
            }
            None => self.record_done(n, 0),
        }
        self.record_earned(n, epoch, held);
    }

    pub fn not_vouched(&mut self, n: usize, question: u64) {
        let keeper = &mut self.agent(n).keeper;
        let open = keeper.question.take_if(|asked| asked.number == question);
        if open.is_some() {
            keeper.unvouched = true;
            self.record_done(n, 0);
        }
    }
}
