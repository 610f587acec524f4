//! Elections whose voters may still reach the old primary, or have commits and cannot lead.

use crate::fixed::with_seeds;
use sim::clock::{MS, SEC};
use sim::faults::Kind::*;
use sim::run::presets::USUAL;
use sim::run::{Plan, Shape};

#[test]
fn restarted_agents_do_not_replace_a_primary_that_was_started_without_its_agent() {
    for sync in ["quorum", "on", "off"] {
        // Before and after the end of the pause.
        for restarted in [12_000, 22_000] {
            let faults = [
                (Pause, 0, 0, 20_000),
                (PgCrash, 0, 1_000, 1),
                (StartedAlone, 0, 4_000, 60_000),
                (AgentCrash, 1, restarted, 100),
                (AgentCrash, 2, restarted, 100),
            ];
            let plan = Plan::written(Shape::of(&USUAL, 3, sync), &faults);
            with_seeds(5, plan, |run| run.lost == 0 && run.promotions == 0);
        }
    }
}

#[test]
fn the_voters_disconnect_from_a_primary_that_they_reach_only_later() {
    let faults = [
        (Pause, 0, 0, 20_000),
        (PgCrash, 0, 1_000, 1),
        (FlapPg, 0, 3_000, 17_030),
        (StartedAlone, 0, 4_000, 60_000),
    ];
    let plan = Plan::written(Shape::of(&USUAL, 3, "quorum"), &faults);
    with_seeds(10, plan, |run| {
        run.reached("race-disconnect") && run.promotions == 1
    });
}

#[test]
fn an_asynchronous_leader_that_misses_the_end_of_a_pause_is_not_replaced() {
    for restarted in [2_000, 50_000, 62_000] {
        let faults = [
            (Pause, 0, 0, 60_000),
            (Isolate, 0, 3_000, 120_000),
            (AgentCrash, 1, restarted, 100),
        ];
        let plan = Plan::written(Shape::of(&USUAL, 2, "off"), &faults);
        with_seeds(3, plan, |run| {
            run.lost == 0 && run.reached("race-unattended")
        });
    }
}

#[test]
fn commits_on_a_voter_that_cannot_lead_are_fetched_from_there() {
    for (away, lost_at) in [(Shutdown, 8_000), (Shutdown, 40_000), (PowerLoss, 45_000)] {
        let faults = [
            (FailoverTag, 2, 0, 200_000),
            (away, 1, 1_000, lost_at + 2_000),
            (PowerLoss, 0, lost_at, 150_000),
        ];
        let plan = Plan::written(Shape::of(&USUAL, 3, "quorum"), &faults);
        with_seeds(5, plan, |run| {
            run.reached("race-fetch-wal") && run.writable_after < lost_at * MS + 40 * SEC
        });
    }
}
