//! Clusters in two sites, with `synchronous_cross_site`.

use crate::fixed::with_seeds;
use sim::clock::SEC;
use sim::effort::number;
use sim::faults::Kind::{self, *};
use sim::run::presets::Preset;
use sim::run::{Nursery, Plan, Shape, run, shrink};
use sim::sites::{PREFER_REMOTE, REMOTE_ONLY};

/// The leader and its neighbour.
const HERE: [usize; 2] = [0, 2];
const THERE: [usize; 2] = [1, 3];

/// A fault: its kind, the member and its peer, and the start and duration in milliseconds.
type Written = (Kind, (usize, usize), u64, u64);

fn plan(preset: &'static Preset, sync: &'static str, faults: &[Written]) -> Plan {
    let shape = Shape {
        strict: true,
        ..Shape::of(preset, 4, sync)
    };
    let leader = Nursery::default().primary(&shape);
    let times = faults.iter().map(|it| (it.0, 0, it.2, it.3));
    let mut plan = Plan::written(shape, &Vec::from_iter(times));
    for (fault, (_, (node, other), ..)) in plan.faults.iter_mut().zip(faults) {
        (fault.node, fault.other) = (leader ^ node, leader ^ other);
    }
    plan
}

/// The link fails, and `site` loses power two seconds later, for two minutes.
fn loss_of(site: [usize; 2]) -> Vec<Written> {
    let links = HERE.iter().flat_map(|a| THERE.map(|b| (*a, b)));
    let cuts = links.flat_map(|link| [CutPg, CutAgents].map(|kind| (kind, link, 0, 122_000)));
    cuts.chain(site.map(|n| (PowerLoss, (n, n), 2_000, 120_000)))
        .collect()
}

#[test]
fn the_loss_of_a_site_needs_no_operator_and_loses_nothing() {
    for sync in ["quorum", "on"] {
        with_seeds(5, plan(&PREFER_REMOTE, sync, &loss_of(HERE)), |run| {
            run.promotions == 1 && run.lost == 0 && run.pause < 30 * SEC
        });
        with_seeds(5, plan(&PREFER_REMOTE, sync, &loss_of(THERE)), |run| {
            run.promotions == 0 && run.lost == 0 && run.pause < 6 * SEC
        });
    }
}

#[test]
fn under_strict_remote_only_commits_wait_for_the_lost_site() {
    for sync in ["quorum", "on"] {
        for site in [HERE, THERE] {
            with_seeds(5, plan(&REMOTE_ONLY, sync, &loss_of(site)), |run| {
                run.lost == 0 && run.pause >= 120 * SEC
            });
        }
    }
}

/// Random schedules, all in two sites. `SIM_FROM` and `SIM_RUNS` select others.
#[test]
fn random_schedules_pass() {
    let from = number("SIM_FROM").unwrap_or(0);
    let seeds = number("SIM_RUNS").map_or(sim::effort::seeds(300), |runs| from..from + runs);
    let (mut nursery, mut failures, mut count) = (Nursery::default(), Vec::new(), 0);
    for seed in seeds {
        let plan = Plan::of_seed(seed).with_sites(1);
        if ![Some(&PREFER_REMOTE), Some(&REMOTE_ONLY)].contains(&plan.shape.preset) {
            continue;
        }
        count += 1;
        let Some(failure) = run(&plan, &mut nursery, false).new_failure() else {
            continue;
        };
        if failures.len() < 5 {
            let plan = shrink(&plan, &mut nursery);
            let lines = run(&plan, &mut nursery, true).trace.lines;
            println!("{plan:?}\n{}", lines.join("\n"));
        }
        failures.push(format!("seed {seed}, {}: {failure}", plan.shape));
    }
    println!("{count} schedules in two sites");
    assert!(failures.is_empty(), "{failures:#?}");
}
