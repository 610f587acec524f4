//! `rotate`: replaces the secrets of `init` while the cluster runs.
//!
//! | step | where | authority | passwords | passphrase |
//! |---|---|---|---|---|
//! | `begin` | kept directory | all new secrets, and a copy of the former ones | | |
//! | `prepare` | each host | trusts both; restarts etcd | PgBouncer uses a deputy role | checks the repository |
//! | `switch` | one host, then each follower | new certificates | new passwords | new passphrase, then new repository |
//! | `finish` | each host | trusts the new one; restarts etcd | drops the deputy | needs a proved backup |
//! | `end` | kept directory | deletes the former keys and passwords | | keeps the former one |
//!
//! `/hosts` records which host has made which step, and a step is refused until all have made the one before. The
//! followers carry out `switch`, because a role has only one password and a repository only one passphrase, so the hosts
//! must change within seconds of each other.

mod backups;
mod change;
mod directory;
mod finish;
mod passwords;
mod prepare;
mod progress;
mod save;
mod switch;
mod trust;
mod turn;

pub use change::must_not_be_staged;
pub use switch::follow;

use super::files::failed;
use super::host;
use crate::args::{Rotate, RotateStep};
use crate::error::{CtlResult, says};
use std::fs::File;
use std::path::Path;

/// Makes one step.
pub async fn rotate(args: &Rotate) -> CtlResult<()> {
    let _lock = match args.step {
        RotateStep::Begin(_) | RotateStep::End { .. } => None,
        _ => Some(lock()?),
    };
    match &args.step {
        RotateStep::Begin(args) => directory::begin(args),
        RotateStep::Prepare { file, outage } => prepare::prepare(file, *outage).await,
        RotateStep::Switch { force } => switch::switch(force.force).await,
        RotateStep::Finish {
            cancel,
            file,
            outage,
        } => finish::finish(*cancel, file.as_deref(), *outage).await,
        RotateStep::End { dir, receipt } => directory::end(dir, receipt),
        RotateStep::Save { dir } => save::save(dir).await,
    }
}

/// Keeps a second step on this host out. The kernel releases the lock when the process ends.
fn lock() -> CtlResult<File> {
    host::must_be_root()?;
    let path = Path::new("/run/garden-rotate.lock");
    let file = File::create(path).map_err(failed("write", path))?;
    file.try_lock().map(|()| file).or_else(|_| {
        says(
            "another `gardenctl rotate` is running on this host",
            "wait until it has ended",
        )
    })
}
