//! `garden-agent survey`: prints what the repository of `PATRONI_CONFIGURATION` contains, for `gardenctl`. It only reads.

use crate::backup::recovery;
use crate::backup::repository::Repository;
use anyhow::Result;
use garden_config::{Loader, env};
use tokio_util::sync::CancellationToken;

/// Runs the command.
pub fn main() -> Result<()> {
    let settings = Loader::new(None, env::capture())?.load_any()?.backup()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let work = recovery::temporary()?;
    let contents = runtime.block_on(async {
        let repository = Repository::at(&settings, &settings.stanza, &work)?;
        repository.contents(&CancellationToken::new()).await
    });
    // A thread may still wait for a share that hangs.
    runtime.shutdown_background();
    recovery::remove(&work)?;
    Ok(serde_json::to_writer(std::io::stdout(), &contents?)?)
}
