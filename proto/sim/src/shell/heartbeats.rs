//! The leader's heartbeats, and the members' responses, as `agent/src/lease/heartbeats` carries them.

use super::super::clock::{T, nanos};
use super::super::mutation::Mutation;
use super::super::network::Plane;
use super::super::world::{Ev, ToAgent, World};
use super::index_of;
use proto::core::judge::vouching::{Answer, Heard, Heartbeat, Sight, verdict};
use proto::ids::MemberName;
use proto::lease::heartbeat::Listener;
use proto::time::MonoTime;
use std::time::Duration;

/// A request to all other members that the lease record lists.
#[derive(Clone, Debug)]
pub struct Question {
    number: u64,
    at: MonoTime,
    sight: Sight,
    asked: Vec<MemberName>,
    heard: Heard,
}

impl World {
    fn heartbeat_again(&mut self, n: usize, wait: T) {
        let keeper = &mut self.agent(n).keeper;
        keeper.heartbeat_tok += 1;
        let tok = keeper.heartbeat_tok;
        self.agent_after(n, wait, ToAgent::HeartbeatTick { tok });
    }

    pub fn plan_heartbeats(&mut self, n: usize) {
        let keeper = &mut self.agent(n).keeper;
        let before = std::mem::replace(&mut keeper.plan, keeper.renewer.plan());
        if before.map(|plan| plan.every) != keeper.plan.as_ref().map(|plan| plan.every) {
            self.heartbeat_again(n, 0);
        }
    }

    pub fn send_heartbeats(&mut self, n: usize, question: Option<(u64, Sight)>) {
        let (now, from) = (self.local(n), (n, self.inc(n)));
        let agent = self.agent(n);
        let Some(plan) = &agent.keeper.plan else {
            return;
        };
        let times = (now, agent.keeper.progress);
        let heartbeat = plan.heartbeat(&agent.s.scope, times, &mut agent.watched, question);
        let others: Vec<usize> = plan.others.iter().filter_map(index_of).collect();
        let every = nanos(plan.every);
        self.heartbeat_again(n, every);
        let Some(heartbeat) = heartbeat else { return };
        for to in others {
            let heartbeat = Box::new(heartbeat.clone());
            self.send_to_agent(n, to, ToAgent::Heartbeat { from, heartbeat });
        }
    }

    fn send_to_agent(&mut self, from: usize, n: usize, what: ToAgent) {
        if self.answers_rest(n) && self.net.both(Plane::Agent, from, n) {
            let (wait, inc) = (self.latency(Plane::Agent, from, n), self.inc(n));
            self.after(wait, Ev::Agent { n, inc, what });
        }
    }

    /// The kernel closes the connections of a process that has ended.
    pub fn end_heartbeats(&mut self, from: usize) {
        for n in 0..self.nodes.len() {
            let agent = self.nodes[n].agent.as_ref();
            let hears = agent.is_some_and(|a| a.listeners.contains_key(&from));
            if hears && self.nodes[from].powered {
                self.send_to_agent(from, n, ToAgent::HeartbeatsEnd { from });
            }
        }
    }

    pub fn heartbeats_ended(&mut self, n: usize, from: usize) {
        let agent = self.agent(n);
        let listener = agent.listeners.remove(&from);
        if let Some(leader) = listener.as_ref().and_then(Listener::leader) {
            agent.o.heartbeats.remove(leader);
        }
        self.decide(n);
    }

    pub fn heartbeat_came(&mut self, n: usize, (from, inc): (usize, u32), heartbeat: &Heartbeat) {
        let at = self.local(n);
        let agent = self.agent(n);
        let listener = agent.listeners.entry(from);
        let listener = listener.or_insert_with(|| Listener::new(at));
        let me = (&agent.s.me, agent.s.scope.as_str());
        let Some(received) = listener.receive(heartbeat, me, &mut agent.watched, at) else {
            return self.heartbeats_ended(n, from);
        };
        if received.confirms {
            agent.trust.confirm(at, Duration::ZERO);
        }
        agent
            .o
            .heartbeats
            .insert(heartbeat.leader.clone(), received.seen);
        if let Some(answer) = received.answer.filter(|_| self.lives(from, inc)) {
            self.send_to_agent(n, from, ToAgent::Vouch(answer));
        }
        self.plan_check(n);
        self.decide(n);
    }

    pub fn ask_members(&mut self, n: usize, sight: Sight, limit: Duration) {
        self.requests += 1;
        let (at, number) = (self.local(n), self.requests);
        let keeper = &mut self.agent(n).keeper;
        let asked = keeper.plan.as_ref().map(|plan| plan.others.clone());
        let asked = asked.unwrap_or_default();
        keeper.question = Some(Question {
            number,
            at,
            sight,
            heard: asked.iter().map(|name| (name.clone(), None)).collect(),
            asked,
        });
        self.send_heartbeats(n, Some((number, sight)));
        self.agent_after(n, nanos(limit), ToAgent::VouchLimit { question: number });
    }

    pub fn vouch_came(&mut self, n: usize, answer: &Answer) {
        let one_will_do = self.has(Mutation::VouchedByOne);
        let question = self.agent(n).keeper.question.as_mut();
        let Some(question) = question.filter(|asked| asked.number == answer.question) else {
            return;
        };
        let from = answer.member.clone();
        if one_will_do {
            question.asked = vec![from.clone()];
        }
        question.heard.insert(from, Some(answer.clone()));
        if let Some(agreed) = verdict(&question.heard, &question.asked, question.number) {
            self.cover(if agreed {
                "lease-vouched"
            } else {
                "vouch-refused"
            });
            self.members_answered(n, answer.question, agreed);
        }
    }

    pub fn members_answered(&mut self, n: usize, number: u64, agreed: bool) {
        let now = self.local(n);
        let agent = self.agent(n);
        let Some(asked) = agent
            .keeper
            .question
            .take_if(|asked| asked.number == number)
        else {
            return;
        };
        let held = agent.keeper.renewer.asked(agreed, asked.at, now);
        if held.is_some() && agent.watched.agreed(asked.sight, asked.at, now) {
            agent.trust.confirm(now, Duration::ZERO);
        }
        self.record_again(n, 0);
        if let Some(held) = held {
            self.record_earned(n, held);
        }
    }
}
