//! The part of `follow-members` that serves patch day: it ends the turn after a reboot, and records outdated processes.

use super::decide::Holder;
use super::{Patcher, outdated};
use crate::access::session::Session;
use crate::args::Global;
use crate::error::{CtlResult, chain};
use crate::say;
use crate::setup::files;
use crate::setup::host::CONFIG;
use std::time::Duration;

/// The pause between two inspections of the processes.
const INSPECT_EVERY: Duration = Duration::from_secs(30);

/// The pause between two checks whether the host is back.
const FINISH_EVERY: Duration = Duration::from_secs(2);

/// Runs until the process is stopped.
pub async fn follow_patches() -> ! {
    tokio::join!(finish_reboot(), inspect()).1
}

async fn inspect() -> ! {
    let mut known = None;
    loop {
        // Only the unit has the directory, and only an agent reads the file.
        let record = || match files::exists(outdated::DIR)? && files::exists(CONFIG)? {
            true => outdated::record(),
            false => Ok(()),
        };
        let recorded = tokio::task::spawn_blocking(move || record().map_err(|err| chain(&err)));
        let problem = recorded.await.ok().and_then(Result::err);
        if let Some(why) = problem.as_ref().filter(|_| problem != known) {
            say!("Problem: outdated processes are not recorded: {why}");
        }
        known = problem;
        tokio::time::sleep(INSPECT_EVERY).await;
    }
}

/// Returns when this host has no turn from before its boot. It waits without a limit, as the other hosts need it to.
async fn finish_reboot() {
    let (mut known, mut goal) = (None, None);
    loop {
        match attempt(&mut goal).await {
            Ok(None) => return,
            Ok(Some(why)) if known.as_ref() != Some(&why) => {
                say!("Patch day waits: {why}");
                known = Some(why);
            }
            // The other steps of the follower report a wrong configuration, and an etcd that does not respond.
            Ok(Some(_)) | Err(_) => {}
        }
        tokio::time::sleep(FINISH_EVERY).await;
    }
}

/// Returns what the turn still waits for.
async fn attempt(goal: &mut Option<proto::wal::Lsn>) -> CtlResult<Option<String>> {
    if !files::exists(CONFIG)? {
        return Ok(None);
    }
    let session = Session::open(&Global::of_file(CONFIG))?;
    let mut patcher = Patcher::new(&session)?;
    let (cluster, turn, holder) = patcher.read_turn().await?;
    let Some(turn) = turn.filter(|_| holder == Holder::MeBeforeBoot) else {
        return Ok(None);
    };
    let units = super::units::read()?;
    let unrest = patcher.unrest(&cluster, &units, Some(&turn), goal).await?;
    if unrest.is_none() && cluster.commit(&turn.release()).await? {
        say!("Patch day: this host is back, and its turn has ended");
    }
    Ok(unrest)
}
