//! Clusters whose configuration has neither `synchronous_mode` nor `synchronous_mode_strict`.

use super::fixed::with_seeds;
use sim::clock::SEC;
use sim::effort::number;
use sim::faults::Kind::{self, *};
use sim::run::presets::USUAL;
use sim::run::{Nursery, Plan, Shape, run};

fn plan(nodes: usize, faults: &[(Kind, usize, u64, u64)]) -> Plan {
    Plan::written(Shape::of(&USUAL, nodes, "default"), faults)
}

#[test]
fn a_failover_loses_no_commit() {
    let faults = [(CutPg, 0, 0, 20_000), (PowerLoss, 0, 1_500, 40_000)];
    with_seeds(10, plan(3, &faults), |outcome| {
        outcome.promotions > 0 && outcome.lost == 0
    });
}

#[test]
fn three_members_wait_for_a_standby_and_two_do_not() {
    let faults = [(PowerLoss, 1, 0, 120_000), (PowerLoss, 2, 0, 120_000)];
    with_seeds(5, plan(3, &faults), |outcome| outcome.pause >= 115 * SEC);
    with_seeds(5, plan(2, &faults[..1]), |outcome| outcome.pause < 60 * SEC);
}

/// The random schedules with quorum commits, without the two keys. `SIM_FROM` and `SIM_RUNS` select others.
#[test]
fn random_schedules_pass() {
    let from = number("SIM_FROM").unwrap_or(0);
    let seeds = number("SIM_RUNS").map_or(sim::effort::seeds(400), |runs| from..from + runs);
    let (mut nursery, mut failures) = (Nursery::default(), Vec::new());
    for seed in seeds {
        let mut plan = Plan::of_seed(seed);
        // Patroni creates a cluster without the key, and reads a removed one as off.
        let has = |kind| plan.faults.iter().any(|fault| fault.kind == kind);
        if plan.shape.sync != "quorum" || (has(Patroni) && (plan.birth || has(SyncMode))) {
            continue;
        }
        (plan.shape.sync, plan.shape.strict) = ("default", false);
        let failure = run(&plan, &mut nursery, false).new_failure();
        if failure.is_some() && number("SIM_RUNS") == Some(1) {
            println!(
                "{plan:?}\n{}",
                run(&plan, &mut nursery, true).trace.lines.join("\n")
            );
        }
        failures.extend(failure.map(|what| format!("seed {seed}: {what}")));
    }
    assert!(failures.is_empty(), "{failures:#?}");
}
