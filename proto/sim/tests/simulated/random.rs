//! Seeded random runs of the simulator: a schedule is one cluster, its faults, and the recovery after them.
//!
//! `SIM_RUNS=k` sets the number of schedules, `SIM_FROM=n` the first seed, `SIM_SECONDS=s` a time limit. `SIM_SEED=n`
//! prints the events of one schedule, and with `SIM_SHRINK=1` those of the fewest faults with which it still fails.
//! `SIM_BIRTH=1` runs only schedules whose faults come while the cluster is being created. `SIM_FAILURES=k` stops each thread
//! after so many failures. `SIM_MUTATION=Name` puts a known mistake in, to see how soon chance finds it.
//! `SIM_EACH=1` prints the primary stops and failovers of each schedule. `SIM_DEFECT=words` replaces the random faults
//! by those of a known defect. `SIM_STEP=k` runs only every k-th seed. `SIM_LIKE=n` gives every schedule the faults of
//! seed n, so that only the timing varies. `SIM_OLDER_DISKS=k` reverts disks in one of k schedules, or with 0 in none.
//! `SIM_LIST=1` prints the seeds that end without a leader or need an operator, to compare two versions of the rules.
//! `SIM_TRIED_BACKUPS=k` and `SIM_MEASUREMENTS=k` do the same for backups that were tried, and for measurements that fail.
//! `SIM_FOREIGNERS=k` adds a replication client with a member's name to one of k schedules, and `SIM_LASTING=k` neighbours
//! that stay broken. `SIM_AUTO_REINIT=k` turns `garden.auto_reinit` on in one of k schedules with the default settings.
//! `SIM_DAMAGE=k` damages pages in one of k schedules.

use sim::effort::{is_quick, number, threads};
use sim::mutation::Mutation;
use sim::run::{Nursery, Plan, run, shrink};
use sim::{coverage, defects};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

const DEFAULT_RUNS: u64 = 2_000;
const QUICK_RUNS: u64 = 200;

const OLDER_DISKS_ONE_IN: u64 = 6;
const TRIED_BACKUPS_ONE_IN: u64 = 12;
const UNATTENDED_ONE_IN: u64 = 8;
const FOREIGNERS_ONE_IN: u64 = 12;
const LASTING_ONE_IN: u64 = 6;
const AUTO_REINIT_ONE_IN: u64 = 6;
const DAMAGE_ONE_IN: u64 = 6;
const MEASUREMENTS_ONE_IN: u64 = 6;

/// Enough to reach every rule.
const LONG_RUNS: u64 = 200_000;

/// The run stops after this many failures, because more would add no information.
const FAILURES_MAX: u64 = 20;

#[derive(Default)]
struct Total {
    runs: u64,
    repeated: u64,
    faults: u64,
    events: u64,
    promotions: u64,
    acks: u64,
    strict: u64,
    /// The seeds whose schedules have ended without a leader.
    leaderless: Vec<u64>,
    /// The seeds whose schedules got their leader only with the help of an operator.
    helped: Vec<u64>,
    time: u64,
    reached: BTreeMap<&'static str, u64>,
    failures: BTreeMap<u64, String>,
    /// The seeds that have shown each known open defect.
    known: BTreeMap<&'static str, Vec<u64>>,
}

impl Total {
    fn add(&mut self, more: Self) {
        self.runs += more.runs;
        self.repeated += more.repeated;
        self.faults += more.faults;
        self.events += more.events;
        self.promotions += more.promotions;
        self.acks += more.acks;
        self.strict += more.strict;
        self.leaderless.extend(more.leaderless);
        self.helped.extend(more.helped);
        self.time += more.time;
        for (what, count) in more.reached {
            *self.reached.entry(what).or_default() += count;
        }
        for (name, seeds) in more.known {
            self.known.entry(name).or_default().extend(seeds);
        }
        self.failures.extend(more.failures);
    }

    fn one(&mut self, seed: u64, nursery: &mut Nursery) {
        let plan = plan_of(seed);
        let outcome = run(&plan, nursery, false);
        if seed.is_multiple_of(100) {
            let again = run(&plan, nursery, false);
            let (first, second) = (outcome.trace.trace, again.trace.trace);
            assert_eq!(first, second, "seed {seed} is not repeatable");
            self.repeated += 1;
        }
        if number("SIM_EACH").is_some() {
            let (stops, failovers) = (outcome.count("primary-stopped"), outcome.promotions);
            println!("each {seed}: {stops} stops, {failovers} failovers");
        }
        self.runs += 1;
        self.faults += plan.faults.len() as u64;
        self.events += outcome.events;
        self.promotions += u64::from(outcome.promotions);
        self.acks += outcome.acks;
        self.strict += outcome.strict_acks;
        self.time += outcome.time;
        let by_operator = outcome.reached("operator-names-candidate")
            || outcome.reached("operator-follows-advice");
        if outcome.leader.is_none() {
            self.leaderless.push(seed);
        } else if by_operator {
            self.helped.push(seed);
        }
        outcome.trace.add_to(&mut self.reached);
        for defect in defects::OPEN.iter().filter(|d| outcome.reached(d.name)) {
            self.known.entry(defect.name).or_default().push(seed);
        }
        if let Some(why) = outcome.new_failure() {
            // The report comes only at the end, which may be half an hour away.
            println!("failed with SIM_SEED={seed}: {why}");
            self.failures.insert(seed, why);
        }
    }
}

