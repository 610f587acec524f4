//! Members that `/failsafe` does not list: when they must not take over (S20), and when they must.

use crate::fixed::with_seeds;
use sim::clock::{MS, SEC};
use sim::faults::Kind::{self, *};
use sim::run::presets::USUAL;
use sim::run::{Plan, Shape};

/// The `dice` with which the fault `FailsafeMode` chooses these values.
const FALSE: u32 = 1;
const UNSET: u32 = 2;

fn explicit(nodes: usize) -> Shape {
    Shape {
        preset: None,
        failsafe: true,
        ..Shape::of(&USUAL, nodes, "off")
    }
}

/// The last member is down for a minute, and cannot reach the leader afterwards. The leader suffers `fault` at 55 s.
fn returns_unlisted(shape: Shape, fault: Kind, more: &[(Kind, usize, u64, u64)]) -> Plan {
    let last = shape.nodes - 1;
    let faults = [
        (PowerLoss, last, 0, 60_000),
        (CutAgents, last, 0, 150_000),
        (CutPg, last, 0, 150_000),
        (fault, 0, 55_000, 95_000),
    ];
    Plan::written(shape, &[more, &faults].concat())
}

#[test]
fn a_change_of_failsafe_mode_that_the_leader_has_missed_frees_no_member() {
    for mode in [FALSE, UNSET] {
        let change = [(FailsafeMode, 0, 56_000, 94_000)];
        let mut plan = returns_unlisted(explicit(2), CutEtcd, &change);
        plan.faults[0].dice = mode;
        with_seeds(5, plan, |run| run.pause < 10 * SEC);
    }
}

#[test]
fn a_change_of_failsafe_mode_that_the_leader_has_seen_frees_the_member() {
    for mode in [FALSE, UNSET] {
        let change = [(FailsafeMode, 0, 54_000, 96_000)];
        let mut plan = returns_unlisted(explicit(2), PowerLoss, &change);
        plan.faults[0].dice = mode;
        with_seeds(5, plan, |run| run.pause < 60 * SEC);
    }
}

/// Both standbys are forgotten, the second one at this time in milliseconds. That one still runs, without etcd.
fn forgotten_at(at: u64, fault: Kind) -> Plan {
    let faults = [
        (CutEtcd, 1, 20_000, 130_000),
        (Forget, 0, 35_000, 1),
        (Forget, 0, at, 1),
        (CutAgents, 1, 0, 150_000),
    ];
    returns_unlisted(Shape::of(&USUAL, 3, "off"), fault, &faults)
}

#[test]
fn forgetting_a_member_that_still_gives_grants_frees_no_other() {
    with_seeds(10, forgotten_at(56_000, CutEtcd), |run| {
        run.count("member-forgotten") == 2 && run.pause < 10 * SEC
    });
}

#[test]
fn a_leader_that_has_seen_its_last_standby_forgotten_is_replaced() {
    with_seeds(10, forgotten_at(54_000, PowerLoss), |run| {
        run.count("member-forgotten") == 2 && run.pause < 60 * SEC
    });
}

/// The worst case: the leader is lost, which the unlisted member cannot distinguish from a leader that continues.
#[test]
fn an_operator_promotes_an_unlisted_member_if_the_leader_was_lost_before_the_change() {
    let faults = [
        (FailsafeMode, 0, 56_000, 94_000),
        (PowerLoss, 1, 0, 57_000),
        (PowerLoss, 0, 55_000, 95_000),
        (NoSync, 1, 60_000, 1),
    ];
    let mut plan = Plan::written(explicit(2), &faults);
    (plan.faults[0].dice, plan.conditions.stranded) = (FALSE, true);
    with_seeds(5, plan, |run| run.reached("operator-follows-advice"));
}

#[test]
fn a_leader_that_was_shut_down_leads_again_under_a_new_name() {
    let faults = [(Shutdown, 1, 0, 60_000), (Renamed, 0, 40_000, 5_000)];
    with_seeds(10, Plan::written(explicit(2), &faults), |run| {
        run.reached("member-renamed") && !run.reached("operator-names-candidate")
    });
}

#[test]
fn an_operator_promotes_a_lost_leader_under_a_new_name_if_the_other_member_has_diverged() {
    let faults = [
        (Isolate, 0, 0, 75_000),
        (Isolate, 1, 30_000, 45_000),
        (Renamed, 1, 45_000, 60_000),
    ];
    with_seeds(
        5,
        Plan::written(Shape::of(&USUAL, 2, "off"), &faults),
        |run| run.reached("operator-names-candidate"),
    );
}

/// The standbys refuse their grants until the new member is listed, so the leader must not delay that write.
#[test]
fn a_member_that_joins_while_etcd_is_slow_does_not_stop_the_primary() {
    for later in [600, 800, 1_000, 1_200] {
        let faults = [(EtcdLate, 0, 0, 90_000), (Joins, 0, 20_000, 1)];
        let mut plan = Plan::written(Shape::of(&USUAL, 2, "off"), &faults);
        plan.conditions.etcd_later = later * MS;
        with_seeds(10, plan, |run| !run.reached("primary-stopped"));
    }
}
