//! The checkpoints before a stop that `gardenctl` orders. They end by the same rule as an agent's preparation.

use crate::error::CtlResult;
use proto::core::seen::Checkpoints;
use std::time::Instant;

/// Runs `checkpoint` until another one would hardly shorten the shutdown.
///
/// # Errors
/// The first error of `checkpoint`.
pub async fn repeat(checkpoint: impl AsyncFn() -> CtlResult<()>) -> CtlResult<()> {
    let mut rounds = Checkpoints::default();
    while !rounds.suffice {
        let began = Instant::now();
        checkpoint().await?;
        rounds.note(began.elapsed());
    }
    Ok(())
}
