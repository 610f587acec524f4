//! Waits for a condition, with a time limit. The error says what was missing last.

use anyhow::{Result, bail};
use std::future::Future;
use std::time::{Duration, Instant};

/// How often a condition is checked.
pub const POLL: Duration = Duration::from_millis(50);

/// Waits until the condition holds.
///
/// # Errors
/// When it does not hold within `limit`. The error says what we waited for and what was missing last.
pub async fn until<T, F, R>(what: &str, limit: Duration, mut look: F) -> Result<T>
where
    F: FnMut() -> R,
    R: Future<Output = Result<T, String>>,
{
    let end = Instant::now() + limit;
    loop {
        let missing = match look().await {
            Ok(value) => return Ok(value),
            Err(missing) => missing,
        };
        if Instant::now() > end {
            bail!("waited {} for {what}: {missing}", proto::time::human(limit));
        }
        tokio::time::sleep(POLL).await;
    }
}
