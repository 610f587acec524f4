//! Requests between members.

use super::super::clock::{MS, SEC, T, nanos};
use super::super::mutation::Mutation;
use super::super::network::{Plane, Responder};
use super::super::world::{Ev, ToAgent, World};
use super::{Agent, Asking, api_url, conn_url, index_of};
use proto::core::judge::status;
use proto::core::seen::{
    FailsafeCaller, Host, Lineage, OwnCheckpoint, PeerAnswer, PeerStatus, RESPONSE_LIMIT,
    StoredGrant, Task, TaskResult, Upstream,
};
use proto::fence::Moment;
use proto::ids::{MemberName, SystemId};
use proto::lease::peer::{ClusterIdentity, Identity};
use proto::time::MonoTime;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

impl World {
    pub(super) fn asking(&mut self, n: usize, peers: &BTreeMap<MemberName, String>) -> Asking {
        self.requests += 1;
        let at = self.local(n);
        let answers = peers
            .keys()
            .map(|name| {
                (
                    name.clone(),
                    PeerAnswer {
                        asked_at: at,
                        status: None,
                        ..PeerAnswer::default()
                    },
                )
            })
            .collect();
        Asking {
            id: self.requests,
            at,
            left: peers.keys().filter_map(index_of).collect(),
            answers,
        }
    }

    pub(super) fn ask_peers(&mut self, n: usize, peers: &BTreeMap<MemberName, String>, limit: T) {
        self.begin(n, Task::Peers);
        let inc = self.inc(n);
        let asking = self.asking(n, peers);
        let ask = asking.id;
        for to in asking.left.clone() {
            if self.net.ok(Plane::Agent, n, to) {
                let wait = self.request_latency(n, to);
                self.after(wait, Ev::PeerAsk { n, inc, ask, to });
            } else if self.net.rejects(n, to) {
                let host = Host::Refuses;
                self.agent_after(n, MS, ToAgent::PeerKernel { ask, to, host });
            }
        }
        let wait = if asking.left.is_empty() { MS } else { limit };
        self.agent(n).peers = Some(asking);
        self.agent_after(n, wait, ToAgent::PeerLimit { ask });
    }

    /// A request first needs a round trip to connect.
    fn request_latency(&mut self, n: usize, to: usize) -> T {
        2 * self.distance(n, to) + self.latency(Plane::Agent, n, to)
    }

    pub fn answers_rest(&self, n: usize) -> bool {
        let Some(node) = self.nodes.get(n) else {
            return false;
        };
        let looked = node
            .agent
            .as_ref()
            .is_some_and(|a| a.o.postgres.sql_at != MonoTime(0));
        node.powered && node.frozen + node.agent_frozen == 0 && looked
    }

    /// The server that responds to `n` at the address of `to`, if `n` accepts the response as that of `to`.
    fn responder(&self, n: usize, to: usize) -> Option<Responder> {
        let other = self.nodes[to].address_taken_by;
        let responder = other.unwrap_or(Responder::Member(to));
        let (name, scope) = match responder {
            Responder::Member(m) if !self.answers_rest(m) => return None,
            Responder::Member(m) => (&self.names[m], "sim"),
            Responder::Stranger => (&self.names[to], "another"),
        };
        let found = Identity {
            name: Some(name.clone()),
            scope: Some(scope.into()),
            system_id: None,
        };
        let is_it = ClusterIdentity::of("sim", None).is_member(&self.names[to], &found);
        let counts = is_it || self.has(Mutation::AnswerUnchecked);
        (counts && self.net.ok(Plane::Agent, to, n)).then_some(responder)
    }

    pub fn peer_asked(&mut self, n: usize, inc: u32, ask: u64, to: usize) {
        let Some(responder) = self.responder(n, to) else {
            return self.kernel_responds((n, inc), ask, to);
        };
        let status = Box::new(match responder {
            Responder::Member(m) => self.status_of(m),
            Responder::Stranger => PeerStatus {
                is_primary: true,
                ..PeerStatus::default()
            },
        });
        let wait = self.latency(Plane::Agent, n, to);
        let what = ToAgent::PeerReply { ask, to, status };
        self.after(wait, Ev::Agent { n, inc, what });
    }

    /// The agent does not respond. Its kernel may, and a refused connection ends the request.
    fn kernel_responds(&mut self, (n, inc): (usize, u32), ask: u64, to: usize) {
        let node = &self.nodes[to];
        if !node.powered
            || (node.frozen + node.agent_frozen > 0 && !node.accepts)
            || !self.net.ok(Plane::Agent, to, n)
        {
            return;
        }
        let host = if node.agent.is_some() {
            Host::Accepts
        } else {
            Host::Refuses
        };
        let wait = self.latency(Plane::Agent, n, to);
        let what = ToAgent::PeerKernel { ask, to, host };
        self.after(wait, Ev::Agent { n, inc, what });
    }

