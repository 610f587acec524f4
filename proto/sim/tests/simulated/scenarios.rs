//! Scenarios with a fixed sequence of faults. Each one runs with several seeds, must pass the general checks, and
//! asserts its own outcome for every seed.

use sim::clock::{MS, SEC, T};
use sim::faults::{Fault, Kind};
use sim::run::{Nursery, Outcome, Plan, Shape, grow, run};
use std::cell::Cell;

const SEEDS: u64 = 8;

pub fn shape() -> Shape {
    Shape {
        preset: None,
        nodes: 3,
        sync: "off",
        strict: false,
        count: 1,
        native: true,
        quorum_failover: true,
        patience: 1,
        failsafe: false,
        start_timeout: 300,
        rewind: true,
        wipe: true,
        backoff: 0,
        failsafe_off: false,
    }
}

/// A fault on the member that is the primary at that time.
pub fn on_primary(kind: Kind, at: T, lasts: T) -> Fault {
    Fault {
        kind,
        at,
        lasts,
        node: 0,
        other: 1,
        dice: 0,
        primary: true,
    }
}

pub fn on(node: usize, kind: Kind, at: T, lasts: T) -> Fault {
    Fault {
        node,
        primary: false,
        ..on_primary(kind, at, lasts)
    }
}

/// The first primary of a cluster of this shape, and its standbys.
pub fn roles(shape: &Shape) -> (usize, Vec<usize>) {
    let primary = Nursery::default().primary(shape);
    let standbys = (0..shape.nodes).filter(|n| *n != primary);
    (primary, standbys.collect())
}

/// Runs the faults with every seed. The cluster must stay safe and become healthy again, and `expected` must hold.
/// `SIM_TELL=1` prints the events.
#[track_caller]
pub fn scenario(shape: &Shape, faults: &[Fault], expected: impl Fn(&Outcome) -> bool) {
    let plan = Plan {
        seed: 0,
        shape: shape.clone(),
        faults: faults.to_vec(),
        birth: false,
        mutation: None,
        archive: false,
        conditions: Default::default(),
    };
    with_every_seed(plan, expected);
}

#[track_caller]
pub fn with_every_seed(mut plan: Plan, expected: impl Fn(&Outcome) -> bool) {
    let told = std::env::var_os("SIM_TELL").is_some();
    let mut nursery = Nursery::default();
    for seed in sim::effort::seeds(SEEDS) {
        plan.seed = seed;
        let outcome = run(&plan, &mut nursery, told);
        if told {
            println!("{}", outcome.trace.lines.join("\n"));
        }
        let Outcome {
            promotions, leader, ..
        } = outcome;
        let shape = &plan.shape;
        assert_eq!(outcome.failed, None, "seed {seed}, {shape:?}");
        assert!(
            expected(&outcome),
            "seed {seed}, {shape:?}: {promotions} promotions, leader {leader:?}, reached {:?}",
            outcome.trace.reached
        );
    }
}

#[test]
fn a_quiet_cluster_has_no_failover() {
    for sync in ["off", "on", "quorum"] {
        let shape = Shape { sync, ..shape() };
        scenario(&shape, &[], |o| o.promotions == 0 && o.acks > 20);
    }
}

/// The candidate of a switchover waits for its archive. `/sync` names no other member by then, so the candidate has to
/// name its successors when it gives up.
#[test]
fn another_member_takes_over_from_a_hanging_promotion_in_every_replication_mode() {
    for sync in ["off", "on", "quorum"] {
        let shape = Shape { sync, ..shape() };
        let healthy = grow(&shape, 1, false).expect("a healthy cluster");
        let (_, standbys) = roles(&shape);
        let listed = |n: &usize| sync == "off" || healthy.sync_key().lists(&healthy.names[*n]);
        let other = standbys.into_iter().find(listed).expect("a candidate");
        let hangs = on(other, Kind::RestoreHangs, SEC, 28 * SEC);
        let asked = Fault {
            other,
            ..on_primary(Kind::SwitchoverTo, SEC, SEC)
        };
        let plan = Plan {
            faults: vec![hangs, asked],
            // Otherwise the agent would end the call.
            mutation: Some(sim::mutation::Mutation::RestoreUnlimited),
            ..Plan::written(shape, &[])
        };
        with_every_seed(plan, |o| {
            o.reached("promotion-stuck") && o.leader != Some(other)
        });
    }
}

