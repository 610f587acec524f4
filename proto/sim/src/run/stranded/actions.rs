//! What each step of the advice does to the simulated cluster. A repair ends only the faults that the step names.

use super::Shift;
use crate::clock::SEC;
use crate::faults::Kind::{self, *};
use crate::network::{ETCD, Plane};
use crate::shell::index_of;
use garden_report::overview::shortage::Shortage;
use garden_report::overview::way_out::{Action, Step, Verify};
use proto::core::judge::transactions;
use proto::dcs::{ClusterView, FailoverRecord, Key, RecordState};
use proto::ids::{LeaseId, MemberName};
use serde_json::json;

/// The faults that keep a member from working.
#[rustfmt::skip]
const OF_A_MEMBER: &[Kind] = &[
    PowerLoss, AddressReused, DiskLost, Shutdown, Renamed, AgentCrash, StartedAlone, NodeFreeze, AgentFreeze,
    DiskHangs, PostmasterStopped, DataHidden, LoginsRefused, PromotionRefused,
    Isolate, CutAfterWrite, CutEtcd, CutAgents, CutPg, FlapPg,
];

/// The counters of the steps that schedules reach. No simulated member reports a wrong password or setting or a full disk, or loses its disk while
/// there is no primary.
pub const STEPS: &[&str] = &[
    "advice: wait",
    "advice: start the last leader's agent",
    "advice: start the members with all commits",
    "advice: start the unnamed last leader",
    "advice: start any member",
    "advice: restart",
    "advice: resume",
    "advice: fail over",
    "advice: remove a tag",
    "advice: reconnect to etcd",
    "advice: stop an agent",
    "advice: repair etcd",
    "advice: delete /record",
    "advice: repair a standby",
    "advice: turn strict mode off",
    "advice: allow one site",
];

/// The counter of this action.
pub(super) fn name(action: &Action) -> &'static str {
    match action {
        Action::Wait(_) => "advice: wait",
        Action::StartAgent(_) => "advice: start the last leader's agent",
        Action::StartMembers(_) => "advice: start the members with all commits",
        Action::StartLastLeader => "advice: start the unnamed last leader",
        Action::StartAnyMember => "advice: start any member",
        Action::CorrectError(_) => "advice: correct an error",
        Action::MountDisks(_) => "advice: mount a disk",
        Action::FreeSpace(_) => "advice: free space",
        Action::Restart(_) | Action::StartServer(_) => "advice: restart",
        Action::Resume => "advice: resume",
        Action::Failover { .. } => "advice: fail over",
        Action::RemoveTag(_) => "advice: remove a tag",
        Action::RepairLogin(_) => "advice: repair a login",
        Action::Reconnect(_) => "advice: reconnect to etcd",
        Action::StopAgent(_) => "advice: stop an agent",
        Action::RepairEtcd => "advice: repair etcd",
        Action::DeleteRecord => "advice: delete /record",
        Action::RepairStandby(_) => "advice: repair a standby",
        Action::AllowCommitsAlone => "advice: turn strict mode off",
        Action::AllowOneSite => "advice: allow one site",
        Action::AllowOtherSites => "advice: allow other sites",
        Action::Migrate => "advice: migrate",
        Action::BeginAgain => "advice: begin again",
    }
}

pub(super) fn machine(name: &MemberName) -> usize {
    index_of(name).expect("a member")
}

