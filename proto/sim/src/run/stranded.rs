//! A schedule whose faults are never repaired. If no primary results, an operator follows the advice of
//! `gardenctl explain`, which must restore writes and lose no more than it says.

use super::Plan;
use crate::checks::is_clear_cut;
use crate::clock::{SEC, nanos};
use crate::faults::{Fault, Kind};
use crate::network::{ETCD, Plane};
use crate::world::World;
use garden_report::overview::{Facts, WayOut};
use garden_report::rest::MemberReport;
use proto::core::Reason;
use proto::dcs::{ClusterView, FailoverRecord};

/// Faults that leave a cluster to its operator. With the others it is not defined whether a member can be promoted.
fn may_last(fault: &Fault) -> bool {
    use Kind::*;
    is_clear_cut(fault.kind)
        || matches!(
            fault.kind,
            Pause | EtcdWiped | Batch | DiskHangs | PostmasterStopped | DataHidden | NoSync
        )
}

impl Plan {
    /// Whether the faults that last when the last one begins are never repaired.
    pub(super) fn strands(&self) -> bool {
        self.conditions.stranded
            && !self.shape.is_standby_cluster()
            && self.faults.iter().all(may_last)
    }
}

pub(super) fn run(world: &mut World, plan: &Plan) {
    world.conditions.unattended = false;
    world.run_for(plan.faults.iter().map(|fault| fault.at).max().unwrap_or(0) + 1);
    world.faults_last = true;
    // The keys of lost members expire meanwhile.
    let ttl = nanos(world.config.timing.ttl());
    world.run_for(ttl + 10 * SEC);
    let Some(WayOut::Failover {
        candidate,
        old_primary_is_down,
        is_complete,
    }) = world.way_out()
    else {
        return;
    };
    let n = crate::shell::index_of(&candidate).expect("a member");
    // `gardenctl` refuses a candidate that the leader cannot reach.
    let reaches = |leader: usize| {
        world.net.both(Plane::Agent, leader, n) && world.net.both(Plane::Etcd, leader, ETCD)
    };
    // No request overrides `pre_promote`.
    let refuses = world.nodes[n].script_fails + world.nodes[n].refuse_promotions > 0;
    if refuses
        || !world.is_fit(n)
        || world.waits_a_week(n)
        || !world.lock_holder().is_none_or(reaches)
    {
        return;
    }
    // Such a fault would begin only after the advice, on the member that takes the lock.
    world
        .nodes
        .iter_mut()
        .for_each(|node| node.cut_after_write = 0);
    if !is_complete {
        world
            .commits
            .iter_mut()
            .for_each(|commit| commit.strict = false);
    }
    world.cover("operator-follows-advice");
    world.write_request(match old_primary_is_down {
        true => FailoverRecord::overriding(&candidate),
        false => FailoverRecord::value(None, Some(&candidate), None),
    });
    let neighbours = plan.waits_for_neighbours(nanos(world.config.native.patience.duration()));
    let work = 2 * plan.conditions.checkpoint + 4 * plan.conditions.promotion;
    let limit = world.now + world.patience() + ttl + work + neighbours;
    while world.primary().is_none() && world.failed.is_none() {
        world.run_for(SEC);
        if world.now > limit {
            let why = world.leader().err().unwrap_or_default();
            world.fail(format!(
                "L15: no primary after the advised failover to {candidate}: {why}"
            ));
        }
    }
}

impl World {
    /// The advice, if no server is writable.
    fn way_out(&self) -> Option<WayOut> {
        let mut view = ClusterView::read(&self.store.snap);
        for (name, entry) in &mut view.members {
            if !crate::shell::index_of(name).is_some_and(|n| self.answers_rest(n)) {
                entry.record.state = Some(garden_report::rest::live::SILENT.into());
            }
        }
        let mut facts = Facts {
            view,
            config: self.config.clone(),
            ..Facts::default()
        };
        for n in (0..self.nodes.len()).filter(|n| self.answers_rest(*n)) {
            let (name, status) = (&self.names[n], self.status_of(n));
            facts.heard.note(name, &status);
            let rule = self.nodes[n].agent.as_ref().map(|agent| &agent.m.last_rule);
            if let Some(rule) = rule.filter(|rule| *rule == "race-unattended") {
                let report = MemberReport {
                    rule: Some(rule.to_string()),
                    ..MemberReport::default()
                };
                facts.reports.insert(name.clone(), Ok(report));
            }
            // `gardenctl` asks the agents, so it has later facts than the key of a member that has lost etcd.
            let entry = facts.view.members.get_mut(name);
            if let Some(entry) = entry.filter(|_| !status.reaches_etcd && !status.agent_only) {
                entry.record.receive_lsn = Some(status.position);
                entry.record.xlog_location = Some(status.position);
                let rule = Some(Reason::FollowingBlind.rule().to_owned());
                let report = MemberReport {
                    rule,
                    ..MemberReport::default()
                };
                facts.reports.insert(name.clone(), Ok(report));
            }
        }
        WayOut::of(&facts).filter(|_| self.primary().is_none())
    }
}
