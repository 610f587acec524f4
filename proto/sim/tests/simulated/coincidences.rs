//! Faults that meet a short step of the agent. Each runs with enough seeds to hit that step.

use sim::clock::{MS, SEC};
use sim::faults::Kind::*;
use sim::run::presets::{DEFAULTS, SHORT_START};
use sim::run::{Nursery, Plan, Shape, run};

/// Every seed must pass the general checks, and one must reach `wanted`.
#[track_caller]
fn passes(mut plan: Plan, seeds: u64, wanted: &str) {
    let (mut nursery, mut reached) = (Nursery::default(), false);
    for seed in 0..seeds {
        plan.seed = seed;
        let outcome = run(&plan, &mut nursery, false);
        assert_eq!(outcome.failed, None, "{plan:?}");
        reached |= outcome.reached(wanted);
        if reached && sim::effort::is_quick() {
            break;
        }
    }
    assert!(reached, "no seed reaches {wanted}");
}

#[test]
fn a_crash_during_a_planned_stop_counts_against_a_start_timeout_of_zero() {
    for planned in [Restart, Switchover] {
        let shape = Shape {
            start_timeout: 0,
            ..crate::scenarios::shape()
        };
        let mut plan = Plan::written(shape, &[(planned, 0, 0, 1), (BackendKilled, 0, 2_000, 1)]);
        plan.conditions.checkpoint = 60 * SEC;
        passes(plan, 4, "start-too-slow");
    }
}

#[test]
fn the_first_checkpoint_does_not_keep_commits_waiting_for_a_lost_standby() {
    let mut plan = Plan::written(
        Shape::of(&DEFAULTS, 2, "quorum"),
        &[(Switchover, 0, 0, 1), (PowerLoss, 0, 50, 110_000)],
    );
    plan.conditions.checkpoint = 120 * SEC;
    passes(plan, 20, "promote");
}

#[test]
fn a_standby_that_accepts_no_connection_replaces_its_hanging_receiver() {
    let faults = [
        (Batch, 0, 0, 3_000),
        (FlapPg, 0, 1_000, 6_000),
        (PgCrash, 1, 2_000, 1),
    ];
    passes(
        Plan::written(Shape::of(&DEFAULTS, 2, "off"), &faults),
        8,
        "receiver-ended",
    );
}

#[test]
fn a_leader_survives_an_outage_of_etcd_just_after_its_promotion() {
    let faults = [(Switchover, 0, 0, 1), (EtcdDown, 0, 0, 20_000)];
    let mut plan = Plan::written(Shape::of(&DEFAULTS, 3, "off"), &faults);
    let mut nursery = Nursery::default();
    let stops: Vec<bool> = (1..15)
        .map(|step| {
            plan.faults[1].at = step * 100 * MS;
            let outcome = run(&plan, &mut nursery, false);
            assert_eq!(outcome.failed, None, "{plan:?}");
            outcome.reached("lease-spent") && outcome.timeline > 2
        })
        .collect();
    assert!(
        !stops.contains(&true),
        "promoted, stopped and promoted again: {stops:?}"
    );
}

#[test]
fn a_power_cut_during_a_switchover_loses_no_commit() {
    let faults = [
        (Switchover, 0, 0, 1),
        (PowerLoss, 1, 520, 10_200),
        (PowerLoss, 2, 600, 9_700),
        (PowerLoss, 0, 601, 7_500),
    ];
    let mut plan = Plan::written(Shape::of(&DEFAULTS, 3, "off"), &faults);
    plan.conditions.checkpoint = 11 * SEC;
    passes(plan, 200, "promote");
}

#[test]
fn a_crashed_standby_reconnects_without_etcd_if_the_leader_key_is_the_lock() {
    let shape = Shape {
        sync: "quorum",
        count: 2,
        native: false,
        failsafe: true,
        ..crate::scenarios::shape()
    };
    let faults = [(EtcdDown, 0, 0, 41_000), (PgCrash, 1, 18_500, 1)];
    passes(Plan::written(shape, &faults), 4, "failsafe");
}

#[test]
fn a_recovering_leader_gives_way_although_one_voter_may_not_lead() {
    for obstacle in [FailoverTag, WatchdogFails] {
        let faults = [(PgCrash, 0, 0, 1), (obstacle, 1, 1_300, 40_000)];
        let mut plan = Plan::written(Shape::of(&SHORT_START, 3, "quorum"), &faults);
        plan.conditions.checkpoint = 27 * SEC;
        passes(plan, 10, "start-too-slow");
    }
}

/// The worst case: that voter may get the last commits alone, or be lost just as the leader gives way.
#[test]
fn giving_way_beside_a_voter_that_may_not_lead_loses_no_commit() {
    for (failure, due) in [(PgCrash, 7_000), (PostmasterStopped, 33_000)] {
        for step in 0..8 {
            for (fault, member) in [(CutPg, 2), (PowerLoss, 1)] {
                let faults = [
                    (WatchdogFails, 1, 0, 90_000),
                    (failure, 0, 2_000, 80_000),
                    (fault, member, due + step * step * 50, 30_000),
                ];
                let mut plan = Plan::written(Shape::of(&SHORT_START, 3, "quorum"), &faults);
                plan.conditions.checkpoint = 27 * SEC;
                crate::fixed::with_seeds(2, plan, |run| run.leader.is_some());
            }
        }
    }
}

/// The leader counts its silence from that contact, so its standby must do the same.
#[test]
fn a_leader_that_renews_during_a_cut_off_and_is_isolated_again_does_not_overlap() {
    let faults = [
        (DiskLost, 2, 2_119, 29_380),
        (CutAfterWrite, 0, 7_520, 4_130),
        (Isolate, 0, 24_719, 8_327),
        (CutAfterWrite, 0, 29_934, 50_000),
    ];
    let mut plan = Plan::written(Shape::of(&DEFAULTS, 3, "on"), &faults);
    let dice = [1_932_616_563, 547_585_171, 656_068_903, 510_907_278];
    (plan.faults.iter_mut().zip(dice)).for_each(|(fault, dice)| fault.dice = dice);
    plan.conditions.unattended = true;
    passes(plan, 50, "suspect");
}

#[test]
fn a_hanging_primary_that_has_outlasted_a_pause_is_killed() {
    let faults = [
        (PostmasterStopped, 0, 0, 120_000),
        (Pause, 0, 5_000, 3_500),
        (Shutdown, 0, 6_300, 4_900),
    ];
    let plan = Plan::written(Shape::of(&DEFAULTS, 3, "on"), &faults);
    crate::fixed::with_seeds(10, plan, |run| run.promotions > 0 && run.pause < 30 * SEC);
}

#[test]
fn a_failover_stays_valid_while_the_primary_and_etcd_are_down() {
    let faults = [
        (PowerLoss, 0, 0, 5_000),
        (Failover, 0, 500, 1),
        (EtcdDown, 0, 600, 41_000),
    ];
    let shape = Shape {
        sync: "off",
        strict: false,
        native: false,
        patience: 4,
        ..crate::scenarios::shape()
    };
    let mut plan = Plan::written(shape, &faults);
    plan.conditions.checkpoint = 82 * SEC;
    passes(plan, 10, "handover-stop");
}