    pub fn kernel_responded(&mut self, n: usize, ask: u64, to: usize, host: Host) {
        self.result_arrives(n, ask, to, None, host);
    }

    pub fn status_of(&self, n: usize) -> PeerStatus {
        let Some(agent) = &self.nodes[n].agent else {
            return PeerStatus::default();
        };
        let Some(standing) = &agent.standing else {
            return PeerStatus {
                agent_only: true,
                ..PeerStatus::default()
            };
        };
        let mut status = standing.status(&agent.o, &agent.s);
        if self.has(Mutation::EpochUntold) {
            status.epoch = Default::default();
        }
        let now = self.local(n);
        status::timed(
            status,
            agent.o.postgres.sql_at,
            standing.lease_until,
            now,
            now,
        )
    }

    pub fn peer_answered(&mut self, n: usize, ask: u64, to: usize, status: PeerStatus) {
        self.result_arrives(n, ask, to, Some(status), Host::default());
    }

    fn result_arrives(
        &mut self,
        n: usize,
        ask: u64,
        to: usize,
        status: Option<PeerStatus>,
        host: Host,
    ) {
        let (name, now) = (self.names[to].clone(), self.local(n));
        let agent = self.agent(n);
        let in_time = agent.peers.as_ref().is_some_and(|a| a.id == ask);
        let Some(asking) = agent
            .peers
            .iter_mut()
            .chain(&mut agent.late)
            .find(|a| a.id == ask)
        else {
            return;
        };
        let answer = PeerAnswer {
            asked_at: asking.at,
            status,
            host,
            ..PeerAnswer::default()
        };
        asking.answers.insert(name, answer);
        if host == Host::Accepts {
            return;
        }
        asking.left.remove(&to);
        if !in_time {
            // A request to the member's former name ends, too, without a response.
            let mut results = asking.answers.clone();
            results.retain(|name, _| index_of(name) == Some(to));
            agent.o.note_answers(results, now);
            self.decide(n);
        } else if asking.left.is_empty() {
            self.peers_done(n, ask);
        }
    }

    /// Ends the task or, at the second call, its open requests.
    pub fn peers_done(&mut self, n: usize, ask: u64) {
        let now = self.local(n);
        let agent = self.agent(n);
        let is_in = |left: &BTreeSet<usize>, name: &MemberName| {
            index_of(name).is_some_and(|to| left.contains(&to))
        };
        if let Some(at) = agent.late.iter().position(|a| a.id == ask) {
            let mut late = agent.late.remove(at);
            late.answers.retain(|name, _| is_in(&late.left, name));
            agent.o.note_answers(late.answers, now);
            return self.decide(n);
        }
        let Some(asking) = agent.peers.take_if(|a| a.id == ask) else {
            return;
        };
        let mut answers = asking.answers.clone();
        for (name, answer) in &mut answers {
            answer.open = is_in(&asking.left, name);
        }
        agent.o.note_answers(answers, now);
        if !asking.left.is_empty() {
            let rest = nanos(now.until(asking.at + RESPONSE_LIMIT));
            agent.late.push(asking);
            self.agent_after(n, rest, ToAgent::PeerLimit { ask });
        }
        self.task_done(n, Task::Peers, TaskResult::Done, None);
    }

    pub(super) fn ask_failsafe(
        &mut self,
        n: usize,
        peers: &BTreeMap<MemberName, String>,
        grant_length: Option<Duration>,
    ) {
        self.begin(n, Task::AskFailsafe);
        let inc = self.inc(n);
        let asking = self.asking(n, peers);
        let ask = asking.id;
        // The list may contain a member's former name. That request fails, because the response carries the new name.
        if peers.keys().any(|name| !self.names.contains(name)) {
            self.agent_after(n, MS / 10, ToAgent::FailsafeLimit { ask });
        }
        for to in asking.left.clone() {
            if self.net.ok(Plane::Agent, n, to) {
                let wait = self.request_latency(n, to);
                self.after(
                    wait,
                    Ev::FailsafeAsk {
                        n,
                        inc,
                        ask,
                        to,
                        grant_length,
                    },
                );
            }
        }
        self.agent(n).failsafe = Some(asking);
        self.agent_after(n, 2 * SEC, ToAgent::FailsafeLimit { ask });
    }

