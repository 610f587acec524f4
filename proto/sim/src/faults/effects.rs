//! What each fault does to the world, and how it is undone when it ends.

use super::super::clock::{MS, T};
use super::super::network::{CLIENT, ETCD, Plane, Responder};
use super::super::postgres::Run;
use super::super::world::{Ev, ToAgent, World};
use super::{Fault, Kind};
use proto::core::seen::StoredGrant;
use proto::dcs::{Key, RecordState};
use proto::ids::LeaseId;
use serde_json::json;
use std::rc::Rc;

/// Faults of one kind may overlap: the last one that ends undoes the effect.
pub fn count(under_way: &mut u32, begins: bool) {
    if begins {
        *under_way += 1;
    } else {
        *under_way = under_way.saturating_sub(1);
    }
}

/// How long backends outlive a postmaster that this fault has killed.
fn orphans_live(fault: &Fault) -> T {
    u64::from(fault.dice % 150) * MS + MS
}

impl World {
    pub(super) fn apply(&mut self, fault: &Fault, n: usize, other: usize, begins: bool) {
        // Each kind of fault is handled by one of these functions.
        self.hit_processes(fault, n, begins);
        self.hit_servers(fault, n, begins);
        self.hit_network(fault, n, other, begins);
        self.hit_etcd(fault, n, begins);
        self.hit_by_people(fault, n, other, begins);
        self.change(fault, n, begins);
        self.sicken(fault, n, begins);
    }

    /// Applies faults of the agent, the guardian and the machine.
    fn hit_processes(&mut self, fault: &Fault, n: usize, begins: bool) {
        let node = &mut self.nodes[n];
        match fault.kind {
            Kind::AgentCrash => {
                count(&mut node.kept_down, begins);
                self.agent_down(n, begins);
            }
            Kind::AgentFreeze => {
                count(&mut node.agent_frozen, begins);
                node.accepts = fault.dice % 2 == 1;
                self.moves_again(n, begins);
            }
            Kind::LoopStall => {
                count(&mut node.stalled, begins);
                self.moves_again(n, begins);
            }
            Kind::NodeFreeze => {
                count(&mut node.frozen, begins);
                node.accepts = fault.dice % 2 == 1;
                self.moves_again(n, begins);
            }
            Kind::PowerLoss => self.power(n, begins),
            Kind::Shutdown | Kind::Renamed => {
                count(&mut node.kept_down, begins);
                if begins {
                    if let Some(agent) = node.agent.as_mut() {
                        agent.o.requests.shutdown = true;
                        if !self.conditions.impatient {
                            agent.o.requests.urgency = proto::core::seen::Urgency::Awaited;
                        }
                    }
                    self.decide(n);
                } else {
                    self.after(MS, Ev::AgentStart { n });
                }
            }
            // No process can be killed on a frozen machine.
            Kind::GuardianKilled if begins && node.frozen == 0 => self.guard_killed(n),
            Kind::WatchdogFails => count(&mut node.watchdog_failed, begins),
            _ => {}
        }
    }

    /// Applies faults of PostgreSQL, its files and its scripts.
    fn hit_servers(&mut self, fault: &Fault, n: usize, begins: bool) {
        let now = self.now;
        let node = &mut self.nodes[n];
        match fault.kind {
            Kind::PgCrash if begins => self.kill_postgres(n, orphans_live(fault)),
            Kind::BackendKilled if begins && node.frozen == 0 => self.kill_backend(n),
            Kind::BulkLoad => node.pg.loads = begins,
            Kind::Batch => self.batch(n, begins),
            Kind::PgSilent if begins => node.pg.silent_until = now + fault.lasts,
            Kind::SlowReload if begins => node.slow_reload_until = now + fault.lasts,
            Kind::SlowPostgres if begins => node.slow_until = now + fault.lasts,
            Kind::ReplayLag => {
                count(&mut node.replay_lag, begins);
                if node.replay_lag == 0 {
                    self.replays_again(n);
                }
            }
            Kind::JobFails if begins => {
                let many = fault.dice.is_multiple_of(8);
                node.fail_jobs += if many { 12 } else { 1 + fault.dice % 3 };
            }
            Kind::DataHidden => {
                count(&mut node.hidden, begins);
                if begins {
                    self.kill_postgres(n, orphans_live(fault));
                }
                self.probe_now(n);
            }
            Kind::WalUnreadable => count(&mut node.wal_unreadable, begins),
            Kind::ControlUnreadable => count(&mut node.control_unreadable, begins),
            Kind::Unguarded if begins => node.pg.unguarded = node.pg.run == Run::Running,
            Kind::TriedBackup if begins => self.take_backup(n),
            Kind::TriedBackup => self.try_backup(n, fault.dice),
            Kind::Foreigner if begins => self.foreigner_comes(n, fault.dice),
            Kind::Foreigner => self.foreigner = None,
            Kind::RestoreHangs => count(&mut node.restore_hangs, begins),
            Kind::LoginsRefused => count(&mut node.logins_refused, begins),
            Kind::FilesBroken => {
                count(&mut node.broken_files, begins);
                if node.broken_files == 0 {
                    self.files_mended(n);
                }
            }
            Kind::PromotionRefused if fault.dice % 4 == 3 => count(&mut node.script_fails, begins),
            Kind::PromotionRefused if begins => node.refuse_promotions += 1,
            _ => {}
        }
    }