impl Shift<'_> {
    pub(super) fn is_possible(&self, action: &Action) -> bool {
        match action {
            Action::Wait(_) => self.operator.waits,
            Action::Resume => self.operator.resumes,
            _ => {
                let members = self.concerned(action);
                members.is_empty() || members.iter().any(|n| self.can_repair(*n))
            }
        }
    }

    fn can_repair(&self, n: usize) -> bool {
        (self.operator.repairs >> n) & 1 == 1
    }

    /// The members that the action would repair.
    fn concerned(&self, action: &Action) -> Vec<usize> {
        let world = &*self.world;
        let (all, leader) = (0..world.nodes.len(), world.lock_holder());
        match action {
            Action::StartAgent(name) | Action::Reconnect(name) | Action::CorrectError(name) => {
                vec![machine(name)]
            }
            Action::StartMembers(names) | Action::MountDisks(names) | Action::FreeSpace(names) => {
                names.iter().map(machine).collect()
            }
            Action::StartLastLeader => Vec::from_iter(world.checks.last_primary()),
            Action::StartAnyMember => all.collect(),
            Action::RepairStandby(Shortage::NoneRemote) => {
                let home = leader.and_then(|n| world.site_of(n));
                all.filter(|n| world.site_of(*n) != home).collect()
            }
            Action::RepairStandby(_) => all.filter(|n| Some(*n) != leader).collect(),
            _ => Vec::new(),
        }
    }

    /// The operator stops a server that must be down. It stays down only if its machine is switched off.
    pub(super) fn verify(&mut self, verify: &Verify) {
        for n in 0..self.world.nodes.len() {
            let node = &self.world.nodes[n];
            let follows = node.pg.in_recovery && node.disk.signal;
            if !node.pg.lives() || (follows && self.world.lock_holder() != Some(n)) {
                continue;
            }
            match verify {
                Verify::LastLeaderIsDown(Some(name)) if machine(name) != n => {}
                Verify::LastLeaderIsDown(_) => self.world.power(n, true),
                Verify::NoPrimary => self.world.kill_postgres(n, 0),
            }
        }
    }

    pub(super) fn execute(&mut self, step: &Step) {
        match &step.action {
            Action::Wait(_) => {}
            Action::StartAgent(_)
            | Action::StartMembers(_)
            | Action::StartLastLeader
            | Action::CorrectError(_)
            | Action::FreeSpace(_)
            | Action::MountDisks(_) => self.repair_some(&step.action),
            Action::StartAnyMember | Action::RepairStandby(_) => {
                let members = self.concerned(&step.action);
                members.into_iter().for_each(|n| self.repair(n));
            }
            Action::Restart(name) | Action::StartServer(name) => {
                self.world.ask_restart(machine(name));
            }
            Action::Resume => self.resume(step.overrides()),
            Action::Failover { candidate, .. } => {
                self.world.write_request(match step.overrides() {
                    true => FailoverRecord::overriding(candidate),
                    false => FailoverRecord::value(None, Some(candidate), None),
                });
            }
            Action::RemoveTag(name) => self.end(&[FailoverTag], Some(machine(name))),
            Action::RepairLogin(name) => self.end(&[LoginsRefused], Some(machine(name))),
            Action::Reconnect(name) => {
                self.end(&[CutEtcd, Isolate, CutAfterWrite], Some(machine(name)));
            }
            Action::StopAgent(name) => {
                let n = machine(name);
                self.world.nodes[n].kept_down += 1;
                self.world.agent(n).o.requests.shutdown = true;
                self.world.decide(n);
            }
            Action::RepairEtcd => self.end(&[EtcdDown, EtcdFull], None),
            Action::DeleteRecord => self.world.delete(Key::Record),
            Action::AllowCommitsAlone => {
                (self.world).set_config("synchronous_mode_strict", json!(false));
            }
            Action::AllowOtherSites => {
                (self.world).set_config("synchronous_cross_site", json!("prefer_local"));
            }
            Action::AllowOneSite => {
                (self.world).set_config("synchronous_cross_site", json!("prefer_remote"));
            }
            Action::Migrate => self.fail("but there is no v2 store"),
            Action::BeginAgain => self.fail("but a member has the data"),
        }
    }

    /// Repairs the members that can be repaired, or all of them if no other step is left.
    fn repair_some(&mut self, action: &Action) {
        let mut members = self.concerned(action);
        if self.is_possible(action) {
            members.retain(|n| self.can_repair(*n));
        }
        members.into_iter().for_each(|n| self.repair(n));
    }

    fn repair(&mut self, n: usize) {
        self.end(OF_A_MEMBER, Some(n));
        // The operator may have stopped it in an earlier step.
        self.world.nodes[n].kept_down = 0;
        self.world.power(n, false);
        self.world.relink();
        self.world.start_agent(n);
    }

    /// Ends these faults, if they affect the member.
    fn end(&mut self, kinds: &[Kind], member: Option<usize>) {
        for (index, (node, other)) in self.world.hits.clone() {
            let kind = self.world.faults[index].kind;
            let is_link = matches!(kind, CutAgents | CutPg);
            let affects = |n: usize| node == n || (is_link && other == n) || kind == FlapPg;
            if kinds.contains(&kind) && member.is_none_or(affects) {
                self.world.fault(index, false);
            }
        }
    }

    /// `gardenctl resume`, with the checks of `agent/ctl/src/actions/old_primary.rs`.
    fn resume(&mut self, overrides: bool) {
        let world = &mut *self.world;
        let held = world.record().filter(|r| r.state == RecordState::Held);
        let may_run = |n: &usize| world.nodes[*n].pg.lives() || !world.nodes[*n].powered;
        let holder = held.as_ref().map(|record| machine(&record.owner));
        let through = holder.filter(|n| !overrides && may_run(n));
        let accepts = |n: usize| world.responds(n) && world.net.both(Plane::Etcd, n, ETCD);
        if !through.map_or_else(|| (0..world.nodes.len()).any(accepts), accepts) {
            return;
        }
        world.set_config("pause", json!(false));
        let Some(held) = held.filter(|_| through.is_none()) else {
            return;
        };
        let read = |world: &crate::world::World| ClusterView::read(&world.store.snap);
        if read(world).member(&held.owner).is_some() {
            world.run_for(3 * SEC);
        }
        let view = read(world);
        let is_held =
            (world.record()).is_some_and(|r| (r.epoch, r.state) == (held.epoch, held.state));
        if is_held && view.member(&held.owner).is_none_or(|own| own.pause) {
            let release = transactions::release_of(&view, &held.owner, None);
            world.commit_to_etcd(None, &release, LeaseId(0));
        }
    }
}
