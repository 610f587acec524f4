//! Refusals that last for minutes. All times are simulated.

use super::fixed::with_seeds;
use sim::clock::SEC;
use sim::faults::Kind::{self, *};
use sim::run::presets::USUAL;
use sim::run::{Plan, Shape};

/// In milliseconds.
const LONG: u64 = 200_000;

fn plan(nodes: usize, sync: &'static str, faults: &[(Kind, usize, u64, u64)]) -> Plan {
    println!("{nodes} members, {sync}: {faults:?}");
    Plan::written(Shape::of(&USUAL, nodes, sync), faults)
}

#[test]
fn a_refused_switchover_leaves_a_leader() {
    for sync in ["off", "on", "quorum"] {
        for nodes in [2, 3] {
            let mut faults = vec![(Switchover, 0, 1_000, 1)];
            faults.extend((1..nodes).map(|standby| (PromotionRefused, standby, 0, LONG)));
            with_seeds(5, plan(nodes, sync, &faults), |run| run.pause < 20 * SEC);
        }
    }
}

/// The script works again when the second request arrives, less than `ttl` after its failure.
#[test]
fn a_switchover_does_not_fail_because_an_earlier_one_was_refused() {
    for sync in ["off", "on", "quorum"] {
        let faults = [
            (PromotionRefused, 1, 0, 6_000),
            (Switchover, 0, 1_000, 1),
            (Switchover, 0, 24_000, 1),
        ];
        let plan = plan(2, sync, &faults);
        let candidate = plan.faults[0].node;
        with_seeds(5, plan, |run| {
            run.reached("release-pre-promote") && run.leader == Some(candidate)
        });
    }
}

#[test]
fn a_standby_with_all_wal_replaces_one_that_refuses() {
    for standby in [1, 2] {
        let faults = [
            (PromotionRefused, standby, 0, LONG),
            (Shutdown, 0, 1_000, LONG),
        ];
        with_seeds(5, plan(3, "on", &faults), |run| run.pause < 20 * SEC);
    }
}

/// Its broken files keep the candidate from being promoted before its logins fail.
#[test]
fn a_leader_that_cannot_log_in_to_its_standby_gives_way() {
    for sync in ["on", "quorum"] {
        let faults = [
            (FilesBroken, 1, 0, 6_000),
            (Switchover, 0, 1_000, 1),
            (LoginsRefused, 1, 5_000, LONG),
        ];
        with_seeds(5, plan(2, sync, &faults), |run| run.pause < 90 * SEC);
    }
}

#[test]
fn a_busy_checkpointer_of_the_candidate_delays_no_commit() {
    for (nodes, sync) in [(2, "off"), (2, "on"), (3, "on"), (3, "quorum")] {
        let mut faults = vec![(PowerLoss, 0, 1_000, LONG)];
        faults.extend((1..nodes).map(|standby| (SlowReload, standby, 0, LONG)));
        // With asynchronous commits, the silent leader first gets 20 s.
        let limit = if sync == "off" { 25 * SEC } else { 15 * SEC };
        with_seeds(3, plan(nodes, sync, &faults), |run| run.pause < limit);
    }
}

#[test]
fn a_healthy_primary_serves_during_the_checkpoint_of_a_failover() {
    let mut plan = plan(2, "off", &[(Failover, 0, 1_000, 1)]);
    plan.conditions.checkpoint = 20 * SEC;
    with_seeds(2, plan, |run| {
        // That request may be a valid switchover, which the failover interrupts.
        let interrupts = run.reached("operator-asks-for-nonsense");
        run.reached("handover-stop") && (interrupts || run.pause < 15 * SEC)
    });
}

#[test]
fn a_failover_takes_place_although_its_checkpoint_outlasts_ttl() {
    let mut plan = plan(2, "off", &[(Failover, 0, 1_000, 1)]);
    plan.conditions.checkpoint = 60 * SEC;
    with_seeds(2, plan, |run| run.reached("handover-stop"));
}

#[test]
fn a_rebooted_leader_that_cannot_log_in_is_replaced() {
    let faults = [(LoginsRefused, 0, 0, LONG), (PowerLoss, 0, 1_700, 3_500)];
    with_seeds(5, plan(3, "off", &faults), |run| run.pause < 60 * SEC);
}

#[test]
fn a_rebooted_leader_whose_logins_fail_briefly_is_awaited() {
    let faults = [(LoginsRefused, 0, 0, 25_000), (PowerLoss, 0, 1_700, 3_500)];
    with_seeds(5, plan(3, "off", &faults), |run| run.pause > 20 * SEC);
}
