//! Planned stops and crashes in a database whose checkpoint takes a minute. All times are simulated.

use super::fixed::with_seeds;
use sim::clock::SEC;
use sim::faults::Kind::{self, *};
use sim::run::presets::{SHORT_START, USUAL};
use sim::run::{Outcome, Plan, Shape};

const PLANNED: [Kind; 3] = [Switchover, Restart, Shutdown];

/// Each run covers minutes, so there are few seeds.
#[track_caller]
fn always(plan: Plan, wanted: impl Fn(&Outcome) -> bool) {
    with_seeds(3, plan, wanted);
}

fn large(nodes: usize, sync: &'static str, faults: &[(Kind, usize, u64, u64)]) -> Plan {
    let mut plan = Plan::written(Shape::of(&USUAL, nodes, sync), faults);
    plan.conditions.checkpoint = 60 * SEC;
    plan
}

#[test]
fn clients_do_not_wait_for_the_checkpoint_of_a_planned_stop() {
    for kind in PLANNED {
        let plan = large(3, "quorum", &[(kind, 0, 0, 120_000)]);
        always(plan, |run| {
            run.reached("primary-stopped") && run.pause < 4 * SEC
        });
    }
}

#[test]
fn the_preparation_ends_if_clients_are_as_fast_as_the_disk() {
    for kind in PLANNED {
        let mut plan = large(3, "quorum", &[(kind, 0, 0, 200_000)]);
        plan.conditions.saturated = true;
        always(plan, |run| {
            run.reached("primary-stopped") && run.count("long-checkpoint") <= 4
        });
    }
}

/// Patroni needs two checkpoints for a request, and one for a signal.
#[test]
fn a_caller_that_does_not_wait_gets_its_stop_within_the_usual_limit() {
    for (kind, checkpoint, limit) in [(Switchover, 8, 20), (Restart, 8, 20), (Shutdown, 22, 30)] {
        for impatient in [true, false] {
            println!("{kind:?}, impatient: {impatient}");
            let mut plan = large(3, "quorum", &[(kind, 0, 0, 120_000)]);
            plan.conditions.checkpoint = checkpoint * SEC;
            (plan.conditions.saturated, plan.conditions.impatient) = (true, impatient);
            always(plan, |run| {
                println!("writable after {} s", run.writable_after / SEC);
                (SEC..limit * SEC).contains(&run.writable_after) == impatient
            });
        }
    }
}

#[test]
fn a_request_that_has_timed_out_anyway_is_prepared_in_full() {
    let mut plan = large(3, "quorum", &[(Switchover, 0, 0, 120_000)]);
    plan.conditions.impatient = true;
    always(plan, |run| run.promotions == 1 && run.pause < 4 * SEC);
}

#[test]
fn a_preparation_does_not_delay_a_failover() {
    for kind in PLANNED {
        for fault in [PowerLoss, PgCrash, BackendKilled] {
            println!("{fault:?} during {kind:?}");
            let plan = large(
                3,
                "quorum",
                &[(kind, 0, 0, 40_000), (fault, 0, 20_000, 30_000)],
            );
            always(plan, |run| run.promotions == 1 && run.pause < 10 * SEC);
        }
    }
}

#[test]
fn a_lost_synchronous_standby_is_replaced_during_a_preparation() {
    for kind in PLANNED {
        for standby in [1, 2] {
            println!("{standby} during {kind:?}");
            let plan = large(
                4,
                "on",
                &[(kind, 0, 0, 120_000), (PowerLoss, standby, 10_000, 120_000)],
            );
            always(plan, |run| run.pause < 10 * SEC);
        }
    }
}

#[test]
fn a_query_that_crashes_each_leader_causes_one_failover() {
    for crash in [BackendKilled, PgCrash] {
        let mut plan = large(
            5,
            "quorum",
            &[0, 300_000, 700_000].map(|at| (crash, 0, at, 1)),
        );
        for fault in &mut plan.faults {
            *fault = super::scenarios::on_primary(crash, fault.at, SEC);
        }
        always(plan, |run| {
            run.promotions == 1 && run.count("primary-stopped") == 3
        });
    }
}

