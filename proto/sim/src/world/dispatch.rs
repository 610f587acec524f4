//! Dispatches events. Events for a frozen process or machine are deferred.

use super::super::wire::Rep;
use super::{Ev, ToAgent, World};

impl World {
    pub(super) fn dispatch(&mut self, ev: Ev) {
        match self.held_up(&ev) {
            Some(n) => self.nodes[n].deferred.push(ev),
            None => self.take(ev),
        }
    }

    /// The machine on which the event must wait because its recipient is frozen.
    fn held_up(&self, ev: &Ev) -> Option<usize> {
        let (n, others) = match ev {
            Ev::Agent { n, what, .. } => {
                let node = &self.nodes[*n];
                let hangs = what.is_for_the_loop() && node.stalled > 0;
                (*n, node.agent_frozen > 0 || hangs)
            }
            Ev::GuardAgain { n } => (*n, self.nodes[*n].agent_frozen > 0),
            Ev::Pg { n, .. } | Ev::Defined { n, .. } => (*n, false),
            Ev::Wal { id, .. } => (self.conns.get(id)?.standby, false),
            Ev::Ack { id, .. } | Ev::NamesSeen { id, .. } => (self.conns.get(id)?.primary, false),
            Ev::Arrive { .. }
            | Ev::PeerAsk { .. }
            | Ev::FailsafeAsk { .. }
            | Ev::ConnTimeout { .. }
            | Ev::Deadline { .. }
            | Ev::Fenced { .. }
            | Ev::AgentStart { .. }
            | Ev::Expiry { .. }
            | Ev::Client
            | Ev::Pages { .. }
            | Ev::Fault { .. } => return None,
        };
        (others || self.nodes[n].frozen > 0).then_some(n)
    }

    /// Delivers the events that were deferred during a freeze, in their original order.
    pub fn thaw(&mut self, n: usize) {
        if self.nodes[n].frozen == 0 {
            self.answers_again(n);
        }
        for ev in std::mem::take(&mut self.nodes[n].deferred) {
            self.after(0, ev);
        }
    }

    fn take(&mut self, ev: Ev) {
        match ev {
            Ev::Agent { n, inc, what } => {
                if self.lives(n, inc) {
                    self.agent_takes(n, what);
                }
            }
            Ev::Arrive {
                n,
                inc,
                id,
                req,
                world,
            } => self.arrive(n, inc, id, *req, world),
            Ev::PeerAsk { n, inc, ask, to } => self.peer_asked(n, inc, ask, to),
            Ev::FailsafeAsk {
                n,
                inc,
                ask,
                to,
                grant_length,
            } => self.failsafe_asked((n, inc), ask, to, grant_length),
            Ev::Pg { n, life, step } => self.pg_step(n, life, step),
            Ev::Wal { id, branch, lsn } => self.wal_arrived(id, branch, lsn),
            Ev::Ack { id, lsn } => self.acked(id, lsn),
            Ev::NamesSeen { id, names_gen } => self.names_seen(id, names_gen),
            Ev::Defined { n, life, names_gen } => self.names_defined(n, life, names_gen),
            Ev::ConnTimeout { id, since, standby } => self.conn_timeout(id, since, standby),
            Ev::Deadline { n, guard } => self.deadline(n, guard),
            Ev::Fenced { n, guard } => self.fenced(n, guard),
            Ev::GuardAgain { n } => {
                let node = &self.nodes[n];
                if node.powered && node.guard.as_ref().is_none_or(|guard| !guard.alive) {
                    self.spawn_guard(n);
                    self.probe_now(n);
                }
            }
            Ev::AgentStart { n } => self.start_agent(n),
            Ev::Expiry { id, world } => self.lease_expires(id, world),
            Ev::Client => self.clients(),
            Ev::Pages { n, pages } => self.change_pages(n, pages),
            Ev::Fault { .. } if self.faults_last => {}
            Ev::Fault { begins: false, .. } if self.repairs_wait() => {
                self.after(crate::clock::SEC, ev);
            }
            Ev::Fault { index, begins } => self.fault(index, begins),
        }
    }

    fn agent_takes(&mut self, n: usize, what: ToAgent) {
        match what {
            ToAgent::Nudge => self.decide(n),
            ToAgent::Wake { tok } if self.agent(n).wake_tok == tok => self.decide(n),
            ToAgent::Probe { tok } if self.agent(n).probe_tok == tok => self.probe(n),
            ToAgent::SessionTick { tok } if self.agent(n).keeper.session_tok == tok => {
                self.session_step(n);
            }
            ToAgent::RecordTick { tok } if self.agent(n).keeper.record_tok == tok => {
                self.record_step(n);
            }
            ToAgent::HeartbeatTick { tok } if self.agent(n).keeper.heartbeat_tok == tok => {
                self.send_heartbeats(n, None);
            }
            // A newer timer has replaced this timer.
            ToAgent::Wake { .. }
            | ToAgent::Probe { .. }
            | ToAgent::SessionTick { .. }
            | ToAgent::RecordTick { .. }
            | ToAgent::HeartbeatTick { .. } => {}
            ToAgent::Heartbeat { from, heartbeat } => self.heartbeat_came(n, from, &heartbeat),
            ToAgent::HeartbeatsEnd { from } => self.heartbeats_ended(n, from),
            ToAgent::Vouch(answer) => self.vouch_came(n, &answer),
            ToAgent::VouchLimit { question } => self.members_answered(n, question, false),
            ToAgent::Reply { id, rep, .. } => self.etcd_answers(n, id, Some(*rep)),
            ToAgent::Timeout { id, .. } => self.etcd_answers(n, id, None),
            ToAgent::Watch { watch, upto } => self.watch_brings(n, watch, upto),
            ToAgent::Check => self.check_watch(n),
            ToAgent::PeerReply { ask, to, status } => self.peer_answered(n, ask, to, *status),
            ToAgent::PeerKernel { ask, to, host } => self.kernel_responded(n, ask, to, host),
            ToAgent::PeerLimit { ask } => self.peers_done(n, ask),
            ToAgent::FailsafeReply { ask, accepted } => self.failsafe_answered(n, ask, accepted),
            ToAgent::FailsafeLimit { ask } => self.failsafe_answered(n, ask, false),
            ToAgent::TaskEnd { task, result } => self.task_done(n, task, *result, None),
            ToAgent::Lineage(lineage) => self.lineage_came(n, lineage),
            ToAgent::Job { id, stage } => {
                if self.agent(n).job.as_ref().is_some_and(|job| job.id == id) {
                    self.job_step(n, stage);
                }
            }
            ToAgent::Poolers(order) => self.at_the_consoles(n, &order),
            ToAgent::Checkpoint { life, until } => self.await_checkpoint(n, life, until),
            ToAgent::Remembered => self.remembered(n),
            ToAgent::Configured => self.configured(n),
            ToAgent::Cut { epoch } => self.cut_done(n, epoch),
        }
    }

    /// Handles the response to a request or its timeout, whichever comes first.
    fn etcd_answers(&mut self, n: usize, id: u64, rep: Option<Rep>) {
        if let Some(what) = self.agent(n).answer_of(id) {
            self.answered(n, id, what, rep);
        }
    }
}
