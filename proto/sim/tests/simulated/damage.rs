//! Scenarios with damaged pages.

use crate::scenarios::{roles, with_every_seed};
use sim::clock::{MS, SEC};
use sim::damage::Damage;
use sim::faults::Kind::{self, *};
use sim::run::presets::{AUTO_REINIT, USUAL};
use sim::run::{Nursery, Plan, Shape, run};

/// These members are damaged from the start. As in the faults, member 0 is the first leader.
fn damaged(shape: &Shape, members: &[usize], faults: &[(Kind, usize, u64, u64)]) -> Plan {
    let mut plan = Plan::written(shape.clone(), faults);
    for (damage, member) in plan.conditions.damage.iter_mut().zip(members) {
        *damage = Some(Damage::known(node(shape, *member)));
    }
    plan
}

fn node(shape: &Shape, member: usize) -> usize {
    let (leader, standbys) = roles(shape);
    member
        .checked_sub(1)
        .map_or(leader, |index| standbys[index])
}

/// Keeps the operator away for a minute.
const WAIT: (Kind, usize, u64, u64) = (ReplayLag, 0, 60_000, 1);

#[test]
fn a_failover_prefers_the_sound_standby() {
    for sync in ["off", "on", "quorum"] {
        let shape = Shape::of(&USUAL, 3, sync);
        for (sick, sound) in [(1, 2), (2, 1)] {
            // Without clients, both standbys get the same WAL.
            let faults = [(CutClient, 0, 4_000, 2_000), (PowerLoss, 0, 5_000, 40_000)];
            let leader = Some(node(&shape, sound));
            with_every_seed(damaged(&shape, &[sick], &faults), |o| o.leader == leader);
        }
    }
}

#[test]
fn damage_does_not_outrank_wal() {
    for sync in ["off", "quorum"] {
        let shape = Shape::of(&USUAL, 3, sync);
        let faults = [(FlapPg, 2, 4_000, 1_500), (PowerLoss, 0, 5_000, 40_000)];
        let leader = Some(node(&shape, 1));
        with_every_seed(damaged(&shape, &[1], &faults), |o| o.leader == leader);
    }
}

#[test]
fn damage_does_not_delay_a_failover() {
    let mut nursery = Nursery::default();
    let loss = (PowerLoss, 0, 5_000, 40_000);
    for (nodes, sync) in [(3, "off"), (3, "on"), (3, "quorum"), (2, "quorum")] {
        let shape = Shape::of(&USUAL, nodes, sync);
        let mut pause = |members: &[usize]| {
            let outcome = run(&damaged(&shape, members, &[loss]), &mut nursery, false);
            assert_eq!((outcome.failed, outcome.promotions), (None, 1));
            outcome.pause
        };
        let usual = pause(&[]);
        for members in [&[1][..], &[nodes - 1], &[0, 1, nodes - 1]] {
            // The timers have another phase.
            let late = pause(members).saturating_sub(usual);
            assert!(late < 800 * MS, "{sync} {members:?}: {} ms", late / MS);
        }
    }
}

#[test]
fn a_switchover_avoids_a_damaged_standby() {
    for sync in ["off", "on", "quorum"] {
        let shape = Shape::of(&USUAL, 3, sync);
        // `SwitchoverTo` names the member after the one that it hits.
        for (sick, kind, leader) in [
            (&[1][..], Switchover, 2),
            (&[2], Switchover, 1),
            (&[1, 2], Switchover, 0),
            (&[1], SwitchoverTo, 0),
        ] {
            let leader = Some(node(&shape, leader));
            with_every_seed(damaged(&shape, sick, &[(kind, 0, 5_000, 1)]), |o| {
                o.leader == leader
            });
        }
    }
}

#[test]
fn a_leader_that_cannot_write_gives_way_to_a_damaged_standby() {
    let shape = Shape::of(&USUAL, 3, "quorum");
    let plan = damaged(&shape, &[1, 2], &[(DiskHangs, 0, 3_000, 90_000)]);
    with_every_seed(plan, |o| o.promotions == 1);
}

#[test]
fn damaged_standbys_are_repaired_in_turn_and_only_beside_a_sound_leader() {
    for sync in ["off", "on", "quorum"] {
        for (nodes, members, repairs) in [(3, &[1][..], 1), (3, &[1, 2], 2), (2, &[1], 0)] {
            let plan = damaged(&Shape::of(&AUTO_REINIT, nodes, sync), members, &[WAIT]);
            with_every_seed(plan, |o| o.count("wipe") == repairs && o.pause < 4 * SEC);
        }
        // The operator repairs the leader only at the end.
        let mut plan = damaged(&Shape::of(&AUTO_REINIT, 3, sync), &[0, 1], &[WAIT]);
        with_every_seed(plan.clone(), |o| !o.reached("clone-meets-damage"));
        plan.conditions.damage[0].as_mut().expect("the leader").read = None;
        with_every_seed(plan, |o| o.count("clone-meets-damage") == 1);
    }
}

#[test]
fn a_new_member_is_cloned_from_a_sound_standby() {
    let shape = Shape::of(&USUAL, 2, "quorum");
    let plan = damaged(&shape, &[0], &[(Joins, 0, 3_000, 1), WAIT]);
    with_every_seed(plan, |o| !o.reached("clone-meets-damage"));
}
