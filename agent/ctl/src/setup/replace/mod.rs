//! `replace`, `add` and `retire`. They run on a host of the cluster, whose files show what the new host needs.
//!
//! The authority's key is only read, so it can come through a pipe. With it, the new host gets its certificates, and the
//! others get theirs again with the new address: a client verifies the address of the HAProxy that it has come through.

mod certificates;
mod hba;
mod model;
mod plan;

use super::host::CONFIG;
use super::{names, peers, roster};
use crate::access::cluster::{Cluster, ETCD_LIMIT};
use crate::access::session::Session;
use crate::args::{Add, Global, Group, NewBundle, Replace, Retire};
use crate::error::{CtlResult, says};
use crate::keys::forget::forget_member;
use crate::{prose, say};
use garden_client::etcd::membership::Peer;
use model::Model;
use plan::Plan;
use proto::dcs::hosts::{Host, Hosts};
use proto::ids::MemberName;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// `/hosts` keeps this many replaced hosts.
const REPLACED_MAX: usize = 100;

/// How long etcd may refuse to remove a member. It does for five seconds after an election.
const REMOVE_LIMIT: Duration = Duration::from_secs(30);

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_secs(1);

/// Removes a lost host from the cluster and from etcd, and writes the bundle of the new one.
pub async fn replace(args: &Replace) -> CtlResult<()> {
    change(Some(&args.lost), &args.with, &args.bundle).await
}

/// Writes the bundle of a further host.
pub async fn add(args: &Add) -> CtlResult<()> {
    change(None, &args.host, &args.bundle).await
}

async fn change(lost: Option<&str>, new: &str, args: &NewBundle) -> CtlResult<()> {
    let Ok([new]) = <[Host; 1]>::try_from(names::new_hosts(new)?) else {
        return says(
            "there is more than one new host",
            "run the command once for each",
        );
    };
    let model = Model::read()?;
    let session = Session::open(&Global::of_file(CONFIG))?;
    let mut cluster = session.cluster_or(None, Group { group: None }).await?;
    roster::must_not_rotate(&roster::hosts(&cluster)?)?;
    let authority = certificates::authority(&model, args.ca_key.as_deref())?;
    let plan = Plan::make(&session, &cluster, lost, new).await?;
    let mut bundle = model.bundle(&session, &cluster, &plan, args.site.as_deref())?;
    let mut renewed = BTreeMap::new();
    if let Some(authority) = &authority {
        (bundle.certs, renewed) = certificates::issue(&session, &cluster, &plan, authority).await?;
    }
    if let Some(lost) = &plan.lost {
        cluster = plan::until_expired(cluster, lost).await?;
    }

    // A path that cannot be written must fail before the cluster changes. `join` refuses the bundle until `announce`.
    let path = args
        .output
        .clone()
        .unwrap_or_else(|| PathBuf::from(format!("{}.bundle", plan.new.name)));
    bundle.write(&path)?;
    say!("==> wrote {}", path.display());
    if let Some(lost) = &plan.lost {
        let mark = |hosts: &mut Hosts| mark_replaced(hosts, lost, Some(&plan.new));
        remove(&cluster, lost, plan.lost_peer.as_ref(), mark).await?;
    }
    hba::admit(&cluster, &model.me, &plan.new).await?;
    update(&cluster, |hosts| announce(hosts, &plan, &renewed)).await?;
    say!("==> the cluster expects {}", plan.new);
    certificates::until_presented(&session, &cluster, &plan, &renewed).await;
    prose!(
        "Move {} to {}, install the packages there, and run as root: gardenctl join {}",
        path.display(),
        plan.new.address,
        path.file_name().unwrap_or_default().display()
    );
    Ok(())
}

/// Removes a host that has no successor from the cluster and from etcd.
pub async fn retire(session: &Session, args: &Retire) -> CtlResult<()> {
    let cluster = session.cluster_or(None, Group { group: None }).await?;
    let (lost, peer, own_etcd) = plan::departure(session, &cluster, &args.member).await?;
    let cluster = plan::until_expired(cluster, &lost).await?;
    let mark = |hosts: &mut Hosts| {
        mark_replaced(hosts, &lost, None);
        hosts.own_etcd = own_etcd;
    };
    remove(&cluster, &lost, peer.as_ref(), mark).await?;
    say!("Success: {} is retired", lost.name);
    let voters = peers::voters(&cluster.etcd().peers(ETCD_LIMIT).await?).count();
    if own_etcd && peers::lacks_one(voters) {
        prose!(
            "etcd now has {voters} member(s), and tolerates fewer failures than with one more. Run `gardenctl join \
             --etcd` on a host that has none, or add a host."
        );
    }
    Ok(())
}

/// Removes a host from the cluster, from the proxies and from etcd, after `mark` has recorded that in `/hosts`.
async fn remove(
    cluster: &Cluster,
    lost: &Host,
    peer: Option<&Peer>,
    mark: impl Fn(&mut Hosts),
) -> CtlResult<()> {
    // First, because only `/hosts` knows the address after the other two steps.
    update(cluster, mark).await?;
    let name = MemberName::new(lost.name.clone());
    forget_member(cluster.read_again().await?, &name).await?;
    say!("==> removed {name} from the cluster and from every HAProxy");
    remove_from_etcd(cluster, peer).await
}

fn mark_replaced(hosts: &mut Hosts, lost: &Host, new: Option<&Host>) {
    if Some(lost) == new {
        return;
    }
    hosts.added.retain(|host| host != lost);
    if new.is_none_or(|new| lost.name != new.name) {
        hosts.certificates.remove(&lost.name);
    }
    if !hosts.replaced.contains(lost) {
        hosts.replaced.push(lost.clone());
    }
    hosts
        .replaced
        .drain(..hosts.replaced.len().saturating_sub(REPLACED_MAX));
}

fn announce(hosts: &mut Hosts, plan: &Plan, certificates: &BTreeMap<String, String>) {
    let new = &plan.new;
    hosts.replaced.retain(|host| host != new);
    // An earlier bundle for this name or address was not used, or the plan would have been refused.
    hosts
        .added
        .retain(|host| host.name != new.name && host.address != new.address);
    hosts.added.push(new.clone());
    hosts.certificates.extend(certificates.clone());
    hosts.own_etcd = plan.own_etcd;
}

async fn update(cluster: &Cluster, change: impl Fn(&mut Hosts)) -> CtlResult<()> {
    let change = |hosts: &mut Hosts| {
        change(hosts);
        Ok(())
    };
    roster::update(cluster, change).await.map(drop)
}

async fn remove_from_etcd(cluster: &Cluster, peer: Option<&Peer>) -> CtlResult<()> {
    let Some(lost) = peer else {
        return Ok(());
    };
    let (etcd, began) = (cluster.etcd(), Instant::now());
    while let Err(why) = etcd.remove_peer(lost.id).await {
        if etcd
            .peers(ETCD_LIMIT)
            .await?
            .iter()
            .all(|peer| peer.id != lost.id)
        {
            break;
        }
        if began.elapsed() > REMOVE_LIMIT {
            return says(
                format!(
                    "etcd has not removed its member {}: {why}",
                    peers::names(&[lost])
                ),
                "check etcd with `gardenctl doctor`, and repeat the command",
            );
        }
        tokio::time::sleep(PAUSE).await;
    }
    say!("==> removed {} from etcd", peers::names(&[lost]));
    Ok(())
}