#[test]
fn a_crash_is_recovered_in_place_if_a_failover_has_a_cost() {
    for crash in [BackendKilled, PgCrash] {
        for (nodes, sync) in [(3, "off"), (2, "on")] {
            always(large(nodes, sync, &[(crash, 0, 0, 1)]), |run| {
                run.promotions == 0
            });
        }
    }
}

#[test]
fn a_candidate_that_falls_behind_during_the_preparation_is_replaced() {
    let faults = [
        (Switchover, 0, 0, 1),
        (ReplayLag, 1, 2_000, 200_000),
        (BulkLoad, 0, 3_000, 1_000),
    ];
    always(large(3, "quorum", &faults), |run| run.promotions == 1);
}

/// Synchronous mode is switched off during the first checkpoint of a new leader.
fn switched_off_in_a_checkpoint(more: &[(Kind, usize, u64, u64)]) -> Plan {
    let faults = [(SyncMode, 0, 15_000, 100_000), (PowerLoss, 0, 0, 115_000)];
    let mut plan = large(3, "quorum", &[&faults, more].concat());
    // This value chooses `false`.
    plan.faults[0].dice = 1;
    plan
}

#[test]
fn switching_synchronous_mode_off_during_a_checkpoint_blocks_no_commit() {
    always(switched_off_in_a_checkpoint(&[]), |run| {
        run.reached("long-checkpoint") && run.pause < 10 * SEC
    });
}

/// The worst case.
#[test]
fn commits_resume_with_the_end_of_that_checkpoint_if_the_standby_is_lost() {
    let plan = switched_off_in_a_checkpoint(&[(CutPg, 1, 45_000, 70_000)]);
    always(plan, |run| (10 * SEC..30 * SEC).contains(&run.pause));
}

/// Otherwise its caller would wait for ever, and no later restart would be accepted.
#[test]
fn a_restart_request_ends_when_the_start_that_serves_it_times_out() {
    let faults = [(PgCrash, 1, 0, 1), (Restart, 1, 5, 1)];
    let mut plan = Plan::written(Shape::of(&SHORT_START, 2, "off"), &faults);
    plan.conditions.checkpoint = 60 * SEC;
    always(plan, |run| run.reached("starting"));
}

/// The old leader returns at 20 s. It needs minutes for its recovery and for the rewind.
fn planned_during_a_rewind(kind: Kind, at: u64, more: &[(Kind, usize, u64, u64)]) -> Plan {
    let faults = [(Isolate, 0, 0, 20_000), (kind, 1, at, 200_000)];
    let mut plan = large(3, "off", &[&faults, more].concat());
    plan.faults[1].primary = true;
    plan
}

/// An interrupted `pg_rewind` leaves a data directory that only a new clone can replace.
#[test]
fn a_planned_stop_waits_for_a_rewind() {
    for kind in [Switchover, Restart] {
        for at in (25_000..150_000).step_by(20_000) {
            always(planned_during_a_rewind(kind, at, &[]), |run| {
                !run.reached("left-alone")
            });
        }
    }
}

/// The worst case of that wait: the member never reports the end.
#[test]
fn a_switchover_continues_if_the_member_is_lost_during_its_rewind() {
    for at in (65_000..150_000).step_by(20_000) {
        let lost = [(PowerLoss, 0, at + 1_000, 400_000)];
        always(planned_during_a_rewind(Switchover, at, &lost), |run| {
            run.promotions == 2
        });
    }
}

#[test]
fn a_stopping_agent_waits_for_the_rewind_of_its_only_standby() {
    for at in (25_000..150_000).step_by(20_000) {
        let faults = [
            (Switchover, 0, 0, 1),
            (Isolate, 1, 200_000, 20_000),
            (Shutdown, 0, 200_000 + at, 200_000),
        ];
        always(large(2, "off", &faults), |run| !run.reached("left-alone"));
    }
}
