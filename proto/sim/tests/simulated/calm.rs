//! With default settings: stalls that must have no effect, and failures that leave PostgreSQL running.

use super::scenarios::{on, on_primary, roles, scenario, shape};
use sim::clock::{MS, SEC};
use sim::faults::{Fault, Kind};
use sim::run::{Outcome, Shape};

fn clusters() -> impl Iterator<Item = Shape> {
    let kinds = [(3, "off"), (3, "on"), (3, "quorum"), (2, "off"), (2, "on")];
    kinds.into_iter().map(|(nodes, sync)| Shape {
        nodes,
        sync,
        patience: 4,
        ..shape()
    })
}

fn synchronous() -> impl Iterator<Item = Shape> {
    clusters().filter(|shape| shape.sync != "off")
}

fn undisturbed(shape: &Shape, outcome: &Outcome) -> bool {
    let alone = shape.sync != "off" && outcome.reached("commit-without-standby");
    let stopped = ["lease-spent", "suspect", "no-lock"]
        .iter()
        .any(|rule| outcome.reached(rule));
    outcome.promotions == 0 && !alone && !stopped
}

/// Tests guarantee L12.
#[test]
fn a_stall_shorter_than_the_patience_has_no_effect() {
    use Kind::*;
    for shape in clusters() {
        for kind in [
            NodeFreeze,
            AgentFreeze,
            Isolate,
            CutEtcd,
            FlapPg,
            DiskHangs,
            PostmasterStopped,
        ] {
            for (dice, at) in [(0, 0), (1, 200 * MS), (2, 400 * MS)] {
                let stall = Fault {
                    dice,
                    ..on_primary(kind, at, 3_950 * MS)
                };
                scenario(&shape, &[stall], |outcome| undisturbed(&shape, outcome));
            }
        }
    }
}

#[test]
fn a_leader_that_has_stalled_before_survives_longer_stalls() {
    for shape in clusters() {
        // The kernel of the stalled leader still accepts connections.
        let stalls = [(0, 2 * SEC), (5 * SEC, 9 * SEC)].map(|(at, lasts)| Fault {
            dice: 1,
            ..on_primary(Kind::AgentFreeze, at, lasts)
        });
        scenario(&shape, &stalls, |outcome| undisturbed(&shape, outcome));
        scenario(&shape, &stalls[1..], |outcome| outcome.promotions == 1);
    }
}

#[test]
fn a_leader_that_cannot_request_failsafe_grants_survives_an_outage_of_etcd() {
    for nodes in [1, 3] {
        let shape = Shape {
            nodes,
            patience: 4,
            ..shape()
        };
        let mut faults = vec![on_primary(Kind::EtcdDown, 35 * SEC, 9 * SEC)];
        faults.extend(
            roles(&shape)
                .1
                .first()
                .map(|n| on(*n, Kind::PowerLoss, 0, 50 * SEC)),
        );
        scenario(&shape, &faults, |outcome| undisturbed(&shape, outcome));
    }
}

/// Tests guarantee L13.
#[test]
fn commits_wait_for_standbys_that_are_slow_or_cut_off() {
    for shape in synchronous() {
        let standbys = roles(&shape).1.into_iter();
        let slow: Vec<_> = standbys
            .map(|n| on(n, Kind::DiskHangs, 0, 18 * SEC))
            .collect();
        scenario(&shape, &slow, |outcome| undisturbed(&shape, outcome));
        let cut = on_primary(Kind::FlapPg, 0, 18 * SEC);
        scenario(&shape, &[cut], |outcome| undisturbed(&shape, outcome));
    }
}

/// Tests guarantee L14.
#[test]
fn a_primary_that_cannot_work_is_replaced_by_a_healthy_standby() {
    for shape in clusters() {
        for kind in [Kind::DiskHangs, Kind::PostmasterStopped, Kind::DiskFull] {
            let replaced =
                |outcome: &Outcome| outcome.promotions == 1 && outcome.reached("step-aside");
            scenario(&shape, &[on_primary(kind, 0, 25 * SEC)], replaced);
            let everywhere: Vec<_> = (0..shape.nodes).map(|n| on(n, kind, 0, 25 * SEC)).collect();
            scenario(&shape, &everywhere, |outcome| outcome.promotions == 0);
        }
    }
}

#[test]
fn a_manual_failover_needs_no_response_from_the_unhealthy_primary() {
    for shape in clusters() {
        let other = roles(&shape).1[0];
        let order = Fault {
            other,
            ..on_primary(Kind::Failover, 5 * SEC, MS)
        };
        let faults = [on_primary(Kind::DiskHangs, 0, 12 * SEC), order];
        scenario(&shape, &faults, |outcome| {
            outcome.promotions == 1 && outcome.reached("killed-processes-remain")
        });
    }
}
