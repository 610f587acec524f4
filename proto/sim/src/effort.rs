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