fn plan_of(seed: u64) -> Plan {
    if let Ok(words) = std::env::var("SIM_DEFECT") {
        let defect = defects::OPEN.iter().find(|d| d.name.contains(&words));
        return Plan {
            seed,
            ..(defect.expect("a part of a defect's name").schedule)()
        };
    }
    let mutation = std::env::var("SIM_MUTATION").ok().map(|name| {
        let mut all = Mutation::ALL.iter().copied();
        all.find(|mutation| format!("{mutation:?}") == name)
            .expect("the name of a mutation")
    });
    Plan {
        seed,
        mutation,
        ..Plan::of_seed(number("SIM_LIKE").unwrap_or(seed))
            .with_auto_reinit(number("SIM_AUTO_REINIT").unwrap_or(AUTO_REINIT_ONE_IN))
            .with_damage(number("SIM_DAMAGE").unwrap_or(DAMAGE_ONE_IN))
            .with_older_disks(number("SIM_OLDER_DISKS").unwrap_or(OLDER_DISKS_ONE_IN))
            .with_tried_backup(number("SIM_TRIED_BACKUPS").unwrap_or(TRIED_BACKUPS_ONE_IN))
            .with_unattended_primary(number("SIM_UNATTENDED").unwrap_or(UNATTENDED_ONE_IN))
            .with_failed_measurements(number("SIM_MEASUREMENTS").unwrap_or(MEASUREMENTS_ONE_IN))
            // Late, because the leader needs time to find it before any other fault.
            .with_foreigner(number("SIM_FOREIGNERS").unwrap_or(FOREIGNERS_ONE_IN))
            .with_lasting_conditions(number("SIM_LASTING").unwrap_or(LASTING_ONE_IN))
    }
}

fn tell(seed: u64) {
    let mut nursery = Nursery::default();
    let mut plan = plan_of(seed);
    if number("SIM_SHRINK").is_some() {
        plan = shrink(&plan, &mut nursery);
    }
    println!("{plan:#?}");
    let outcome = run(&plan, &mut nursery, true);
    for line in &outcome.trace.lines {
        println!("{line}");
    }
    println!("{:?}", outcome.failed);
    assert!(outcome.failed.is_none(), "seed {seed}");
}

fn work(next: &AtomicU64, end: u64, until: Option<Instant>, total: &Mutex<Total>) {
    let mut nursery = Nursery::default();
    let mut mine = Total::default();
    let most = number("SIM_FAILURES").unwrap_or(FAILURES_MAX);
    while (mine.failures.len() as u64) < most && until.is_none_or(|until| Instant::now() < until) {
        let seed = next.fetch_add(number("SIM_STEP").unwrap_or(1).max(1), Ordering::Relaxed);
        if seed >= end {
            break;
        }
        if number("SIM_BIRTH").is_some() && !Plan::of_seed(seed).birth {
            continue;
        }
        mine.one(seed, &mut nursery);
    }
    total.lock().expect("no thread panics").add(mine);
}

fn report(total: &Total, took: Duration) {
    let seconds = |ns: u64| ns as f64 / 1e9;
    println!(
        "{} schedules in {:.0} s on {} threads, {} of them twice: {} faults, {:.0} h of virtual time ({:.1} s \
         each), {} events, {} commits acknowledged, {} of them strictly",
        total.runs,
        took.as_secs_f64(),
        threads(),
        total.repeated,
        total.faults,
        seconds(total.time) / 3600.0,
        seconds(total.time) / total.runs.max(1) as f64,
        total.events,
        total.acks,
        total.strict
    );
    let count = |what| total.reached.get(what).unwrap_or(&0);
    println!(
        "totals: {} primary stops ({} by an agent, the others by a guardian or a fault), {} failovers",
        count("primary-stopped"),
        count("primary-stopped-by-agent"),
        total.promotions
    );
    for (what, seeds) in [
        ("ended without a leader", &total.leaderless),
        ("needed an operator to name a leader", &total.helped),
    ] {
        println!("{} schedules {what}", seeds.len());
        if number("SIM_LIST").is_some() {
            println!("    {seeds:?}");
        }
    }
    print!("{}", coverage::table(&total.reached));
    for defect in defects::OPEN {
        let seeds = total.known.get(defect.name).map_or(&[][..], Vec::as_slice);
        let first = seeds.iter().min().map(|seed| format!(" (seed {seed})"));
        println!(
            "known defect in {:>5} schedules: {}{}",
            seeds.len(),
            defect.name,
            first.unwrap_or_default()
        );
    }
}