    fn hit_network(&mut self, fault: &Fault, n: usize, other: usize, begins: bool) {
        match fault.kind {
            Kind::CutEtcd => self.cut(Plane::Etcd, n, ETCD, fault.dice, begins),
            Kind::CutAgents => self.cut(Plane::Agent, n, other, fault.dice, begins),
            Kind::CutPg => self.cut(Plane::Pg, n, other, fault.dice, begins),
            Kind::CutClient => self.cut(Plane::Client, n, CLIENT, fault.dice, begins),
            Kind::Isolate => self.isolate(n, fault.dice, begins),
            Kind::CutAfterWrite if begins => self.nodes[n].cut_after_write += 1,
            Kind::CutAfterWrite if self.nodes[n].cut_after_write > 0 => {
                self.nodes[n].cut_after_write -= 1;
            }
            Kind::CutAfterWrite => self.isolate(n, 1, false),
            Kind::FlapPg => {
                for m in (0..self.nodes.len()).filter(|m| *m != n) {
                    self.cut(Plane::Pg, n, m, 0, begins);
                }
            }
            Kind::RemoteLost => {
                if let Some(remote) = self.remote_primary() {
                    self.isolate(remote, 1, begins);
                }
            }
            Kind::EtcdLate => count(&mut self.net.late, begins),
            Kind::AddressReused => {
                self.power(n, begins);
                self.nodes[n].address_taken_by = begins.then_some(match fault.dice % 2 {
                    0 => Responder::Stranger,
                    _ => Responder::Member(other),
                });
            }
            Kind::EtcdSlow => self.slow(Plane::Etcd, u64::from(fault.dice % 2_500), begins),
            Kind::SlowPg => self.slow(Plane::Pg, u64::from(fault.dice % 1_500), begins),
            Kind::EtcdLossy => self.net.lossy = if begins { 20 + fault.dice % 60 } else { 0 },
            _ => {}
        }
    }

    /// Applies faults of etcd's servers and of the data that members read there.
    fn hit_etcd(&mut self, fault: &Fault, n: usize, begins: bool) {
        match fault.kind {
            Kind::EtcdDown | Kind::EtcdLeaderChange => {
                count(&mut self.store.down, begins);
                if !begins {
                    self.leases_again();
                }
            }
            Kind::LeaseRevoked if begins => self.revoke(n),
            Kind::WatchLost if begins => {
                if let Some(agent) = self.nodes[n].agent.as_mut() {
                    agent.watch_broken = true;
                }
            }
            Kind::EtcdWiped if begins => {
                self.checks.wiped = true;
                self.store.wipe();
            }
            Kind::StaleLessor => count(&mut self.nodes[n].stale_lessor, begins),
            Kind::StaleReads => {
                let now = (Rc::new(self.store.snap.clone()), self.store.log.len());
                self.nodes[n].past = begins.then_some(now);
            }
            Kind::EtcdFull => {
                count(&mut self.store.full, begins);
                self.store.past_quota = fault.dice.is_multiple_of(2);
            }
            _ => {}
        }
    }