/// The claim on `/initialize` expires during `initdb`, and a second member creates the cluster too.
#[test]
fn a_member_that_lost_the_bootstrap_race_moves_its_data_aside_and_clones_the_winner() {
    let lost = |claimant| on(claimant, Kind::LeaseRevoked, 900 * MS, SEC);
    let plan = Plan {
        seed: 0,
        shape: shape(),
        faults: (0..3).map(lost).collect(),
        birth: true,
        mutation: None,
        archive: false,
        conditions: Default::default(),
    };
    let set_aside = Cell::new(0);
    with_every_seed(plan, |o| {
        // With other seeds `initdb` finishes before the claim expires.
        set_aside.set(set_aside.get() + o.count("bootstrap-set-aside") + o.count("job-cancel"));
        o.reached("clone") && !o.reached("operator-empties-directory")
    });
    assert!(set_aside.get() > 0);
}

#[test]
fn a_lost_primary_is_replaced_once() {
    for sync in ["off", "on", "quorum"] {
        let lost = on_primary(Kind::PowerLoss, SEC, 10 * SEC);
        scenario(&Shape { sync, ..shape() }, &[lost], |o| o.promotions == 1);
    }
}

#[test]
fn a_switchover_goes_to_its_candidate_despite_a_standby_with_a_higher_priority() {
    let shape = Shape {
        sync: "quorum",
        ..shape()
    };
    let (_, standbys) = roles(&shape);
    let preferred = Fault {
        dice: 2,
        ..on(standbys[1], Kind::FailoverTag, 0, 20 * SEC)
    };
    let asked = Fault {
        other: standbys[0],
        ..on_primary(Kind::SwitchoverTo, 2 * SEC, 2 * SEC)
    };
    scenario(&shape, &[preferred, asked], |o| {
        o.promotions == 1 && o.leader == Some(standbys[0])
    });
}

#[test]
fn a_switchover_goes_to_its_candidate_although_the_other_voter_does_not_respond() {
    let shape = Shape {
        sync: "quorum",
        ..shape()
    };
    let (_, standbys) = roles(&shape);
    let cut = Fault {
        other: standbys[1],
        ..on(standbys[0], Kind::CutAgents, 0, 20 * SEC)
    };
    let asked = Fault {
        other: standbys[0],
        ..on_primary(Kind::SwitchoverTo, 2 * SEC, 2 * SEC)
    };
    scenario(&shape, &[cut, asked], |o| {
        o.promotions == 1 && o.leader == Some(standbys[0])
    });
}

#[test]
fn a_preferred_standby_without_etcd_does_not_block_a_failover() {
    let (_, standbys) = roles(&shape());
    let preferred = Fault {
        dice: 2,
        ..on(standbys[1], Kind::FailoverTag, 0, 60 * SEC)
    };
    let cut = on(standbys[1], Kind::CutEtcd, SEC, 59 * SEC);
    let stopped = on_primary(Kind::Shutdown, 2 * SEC, 58 * SEC);
    scenario(&shape(), &[preferred, cut, stopped], |o| {
        o.promotions == 1 && o.leader == Some(standbys[0])
    });
}

#[test]
fn a_switchover_takes_one_promotion() {
    for (sync, kind) in [
        ("off", Kind::Switchover),
        ("on", Kind::Switchover),
        ("quorum", Kind::SwitchoverTo),
    ] {
        let shape = Shape { sync, ..shape() };
        let (primary, standbys) = roles(&shape);
        for other in standbys {
            let asked = Fault {
                other,
                // Long enough for the request to be carried out before the cluster counts as settled.
                ..on_primary(kind, SEC, 2 * SEC)
            };
            scenario(&shape, &[asked], |o| {
                let chosen = kind == Kind::Switchover || o.leader == Some(other);
                o.promotions == 1 && o.leader != Some(primary) && chosen
            });
        }
    }
}

#[test]
fn a_leader_that_was_fenced_while_its_agent_was_down_leads_again_if_nobody_else_can() {
    let alone = Shape {
        nodes: 1,
        ..shape()
    };
    // The only member has a lease of two thirds of `ttl`.
    let down = on(0, Kind::AgentCrash, SEC, 18 * SEC);
    scenario(&alone, &[down], |o| {
        o.reached("race-claim") && o.promotions == 1 && o.leader == Some(0)
    });
}

