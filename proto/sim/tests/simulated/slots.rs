//! Clusters with a logical slot, whose standbys restart to copy it. All times are simulated.

use super::fixed::with_seeds;
use sim::faults::Kind::*;
use sim::run::presets::FILES;
use sim::run::{Plan, Shape};

fn shape(nodes: usize, sync: &'static str) -> Shape {
    let preset = FILES.iter().find(|file| file.name == "permanent slots");
    Shape::of(preset.expect("a slot"), nodes, sync)
}

#[test]
fn standbys_take_their_copies_in_turn_and_can_then_take_over() {
    for (sync, strict, count) in [
        ("on", false, 1),
        ("quorum", true, 1),
        ("on", true, 2),
        ("quorum", true, 2),
    ] {
        let shape = Shape {
            strict,
            count,
            ..shape(3, sync)
        };
        let faults = [(Switchover, 0, 20_000, 1), (PowerLoss, 0, 40_000, 20_000)];
        with_seeds(2, Plan::written(shape, &faults), |run| {
            run.lost == 0 && run.promotions > 0
        });
    }
}

#[test]
fn a_standby_without_a_copy_delays_neither_a_failover_nor_a_shutdown() {
    for fault in [PowerLoss, Shutdown] {
        let plan = Plan::written(shape(2, "quorum"), &[(fault, 0, 1_000, 60_000)]);
        with_seeds(2, plan, |run| {
            run.timeline > 1 && run.lost == 0 && run.pause < 55 * sim::clock::SEC
        });
    }
}
