//! Writes continue while a neighbour stays broken. Member 0 is the first leader.

use crate::fixed::with_seeds;
use sim::clock::SEC;
use sim::faults::Kind::*;
use sim::mutation::Mutation;
use sim::run::presets::USUAL;
use sim::run::{Archive, Crowd, Nursery, Plan, Shape, run};

fn strict_pair() -> Shape {
    Shape {
        strict: true,
        ..Shape::of(&USUAL, 2, "quorum")
    }
}

fn with_hanging_archive(mut plan: Plan) -> Plan {
    plan.conditions.lasting.archive = Archive::HANGS;
    plan.archive = true;
    plan
}

#[track_caller]
fn fails_only_with(mutation: Mutation, mut plan: Plan) {
    with_seeds(5, plan.clone(), |run| run.lost == 0);
    plan.mutation = Some(mutation);
    let mut nursery = Nursery::default();
    let fails = (0..20).any(|seed| {
        plan.seed = seed;
        run(&plan, &mut nursery, false).failed.is_some()
    });
    assert!(fails, "passes with {mutation:?}");
}

#[test]
fn the_leader_changes_while_the_archive_hangs() {
    for kind in [PgCrash, Switchover, PowerLoss] {
        let plan = Plan::written(Shape::of(&USUAL, 3, "quorum"), &[(kind, 0, 0, 20_000)]);
        fails_only_with(Mutation::RestoreUnlimited, with_hanging_archive(plan));
    }
}

#[test]
fn a_replaced_leader_rejoins_although_its_archiver_hangs() {
    let plan = Plan::written(strict_pair(), &[(Switchover, 0, 0, 1_000)]);
    fails_only_with(Mutation::ArchiverAwaited, with_hanging_archive(plan));
}

#[test]
fn commits_do_not_wait_when_dns_fails_and_the_archive_needs_it() {
    let faults = [(WatchLost, 1, 10_000, 1)];
    let mut plan = Plan::written(Shape::of(&USUAL, 3, "quorum"), &faults);
    plan.conditions.lasting.lookup = Some(5 * SEC);
    fails_only_with(Mutation::PinDisconnects, with_hanging_archive(plan));
}

#[test]
fn a_candidate_fetches_wal_from_a_voter_without_dns() {
    let faults = [
        (FailoverTag, 2, 0, 200_000),
        (Shutdown, 1, 1_000, 10_000),
        (PowerLoss, 0, 8_000, 150_000),
    ];
    let mut plan = Plan::written(Shape::of(&USUAL, 3, "quorum"), &faults);
    plan.conditions.lasting.lookup = Some(5 * SEC);
    with_seeds(5, plan, |run| {
        run.reached("race-fetch-wal") && run.writable_after < 60 * SEC
    });
}

#[test]
fn the_only_standby_rejoins_a_leader_whose_connections_wait_for_it() {
    for crowd in [Crowd::Users, Crowd::Superusers] {
        let shape = Shape {
            wipe: true,
            ..strict_pair()
        };
        let mut plan = Plan::written(shape, &[(Isolate, 0, 0, 60_000)]);
        plan.conditions.lasting.crowd = Some(crowd);
        fails_only_with(Mutation::RejoinNeedsConnection, plan);
    }
}

/// The restarted leader sees the other client first, and takes its address for the member's. No new WAL corrects that.
#[test]
fn a_name_counts_again_although_all_clients_wait_for_its_member() {
    let faults = [(Foreigner, 1, 6_000, 28_000), (PowerLoss, 0, 14_500, 4_400)];
    let shape = Shape {
        // Without slots, only the address tells the two apart.
        preset: None,
        strict: true,
        ..Shape::of(&USUAL, 2, "on")
    };
    let mut plan = with_hanging_archive(Plan::written(shape, &faults));
    plan.faults[0].dice = 0;
    plan.conditions.lasting.lookup = Some(SEC / 5);
    plan.conditions.lasting.crowd = Some(Crowd::Users);
    with_seeds(30, plan, |run| run.lost == 0);
}
