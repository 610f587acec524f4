//! `rotate prepare`: this host accepts the new secrets, and keeps using the former ones.

use super::change::{Change, STAGED};
use super::progress::{self, Here};
use super::{backups, passwords, trust, turn};
use crate::access::cluster::{Cluster, ETCD_LIMIT};
use crate::args::EtcdOutage;
use crate::error::{CtlError, CtlResult, chain, says};
use crate::proxy::FOLLOW_UNIT;
use crate::setup::authority::Certificate;
use crate::setup::host::{CERTS, SERVER_CERTIFICATE, systemd};
use crate::setup::{files, peers, roster};
use crate::{prose, say};
use proto::dcs::hosts::{Hosts, Rotation};
use std::path::Path;

/// Checks the file, and prepares this host.
pub async fn prepare(file: &Path, outage: EtcdOutage) -> CtlResult<()> {
    let (change, here) = (Change::read(file)?, Here::open()?);
    check_host(&here, &change)?;
    let cluster = match (here.cluster().await, change.authority()) {
        (Ok(cluster), _) => cluster,
        (Err(CtlError::Etcd(_) | CtlError::Expired { .. }), Some(new))
            if outage.accept_etcd_outage =>
        {
            return without_etcd(&change, new);
        }
        (Err(err @ CtlError::Expired { .. }), Some(_)) => {
            return says(
                chain(&err),
                "nothing was changed. Run this step with --accept-etcd-outage on each host, and then again without it",
            );
        }
        (Err(err), _) => return Err(err),
    };
    let step = async || steps(&here, &cluster.read_again().await?, &change, outage).await;
    let rotation = turn::during(&cluster, &here.me, step).await?;
    say!(
        "Success: {} is prepared. Delete {}.",
        here.me.name,
        file.display()
    );
    match progress::lacking(&cluster, &rotation.prepared) {
        Some(others) => say!("Next, run this step on {others}."),
        None => say!("Next, run on one host: gardenctl rotate switch"),
    }
    Ok(())
}

async fn steps(
    here: &Here,
    cluster: &Cluster,
    change: &Change,
    outage: EtcdOutage,
) -> CtlResult<Rotation> {
    let mut planned = roster::hosts(cluster)?;
    enter(&mut planned, change)?;
    let rotation = planned.rotation.unwrap_or_default();
    if rotation.is_switching {
        return says(
            "the hosts have switched to these secrets already",
            "nothing was changed. Continue with `gardenctl rotate finish`",
        );
    }
    check_hosts(cluster, change).await?;
    if !change.passwords.is_empty() {
        passwords::check(here, cluster, change).await?;
    }
    if let Some(new) = &change.backups {
        backups::check(here, cluster, new)?;
    }
    let authority = change
        .authority()
        .filter(|_| !rotation.prepared.contains(&here.me.name));
    if authority.is_some() {
        turn::must_spare_etcd(cluster, &here.me, outage).await?;
    }

    roster::update(cluster, |hosts| enter(hosts, change)).await?;
    change.write(Path::new(STAGED))?;
    passwords::appoint_deputy(here, cluster, change).await?;
    if let Some(authority) = authority {
        trust::add(authority)?;
        trust::until_haproxy_has_it().await?;
        turn::restart_etcd_and_wait(cluster).await?;
    }
    progress::note(cluster, &change.id, &here.me, |it| &mut it.prepared).await
}

/// Tells the cluster of a rotation that no host has prepared, so that it can be cancelled.
pub async fn announce(here: &Here, cluster: &Cluster, change: &Change) -> CtlResult<()> {
    must_be_for(here, change)?;
    let unless_known = |hosts: &mut Hosts| match &hosts.rotation {
        Some(known) if known.id == change.id => Ok(()),
        _ => enter(hosts, change),
    };
    roster::update(cluster, unless_known).await.map(drop)
}

