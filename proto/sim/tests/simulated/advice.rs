//! An operator follows the advice of `gardenctl explain` (L15). `SIM_FROM` and `SIM_RUNS` choose the schedules, and
//! `SIM_SEED` prints one. The mutations `Advice…` show that wrong advice is found.

use super::fixed::with_seeds;
use sim::defects::schedules;
use sim::effort::{is_quick, number};
use sim::faults::Kind::*;
use sim::run::presets::DEFAULTS;
use sim::run::{FAILOVER_EXCLUDED, Nursery, Operator, Plan, STEPS, Shape, run};
use std::collections::BTreeMap;

const RUNS: u64 = 150;
const QUICK_RUNS: u64 = 20;

/// Enough to take every step.
const LONG_RUNS: u64 = 5_000;

const WILLING: Operator = Operator {
    is_early: false,
    waits: true,
    resumes: true,
    repairs: u8::MAX,
};

fn stranded(mut plan: Plan, operator: Operator) -> Plan {
    (plan.conditions.stranded, plan.conditions.operator) = (true, operator);
    plan
}

#[test]
fn the_steps_bring_writes_back_and_lose_no_more_than_they_say() {
    if let Some(seed) = number("SIM_SEED") {
        let plan = Plan::stranding(seed);
        let outcome = run(&plan, &mut Nursery::default(), true);
        println!("{plan:#?}\n{}", outcome.trace.lines.join("\n"));
        return assert_eq!(outcome.new_failure(), None);
    }
    follow(if is_quick() { QUICK_RUNS } else { RUNS });
}

#[test]
#[ignore = "long: part of `schedules`"]
fn many_schedules_take_every_step() {
    let counts = follow(LONG_RUNS);
    let never: Vec<_> = STEPS.iter().filter(|what| counts[**what].0 == 0).collect();
    assert!(never.is_empty(), "never taken: {never:?}");
}

/// Runs the schedules, which must pass. Returns how often each step was taken, and in how many schedules.
fn follow(runs: u64) -> BTreeMap<&'static str, (u64, u64)> {
    let mut nursery = Nursery::default();
    let from = number("SIM_FROM").unwrap_or(0);
    let runs = number("SIM_RUNS").unwrap_or(runs);
    let mut counts: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    let mut failures = Vec::new();
    for seed in from..from + runs {
        let plan = Plan::stranding(seed);
        let outcome = run(&plan, &mut nursery, false);
        let others = ["operator-follows-advice", FAILOVER_EXCLUDED];
        for what in STEPS.iter().copied().chain(others) {
            let (times, schedules) = counts.entry(what).or_default();
            *times += outcome.count(what);
            *schedules += u64::from(outcome.reached(what));
        }
        let kinds: Vec<_> = plan.faults.iter().map(|fault| fault.kind).collect();
        let failure = |why| format!("SIM_SEED={seed}: {kinds:?} in {}: {why}", plan.shape);
        failures.extend(outcome.new_failure().map(failure));
    }
    println!("{runs} schedules\n times  schedules");
    for (what, (times, schedules)) in &counts {
        println!("{times:>6} {schedules:>10}  {what}");
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    counts
}

/// The advice covers this open defect.
#[test]
fn commits_that_wait_on_a_primary_without_its_agent_continue_once_that_agent_runs() {
    let plan = stranded(schedules::standby_restarts_without_leader(), WILLING);
    let was_needed = std::cell::Cell::new(false);
    with_seeds(10, plan, |run| match run.count("operator-follows-advice") {
        // The restarted standby has every commit, and may win an election first.
        0 => run.pause < 10 * sim::clock::SEC,
        steps => {
            was_needed.set(true);
            steps == 1 && run.reached("advice: start the last leader's agent")
        }
    });
    assert!(was_needed.get());
}

#[test]
fn the_last_member_of_a_strict_cluster_takes_writes_after_two_steps() {
    let shape = Shape {
        strict: true,
        ..Shape::of(&DEFAULTS, 3, "quorum")
    };
    let faults = [(PowerLoss, 0, 0, 1_000), (PowerLoss, 1, 0, 1_000)];
    let plan = stranded(Plan::written(shape, &faults), Operator::IMPATIENT);
    with_seeds(10, plan, |run| {
        run.reached("advice: fail over") && run.reached("advice: turn strict mode off")
    });
}

#[test]
fn a_paused_cluster_that_etcd_has_forgotten_takes_writes_again() {
    let faults = [
        (Pause, 0, 0, 9_000),
        (PgCrash, 0, 2_000, 1),
        (PgCrash, 1, 2_000, 1),
        (EtcdWiped, 0, 4_000, 1),
    ];
    let plan = Plan::written(Shape::of(&DEFAULTS, 2, "quorum"), &faults);
    with_seeds(5, stranded(plan, WILLING), |run| {
        run.reached("advice: restart")
    });
}

#[test]
fn a_paused_cluster_whose_servers_have_all_crashed_loses_nothing() {
    for sync in ["off", "on", "quorum"] {
        let mut faults = vec![(Pause, 0, 0, 9_000)];
        faults.extend((0..3).map(|member| (PgCrash, member, 2_000, 1)));
        let plan = Plan::written(Shape::of(&DEFAULTS, 3, sync), &faults);
        with_seeds(5, stranded(plan, WILLING), |run| {
            run.reached("advice: restart") && run.reached("advice: resume") && run.lost == 0
        });
    }
}
