//! How many schedules are run, and on how many threads.

use std::num::NonZeroUsize;

/// A number from the environment.
pub fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Threads to run schedules on.
pub fn threads() -> usize {
    std::thread::available_parallelism().map_or(2, NonZeroUsize::get)
}

/// Whether `./deploy/test` asks for a quick run. Only the test program `simulated` may depend on it, because
/// `./deploy/test --rest` repeats no other program.
pub fn is_quick() -> bool {
    std::env::var_os("GARDEN_QUICK").is_some()
}

/// The seeds of a scenario that must pass with each of them: `count`, or one in a quick run.
pub fn seeds(count: u64) -> std::ops::Range<u64> {
    if is_quick() { 0..1 } else { 0..count }
}
