//! The poolers are paused during planned changes, and no fault leaves a pooler paused.

use super::scenarios::{on_primary, shape};
use sim::clock::{MS, SEC};
use sim::faults::{Fault, Kind};
use sim::poolers::Bouncer;
use sim::run::{Nursery, Outcome, Plan, Shape, run};

const PLANNED: [Kind; 3] = [Kind::Switchover, Kind::Restart, Kind::Shutdown];

fn two_poolers(change: impl FnOnce(&mut Bouncer)) -> Nursery {
    let mut poolers = vec![Bouncer::default(); 2];
    change(&mut poolers[0]);
    Nursery::with_poolers(poolers)
}

fn quorum() -> Shape {
    Shape {
        sync: "quorum",
        patience: 4,
        ..shape()
    }
}

/// Runs the plan, which must pass all checks of the simulator.
#[track_caller]
fn passes(plan: &Plan, nursery: &mut Nursery) -> Outcome {
    let outcome = run(plan, nursery, false);
    if let Some(why) = &outcome.failed {
        let trace = run(plan, nursery, true).trace.lines.join("\n");
        panic!("{trace}\n{why}\nseed {}: {:?}", plan.seed, plan.faults);
    }
    outcome
}

#[track_caller]
fn after(faults: &[Fault], seed: u64, nursery: &mut Nursery) -> Outcome {
    let plan = Plan {
        seed,
        shape: quorum(),
        faults: faults.to_vec(),
        birth: false,
        mutation: None,
        archive: false,
        conditions: Default::default(),
    };
    passes(&plan, nursery)
}

fn request(kind: Kind) -> Fault {
    on_primary(kind, 0, 4 * SEC)
}

#[test]
fn clients_wait_from_before_the_stop_until_there_is_a_primary() {
    let mut nursery = two_poolers(|_| ());
    for kind in [PLANNED.as_slice(), &[Kind::Scheduled]].concat() {
        for seed in sim::effort::seeds(8) {
            let outcome = after(&[request(kind)], seed, &mut nursery);
            let reached = &outcome.trace.reached;
            assert!(
                outcome.reached("stopped-with-clients-held")
                    && !outcome.reached("stopped-with-clients-working")
                    && !outcome.reached("resumed-without-primary"),
                "{kind:?}, seed {seed}: {reached:?}"
            );
        }
    }
}

#[test]
fn no_pooler_stays_paused_whenever_the_pausing_member_fails() {
    use Kind::*;
    let mut nursery = two_poolers(|_| ());
    let mut left_to_others = 0;
    for change in PLANNED {
        for failure in [AgentCrash, AgentFreeze, PowerLoss, CutClient, EtcdDown] {
            // Inject the fault at short intervals while the poolers are being paused, and at longer ones during the
            // change.
            for at in (0..160).step_by(8).chain((160..900).step_by(120)) {
                let fault = Fault {
                    node: nursery.primary(&quorum()),
                    primary: false,
                    ..on_primary(failure, at * MS, 14 * SEC)
                };
                let outcome = after(&[request(change), fault], at, &mut nursery);
                let stopped = outcome.reached("stopped-with-clients-held");
                left_to_others += u32::from(outcome.reached("pooler-paused") && !stopped);
            }
        }
    }
    // The time between PAUSE and stop can be shorter than those intervals, so one scenario is interrupted at every
    // millisecond.
    for at in 0..160 {
        let fault = Fault {
            node: nursery.primary(&quorum()),
            primary: false,
            ..on_primary(PowerLoss, at * MS, 14 * SEC)
        };
        let outcome = after(&[request(Restart), fault], 1, &mut nursery);
        let stopped = outcome.reached("stopped-with-clients-held");
        left_to_others += u32::from(outcome.reached("pooler-paused") && !stopped);
    }
    assert!(left_to_others > 0, "no fault came between PAUSE and stop");
}

#[test]
fn an_open_transaction_blocks_a_requested_change_but_not_a_stop_of_the_agent() {
    let mut nursery = two_poolers(|pooler| pooler.stuck = true);
    for kind in PLANNED {
        let outcome = after(&[request(kind)], 1, &mut nursery);
        assert!(outcome.reached("pooler-paused"), "{kind:?}");
        assert!(!outcome.reached("stopped-with-clients-working"), "{kind:?}");
        let stopped = outcome.reached("stopped-with-clients-held");
        assert_eq!(stopped, kind == Kind::Shutdown, "{kind:?}");
    }
}

#[test]
fn a_pooler_that_an_operator_has_paused_is_not_resumed() {
    let mut nursery = two_poolers(|pooler| pooler.paused_by_hand = true);
    for kind in PLANNED {
        let outcome = after(&[request(kind)], 1, &mut nursery);
        assert_eq!(outcome.count("pooler-paused"), 1, "{kind:?}");
    }
}

#[test]
fn a_failover_pauses_nothing() {
    let mut nursery = two_poolers(|_| ());
    for kind in [Kind::PowerLoss, Kind::Isolate, Kind::DiskHangs] {
        let outcome = after(&[on_primary(kind, 0, 28 * SEC)], 1, &mut nursery);
        assert_eq!(outcome.promotions, 1, "{kind:?}");
        assert!(!outcome.reached("pooler-paused"), "{kind:?}");
    }
}

#[test]
fn random_faults_around_planned_changes_leave_no_pooler_paused() {
    use Kind::*;
    let kinds = [
        Switchover,
        Restart,
        Shutdown,
        AgentCrash,
        AgentFreeze,
        LoopStall,
        PowerLoss,
        PgCrash,
        CutEtcd,
        CutClient,
        Isolate,
        EtcdDown,
        EtcdLossy,
        EtcdSlow,
        WatchLost,
        SlowPostgres,
    ];
    let mut nursery = two_poolers(|_| ());
    for seed in sim::effort::seeds(150) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut faults = vec![on_primary(PLANNED[rng.usize(..3)], SEC, 4 * SEC)];
        for _ in 0..3 {
            let kind = kinds[rng.usize(..kinds.len())];
            faults.push(Fault::random(&mut rng, kind, 3, 3 * SEC));
        }
        after(&faults, seed, &mut nursery);
    }
}
