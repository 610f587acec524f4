//! Lets one host at a time make a step, and restarts its member of etcd, which reads `ca.crt` only at its start.
//!
//! The turn is that of patch day, so neither job stops a member of etcd while the other does.

use crate::access::cluster::{Cluster, ETCD_LIMIT};
use crate::access::turn::{Job, Turn};
use crate::access::wait::until;
use crate::args::EtcdOutage;
use crate::error::{CtlResult, chain, says};
use crate::say;
use crate::setup::host::systemd::{self, ETCD};
use crate::setup::peers;
use proto::dcs::hosts::Host;
use proto::ids::MemberName;
use std::sync::Mutex;
use std::time::Duration;

/// How long the steps of other hosts may take. Each waits for PgBouncer, HAProxy and etcd.
const TURN_LIMIT: Duration = Duration::from_secs(420);

/// How long a restarted member of etcd may take to serve clients.
const START_LIMIT: Duration = Duration::from_secs(120);

/// Runs a step while this host has the turn. An interrupted step keeps it until it is repeated.
pub async fn during<T>(
    cluster: &Cluster,
    me: &Host,
    step: impl AsyncFnOnce() -> CtlResult<T>,
) -> CtlResult<T> {
    let me = MemberName::new(me.name.clone());
    let named = Mutex::new(String::new());
    let waits = |why: String| {
        if let Ok(mut named) = named.lock()
            && *named != why
        {
            say!("Waiting: {why}");
            named.clone_from(&why);
        }
        why
    };
    let take = async || {
        let cluster = cluster
            .read_again()
            .await
            .map_err(|err| waits(chain(&err)))?;
        match Turn::read(&cluster).map_err(waits)? {
            Some(turn) if turn.job() == Job::Rotate && turn.member == me => Ok(turn),
            Some(turn) => Err(waits(turn.describe())),
            None => {
                let taken = cluster
                    .commit(&Turn::take(&me, Job::Rotate, Vec::new()))
                    .await;
                taken.map_err(|err| waits(chain(&err)))?;
                Err(String::from("etcd does not keep this host's turn"))
            }
        }
    };
    let turn = until(TURN_LIMIT, take).await.or_else(|why| {
        says(
            why,
            "nothing was changed. If no command runs on that host, repeat the interrupted one there. If it is lost, use `gardenctl retire`",
        )
    })?;
    let outcome = step().await;
    let released = cluster.commit(&turn.release()).await;
    outcome.and_then(|value| released.map(|_| value))
}

/// Fails if etcd would lose its quorum without this host's member. A single member has no other way.
pub async fn must_spare_etcd(cluster: &Cluster, me: &Host, outage: EtcdOutage) -> CtlResult<()> {
    if outage.accept_etcd_outage || !systemd::runs(ETCD.name)? {
        return Ok(());
    }
    let all = cluster.etcd().peers(ETCD_LIMIT).await?;
    let mut silent = peers::silent(cluster.etcd(), &all).await;
    silent.retain(|peer| !peers::is_on(peer, me));
    let is_left = |peer: &&_| !peers::is_on(peer, me) && !silent.contains(peer);
    let (voters, left) = (
        peers::voters(&all).count(),
        peers::voters(&all).filter(is_left).count(),
    );
    if voters == 1 || 2 * left > voters {
        return Ok(());
    }
    let cause = match silent.is_empty() {
        true => format!("it has only {voters} members"),
        false => format!("{} does not respond", peers::names(&silent)),
    };
    says(
        format!(
            "etcd would lose its quorum during the restart of this host's member, because {cause}"
        ),
        "nothing was changed. Start or replace the missing member. If that is impossible, add --accept-etcd-outage",
    )
}

/// Restarts this host's member, if it runs, and returns without waiting: it may lack a quorum.
pub fn restart_etcd() -> CtlResult<bool> {
    let runs = systemd::runs(ETCD.name)?;
    if runs {
        systemd::systemctl(&["restart", "--no-block", ETCD.name])?;
    }
    Ok(runs)
}

/// Restarts this host's member, and waits until it has caught up, which is when etcd reports that it has started.
pub async fn restart_etcd_and_wait(cluster: &Cluster) -> CtlResult<()> {
    if !restart_etcd()? {
        return Ok(());
    }
    let has_started = async || {
        let property = |name| systemd::property(ETCD.name, name).map_err(|err| chain(&err));
        if !property("Job")?.is_empty() || property("ActiveState")? != "active" {
            return Err(String::from("it has not started"));
        }
        cluster.read_again().await.map_err(|err| chain(&err))
    };
    match until(START_LIMIT, has_started).await {
        Ok(_) => say!("==> restarted {}", ETCD.name),
        Err(why) => {
            return says(
                format!("this host's member of etcd is not back: {why}"),
                "see `journalctl -u garden-etcd`, and repeat the command",
            );
        }
    }
    Ok(())
}