/// Every response of the guardian wakes the loop, so an order that is repeated at once would never end.
#[test]
fn a_leader_without_its_record_does_not_keep_asking_the_guardian() {
    let quorum = Shape {
        sync: "quorum",
        ..shape()
    };
    let (primary, _) = roles(&quorum);
    let hangs = on_primary(Kind::LoopStall, SEC, 9 * SEC);
    scenario(&quorum, &[hangs], |o| {
        o.leader != Some(primary) && o.count("inherit") + o.count("arm-first") < 50
    });
}

/// The frozen primary still holds the lease that the lost etcd gave it.
#[test]
fn a_standby_does_not_take_over_merely_because_etcd_was_wiped() {
    let frozen = on_primary(Kind::NodeFreeze, SEC, 4 * SEC);
    let wiped = on(0, Kind::EtcdWiped, 1_100 * MS, SEC);
    for patience in [1, 3] {
        let shape = Shape {
            patience,
            ..shape()
        };
        let (primary, _) = roles(&shape);
        scenario(&shape, &[frozen.clone(), wiped.clone()], |o| {
            o.reached("race-not-allowed") && o.leader == Some(primary)
        });
    }
}

/// The guardian accepts no lower epoch, so a leader that began again at epoch one would be fenced at its old deadline.
#[test]
fn epochs_keep_increasing_after_the_record_or_all_of_etcd_is_lost() {
    let failover = on_primary(Kind::PowerLoss, SEC, 8 * SEC);
    for lost in [Kind::EtcdWiped, Kind::RecordDeleted] {
        let faults = [failover.clone(), on(0, lost, 14 * SEC, SEC)];
        scenario(&shape(), &faults, |o| o.promotions == 1 && o.epoch > 2);
    }
}

/// A rewind from a source that refuses connections fails within a millisecond, so retries need a delay.
#[test]
fn a_failed_rewind_is_retried_after_a_delay() {
    let (primary, _) = roles(&shape());
    let isolated = Fault {
        // Clients on the primary's side continue to write, so its WAL diverges.
        dice: 1,
        ..on_primary(Kind::Isolate, SEC, 10 * SEC)
    };
    let fails = Fault {
        dice: 2,
        ..on(primary, Kind::JobFails, 10_900 * MS, 8 * SEC)
    };
    scenario(&shape(), &[isolated, fails], |o| {
        o.reached("job-failed") && (1..10).contains(&o.count("rewind"))
    });
}

#[test]
fn a_primary_that_crashes_while_a_switchover_is_prepared_recovers() {
    let shape = Shape {
        sync: "on",
        native: false,
        ..shape()
    };
    let stopped = on_primary(Kind::AgentFreeze, SEC, 1_300 * MS);
    let asked = on_primary(Kind::Switchover, 1_500 * MS, SEC);
    let crash = on_primary(Kind::PgCrash, 1_800 * MS, SEC);
    scenario(&shape, &[stopped, asked, crash], |o| {
        o.reached("recover-primary") || o.promotions == 1
    });
}

/// The restarted agent must adopt the lease record, or it would stop PostgreSQL when the pause ends.
#[test]
fn an_agent_restarted_in_pause_remains_the_leader_when_the_pause_ends() {
    let pause = on_primary(Kind::Pause, 2 * SEC, 12 * SEC);
    let restart = on_primary(Kind::AgentCrash, 4 * SEC, 5 * SEC);
    for native in [true, false] {
        let shape = Shape { native, ..shape() };
        let (primary, _) = roles(&shape);
        scenario(&shape, &[pause.clone(), restart.clone()], |o| {
            o.promotions == 0 && o.leader == Some(primary) && !o.reached("lease-spent")
        });
    }
}

/// Both members are promoted from the same position, and neither has seen the other's timeline.
#[test]
fn two_promotions_never_make_the_same_timeline() {
    let two = Shape {
        nodes: 2,
        native: false,
        ..shape()
    };
    let (primary, standbys) = roles(&two);
    let first = on(primary, Kind::Shutdown, SEC, 8 * SEC);
    let second = on(standbys[0], Kind::Shutdown, 5 * SEC, 11 * SEC);
    scenario(&two, &[first, second], |o| {
        o.promotions == 2 && o.timeline == 3
    });
}

