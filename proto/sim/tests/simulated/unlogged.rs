//! A cluster with unlogged tables is stopped cleanly, and its last leader may continue its timeline.

use super::fixed::with_seeds;
use super::scenarios::{on, on_primary};
use sim::clock::{MS, SEC};
use sim::effort::number;
use sim::faults::Kind::{self, *};
use sim::run::presets::USUAL;
use sim::run::{Nursery, Plan, Shape, run};

type Row = (Kind, usize, u64, u64);

const SHAPES: [(usize, &str); 5] = [(1, "off"), (2, "off"), (2, "on"), (3, "on"), (3, "quorum")];

/// The standbys stop first and start last. The leader stops after 8 s, and starts after 20 s.
fn stopped(nodes: usize, sync: &'static str, more: &[Row]) -> Plan {
    let standbys = (1..nodes).map(|n| (Shutdown, n, 0, 26_000));
    let all = standbys.chain([(Shutdown, 0, 8_000, 12_000)]);
    let faults: Vec<Row> = all.chain(more.iter().copied()).collect();
    let mut plan = Plan::written(Shape::of(&USUAL, nodes, sync), &faults);
    plan.conditions.unlogged = true;
    plan
}

#[test]
fn the_last_leader_is_not_promoted_after_a_clean_stop() {
    for (nodes, sync) in SHAPES {
        with_seeds(4, stopped(nodes, sync, &[]), |run| {
            run.promotions == 0 && run.lost == 0
        });
    }
}

#[test]
fn it_is_promoted_if_its_disk_or_etcd_has_changed() {
    let changes = [
        (OlderDisk, 0, 0, 15_000),
        (EtcdWiped, 0, 15_000, 100),
        (EtcdRestored, 0, 0, 15_000),
        (RecordDeleted, 0, 15_000, 100),
    ];
    for change in changes {
        with_seeds(4, stopped(3, "quorum", &[change]), |run| run.promotions > 0);
    }
}

/// etcd goes back to the release, after a standby has led.
#[test]
fn it_does_not_continue_beside_a_later_leader() {
    for sync in ["off", "quorum"] {
        let faults = [
            (CutEtcd, 1, 0, 6_000),
            (CutEtcd, 2, 0, 6_000),
            (Shutdown, 0, 1_000, 40_000),
            (EtcdRestored, 0, 5_000, 36_000),
        ];
        let mut plan = Plan::written(Shape::of(&USUAL, 3, sync), &faults);
        plan.conditions.unlogged = true;
        with_seeds(4, plan, |run| run.promotions > 0);
    }
}

/// `SIM_RUNS` and `SIM_FROM` choose the seeds.
#[test]
fn random_faults_around_a_clean_stop() {
    let (from, mut nursery) = (number("SIM_FROM").unwrap_or(0), Nursery::default());
    let runs = number("SIM_RUNS").unwrap_or(sim::effort::seeds(40).end);
    let (mut failures, mut unpromoted) = (Vec::new(), 0);
    for seed in from..from + runs {
        let mut plan = Plan::of_seed(seed).with_older_disks(3);
        let mut dice = fastrand::Rng::with_seed(seed);
        let (at, leader) = (dice.u64(0..8_000) * MS, nursery.primary(&plan.shape));
        for standby in (0..plan.shape.nodes).filter(|n| *n != leader) {
            let lasts = dice.u64(2_000..16_000) * MS;
            plan.faults.push(on(standby, Shutdown, at, lasts));
        }
        let (later, lasts) = (dice.u64(0..5) * SEC, dice.u64(200..6_000) * MS);
        plan.faults.push(on_primary(Shutdown, at + later, lasts));
        plan.conditions.unlogged = true;
        let outcome = run(&plan, &mut nursery, false);
        unpromoted += u32::from(outcome.promotions == 0);
        failures.extend(outcome.new_failure().map(|why| (seed, why)));
    }
    println!("{unpromoted} of {runs} schedules had no promotion");
    assert!(failures.is_empty(), "{failures:#?}");
}
