//! Tokio's paused clock, for tests that ask whether a driver waits for a timer. Needs a runtime with one thread.

use std::time::Duration;

/// If the work has not finished after this much real time, it is assumed to be waiting for a timer.
const LIMIT: Duration = Duration::from_secs(30);

/// Runs `work` with Tokio's clock paused, so the result does not depend on the speed of the machine.
///
/// # Panics
/// When `work` finishes only after a timer has fired.
pub async fn without_timers<T>(work: impl Future<Output = T>) -> T {
    // Tokio does not advance a paused clock while a blocking task runs.
    let (_running, finished) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || finished.recv_timeout(LIMIT));
    let (result, waited) = in_virtual_time(work).await;
    assert_eq!(waited, Duration::ZERO, "it waited for a timer");
    result
}

/// Runs `work` with a clock that jumps to the next timer whenever the runtime is idle, and returns how far it jumped.
pub async fn in_virtual_time<T>(work: impl Future<Output = T>) -> (T, Duration) {
    tokio::time::pause();
    let began = tokio::time::Instant::now();
    let result = work.await;
    let waited = began.elapsed();
    tokio::time::resume();
    (result, waited)
}
