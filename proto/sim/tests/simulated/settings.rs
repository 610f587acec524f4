//! Scenarios with the settings and databases that users have.

use crate::scenarios::with_every_seed;
use sim::clock::SEC;
use sim::faults::Kind::*;
use sim::run::presets::{AUTO_REINIT, AUTO_REINIT_ONLY, DEFAULTS, STANDBY_CLUSTER, USUAL};
use sim::run::{Plan, Shape};

#[test]
fn most_schedules_set_only_ttl_and_the_kind_of_commits() {
    let is_default = |seed: &u64| {
        let shape = Plan::of_seed(*seed).shape;
        let is_basic =
            |key: &String| key == "ttl" || key == "postgresql" || key.starts_with("synchronous_");
        !shape.rewind && !shape.wipe && shape.document().keys().all(is_basic)
    };
    assert!((0..2_000).filter(is_default).count() >= 1_000);
}

#[test]
fn by_default_a_crash_causes_a_failover_only_with_synchronous_commits() {
    for (sync, failovers) in [("off", 0), ("quorum", 1)] {
        let mut plan = Plan::written(Shape::of(&USUAL, 3, sync), &[(PgCrash, 0, 0, 1)]);
        plan.conditions.checkpoint = 30 * SEC;
        with_every_seed(plan, |o| o.promotions == failovers);
    }
}

#[test]
fn a_member_that_has_joined_can_take_over() {
    let faults = [(Joins, 0, 0, 1), (PowerLoss, 0, 15_000, 30_000)];
    let plan = Plan::written(Shape::of(&DEFAULTS, 1, "off"), &faults);
    with_every_seed(plan, |o| o.leader == Some(1));
}

#[test]
fn a_standby_cluster_replaces_its_leader_and_takes_writes_only_after_its_promotion() {
    let plan = |faults| Plan::written(Shape::of(&STANDBY_CLUSTER, 3, "off"), faults);
    let faults = [(PowerLoss, 0, 0, 20_000), (ClusterPromoted, 0, 15_000, 1)];
    with_every_seed(plan(&faults[..1]), |o| o.epoch == 2 && o.acks == 0);
    with_every_seed(plan(&faults), |o| o.promotions == 1 && o.acks > 0);
}

/// `/leader` expires while the standby leader cannot reach etcd.
#[test]
fn a_paused_standby_cluster_gets_its_leader_back() {
    let shape = Shape {
        native: false,
        ..Shape::of(&STANDBY_CLUSTER, 3, "off")
    };
    let mut plan = Plan::written(shape, &[(Pause, 0, 0, 90_000), (CutEtcd, 0, 5_000, 45_000)]);
    let leader = format!(" n{} ", plan.faults[1].node);
    for seed in 0..5 {
        plan.seed = seed;
        let outcome = sim::run::run(&plan, &mut sim::run::Nursery::default(), true);
        assert_eq!(outcome.failed, None);
        let second = |line: &String| line.split('.').next()?.trim().parse::<u64>().ok();
        let claims = outcome
            .trace
            .lines
            .iter()
            .filter(|line| line.contains("[race-claim]"));
        let in_pause = Vec::from_iter(claims.filter(|line| second(line) < Some(90)));
        assert!(
            !in_pause.is_empty() && in_pause.iter().all(|line| line.contains(&leader)),
            "{in_pause:?}"
        );
    }
}

#[test]
fn a_member_leads_after_a_power_cut_during_a_batch_job() {
    let faults = [
        (Batch, 0, 0, 2_000),
        (PowerLoss, 0, 1_000, 3_000),
        (PowerLoss, 1, 1_000, 3_000),
    ];
    for sync in ["off", "on", "quorum"] {
        let plan = Plan::written(Shape::of(&DEFAULTS, 2, sync), &faults);
        with_every_seed(plan, |o| {
            o.reached("consistent-and-closed") && o.promotions == 1
        });
    }
}

/// Clients could otherwise read commits that the failover then loses (S9).
#[test]
fn a_short_recovery_of_an_isolated_primary_fails_the_health_check() {
    let faults = [(Isolate, 0, 0, 12_000), (BackendKilled, 0, 1_500, 1)];
    let plan = Plan::written(Shape::of(&DEFAULTS, 3, "quorum"), &faults);
    with_every_seed(plan, |o| {
        o.promotions == 1 && !o.reached("read-after-crash")
    });
}

/// The first leader diverges, and returns at 20 s. The operator waits for the last fault.
fn diverges(shape: Shape, more: &[(sim::faults::Kind, usize, u64, u64)]) -> Plan {
    let faults = [(Isolate, 0, 0, 20_000), (ReplayLag, 1, 120_000, 1)];
    Plan::written(shape, &[&faults, more].concat())
}

#[test]
fn a_member_that_cannot_be_rewound_repairs_itself_only_beside_two_copies() {
    for nodes in [2, 3] {
        let plan = diverges(Shape::of(&AUTO_REINIT_ONLY, nodes, "quorum"), &[]);
        with_every_seed(plan, |o| {
            o.reached("auto-reinit") == (nodes == 3)
                && o.reached("operator-copies-anew") == (nodes == 2)
        });
    }
}

#[test]
fn a_member_whose_rewinds_fail_repairs_itself() {
    let mut plan = diverges(
        Shape::of(&AUTO_REINIT, 3, "quorum"),
        &[(JobFails, 0, 20_000, 1)],
    );
    // Twelve jobs fail.
    plan.faults[2].dice = 8;
    with_every_seed(plan, |o| o.reached("auto-reinit"));
}

#[test]
fn an_interrupted_rewind_needs_no_operator() {
    for (kind, preset, nodes, rule) in [
        (PowerLoss, &AUTO_REINIT, 3, "auto-reinit"),
        (Shutdown, &USUAL, 2, "recopy"),
    ] {
        let hits = std::cell::Cell::new(0);
        // A quick run has one seed, so the steps must be shorter than a rewind.
        let step = if sim::effort::is_quick() { 50 } else { 500 };
        for at in (20_000..25_000).step_by(step) {
            let plan = diverges(Shape::of(preset, nodes, "quorum"), &[(kind, 0, at, 3_000)]);
            with_every_seed(plan, |o| {
                hits.set(hits.get() + u32::from(o.reached(rule)));
                !o.reached("operator-copies-anew")
            });
        }
        assert!(hits.get() > 0, "{kind:?} has interrupted no rewind");
    }
}
