//! Hosts that need seconds to kill PostgreSQL. The leader's agent freezes, so only its guardian stops the primary.

use super::scenarios::{on_primary, shape, with_every_seed};
use sim::clock::SEC;
use sim::faults::{Fault, Kind};
use sim::run::{Conditions, Plan, Shape};

fn is_replaced_without_two_primaries(shape: Shape, more: &[Fault]) {
    let frozen = on_primary(Kind::AgentFreeze, 25 * SEC, 60 * SEC);
    let plan = Plan {
        seed: 0,
        shape,
        faults: [more, &[frozen]].concat(),
        birth: false,
        mutation: None,
        archive: false,
        conditions: Conditions {
            fencing: 5 * SEC,
            ..Conditions::default()
        },
    };
    with_every_seed(plan, |o| o.promotions == 1);
}

#[test]
fn the_takeover_wait_covers_a_slow_host() {
    for (failsafe_off, failsafe) in [(true, false), (false, false), (false, true)] {
        is_replaced_without_two_primaries(
            Shape {
                failsafe_off,
                failsafe,
                ..shape()
            },
            &[],
        );
    }
}

#[test]
fn a_slow_host_has_stopped_when_the_leader_key_expires() {
    is_replaced_without_two_primaries(
        Shape {
            native: false,
            ..shape()
        },
        &[],
    );
}

#[test]
fn failsafe_grants_cover_a_slow_host() {
    for native in [true, false] {
        let cut = on_primary(Kind::CutEtcd, SEC, 80 * SEC);
        is_replaced_without_two_primaries(
            Shape {
                native,
                failsafe: true,
                ..shape()
            },
            &[cut],
        );
    }
}
