//! A checkpointer that is too busy to reload.

use crate::scenarios::{on, roles, scenario, shape};
use sim::clock::SEC;
use sim::faults::Kind;
use sim::mutation::Mutation;
use sim::run::{Nursery, Plan, Shape, run};

/// The only standby returns during a checkpoint of two minutes, so commits still do not wait when the primary is lost.
#[test]
fn a_standby_that_returns_during_a_long_checkpoint_does_not_take_over_without_the_last_commits() {
    for sync in ["on", "quorum"] {
        let shape = Shape {
            nodes: 2,
            sync,
            ..shape()
        };
        let (primary, standbys) = roles(&shape);
        let mut cut = on(primary, Kind::CutPg, 60 * SEC, 5 * SEC);
        cut.other = standbys[0];
        let faults = vec![
            on(standbys[0], Kind::Shutdown, SEC, 15 * SEC),
            on(primary, Kind::SlowReload, 12 * SEC, 120 * SEC),
            cut,
            on(primary, Kind::PowerLoss, 62 * SEC, 40 * SEC),
        ];
        scenario(&shape, &faults, |o| o.leader == Some(primary));
        let mutation = Some(Mutation::NamesUnproved);
        let plan = Plan {
            seed: 0,
            shape,
            faults,
            birth: false,
            mutation,
            archive: false,
            conditions: Default::default(),
        };
        let failed = run(&plan, &mut Nursery::default(), false).failed;
        assert!(
            failed.as_ref().is_some_and(|why| why.contains("S3")),
            "without the proof: {failed:?}"
        );
    }
}