    pub fn failsafe_asked(
        &mut self,
        (n, inc): (usize, u32),
        ask: u64,
        to: usize,
        grant_length: Option<Duration>,
    ) {
        let accepted = match self.responder(n, to) {
            Some(Responder::Member(m)) => self.grants(m, n, grant_length),
            Some(Responder::Stranger) => true,
            None => return,
        };
        let wait = self.latency(Plane::Agent, n, to);
        let what = ToAgent::FailsafeReply { ask, accepted };
        self.after(wait, Ev::Agent { n, inc, what });
    }

    /// `POST /failsafe` from `caller` arrives at `n`.
    fn grants(&mut self, n: usize, caller: usize, grant_length: Option<Duration>) -> bool {
        let (at, patroni) = (self.local(n), self.nodes[n].patroni);
        let machine = MemberName::new(format!("n{caller}"));
        let caller = FailsafeCaller {
            at,
            name: self.names[caller].clone(),
            conn_url: conn_url(&machine),
            api_url: api_url(&machine),
            slots: BTreeMap::new(),
            // Patroni's failsafe grants always last `ttl`.
            grant_length: grant_length.filter(|_| !patroni),
        };
        let forgets = self.has(Mutation::FailsafeForgotten);
        let blind = self.has(Mutation::GrantWithoutStream);
        let Agent { grant, o, m, s, .. } = self.agent(n);
        if !s.cluster.failsafe_mode.unwrap_or(!patroni) {
            return false;
        }
        o.now = at;
        o.dcs.confirmed &= !blind;
        let Ok(store) = grant.ask(o, m, s, caller, Moment { boot: at, raw: at }) else {
            return false;
        };
        if forgets {
            o.failsafe_caller = None;
        } else if store {
            o.postgres.stored_grant = StoredGrant::At(at);
            self.nodes[n].disk.stored_grant = StoredGrant::At(at);
        }
        true
    }

    pub fn failsafe_answered(&mut self, n: usize, ask: u64, accepted: bool) {
        let hasty = self.has(Mutation::FailsafeMajority);
        let Some(asking) = self.agent(n).failsafe.as_mut().filter(|a| a.id == ask) else {
            return;
        };
        // Each response counts once; which peer gave it does not matter.
        asking.left.pop_first();
        if accepted && !asking.left.is_empty() && !hasty {
            return;
        }
        let sent_at = asking.at;
        self.agent(n).failsafe = None;
        let result = TaskResult::Failsafe { accepted, sent_at };
        self.task_done(n, Task::AskFailsafe, result, None);
    }

    pub(super) fn ask_lineage(&mut self, n: usize, leader: MemberName, upstream: &Upstream) {
        self.begin(n, Task::Lineage);
        let source = Self::upstream_node(upstream).filter(|s| *s < self.nodes.len());
        let up = source.filter(|s| {
            self.net.both(Plane::Pg, n, *s)
                && self.nodes[*s].powered
                && self.nodes[*s].frozen == 0
                && self.nodes[*s].pg.is_open()
        });
        let wait = self.rng.u64(5..40) * MS + up.map_or(0, |source| 8 * self.distance(n, source));
        let Some(source) = up else {
            let silent = TaskResult::Failed("the server did not answer".into());
            return self.agent_after(n, wait + SEC, ToAgent::Lineage(Err(silent)));
        };
        if self.nodes[source].logins_refused > 0 {
            let refused = TaskResult::Refused("no login".into());
            return self.agent_after(n, wait, ToAgent::Lineage(Err(refused)));
        }
        let mut own_checkpoint = self.compare_checkpoint(n, source);
        if own_checkpoint != OwnCheckpoint::NotCompared && self.turns_members_away(source) {
            own_checkpoint = OwnCheckpoint::Unknown;
        }
        let disk = &self.nodes[source].disk;
        let lineage = Lineage {
            leader,
            at: self.local(n) + super::super::clock::dur(wait),
            is_primary: !self.nodes[source].pg.in_recovery,
            system_id: SystemId(disk.system),
            history: self.history(disk.branch),
            own_checkpoint,
        };
        self.agent_after(n, wait, ToAgent::Lineage(Ok(Box::new(lineage))));
    }

    pub fn lineage_came(&mut self, n: usize, lineage: Result<Box<Lineage>, TaskResult>) {
        let result = match lineage {
            Ok(lineage) => {
                self.agent(n).o.lineage = Some(*lineage);
                TaskResult::Done
            }
            Err(result) => result,
        };
        self.task_done(n, Task::Lineage, result, None);
    }
}
