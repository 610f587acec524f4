//! For each open or fixed defect, the fewest faults that show it.

use crate::clock::{MS, SEC};
use crate::faults::Kind::*;
use crate::run::presets::{DEFAULTS, SHORT_START, USUAL};
use crate::run::{Plan, Shape};

/// The members of [`Plan::written`].
const LEADER: usize = 0;
const FIRST: usize = 1;
const SECOND: usize = 2;

fn pair(sync: &'static str) -> Shape {
    Shape::of(&DEFAULTS, 2, sync)
}

fn trio(sync: &'static str) -> Shape {
    Shape::of(&DEFAULTS, 3, sync)
}

fn large(mut plan: Plan) -> Plan {
    plan.conditions.checkpoint = 60 * SEC;
    plan
}

pub fn long_recovery() -> Plan {
    large(Plan::written(
        Shape::of(&SHORT_START, 2, "off"),
        &[(PgCrash, LEADER, 0, 1)],
    ))
}

pub fn distant_voter() -> Plan {
    let mut plan = Plan::written(trio("quorum"), &[(Shutdown, LEADER, 0, 120_000)]);
    plan.conditions.distant = Some((plan.faults[0].other, 300 * MS));
    plan
}

pub fn diverged_candidate() -> Plan {
    let faults = [
        (Isolate, LEADER, 0, 12_000),
        (Shutdown, FIRST, 20_000, 10_000),
    ];
    Plan::written(pair("off"), &faults)
}

pub fn disk_lost_after_a_cut_off() -> Plan {
    let faults = [
        (PowerLoss, LEADER, 0, 10_000),
        (PowerLoss, FIRST, 0, 10_000),
        (DiskLost, SECOND, 5_500, 40_000),
    ];
    Plan::written(trio("quorum"), &faults)
}

pub fn isolated_with_a_grown_lease() -> Plan {
    let faults = [
        (PowerLoss, SECOND, 0, 70_000),
        (Isolate, LEADER, 40_000, 30_000),
    ];
    Plan::written(trio("on"), &faults)
}

/// The lost member makes the lease grow, so that it outlasts the takeover.
pub fn firewall_rejects() -> Plan {
    let faults = [(Shutdown, 2, 0, 200_000), (Isolate, LEADER, 40_000, 60_000)];
    let mut plan = Plan::written(trio("on"), &faults);
    plan.conditions.rejecting = true;
    plan
}

pub fn archive_ahead() -> Plan {
    Plan {
        archive: true,
        ..Plan::written(trio("quorum"), &[(Isolate, LEADER, 0, 12_000)])
    }
}

pub fn leader_returns_and_recovers() -> Plan {
    let faults = [
        (PowerLoss, FIRST, 0, 5_000),
        (PowerLoss, LEADER, 3_000, 2_000),
    ];
    large(Plan::written(pair("off"), &faults))
}

pub fn crash_without_rewind() -> Plan {
    Plan::written(
        pair("on"),
        &[(FlapPg, LEADER, 0, 1_000), (PgCrash, LEADER, 500, 1)],
    )
}

pub fn standby_lost_before_an_outage() -> Plan {
    let faults = [
        (PowerLoss, FIRST, 0, 20_000),
        (EtcdDown, LEADER, 3_000, 7_000),
    ];
    Plan::written(trio("off"), &faults)
}

pub fn outage_during_maintenance() -> Plan {
    let faults = [
        (Shutdown, FIRST, 0, 45_000),
        (EtcdDown, LEADER, 5_000, 35_000),
    ];
    Plan::written(trio("off"), &faults)
}

pub fn standby_crashes_in_an_outage() -> Plan {
    Plan::written(
        pair("on"),
        &[(EtcdDown, LEADER, 0, 40_000), (PgCrash, FIRST, 15_000, 1)],
    )
}

pub fn leader_lost_in_a_bulk_load() -> Plan {
    let faults = [
        (BulkLoad, LEADER, 0, 25_000),
        (PowerLoss, LEADER, 22_000, 120_000),
    ];
    Plan::written(trio("quorum"), &faults)
}

pub fn killed_backend() -> Plan {
    large(Plan::written(
        Shape::of(&USUAL, 3, "quorum"),
        &[(BackendKilled, LEADER, 0, 1)],
    ))
}

pub fn restart_of_a_large_primary() -> Plan {
    large(Plan::written(trio("quorum"), &[(Restart, LEADER, 0, 1)]))
}

pub fn switchover_with_a_backlog() -> Plan {
    let faults = [
        (ReplayLag, FIRST, 0, 120_000),
        (BulkLoad, LEADER, 0, 500),
        (Switchover, LEADER, 4_000, 1),
    ];
    large(Plan::written(trio("quorum"), &faults))
}

pub fn member_joins_an_emptied_etcd() -> Plan {
    Plan::written(
        trio("off"),
        &[(EtcdWiped, LEADER, 0, 1), (Joins, LEADER, 100, 1)],
    )
}

pub fn leader_reaches_only_the_agents() -> Plan {
    let shape = Shape {
        preset: None,
        patience: 6,
        ..trio("quorum")
    };
    Plan::written(
        shape,
        &[(FlapPg, LEADER, 0, 90_000), (CutEtcd, LEADER, 200, 90_000)],
    )
}

/// A leader with a grown lease and without etcd reaches only a standby that has already disconnected from it.
pub fn leader_reaches_a_disconnected_standby() -> Plan {
    let faults = [
        (AgentFreeze, LEADER, 0, 2_500),
        (AgentFreeze, LEADER, 5_000, 9_600),
        (CutEtcd, LEADER, 5_000, 18_000),
        (CutPg, SECOND, 5_000, 10_000),
        (CutAgents, LEADER, 5_000, 18_000),
        (CutPg, LEADER, 6_800, 18_000),
    ];
    let mut plan = Plan::written(trio("quorum"), &faults);
    // The machine does not accept connections either.
    plan.faults[1].dice = 0;
    plan
}

/// The leader reboots, and each promotion takes longer than twice `ttl`.
pub fn slow_promotions(nodes: usize, sync: &'static str) -> Plan {
    let shape = Shape::of(&DEFAULTS, nodes, sync);
    let mut plan = Plan::written(shape, &[(PowerLoss, LEADER, 0, 20_000)]);
    plan.conditions.promotion = 70 * SEC;
    plan
}

/// Commits wait for both standbys, and the primary runs without its agent.
pub fn standby_restarts_without_leader() -> Plan {
    let faults = [
        (Pause, LEADER, 0, 15_000),
        (PgCrash, LEADER, 1_000, 1),
        (StartedAlone, LEADER, 4_000, 200_000),
        (PgCrash, FIRST, 25_000, 1),
    ];
    let shape = Shape {
        count: 2,
        ..trio("quorum")
    };
    Plan::written(shape, &faults)
}
