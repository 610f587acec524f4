//! Orderly stops of all members. All times are simulated.

use super::fixed::with_seeds;
use sim::clock::SEC;
use sim::faults::Kind::{CutPg, FilesBroken, Pause, PgCrash, Shutdown};
use sim::run::presets::USUAL;
use sim::run::{Plan, Shape};

const ORDERS: [[u64; 3]; 7] = [
    [0, 0, 0],
    [0, 1, 2],
    [0, 2, 1],
    [1, 0, 2],
    [1, 2, 0],
    [2, 0, 1],
    [2, 1, 0],
];

#[test]
fn no_order_of_stops_and_starts_loses_a_commit() {
    for (sync, checkpoint) in [("off", 0), ("off", 6), ("on", 6), ("quorum", 6)] {
        for (stops, starts) in ORDERS
            .iter()
            .flat_map(|stops| ORDERS.map(|starts| (stops, starts)))
        {
            println!("{sync}, checkpoints of {checkpoint} s: {stops:?}, then {starts:?}");
            let faults = [0, 1, 2].map(|member| {
                let at = 2_000 * stops[member];
                (Shutdown, member, at, 40_000 + 4_000 * starts[member] - at)
            });
            let mut plan = Plan::written(Shape::of(&USUAL, 3, sync), &faults);
            plan.conditions.checkpoint = checkpoint * SEC;
            with_seeds(1, plan, |run| run.lost == 0);
        }
    }
}

/// The worst case of that wait.
#[test]
fn a_leader_that_does_not_return_is_awaited_for_ttl() {
    let faults = [(Shutdown, 1, 0, 10_000), (Shutdown, 0, 3_000, 200_000)];
    let plan = Plan::written(Shape::of(&USUAL, 2, "off"), &faults);
    with_seeds(3, plan, |run| {
        run.lost > 0 && (30 * SEC..45 * SEC).contains(&run.pause)
    });
}

#[test]
fn a_leader_that_has_crashed_in_pause_gets_time_to_recover_after_it() {
    let faults = [
        (Pause, 0, 0, 30_000),
        (CutPg, 0, 12_000, 5_000),
        (PgCrash, 0, 14_000, 1),
    ];
    let plan = Plan::written(Shape::of(&USUAL, 2, "off"), &faults);
    with_seeds(5, plan, |run| run.lost == 0);
}

/// The worst case of that wait.
#[test]
fn a_leader_that_cannot_start_after_a_pause_is_replaced() {
    let faults = [
        (Pause, 0, 0, 30_000),
        (PgCrash, 0, 14_000, 1),
        (FilesBroken, 0, 14_000, 200_000),
    ];
    let plan = Plan::written(Shape::of(&USUAL, 2, "off"), &faults);
    with_seeds(5, plan, |run| run.pause < 30 * SEC);
}
