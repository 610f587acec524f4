//! `rotate switch`, and the part of it that the follower carries out on each host.

use super::change::Change;
use super::progress::{self, Here};
use super::{backups, passwords, trust};
use crate::access::cluster::Cluster;
use crate::access::wait::until;
use crate::args::{Backup, BackupAction, Group, OneCluster};
use crate::error::{CtlResult, chain, declined, says};
use crate::output::console::{AFTER_INTERRUPT, confirm};
use crate::say;
use crate::setup::{renewal, roster};
use garden_backup::Access;
use proto::dcs::hosts::Rotation;
use std::time::Duration;

/// How long the followers may take.
const SWITCH_LIMIT: Duration = Duration::from_secs(120);

const NO_CHANGE: &str = "nothing was changed";

/// Lets all hosts switch, and waits until they have.
pub async fn switch(is_forced: bool) -> CtlResult<()> {
    let here = Here::open()?;
    let cluster = here.cluster().await?;
    let rotation = progress::read(&cluster)?;
    let change = Change::staged(&rotation.id)?;
    if !rotation.is_switching {
        check(&cluster, &rotation)?;
        let has_authority = change.as_ref().is_none_or(|it| it.authority().is_some());
        let question = "Do all applications, and the hosts with only HAProxy, have the ca.crt with both authorities?";
        if has_authority && !is_forced && !confirm(question)? {
            return declined(NO_CHANGE);
        }
        let cluster = cluster.read_again().await?;
        let begin = |rotation: &mut Rotation| {
            check(&cluster, rotation)?;
            rotation.is_switching = true;
            Ok(())
        };
        progress::update(&cluster, &rotation.id, begin).await?;
        say!("==> the hosts are switching");
    }
    let _ = AFTER_INTERRUPT.set("the hosts continue; repeat the command to wait for them");
    let all_have = async || {
        let cluster = cluster.read_again().await.map_err(|err| chain(&err))?;
        let rotation = progress::read(&cluster).map_err(|err| chain(&err))?;
        let lacking = progress::lacking(&cluster, &rotation.switched);
        lacking.map_or(Ok(()), |names| Err(format!("{names} has not switched")))
    };
    until(SWITCH_LIMIT, all_have).await.or_else(|why| {
        says(
            why,
            "see `journalctl -u garden-follow` there, and repeat the command",
        )
    })?;
    say!("==> all hosts use the new secrets");
    prove_backups(change.as_ref()).await?;
    say!("Success. Next, run on each host: gardenctl rotate finish");
    Ok(())
}

fn check(cluster: &Cluster, rotation: &Rotation) -> CtlResult<()> {
    let running = cluster.members().filter(|(_, record)| record.is_running());
    let running = running.map(|(name, _)| name.to_string()).collect();
    let (problem, advice) = if rotation.is_cancelled {
        ("the rotation was cancelled".into(), "Begin another one")
    } else if let Some(names) = progress::lacking(cluster, &rotation.prepared) {
        (
            format!("{names} has not prepared"),
            "Run `gardenctl rotate prepare` there",
        )
    } else if let Some(names) = progress::lacking(cluster, &running) {
        let advice = "Start it, or remove a lost host with `gardenctl retire`";
        (format!("{names} does not run"), advice)
    } else if cluster.leader().is_none() || cluster.config.pause {
        (
            "the cluster is paused, or has no leader".into(),
            "See `gardenctl doctor`",
        )
    } else {
        return Ok(());
    };
    says(problem, format!("{NO_CHANGE}. {advice}"))
}

/// Waits for the first backup in a new repository, and restores it. Until then, only the former one can be restored.
async fn prove_backups(change: Option<&Change>) -> CtlResult<()> {
    let Some(new) = change.and_then(|change| change.backups.as_ref()) else {
        return Ok(());
    };
    // The passwords and certificates have changed.
    let here = Here::open()?;
    let has_moved = async || {
        let cluster = here.cluster().await.map_err(|err| chain(&err))?;
        let state = backups::state(&here, &cluster, new).await;
        // The leader must first claim the repository.
        let state = state.filter(|state| state.access != Access::Unknown);
        state.ok_or(format!("the leader does not use {}", new.repository))
    };
    let state = until(SWITCH_LIMIT, has_moved).await;
    if backups::is_proved(&state.or_else(|why| says(why, "see `gardenctl doctor`"))?) {
        return Ok(());
    }
    let cluster = OneCluster {
        cluster_name: None,
        group: Group { group: None },
    };
    let action = BackupAction::Verify {
        cluster,
        member: None,
    };
    crate::backup::backup(&here.session, Backup { action }).await
}

/// One round of the follower. It fails until this host uses all new secrets. No part waits for another one.
pub async fn follow(cluster: &Cluster) -> CtlResult<()> {
    let rotation = roster::hosts(cluster)?.rotation;
    let Some(rotation) = rotation.filter(|it| it.is_switching && !it.is_complete) else {
        return Ok(());
    };
    let Some(change) = Change::staged(&rotation.id)? else {
        return Ok(());
    };
    let here = Here::open()?;
    let (has_passwords, mut outcome) = (!change.passwords.is_empty(), Ok(()));
    if has_passwords {
        outcome = passwords::switch(&here, cluster, &change).await;
    }
    if rotation.switched.contains(&here.me.name) {
        return outcome;
    }
    if let Some(new) = &change.backups {
        outcome = outcome.and(backups::switch(&here, cluster, &change.id, new).await);
    }
    if change.authority().is_some() {
        trust::use_new_certificates(&change)?;
        renewal::is_loaded().await.or_else(|why| says(why, ""))?;
    }
    outcome?;
    if has_passwords {
        passwords::must_be_loaded(cluster).await?;
    }
    progress::note(cluster, &change.id, &here.me, |it| &mut it.switched).await?;
    say!("This host uses the new secrets");
    Ok(())
}