/// Makes this rotation the cluster's, unless it has another one.
fn enter(hosts: &mut Hosts, change: &Change) -> CtlResult<()> {
    let last = hosts.rotation.clone().unwrap_or_default();
    let is_same = last.id == change.id;
    if (is_same && (last.is_cancelled || last.is_complete)) || last.begun > change.begun {
        return says(
            "this file is from a rotation that is over",
            "nothing was changed. End it with `gardenctl rotate end`; `gardenctl rotate begin` then writes new files",
        );
    }
    if !is_same {
        roster::must_not_rotate(hosts)?;
        hosts.rotation = Some(Rotation {
            id: change.id.clone(),
            begun: change.begun,
            ..Rotation::default()
        });
    }
    Ok(())
}

fn must_be_for(here: &Here, change: &Change) -> CtlResult<()> {
    let scope = here.session.scope_or(None)?;
    if (&change.host, change.scope.as_str()) != (&here.me, scope) {
        return says(
            format!(
                "the file is for {} in cluster {}, and this is {} in cluster {scope}",
                change.host, change.scope, here.me
            ),
            "nothing was changed. Use this host's own file. If an address is wrong, repeat `gardenctl rotate begin`",
        );
    }
    Ok(())
}

/// Fails unless the file is for this host, and from the directory that has this host's secrets.
fn check_host(here: &Here, change: &Change) -> CtlResult<()> {
    must_be_for(here, change)?;
    let mut has_authority = change.former_authority.is_none();
    for authority in change
        .former_authority
        .as_deref()
        .into_iter()
        .chain(change.authority())
    {
        has_authority |= trust::has(authority)?;
    }
    if !has_authority || !backups::is_known(here, change)? {
        return says(
            "the file is from a directory that does not have this host's authority and passphrase",
            "nothing was changed. Use the cluster's present directory. If it is lost, `gardenctl rotate save` writes one",
        );
    }
    if !systemd::runs(FOLLOW_UNIT.name)? {
        return says(
            format!(
                "{} does not run, and would have to install the new secrets",
                FOLLOW_UNIT.name
            ),
            "nothing was changed. Start it, and repeat the command",
        );
    }
    Ok(())
}

/// Fails if a host has no file, because it would be locked out. The kept directory does not know of `add` and `replace`.
async fn check_hosts(cluster: &Cluster, change: &Change) -> CtlResult<()> {
    let members = roster::members(cluster);
    let mut left_out: Vec<String> = members
        .iter()
        .filter(|host| !change.hosts.contains(host))
        .map(ToString::to_string)
        .collect();
    if change.authority().is_some() && left_out.is_empty() {
        let all = cluster.etcd().peers(ETCD_LIMIT).await?;
        for peer in all
            .iter()
            .filter(|peer| !members.iter().any(|host| peers::is_on(peer, host)))
        {
            if cluster.etcd().peer_responds(peer).await {
                left_out.push(format!("etcd's member {}", peers::names(&[peer])));
            }
        }
    }
    match left_out.is_empty() {
        true => Ok(()),
        false => says(
            format!("the new secrets would lock out {}", left_out.join(", ")),
            "nothing was changed. Repeat `gardenctl rotate begin` with all present hosts. Remove a lost host with `gardenctl retire`",
        ),
    }
}

/// The way back when certificates have expired and `ca.key` is lost. The hosts cannot agree on an order without etcd.
fn without_etcd(change: &Change, authority: &str) -> CtlResult<()> {
    let mut has_expired = false;
    for file in [
        SERVER_CERTIFICATE,
        &format!("{CERTS}/client.crt"),
        &format!("{CERTS}/etcd.crt"),
    ] {
        has_expired |= Certificate::from_pem(&files::read(file)?)?.has_expired();
    }
    change.write(Path::new(STAGED))?;
    trust::add(authority)?;
    if has_expired {
        trust::use_new_certificates(change)?;
    }
    turn::restart_etcd()?;
    prose!(
        "etcd cannot be read, so this host is prepared only in part: it trusts the new authority{}. Run this step on the \
         other hosts, and then again on each host.",
        if has_expired {
            ", and has its new certificates"
        } else {
            ""
        }
    );
    Ok(())
}
