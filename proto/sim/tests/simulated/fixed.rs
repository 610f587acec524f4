//! Schedules that once cost commits, writes or a member, and the worst cases of the rules that prevent that.

use sim::clock::SEC;
use sim::defects::schedules;
use sim::faults::Kind::*;
use sim::run::presets::{DEFAULTS, USUAL};
use sim::run::{Nursery, Outcome, Plan, Shape, run};

/// Every seed must pass the general checks, and have the `wanted` outcome.
#[track_caller]
fn always(plan: Plan, wanted: impl Fn(&Outcome) -> bool) {
    with_seeds(20, plan, wanted);
}

#[track_caller]
pub fn with_seeds(seeds: u64, mut plan: Plan, wanted: impl Fn(&Outcome) -> bool) {
    let mut nursery = Nursery::default();
    for seed in sim::effort::seeds(seeds) {
        plan.seed = seed;
        let outcome = run(&plan, &mut nursery, false);
        if outcome.failed.is_some() || !wanted(&outcome) {
            let lines = run(&plan, &mut nursery, true).trace.lines;
            lines.iter().for_each(|line| println!("{line}"));
            panic!(
                "seed {seed}: {:?}, pause of {} s",
                outcome.failed,
                outcome.pause / SEC
            );
        }
    }
}

macro_rules! pass {
    ($($schedule:ident),+) => {$(
        #[test]
        fn $schedule() {
            always(schedules::$schedule(), |_| true);
        }
    )+};
}

pass!(
    long_recovery,
    killed_backend,
    restart_of_a_large_primary,
    distant_voter,
    diverged_candidate,
    disk_lost_after_a_cut_off,
    isolated_with_a_grown_lease,
    firewall_rejects,
    archive_ahead,
    leader_returns_and_recovers,
    crash_without_rewind,
    standby_lost_before_an_outage,
    standby_crashes_in_an_outage,
    leader_lost_in_a_bulk_load,
    switchover_with_a_backlog,
    leader_reaches_only_the_agents,
    leader_reaches_a_disconnected_standby
);

fn is_calm(outcome: &Outcome) -> bool {
    !outcome.reached("primary-stopped")
}

#[test]
fn a_leader_survives_a_restart_of_its_agent_without_etcd() {
    for sync in ["off", "on", "quorum"] {
        let faults = [(EtcdDown, 0, 0, 40_000), (AgentCrash, 0, 12_000, 1_000)];
        always(
            Plan::written(Shape::of(&DEFAULTS, 3, sync), &faults),
            is_calm,
        );
    }
}

#[test]
fn a_restarted_agent_recovers_its_asynchronous_primary_without_etcd() {
    let faults = [
        (EtcdDown, 0, 0, 40_000),
        (AgentCrash, 0, 12_000, 1_000),
        (PgCrash, 0, 20_000, 1_000),
    ];
    always(
        Plan::written(Shape::of(&DEFAULTS, 3, "off"), &faults),
        |outcome| outcome.reached("recover-primary") && outcome.promotions == 0,
    );
}

#[test]
fn a_standby_that_reboots_without_etcd_streams_again() {
    let faults = [(EtcdDown, 0, 0, 40_000), (PowerLoss, 1, 12_000, 500)];
    always(
        Plan::written(Shape::of(&DEFAULTS, 2, "on"), &faults),
        |outcome| is_calm(outcome) && outcome.reached("start-alone"),
    );
}

#[test]
fn a_manual_failover_does_not_overrule_a_voter_with_more_commits() {
    let faults = [
        (CutPg, 0, 0, 20_000),
        (PowerLoss, 0, 2_000, 20_000),
        (Failover, 0, 2_100, 1),
    ];
    let shape = Shape {
        quorum_failover: false,
        ..crate::scenarios::shape()
    };
    always(Plan::written(shape, &faults), |outcome| {
        outcome.promotions > 0
    });
}

#[test]
fn a_request_expires_while_the_leader_lacks_etcd() {
    let faults = [(CutEtcd, 0, 0, 25_000), (Switchover, 0, 1_000, 1)];
    always(
        Plan::written(Shape::of(&DEFAULTS, 3, "off"), &faults),
        is_calm,
    );
}

/// With the usual lease, each new leader would stop before etcd has confirmed its first renewal.
#[test]
fn one_failover_suffices_while_etcd_needs_seconds_for_each_response() {
    for (sync, later) in [("off", SEC), ("quorum", SEC), ("on", 3 * SEC)] {
        let faults = [(EtcdLate, 0, 0, 200_000), (PowerLoss, 0, 70_000, 130_000)];
        let mut plan = Plan::written(Shape::of(&DEFAULTS, 3, sync), &faults);
        plan.conditions.etcd_later = later;
        with_seeds(5, plan, |outcome| outcome.promotions == 1);
    }
}

