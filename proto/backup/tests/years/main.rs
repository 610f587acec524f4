//! A seeded model of years of backups. The real rules run on a repository in memory, which knows the truth about its
//! files; `checks.rs` compares the two. Each step of the leader may be interrupted.
//!
//! `MODEL_SEED` prints one run. `GARDEN_LONG` runs 10,000 new seeds, or `MODEL_RUNS` from `MODEL_FROM`.

mod checks;
mod events;
mod leader;
mod recovery;
mod world;

use checks::Broken;
use world::World;

/// A rule of version 0.6.0 in the place of today's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Former {
    /// The catalog alone says which backups exist.
    TrustsTheCatalog,
    /// Only the trial reads files.
    NeverVerifies,
    /// A restore uses the newest backup before its target.
    InsistsOnTheNewest,
    /// pgBackRest's retention decides, by the present reading of the clock.
    ExpiresByAge,
    /// Backups expire only after a successful one.
    ExpiresOnlyAfterABackup,
    /// The present settings are the retention.
    ForgetsTheRetention,
    /// The files of a failed backup stay.
    LeavesRemains,
    /// Backups are named by the clock alone.
    NamesByTheClock,
    /// A new tablespace changes neither the range nor the schedule.
    IgnoresTablespaces,
}

fn run(seed: u64, former: Option<Former>) -> Result<(), (Broken, String)> {
    let mut world = World::new(seed, former);
    let days = if seed.is_multiple_of(50) {
        3 * 365
    } else {
        100
    };
    let result = (0..days).try_for_each(|_| world.day());
    result.map_err(|broken| (broken, world.story.join("\n")))
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
fn the_guarantees_hold() {
    let is_long = std::env::var_os("GARDEN_LONG").is_some();
    let from =
        number("MODEL_FROM").unwrap_or_else(|| if is_long { fastrand::u64(..1 << 40) } else { 1 });
    let usual = if std::env::var_os("GARDEN_QUICK").is_some() {
        9
    } else {
        40
    };
    let runs = number("MODEL_RUNS").unwrap_or(if is_long { 10_000 } else { usual });
    if let Some(seed) = number("MODEL_SEED") {
        return run(seed, None).unwrap_or_else(|(broken, story)| panic!("{story}\n{broken:?}"));
    }
    let failed = (from..from + runs).filter_map(|seed| Some((seed, run(seed, None).err()?.0)));
    let failed = Vec::from_iter(failed.take(20));
    assert_eq!(failed, [], "MODEL_SEED=SEED prints a run");
    println!("{runs} seeds from {from} have passed");
}

#[test]
fn each_former_rule_breaks_a_guarantee() {
    for (former, expected) in [
        (Former::TrustsTheCatalog, Broken::FalseRange),
        (Former::NeverVerifies, Broken::FalseRange),
        (Former::IgnoresTablespaces, Broken::FalseRange),
        (Former::InsistsOnTheNewest, Broken::IntactDataNotRestored),
        (Former::ExpiresByAge, Broken::LastProvedExpired),
        (Former::ExpiresByAge, Broken::ExpiredEarly),
        (Former::ForgetsTheRetention, Broken::ExpiredEarly),
        (Former::ExpiresOnlyAfterABackup, Broken::NotThinned),
        (Former::LeavesRemains, Broken::Remains),
        (Former::NamesByTheClock, Broken::ScheduleStopped),
    ] {
        let breaks =
            |seed: &u64| run(*seed, Some(former)).is_err_and(|(broken, _)| broken == expected);
        let seed = (1..400).find(breaks);
        assert!(
            seed.is_some_and(|seed| run(seed, None).is_ok()),
            "{former:?} {expected:?}: {seed:?}"
        );
        println!("{former:?}: {expected:?} with seed {seed:?}");
    }
}
