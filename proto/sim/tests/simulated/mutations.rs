//! The mutation table: each known mistake is put back into the simulated agent, and
//! the schedules must find it. Prints the mistake, how many schedules it took, and what broke. One that is not
//! found fails the test.
//!
//! Most mutations need a rare combination of faults, so they have schedules that target them ([`sim::aimed`]); the
//! others are found by chance, among faults that concern them. `MUTATION=Name` tests only one, `MUTATION_RUNS=k` sets
//! the number of schedules; with `MUTATION_SEED=n` it prints the trace of one schedule, and with `MUTATION_WITHOUT=1`
//! that of the same schedule without the mistake.

use sim::aimed;
use sim::effort::{number, threads};
use sim::mutation::Mutation;
use sim::run::{Nursery, Plan, run};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The maximum number of schedules for each mutation. The rarest bug shows in one schedule of sixty.
const SCHEDULES_MAX: u64 = 1_000;

/// The schedule for a mutation and a seed. Every mistake must be found with the default timing.
fn planner(mutation: Mutation, seed: u64, nursery: &mut Nursery) -> Plan {
    mutation.plan(seed, nursery).with_default_timing(nursery)
}

/// Returns how many schedules were needed to detect the mutation, and the violation. The same plan without the mistake
/// must pass, or it would prove nothing.
fn hunt(mutation: Mutation, most: u64, nursery: &mut Nursery) -> Option<(u64, String)> {
    (0..most).find_map(|seed| {
        let mut plan = planner(mutation, seed, nursery);
        let why = run(&plan, nursery, false).new_failure()?;
        plan.mutation = None;
        let without = run(&plan, nursery, false).new_failure();
        assert_eq!(
            without, None,
            "{mutation:?} seed {seed}: fails without it too"
        );
        Some((seed + 1, why))
    })
}

/// Prints the trace of one schedule, with or without the mutation.
fn tell(mutation: Mutation, seed: u64) {
    let mut nursery = Nursery::default();
    let mut plan = planner(mutation, seed, &mut nursery);
    if number("MUTATION_WITHOUT").is_some() {
        plan.mutation = None;
    }
    println!("{plan:#?}");
    let outcome = run(&plan, &mut nursery, true);
    let lines = outcome.trace.lines.join("\n");
    println!("{lines}\n{:?}", outcome.failed);
}

fn line(mutation: Mutation, found: Option<&(u64, String)>, most: u64) -> String {
    let how = if aimed::is_at(mutation) {
        "aimed"
    } else {
        "chance"
    };
    let shown = match found {
        Some((runs, why)) => {
            let short: String = why.chars().take(70).collect();
            format!("{runs:>6}  {short}")
        }
        None => format!("not found in {most}"),
    };
    format!("{:<70} {how:<6} {shown}", mutation.text())
}

/// Runs `work` for each mutation, on all processors.
fn each(mutations: &[Mutation], work: impl Fn(Mutation, &mut Nursery) + Sync) {
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..threads() {
            scope.spawn(|| {
                let mut nursery = Nursery::default();
                while let Some(mutation) = mutations.get(next.fetch_add(1, Ordering::Relaxed)) {
                    work(*mutation, &mut nursery);
                }
            });
        }
    });
}

#[test]
fn every_known_mistake_is_found() {
    let most = number("MUTATION_RUNS").unwrap_or(SCHEDULES_MAX);
    let only = std::env::var("MUTATION").ok();
    let wanted = |m: &&Mutation| only.as_ref().is_none_or(|name| *name == format!("{m:?}"));
    let hunted: Vec<Mutation> = Mutation::ALL.iter().filter(wanted).copied().collect();
    if let ([one], Some(seed)) = (&hunted[..], number("MUTATION_SEED")) {
        return tell(*one, seed);
    }
    let missed = Mutex::new(Vec::new());
    println!("{:<70} how    schedules, and what broke", "the mistake");
    each(&hunted, |mutation, nursery| {
        let found = hunt(mutation, most, nursery);
        println!("{}", line(mutation, found.as_ref(), most));
        if found.is_none() {
            missed.lock().expect("no thread panics").push(mutation);
        }
    });
    let missed = missed.into_inner().expect("no thread panicked");
    assert!(!hunted.is_empty(), "no mistake has this name: {only:?}");
    assert!(missed.is_empty(), "not found: {missed:?}");
}

/// A schedule that targets a mutation must pass when the mutation is disabled.
#[test]
fn schedules_that_target_a_mutation_pass_without_it() {
    let most = number("MUTATION_RUNS").unwrap_or(8);
    each(Mutation::ALL, |mutation, nursery| {
        for seed in 0..most {
            let Some(mut plan) = aimed::plan(mutation, seed, nursery) else {
                return;
            };
            plan.mutation = None;
            let failed = run(&plan, nursery, false).new_failure();
            assert_eq!(failed, None, "aimed at {mutation:?}, seed {seed}");
        }
    });
}
