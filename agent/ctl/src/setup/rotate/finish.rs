//! `rotate finish`: this host no longer accepts the secrets that are not in use.

use super::change::{Change, STAGED, receipt};
use super::progress::{self, Here};
use super::{backups, passwords, prepare, trust, turn};
use crate::access::cluster::Cluster;
use crate::args::EtcdOutage;
use crate::error::{CtlResult, says};
use crate::say;
use crate::setup::files;
use proto::dcs::hosts::Rotation;
use std::path::Path;

/// Finishes or cancels on this host. The last host completes the rotation.
pub async fn finish(cancels: bool, file: Option<&Path>, outage: EtcdOutage) -> CtlResult<()> {
    let here = Here::open()?;
    let cluster = here.cluster().await?;
    if let Some(file) = file {
        prepare::announce(&here, &cluster, &Change::read(file)?).await?;
    }
    let step = async || steps(&here, &cluster.read_again().await?, cancels, outage).await;
    let rotation = turn::during(&cluster, &here.me, step).await?;
    say!("Success: {} has finished.", here.me.name);
    let receipt = receipt(&rotation.id, rotation.is_cancelled);
    match progress::lacking(&cluster, &rotation.finished).filter(|_| !rotation.is_complete) {
        Some(others) => say!("Next, run this step on {others}."),
        None => say!(
            "Next, run where you keep the directory: gardenctl rotate end {} {receipt}",
            cluster.scope
        ),
    }
    Ok(())
}

async fn steps(
    here: &Here,
    cluster: &Cluster,
    cancels: bool,
    outage: EtcdOutage,
) -> CtlResult<Rotation> {
    let mut rotation = progress::read(cluster)?;
    let id = rotation.id.clone();
    decide(cluster, &mut rotation, cancels)?;
    if !rotation.finished.contains(&here.me.name) && !rotation.is_complete {
        let change = Change::staged(&id)?;
        let unused = change
            .as_ref()
            .map(|it| unused_authority(it, cancels))
            .transpose()?
            .flatten();
        if let Some(new) = change
            .as_ref()
            .and_then(|it| it.backups.as_ref())
            .filter(|_| !cancels)
            && !backups::state(here, cluster, new)
                .await
                .is_some_and(|it| backups::is_proved(&it))
        {
            return says(
                format!("no backup in {} is proved yet", new.repository),
                "nothing was changed. `gardenctl rotate switch` waits for that",
            );
        }
        if unused.is_some() {
            turn::must_spare_etcd(cluster, &here.me, outage).await?;
        }

        progress::update(cluster, &id, |it| decide(cluster, it, cancels)).await?;
        passwords::dismiss_deputy().await?;
        if let Some(authority) = unused {
            trust::remove(authority)?;
            trust::until_haproxy_has_it().await?;
            turn::restart_etcd_and_wait(cluster).await?;
        }
        rotation = progress::note(cluster, &id, &here.me, |it| &mut it.finished).await?;
    }
    if Change::staged(&id)?.is_some() {
        files::remove(STAGED)?;
    }
    if rotation.is_complete || progress::lacking(cluster, &rotation.finished).is_some() {
        return Ok(rotation);
    }
    if cluster.config.standby_cluster.is_none() {
        passwords::drop_deputies(here, cluster).await?;
    }
    let complete = |rotation: &mut Rotation| {
        rotation.is_complete = true;
        Ok(())
    };
    progress::update(cluster, &id, complete).await
}

/// Fails if it is too early to finish, or too late to cancel.
fn decide(cluster: &Cluster, rotation: &mut Rotation, cancels: bool) -> CtlResult<()> {
    let lacking = progress::lacking(cluster, &rotation.switched).filter(|_| !rotation.is_complete);
    let (problem, advice) = match (cancels, lacking) {
        (true, _) if rotation.is_switching => (
            String::from(
                "the hosts have begun to use the new secrets, so it is too late to cancel",
            ),
            "Repeat `gardenctl rotate switch` until it succeeds, and then finish",
        ),
        (false, _) if rotation.is_cancelled => {
            ("the rotation was cancelled".into(), "Add --cancel")
        }
        (false, Some(names)) => (
            format!("{names} has not switched"),
            "Run `gardenctl rotate switch` first",
        ),
        (true, _) | (false, None) => {
            rotation.is_cancelled = cancels;
            return Ok(());
        }
    };
    says(problem, format!("nothing was changed. {advice}"))
}

/// The authority that this host is to distrust.
fn unused_authority(change: &Change, cancels: bool) -> CtlResult<Option<&str>> {
    let unused = match cancels {
        true => change.authority(),
        false => change.authority().and(change.former_authority.as_deref()),
    };
    match unused.map(trust::is_in_use).transpose()? {
        Some(true) => says(
            "this host's certificates are from the authority that it would no longer trust",
            "nothing was changed. Run `gardenctl rotate switch`, and then finish",
        ),
        _ => Ok(unused),
    }
}
