//! Clusters in two sites, with `synchronous_cross_site`.

use crate::fixed::with_seeds;
use sim::clock::SEC;
use sim::effort::number;
use sim::faults::Kind::{self, *};
use sim::run::presets::Preset;
use sim::run::{Nursery, Plan, Shape, run, shrink};
use sim::sites::{ANY_SITE, LOCAL_ONLY, PREFER_LOCAL, PREFER_REMOTE, PRESETS, REMOTE_ONLY};
use std::collections::BTreeMap;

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

#[test]
fn the_loss_of_a_neighbour_stops_commits_only_under_strict_local_only() {
    let lost = [(PowerLoss, (2, 2), 0, 120_000)];
    for sync in ["quorum", "on"] {
        with_seeds(5, plan(&PREFER_LOCAL, sync, &lost), |run| {
            run.promotions == 0 && run.pause < 6 * SEC
        });
        with_seeds(5, plan(&LOCAL_ONLY, sync, &lost), |run| {
            run.promotions == 0 && run.pause >= 120 * SEC
        });
    }
}

#[test]
fn a_switchover_to_a_site_ends_in_that_site() {
    let mut switchovers = 0;
    for seed in 0..10 {
        let mut plan = plan(&ANY_SITE, "quorum", &[(Switchover, (0, 1), 0, 1)]);
        plan.seed = seed;
        let outcome = run(&plan, &mut Nursery::default(), false);
        assert_eq!(outcome.failed, None, "seed {seed}");
        let mut reached = outcome.trace.reached.iter();
        if reached.any(|(what, _)| *what == "switchover-to-a-site") {
            switchovers += 1;
            let site = plan.faults[0].other % 2;
            assert_eq!(outcome.leader.map(|n| n % 2), Some(site), "seed {seed}");
        }
    }
    assert!(switchovers > 0);
}

/// The new leader inherits a `/sync` of two standbys, none of which is its neighbour.
#[test]
fn a_switchover_to_the_other_site_keeps_strict_local_only() {
    for sync in ["quorum", "on"] {
        let plan = plan(&LOCAL_ONLY, sync, &[(SwitchoverTo, (0, 1), 0, 1)]);
        with_seeds(5, plan, |run| run.promotions == 1 && run.pause < 6 * SEC);
    }
}

/// In these new clusters, `/sync` would exist a moment before the checkpointer makes the first commit wait.
#[test]
fn a_new_cluster_writes_sync_only_when_commits_wait() {
    for seed in [1_002_936, 1_004_192] {
        let plan = Plan::of_seed(seed).with_sites(1);
        assert!(
            plan.birth && plan.shape.strict,
            "seed {seed} has another plan"
        );
        assert_eq!(run(&plan, &mut Nursery::default(), false).failed, None);
    }
}

/// Here the standbys' keys return to an emptied etcd before the leader's, which says where "local" is.
#[test]
fn a_leader_whose_own_key_is_missing_keeps_strict_local_only() {
    let plan = Plan::of_seed(2_054_977).with_sites(1).with_switchover(3);
    assert!(
        plan.shape.preset == Some(&LOCAL_ONLY) && plan.shape.strict,
        "the seed has another plan"
    );
    assert_eq!(run(&plan, &mut Nursery::default(), false).failed, None);
}

/// Random schedules, all in two sites. `SIM_FROM` and `SIM_RUNS` select others.
#[test]
fn random_schedules_pass() {
    let from = number("SIM_FROM").unwrap_or(0);
    let seeds = number("SIM_RUNS").map_or(sim::effort::seeds(300), |runs| from..from + runs);
    let (mut nursery, mut failures, mut count) = (Nursery::default(), Vec::new(), 0);
    let mut reached = BTreeMap::new();
    for seed in seeds {
        let plan = Plan::of_seed(seed).with_sites(1).with_switchover(3);
        if !PRESETS.map(Some).contains(&plan.shape.preset) {
            continue;
        }
        count += 1;
        let outcome = run(&plan, &mut nursery, false);
        outcome.trace.add_to(&mut reached);
        let Some(failure) = outcome.new_failure() else {
            continue;
        };
        if failures.len() < 5 {
            let plan = shrink(&plan, &mut nursery);
            let lines = run(&plan, &mut nursery, true).trace.lines;
            println!("{plan:?}\n{}", lines.join("\n"));
        }
        failures.push(format!("seed {seed}, {}: {failure}", plan.shape));
    }
    let to_a_site = reached.get("switchover-to-a-site").unwrap_or(&0);
    println!("{count} schedules in two sites, with {to_a_site} switchovers to a site");
    assert!(failures.is_empty(), "{failures:#?}");
}