/// The worst case of the long first lease: its holder is lost at any moment of its takeover.
#[test]
fn a_successor_that_is_lost_beside_a_slow_etcd_is_replaced() {
    for lost in (95_000..125_000).step_by(3_000) {
        let faults = [
            (EtcdLate, 0, 0, 130_000),
            (PowerLoss, 0, 70_000, 130_000),
            (Isolate, 1, lost, 70_000),
        ];
        let mut plan = Plan::written(Shape::of(&USUAL, 3, "off"), &faults);
        plan.conditions.etcd_later = SEC;
        with_seeds(2, plan, |outcome| outcome.promotions > 0);
    }
}

/// The second standby lacks etcd like the leader, and gives grants although it does not stream.
#[test]
fn a_leader_without_etcd_whose_commits_wait_for_two_standbys_is_replaced() {
    let shape = Shape {
        count: 2,
        ..Shape::of(&DEFAULTS, 3, "quorum")
    };
    let faults = [
        (CutEtcd, 0, 0, 150_000),
        (CutEtcd, 2, 0, 150_000),
        (FlapPg, 2, 9_000, 141_000),
    ];
    always(Plan::written(shape, &faults), |run| run.pause < 90 * SEC);
}

/// The backup has the short lease from before a member left. The other standby runs during the restore, or starts later.
#[test]
fn a_lease_that_has_grown_since_the_backup_of_etcd_is_waited_out() {
    let faults = [
        (EtcdRestored, 0, 0, 10_700),
        (Shutdown, 1, 3_000, 60_000),
        (Isolate, 0, 6_000, 45_000),
        (AgentCrash, 2, 9_000, 2_000),
    ];
    for faults in [&faults[..3], &faults] {
        always(
            Plan::written(Shape::of(&DEFAULTS, 3, "off"), faults),
            |outcome| outcome.promotions == 1,
        );
    }
}

#[test]
fn a_deleted_lock_is_waited_out() {
    let faults = [
        (Isolate, 0, 0, 60_000),
        (RecordDeleted, 0, 100, 1),
        (LeaderDeleted, 0, 100, 1),
    ];
    always(
        Plan::written(Shape::of(&USUAL, 3, "off"), &faults),
        |outcome| outcome.promotions == 1,
    );
}

#[test]
fn members_that_all_return_under_new_names_elect_a_leader() {
    let faults: Vec<_> = (0..3)
        .flat_map(|n| [(PowerLoss, n, 0, 3_000), (Renamed, n, 100, 1_000)])
        .collect();
    always(
        Plan::written(Shape::of(&USUAL, 3, "off"), &faults),
        |outcome| !outcome.reached("operator-names-candidate"),
    );
}

#[test]
fn a_switchover_in_pause_is_refused_without_enough_voters() {
    let faults = [
        (Pause, 0, 0, 20_000),
        (AgentCrash, 2, 1_000, 18_000),
        (SwitchoverTo, 0, 2_000, 1),
    ];
    always(
        Plan::written(Shape::of(&DEFAULTS, 3, "quorum"), &faults),
        is_calm,
    );
}

#[test]
fn the_advice_of_explain_restores_writes() {
    let cases: [(_, &[_]); 5] = [
        // The leader must kill PostgreSQL, and cannot learn the position of the lost voter.
        (
            "quorum",
            &[
                (PostmasterStopped, 0, 0, 1_000),
                (PowerLoss, 1, 0, 1_000),
                (GuardianKilled, 0, 100, 1_000),
            ],
        ),
        (
            "quorum",
            &[(PowerLoss, 0, 0, 1_000), (PowerLoss, 1, 0, 1_000)],
        ),
        ("on", &[(Pause, 0, 0, 9_000), (PowerLoss, 0, 2_000, 1_000)]),
        ("off", &[(PowerLoss, 0, 0, 1_000), (EtcdWiped, 0, 100, 1)]),
        // The worst case of waiting for a leader that has returned.
        ("off", &[(PowerLoss, 0, 0, 1_000), (NoSync, 1, 2_000, 1)]),
    ];
    for (sync, faults) in cases {
        let mut plan = Plan::written(Shape::of(&DEFAULTS, 3, sync), faults);
        (plan.conditions.stranded, plan.conditions.checkpoint) = (true, 240 * SEC);
        always(plan, |outcome| outcome.reached("operator-follows-advice"));
    }
}