#[test]
fn every_listed_defect_is_still_open() {
    let mut nursery = Nursery::default();
    let mut shows = |defect: &defects::Defect| {
        let mut plan = (defect.schedule)();
        (0..100).any(|seed| {
            plan.seed = seed;
            run(&plan, &mut nursery, false).reached(defect.name)
        })
    };
    let fixed: Vec<_> = defects::OPEN
        .iter()
        .filter(|d| !shows(d))
        .map(|d| d.name)
        .collect();
    assert!(
        fixed.is_empty(),
        "remove from defects::OPEN, and keep the schedule as a scenario: {fixed:?}"
    );
}

/// `SIM_TELL=1` prints the rules that each plan reaches.
#[test]
fn plans_that_failed_once_pass() {
    let mut nursery = Nursery::default();
    let mut failures = Vec::new();
    for (what, plan) in sim::regressions::plans() {
        let mut variants = vec![plan.clone()];
        if plan.shape.patience < 4 {
            // These plans were found with a shorter lease than any that can be set now. So they also run with the
            // shortest one, and at half the speed.
            let mut shortest = plan.clone();
            shortest.shape.failsafe_off = false;
            variants.extend([shortest, plan.stretched(2)]);
        }
        for (variant, plan) in variants.iter().enumerate() {
            let outcome = run(plan, &mut nursery, false);
            if std::env::var_os("SIM_TELL").is_some() {
                println!("{what}: {:?}", outcome.trace.reached);
            }
            let failure = |why| format!("{what} (variant {variant}): {why}");
            failures.extend(outcome.failed.map(failure));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
#[ignore = "long: part of `schedules`"]
fn plans_that_failed_once_pass_with_the_default_timing() {
    let mut nursery = Nursery::default();
    let mut failures = Vec::new();
    for (what, plan) in sim::regressions::plans() {
        for stretch in 1..=3 {
            let plan = plan
                .clone()
                .with_default_timing(&mut nursery)
                .stretched(stretch);
            let failed = run(&plan, &mut nursery, false).new_failure();
            failures.extend(failed.map(|why| format!("{what}, stretched by {stretch}: {why}")));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Runs `runs` schedules from seed `from` on, unless the environment says otherwise, and fails if one of them does.
fn run_schedules(from: u64, runs: u64) -> Total {
    let from = number("SIM_FROM").unwrap_or(from);
    let runs = number("SIM_RUNS").unwrap_or(runs);
    println!("seeds from SIM_FROM={from}");
    let began = Instant::now();
    let until = number("SIM_SECONDS").map(|s| began + Duration::from_secs(s));
    let next = AtomicU64::new(from);
    let total = Mutex::new(Total::default());
    std::thread::scope(|scope| {
        for _ in 0..threads() {
            scope.spawn(|| work(&next, from + runs, until, &total));
        }
    });
    let total = total.into_inner().expect("no thread panicked");
    report(&total, began.elapsed());
    let mut nursery = Nursery::default();
    for (seed, why) in &total.failures {
        let plan = shrink(&plan_of(*seed), &mut nursery);
        let kinds: Vec<_> = plan.faults.iter().map(|fault| fault.kind).collect();
        println!(
            "seed {seed}: {kinds:?} in {}{}: {why}",
            plan.shape, plan.conditions
        );
    }
    if let Some((seed, why)) = total.failures.iter().next() {
        panic!(
            "{} seeds fail, the first is SIM_SEED={seed}: {why}",
            total.failures.len()
        );
    }
    total
}

#[test]
fn fixed_seeds_break_no_guarantee() {
    match number("SIM_SEED") {
        Some(seed) => tell(seed),
        None if is_quick() => drop(run_schedules(0, QUICK_RUNS)),
        None => drop(run_schedules(0, DEFAULT_RUNS)),
    }
}

#[test]
#[ignore = "long: 200,000 schedules"]
fn many_schedules_reach_every_rule() {
    let gaps = coverage::gaps(&run_schedules(0, LONG_RUNS).reached);
    assert!(gaps.is_empty(), "{}", gaps.join("\n"));
}

#[test]
#[ignore = "long: 200,000 schedules that differ from run to run"]
fn new_seeds_break_no_guarantee() {
    let now = SystemTime::UNIX_EPOCH
        .elapsed()
        .expect("a clock after 1970");
    // A million seeds for each second, so that two runs do not overlap.
    run_schedules(now.as_secs() * 1_000_000, LONG_RUNS);
}