/// Under quorum commit a member of `/sync` may lack what the others have acknowledged.
#[test]
fn the_candidate_of_a_switchover_needs_votes_when_the_leader_is_gone() {
    let quorum = Shape {
        sync: "quorum",
        start_timeout: 0,
        ..shape()
    };
    for other in roles(&quorum).1 {
        let behind = Fault {
            other,
            ..on_primary(Kind::CutPg, SEC, 4 * SEC)
        };
        let asked = Fault {
            other,
            ..on_primary(Kind::SwitchoverTo, 3_100 * MS, SEC)
        };
        let gone = on_primary(Kind::Isolate, 3_100 * MS + 1, 8 * SEC);
        scenario(&quorum, &[behind, asked, gone], |o| {
            !o.reached("race-candidate") && o.promotions > 0 && o.leader != Some(other)
        });
    }
}

/// A failsafe grant (the member will not take over for a time) is stored on disk, so it survives a restart of the
/// agent.
#[test]
fn a_restarted_agent_does_not_take_over_while_its_failsafe_grant_may_be_valid() {
    let failsafe = Shape {
        nodes: 2,
        failsafe: true,
        native: false,
        ..shape()
    };
    let (primary, standbys) = roles(&failsafe);
    let faults = [
        on_primary(Kind::CutEtcd, SEC, 28 * SEC),
        on_primary(Kind::NodeFreeze, 15 * SEC, 14 * SEC),
        on(standbys[0], Kind::AgentCrash, 16 * SEC, 200 * MS),
    ];
    scenario(&failsafe, &faults, |o| {
        o.reached("failsafe") && o.reached("race-not-allowed") && o.leader == Some(primary)
    });
}

/// Without a pause between the attempts the member would use up an epoch every few milliseconds.
#[test]
fn a_member_whose_promotions_fail_steps_aside() {
    let alone = Shape {
        nodes: 1,
        ..shape()
    };
    let refused = on(0, Kind::PromotionRefused, SEC, SEC);
    let restarted = on(0, Kind::PowerLoss, SEC, 3 * SEC);
    let waits = on(0, Kind::CutClient, SEC, 12 * SEC);
    scenario(&alone, &[refused, restarted, waits], |o| {
        o.reached("release-pre-promote") && o.reached("race-not-allowed") && o.epoch < 5
    });
}

/// The timelines made by hand have higher numbers, but their members have too few votes.
#[test]
fn promotions_by_hand_do_not_keep_the_last_leader_from_leading_again() {
    let five = Shape {
        nodes: 5,
        sync: "quorum",
        quorum_failover: false,
        patience: 3,
        ..shape()
    };
    let (primary, standbys) = roles(&five);
    let faults = [
        on_primary(Kind::PowerLoss, 300 * MS, 8 * SEC),
        on(standbys[0], Kind::PromotedByHand, 500 * MS, SEC),
        on(standbys[1], Kind::PromotedByHand, 700 * MS, SEC),
    ];
    scenario(&five, &faults, |o| o.leader == Some(primary));
}

/// Crash recovery makes commits visible that no standby has, and that the next primary may never have.
#[test]
fn clients_are_held_back_from_the_beginning_of_a_crash_recovery() {
    let isolated = Fault {
        dice: 7,
        ..on_primary(Kind::Isolate, 3_500 * MS, 3 * SEC)
    };
    let killed = on_primary(Kind::GuardianKilled, 4_500 * MS, SEC);
    for sync in ["on", "quorum"] {
        let faults = [isolated.clone(), killed.clone()];
        scenario(&Shape { sync, ..shape() }, &faults, |o| {
            o.promotions == 1 && !o.reached("read-after-crash")
        });
    }
}

/// The old leader must still count towards the failover quorum while it rejoins, or that quorum could not be reached.
/// In mode `on`, as in Patroni, no member may lead before the first standby is in `/sync` again.
#[test]
fn a_leader_lost_soon_after_a_switchover_is_replaced() {
    for quorum_failover in [true, false] {
        let shape = Shape {
            sync: "quorum",
            quorum_failover,
            ..shape()
        };
        let healthy = grow(&shape, 1, false).expect("a healthy cluster");
        for step in 0..12 {
            // The leader is lost at various times after it has written its name into `/sync`.
            let lost = 1_600 * MS + step * 250 * MS;
            let mut world = healthy.clone();
            world.rng = fastrand::Rng::with_seed(step);
            let faults = [
                on_primary(Kind::Switchover, SEC, SEC),
                on_primary(Kind::PowerLoss, lost, 100 * SEC),
            ];
            world.plan_faults(&faults);
            world.run_for(lost + 20 * SEC);
            assert_eq!(world.failed, None, "lost after {} ms", lost / MS);
            let leader = world.leader();
            assert!(leader.is_ok(), "lost after {} ms: {leader:?}", lost / MS);
        }
    }
}
