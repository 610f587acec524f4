//! Faults while a standby checks the source of its reinitialization, which takes a minute here.

use super::fixed::with_seeds;
use sim::clock::SEC;
use sim::faults::Kind::{self, *};
use sim::run::presets::USUAL;
use sim::run::{Plan, Shape};

fn checking(nodes: usize, sync: &'static str, fault: (Kind, usize, u64, u64)) -> Plan {
    let faults = [(Reinitialize, 1, 0, 1_000), fault];
    let mut plan = Plan::written(Shape::of(&USUAL, nodes, sync), &faults);
    plan.conditions.checkpoint = 60 * SEC;
    plan
}

#[test]
fn a_failover_does_not_wait_for_the_check() {
    for (nodes, sync) in [(3, "quorum"), (2, "off")] {
        for kind in [PowerLoss, Isolate, NodeFreeze] {
            let plan = checking(nodes, sync, (kind, 0, 5_000, 90_000));
            with_seeds(2, plan, |run| {
                run.promotions > 0 && run.writable_after < 40 * SEC
            });
        }
    }
}
