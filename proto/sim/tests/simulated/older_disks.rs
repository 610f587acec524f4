//! Disks that go back in time. Member 0 is the first leader.

use super::fixed::with_seeds;
use super::scenarios::{roles, with_every_seed};
use sim::clock::MS;
use sim::faults::Kind::{self, *};
use sim::run::presets::{FILES, USUAL};
use sim::run::{Outcome, Plan, Shape};

const OPERATOR: &str = "operator-names-candidate";

fn shapes() -> [Shape; 3] {
    let strict = Shape {
        strict: true,
        ..Shape::of(&USUAL, 2, "on")
    };
    [
        strict,
        Shape::of(&USUAL, 2, "on"),
        Shape::of(&USUAL, 3, "quorum"),
    ]
}

/// `expected` gets the outcome and the first leader.
#[track_caller]
fn run(
    shape: Shape,
    faults: &[(Kind, usize, u64, u64)],
    expected: impl Fn(&Outcome, usize) -> bool,
) {
    let (first, _) = roles(&shape);
    with_every_seed(Plan::written(shape, faults), |outcome| {
        expected(outcome, first)
    });
}

fn a_standby_leads(outcome: &Outcome, first: usize) -> bool {
    outcome.leader != Some(first) && !outcome.reached(OPERATOR)
}

#[test]
fn reverted_standbys_wait_for_the_intact_leader() {
    for shape in shapes() {
        let mut faults = vec![(PowerLoss, 0, 24_990, 40_000)];
        faults.extend((1..shape.nodes).map(|n| (OlderDisk, n, 0, 25_000)));
        run(shape, &faults, |o, first| {
            o.leader == Some(first) && o.promotions == 1 && !o.reached(OPERATOR)
        });
    }
}

#[test]
fn a_primary_that_is_reverted_in_pause_restarts_as_a_standby() {
    for shape in shapes().into_iter().chain([Shape::of(&USUAL, 2, "off")]) {
        // The younger snapshot has everything that etcd knows.
        for age in [3_000, 25_000] {
            let faults = [
                (Pause, 0, 0, age + 10_000),
                (OlderDisk, 0, 500, age),
                (Restart, 0, age + 4_000, 1),
            ];
            run(shape.clone(), &faults, |o, first| {
                a_standby_leads(o, first) && !o.reached("wal-fork")
            });
        }
    }
}

#[test]
fn a_reverted_primary_that_is_started_by_hand_is_replaced_and_cloned() {
    for shape in shapes() {
        // The agent that has seen it start is restarted.
        let faults = [
            (Pause, 0, 0, 90_000),
            (OlderDisk, 0, 500, 25_000),
            (StartedByHand, 0, 29_000, 1),
            (AgentCrash, 0, 80_000, 500),
        ];
        run(shape, &faults, |o, first| {
            a_standby_leads(o, first) && o.reached("wal-fork") && o.reached("wipe")
        });
    }
}

#[test]
fn a_leader_key_that_outlasts_the_revert_promotes_no_member() {
    let shape = Shape {
        native: false,
        sync: "on",
        ..super::scenarios::shape()
    };
    run(shape, &[(OlderDisk, 0, 0, 25_000)], |o, first| {
        a_standby_leads(o, first) && o.reached("older-data")
    });
}

#[test]
fn after_all_disks_were_reverted_an_operator_names_the_leader() {
    for shape in shapes() {
        let faults: Vec<_> = (0..shape.nodes)
            .map(|n| (OlderDisk, n, 0, 25_000))
            .collect();
        run(shape, &faults, |o, _| {
            o.count(OPERATOR) == 1 && o.promotions == 1
        });
    }
}

/// The leader stops while the other member is being rewound, and returns without the WAL that the rewind needs.
#[test]
fn a_rewound_standby_does_not_wait_for_wal_that_its_leader_has_lost() {
    let preset = FILES.iter().find(|preset| preset.name == "ttl 60");
    let shape = Shape::of(preset.expect("a preset"), 2, "off");
    for stop in (10_750..12_000).step_by(250) {
        let faults = [
            (OlderDisk, 1, 0, stop + 2_000),
            (AgentCrash, 0, 3_471, 6_927),
            (Shutdown, 1, stop, 4_000),
        ];
        let mut plan = Plan::written(shape.clone(), &faults);
        plan.conditions.distant = Some((plan.faults[0].node, 40 * MS));
        with_seeds(20, plan, |outcome| outcome.leader.is_some());
    }
}
