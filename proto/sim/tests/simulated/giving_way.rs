//! Leaders that give way, and leaders that must not.

use crate::scenarios::with_every_seed;
use sim::defects::schedules;
use sim::faults::Kind;
use sim::run::presets::DEFAULTS;
use sim::run::{Plan, Shape};

#[test]
fn a_promotion_ends_although_all_members_promote_slowly() {
    for (nodes, sync) in [(2, "off"), (3, "off"), (2, "on"), (3, "on"), (3, "quorum")] {
        with_every_seed(schedules::slow_promotions(nodes, sync), |o| {
            o.promotions == 1
        });
    }
}

/// The leader's lease has run out in the pause, and no other member has taken the lock.
#[test]
fn a_primary_without_a_rival_keeps_running_when_the_pause_ends_as_it_returns() {
    for sync in ["off", "on", "quorum"] {
        for (isolated, resumed) in [
            (5_500, -50),
            (10_000, -50),
            (40_000, -500),
            (40_000, 0),
            (40_000, 50),
        ] {
            let pause = (
                Kind::Pause,
                0,
                0,
                u64::saturating_add_signed(2_000 + isolated, resumed),
            );
            let faults = [pause, (Kind::Isolate, 0, 2_000, isolated)];
            let plan = Plan::written(Shape::of(&DEFAULTS, 3, sync), &faults);
            println!("isolated for {isolated} ms, resumed {resumed} ms after that");
            with_every_seed(plan, |o| {
                o.promotions == 0 && !o.reached("lease-spent") && !o.reached("no-lock")
            });
        }
    }
}