#[test]
fn a_leader_key_without_a_lease_does_not_outlast_its_deleted_record() {
    let faults = [
        (RecordDeleted, 0, 0, 1),
        (PowerLoss, 0, 200, 150_000),
        (RecordDeleted, 0, 4_000, 1),
    ];
    always(
        Plan::written(Shape::of(&DEFAULTS, 3, "off"), &faults),
        |run| run.pause < 90 * SEC,
    );
}

#[test]
fn a_promotion_by_hand_is_recognised_without_the_record() {
    let faults = [
        (RecordGarbled, 0, 0, 3_000),
        (PromotedByHand, 1, 1_800, 1),
        (PowerLoss, 0, 2_900, 800),
    ];
    always(
        Plan::written(Shape::of(&DEFAULTS, 3, "quorum"), &faults),
        |_| true,
    );
}

#[test]
fn a_short_outage_is_survived_while_a_lost_standby_is_being_removed() {
    for at in [3_800, 4_200] {
        let faults = [(PowerLoss, 2, 0, 40_000), (EtcdDown, 0, at, 12_000)];
        always(
            Plan::written(Shape::of(&DEFAULTS, 3, "quorum"), &faults),
            is_calm,
        );
    }
}

#[test]
fn a_leader_that_rebooted_in_an_outage_of_etcd_is_awaited() {
    let faults = [
        (PgCrash, 1, 0, 1),
        (EtcdDown, 0, 3_000, 52_000),
        (PowerLoss, 0, 9_000, 27_000),
    ];
    let mut plan = Plan::written(Shape::of(&USUAL, 2, "off"), &faults);
    plan.conditions.checkpoint = 70 * SEC;
    always(plan, |_| true);
}

#[test]
fn a_restart_during_a_recovery_does_not_double_the_start_timeout() {
    let mut plan = schedules::long_recovery();
    plan.faults = Plan::written(
        plan.shape.clone(),
        &[(BackendKilled, 0, 0, 1), (Restart, 0, 700, 1)],
    )
    .faults;
    always(plan, |run| run.pause < 9 * SEC);
}

#[test]
fn the_checkpoint_of_a_restarting_standby_does_not_delay_the_election() {
    for sync in ["off", "on"] {
        let faults = [
            (PowerLoss, 0, 0, 200_000),
            (Restart, 1, 200, 1),
            (Restart, 2, 200, 1),
        ];
        let mut plan = Plan::written(Shape::of(&DEFAULTS, 3, sync), &faults);
        plan.conditions.checkpoint = 120 * SEC;
        always(plan, |run| run.pause < 60 * SEC);
    }
}

/// A primary loses etcd before it updates `/sync`, and is promoted again while the standby with its commits is down.
#[test]
fn a_lower_quorum_does_not_rely_on_a_superseded_leader() {
    let plan = Plan::of_seed(1_799_642_298_568_116);
    assert!(plan.shape.sync == "quorum" && plan.faults.iter().any(|f| f.kind == EtcdDown));
    assert_eq!(run(&plan, &mut Nursery::default(), false).failed, None);
}

/// The leader crashes in pause, and a restart is requested. Its recovery takes a while.
fn restarted_in_pause(sync: &'static str, then: &[(sim::faults::Kind, usize, u64, u64)]) -> Plan {
    let faults = [
        (Batch, 0, 0, 3_000),
        (Pause, 0, 1_000, 30_000),
        (PgCrash, 0, 4_000, 1),
        (Restart, 0, 8_000, 1),
    ];
    let faults = [&faults, then].concat();
    let mut plan = Plan::written(Shape::of(&DEFAULTS, 3, sync), &faults);
    plan.conditions.checkpoint = 60 * SEC;
    plan
}

#[test]
fn a_failover_during_a_restart_in_pause_leaves_one_primary() {
    for at in [7_990, 8_005, 8_050, 8_300, 9_000, 12_000] {
        let plan = restarted_in_pause("off", &[(Failover, 0, at, 1)]);
        with_seeds(5, plan, |_| true);
    }
}

/// The worst case of taking the lock before the start.
#[test]
fn a_failed_restart_in_pause_does_not_keep_the_standbys_from_taking_over() {
    for sync in ["off", "on", "quorum"] {
        let then = [(JobFails, 0, 7_000, 1), (PowerLoss, 0, 20_000, 200_000)];
        with_seeds(5, restarted_in_pause(sync, &then), |run| {
            run.promotions > 0 && run.pause < 90 * SEC
        });
    }
}
