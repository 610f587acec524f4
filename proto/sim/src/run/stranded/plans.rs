//! Plans that usually stop writes until an operator acts. Fully random ones seldom do.

use super::Operator;
use crate::clock::{MS, SEC};
use crate::faults::Fault;
use crate::faults::Kind::{self, *};
use crate::run::presets::DEFAULTS;
use crate::run::{Conditions, Plan, Shape};

#[rustfmt::skip]
const LASTING: &[Kind] = &[
    PowerLoss, Shutdown, AgentCrash, NodeFreeze, PgCrash, Isolate, CutEtcd, CutPg, DiskHangs, PostmasterStopped,
    DataHidden, FailoverTag, NoSync, EtcdDown, EtcdFull, EtcdWiped, RecordGarbled,
];

const OF_THE_LEADER: &[Kind] = &[PowerLoss, PowerLoss, PgCrash, AgentCrash, Isolate, Shutdown];

impl Plan {
    /// The only member that remains has missed the last synchronous commits.
    pub fn lagging_survivor(seed: u64) -> Self {
        let faults = [
            (FlapPg, 2, 0, 60_000),
            (PowerLoss, 0, 2_000, 60_000),
            (PowerLoss, 1, 2_000, 60_000),
        ];
        let mut plan = Self::written(Shape::of(&DEFAULTS, 3, "quorum"), &faults);
        (plan.seed, plan.conditions.stranded) = (seed, true);
        plan
    }

    /// Random faults that do not end, and mostly the loss of the leader.
    pub fn stranding(seed: u64) -> Self {
        let rng = &mut fastrand::Rng::with_seed(seed ^ 0xad71ce);
        let mut shape = Shape::random(rng);
        while shape.is_standby_cluster() {
            shape = Shape::random(rng);
        }
        let nodes = shape.nodes;
        let mut plan = Self::among(LASTING, shape, false, seed, rng);
        plan.faults.truncate(3);
        plan.faults.iter_mut().for_each(|fault| fault.at += 2 * SEC);
        let mut add = |rng: &mut fastrand::Rng, kind, node: Option<usize>, at| {
            let drawn = Fault::random(rng, kind, nodes, 0);
            plan.faults.push(Fault {
                node: node.unwrap_or(drawn.node),
                primary: node.is_none(),
                at,
                ..drawn
            });
        };
        let some = rng.usize(0..nodes);
        match rng.u32(0..12) {
            0..4 => add(rng, Pause, None, 0),
            4 => (0..nodes).for_each(|n| add(rng, FailoverTag, Some(n), 0)),
            5 | 6 => add(rng, CutEtcd, Some(some), 2 * SEC),
            7..10 => add(rng, PowerLoss, Some(some), 2 * SEC),
            10 => {
                // The only member that remains lacks commits.
                add(rng, FlapPg, Some(some), 0);
                let others = (0..nodes).filter(|n| *n != some);
                others.for_each(|n| add(rng, PowerLoss, Some(n), 2 * SEC));
            }
            _ => {}
        }
        if rng.u32(0..5) > 0 {
            let kind = OF_THE_LEADER[rng.usize(0..OF_THE_LEADER.len())];
            let at = rng.u64(2_000..6_000) * MS;
            add(rng, kind, None, at);
        }
        (plan.faults.iter_mut()).for_each(|fault| fault.lasts = 60 * SEC);
        plan.conditions = Conditions {
            stranded: true,
            operator: Operator::random(rng),
            ..Conditions::default()
        };
        plan.with_sites(3).with_unattended_primary(8)
    }
}
