//! A replication client uses a member's name. Member 0 is the first leader.

use super::scenarios::with_every_seed;
use sim::faults::Kind::*;
use sim::mutation::Mutation;
use sim::run::presets::USUAL;
use sim::run::{Nursery, Plan, Shape, run};

/// The `dice` of a second site and of a copy, each on another machine and on the member's.
const CLIENTS: [u32; 4] = [0, 1, 6, 7];

/// Replication to the members is cut, and the leader is lost a moment later.
fn plan(shape: &Shape, client: u32, cut_at: u64) -> Plan {
    let faults = [
        (Foreigner, 1, 0, cut_at + 30_000),
        (FlapPg, 0, cut_at, 3_000),
        (PowerLoss, 0, cut_at + 700, 25_000),
    ];
    let mut plan = Plan::written(shape.clone(), &faults);
    plan.faults[0].dice = client;
    plan
}

#[test]
fn a_failover_loses_no_commit_to_a_client_with_a_members_name() {
    for (nodes, sync, strict) in [(3, "quorum", false), (2, "quorum", true), (2, "on", false)] {
        let shape = Shape {
            strict,
            ..Shape::of(&USUAL, nodes, sync)
        };
        for client in CLIENTS {
            with_every_seed(plan(&shape, client, 8_000), |outcome| {
                outcome.lost == 0 && outcome.reached("foreigner-confirms")
            });
        }
    }
}

#[test]
fn the_same_failover_loses_commits_if_names_are_trusted() {
    let (shape, mut nursery) = (Shape::of(&USUAL, 3, "quorum"), Nursery::default());
    for client in CLIENTS {
        let mut plan = plan(&shape, client, 8_000);
        plan.mutation = Some(Mutation::SenderTrusted);
        let loses = (0..20).any(|seed| {
            plan.seed = seed;
            let failed = run(&plan, &mut nursery, false).failed;
            failed.is_some_and(|why| why.contains("became the primary without commit"))
        });
        assert!(loses, "client {client}");
    }
}