    /// Applies operators' requests and manual interventions.
    fn hit_by_people(&mut self, fault: &Fault, n: usize, other: usize, begins: bool) {
        match fault.kind {
            Kind::Pause => self.set_config("pause", json!(begins)),
            Kind::OtherSystem => self.write_system(begins),
            Kind::RecordGarbled => self.garble_record(begins),
            Kind::Scheduled => self.schedule_switchover(fault, other, begins),
            _ if !begins => {}
            Kind::Forget => self.forget_an_absent_member(),
            Kind::RecordDeleted => self.delete(Key::Record),
            Kind::LeaderDeleted => self.delete(Key::Leader),
            Kind::Switchover | Kind::SwitchoverTo | Kind::Failover => {
                self.ask_switchover(fault.kind, other);
            }
            Kind::NodeCount => {
                self.set_config("synchronous_node_count", json!(1 + fault.dice % 2));
            }
            Kind::Restart => self.ask_restart(n),
            Kind::Reinitialize => self.ask_reinitialize(n, fault.dice.is_multiple_of(2)),
            Kind::PromotedByHand => {
                let standby = self.nodes[n].pg.in_recovery;
                if standby && self.nodes[n].pg.run == Run::Running {
                    self.checks.by_hand.insert(n, self.now);
                    self.nodes[n].pg.by_hand = true;
                    self.promote_postgres(n, 0);
                }
            }
            _ => {}
        }
    }

    fn agent_down(&mut self, n: usize, begins: bool) {
        if begins {
            self.end_agent(n);
        } else {
            self.after(MS, Ev::AgentStart { n });
        }
    }

    fn moves_again(&mut self, n: usize, begins: bool) {
        if begins {
            return;
        }
        // PostgreSQL resumes with the machine even if the agent is still frozen. Events for the agent are deferred
        // again.
        self.thaw(n);
        let node = &self.nodes[n];
        if node.frozen + node.agent_frozen + node.stalled == 0 {
            self.agent_is_back(n);
            self.agent_after(n, 0, ToAgent::Nudge);
        }
    }

    pub fn power(&mut self, n: usize, begins: bool) {
        if begins {
            self.nodes[n].powered = false;
            self.relink();
            self.end_agent(n);
            self.kill_postgres(n, 0);
            self.nodes[n].guard = None;
            // The monotonic clock restarts with the machine, so the stored time of a failsafe grant becomes
            // meaningless.
            let kept = &mut self.nodes[n].disk.stored_grant;
            if matches!(kept, StoredGrant::At(_)) {
                *kept = StoredGrant::Unknown;
            }
        } else if !self.nodes[n].powered {
            self.nodes[n].powered = true;
            self.nodes[n].address_taken_by = None;
            self.after(200 * MS, Ev::AgentStart { n });
        }
    }

    pub fn cut(&mut self, plane: Plane, a: usize, b: usize, dice: u32, begins: bool) {
        let mut one = |from, to| {
            if begins {
                self.net.cut(plane, from, to);
            } else {
                self.net.heal(plane, from, to);
            }
        };
        match dice % 4 {
            1 => one(a, b),
            2 => one(b, a),
            _ => {
                one(a, b);
                one(b, a);
            }
        }
    }

    /// Called when etcd has committed a write of this member that affects leadership.
    pub fn has_written(&mut self, n: usize) {
        if self.nodes[n].cut_after_write > 0 {
            self.nodes[n].cut_after_write -= 1;
            self.trace.reach("response-to-a-write-lost");
            self.checks.writes_due_from = self.now;
            self.isolate(n, 1, true);
            self.relink();
        }
    }

    /// Blocks some or all kinds of traffic between this node and everything else.
    fn isolate(&mut self, n: usize, dice: u32, begins: bool) {
        if self.conditions.rejecting {
            count(&mut self.net.rejecting[n], begins);
        }
        for m in 0..self.nodes.len() {
            if m != n {
                self.cut(Plane::Agent, n, m, 0, begins);
                self.cut(Plane::Pg, n, m, 0, begins);
            }
        }
        self.cut(Plane::Etcd, n, ETCD, 0, begins);
        // Clients on the same side of the partition continue to write.
        if dice.is_multiple_of(2) {
            self.cut(Plane::Client, n, CLIENT, 0, begins);
        }
    }

    pub fn slow(&mut self, plane: Plane, ms: u64, begins: bool) {
        self.net.slow[plane as usize] = if begins { ms * MS + MS } else { 0 };
    }

    fn leases_again(&mut self) {
        if self.store.down == 0 {
            for (id, at) in self.store.extend_all(self.now) {
                self.expect_expiry(id, at);
            }
        }
    }

    pub fn revoke(&mut self, n: usize) {
        let id = self.nodes[n]
            .agent
            .as_ref()
            .map_or(LeaseId(0), |a| a.keeper.session_id());
        let native = self
            .record()
            .is_some_and(|r| r.state != RecordState::Compatible);
        let leads = self.store.get("leader").is_some_and(|e| e.lease == id);
        if self.store.revoke(id.0) {
            if leads && !native && self.nodes[n].pg.writable() {
                self.checks.lease_gone.insert(n);
            }
            self.tell_watches();
            self.key_taken();
        }
    }
}
