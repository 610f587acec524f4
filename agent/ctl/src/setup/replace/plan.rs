//! Finds out which hosts the cluster has, and refuses a change that would harm it.

use crate::access::cluster::{Cluster, ETCD_LIMIT};
use crate::access::session::{QUESTION_LIMIT, Session};
use crate::error::{CtlResult, says};
use crate::say;
use crate::setup::host::etcd::ENV;
use crate::setup::roster::{hosts, members};
use crate::setup::{files, names, peers};
use garden_client::etcd::membership::Peer;
use proto::dcs::hosts::{Host, Hosts};
use proto::ids::MemberName;
use std::time::{Duration, Instant};

/// How much longer than `ttl` the key of a lost member may stay. An election in etcd renews all leases.
const EXPIRY_MARGIN: Duration = Duration::from_secs(30);

/// So many renewals of a lease are the work of an agent, and not of elections in etcd.
const RENEWALS_OF_AGENT: u32 = 3;

/// The pause between two reads of the keys.
const PAUSE: Duration = Duration::from_secs(1);

/// One change of the hosts.
pub struct Plan {
    /// The host that leaves.
    pub lost: Option<Host>,
    /// Its member of etcd.
    pub lost_peer: Option<Peer>,
    /// The host that comes.
    pub new: Host,
    /// The members that stay.
    pub remaining: Vec<Host>,
    /// The members of etcd that stay.
    pub peers: Vec<Peer>,
    /// etcd runs on the cluster's hosts.
    pub own_etcd: bool,
}

impl Plan {
    /// Checks the change. The result is the same if an earlier attempt has made a part of it.
    pub async fn make(
        session: &Session,
        cluster: &Cluster,
        lost: Option<&str>,
        new: Host,
    ) -> CtlResult<Self> {
        let (recorded, mut remaining) = (hosts(cluster)?, members(cluster));
        let mut all = cluster.etcd().peers(ETCD_LIMIT).await?;
        let own_etcd = has_own_etcd(&recorded, &remaining, &all)?;
        let lost = lost
            .map(|name| find(name, &remaining, &all, &recorded, cluster))
            .transpose()?;
        let has_joined = |host: &Host| *host == new && recorded.added.contains(&new);
        remaining.retain(|host| Some(host) != lost.as_ref() && !has_joined(host));
        names::refuse_clash(&new, remaining.iter())?;
        let mut lost_peer = None;
        if let Some(lost) = &lost {
            // The new host may have the same address, and may have begun to join.
            let is_lost = |peer: &Peer| {
                let is_new = peer.name == new.name && new.name != lost.name;
                own_etcd && !is_new && (peers::is_on(peer, lost) || peer.name == lost.name)
            };
            lost_peer = all.iter().find(|peer| is_lost(peer)).cloned();
            refuse_if_alive(session, cluster, lost, lost_peer.as_ref(), &all).await?;
            all.retain(|peer| Some(peer) != lost_peer.as_ref());
        }
        Ok(Self {
            lost,
            lost_peer,
            new,
            remaining,
            peers: all,
            own_etcd,
        })
    }
}

/// Checks that a host can leave without a successor. Returns it, its member of etcd, and whether etcd runs on the hosts.
pub async fn departure(
    session: &Session,
    cluster: &Cluster,
    name: &str,
) -> CtlResult<(Host, Option<Peer>, bool)> {
    let (recorded, members) = (hosts(cluster)?, members(cluster));
    let all = cluster.etcd().peers(ETCD_LIMIT).await?;
    let own_etcd = has_own_etcd(&recorded, &members, &all)?;
    let lost = find(name, &members, &all, &recorded, cluster)?;
    // A successor may have got the address of a host that was replaced earlier.
    let is_reused = members
        .iter()
        .any(|it| it.address == lost.address && *it != lost);
    let is_lost =
        |peer: &&Peer| peer.name == lost.name || (peers::is_on(peer, &lost) && !is_reused);
    let peer = all.iter().find(is_lost).filter(|_| own_etcd).cloned();
    refuse_if_alive(session, cluster, &lost, peer.as_ref(), &all).await?;
    Ok((lost, peer, own_etcd))
}

fn has_own_etcd(recorded: &Hosts, members: &[Host], all: &[Peer]) -> CtlResult<bool> {
    let is_on_member = |peer: &Peer| {
        let mut members = members.iter();
        members.any(|host| host.name == peer.name && peers::is_on(peer, host))
    };
    Ok(recorded.own_etcd || files::exists(ENV)? || all.iter().any(is_on_member))
}

/// The host with this name, also if it has never joined or was partly removed.
fn find(
    name: &str,
    members: &[Host],
    all: &[Peer],
    recorded: &Hosts,
    cluster: &Cluster,
) -> CtlResult<Host> {
    let of_etcd = all.iter().filter_map(|peer| {
        Some(Host {
            name: peer.name.clone(),
            address: peers::address(peer)?,
        })
    });
    let earlier = recorded
        .added
        .iter()
        .chain(recorded.replaced.iter().rev())
        .cloned();
    match members
        .iter()
        .cloned()
        .chain(of_etcd)
        .chain(earlier)
        .find(|host| host.name == name)
    {
        Some(host) => Ok(host),
        None => says(
            format!(
                "the cluster knows no host {name}; its running members are {}",
                cluster.names()
            ),
            "nothing was changed. If that member was forgotten already, use `gardenctl add`",
        ),
    }
}

/// A member that does not respond counts for no quorum, so removing it cannot cost one.
async fn refuse_if_alive(
    session: &Session,
    cluster: &Cluster,
    lost: &Host,
    peer: Option<&Peer>,
    all: &[Peer],
) -> CtlResult<()> {
    let (name, etcd) = (&lost.name, cluster.etcd());
    let mut urls = cluster.contacts();
    urls.retain(|member, _| member.as_str() == name);
    let answers = session
        .ask_all(&cluster.scope, &urls, None, QUESTION_LIMIT)
        .await;
    let mut runs = answers.values().any(Result::is_ok);
    if let Some(peer) = peer
        && etcd.peer_responds(peer).await
    {
        runs = true;
        let (silent, voters) = (peers::silent(etcd, all).await, peers::voters(all).count());
        if !peer.is_learner && 2 * voters.saturating_sub(silent.len() + 1) <= voters {
            let why = match silent.is_empty() {
                true => format!("it has only {voters} members"),
                false => format!("its member {} does not respond", peers::names(&silent)),
            };
            return says(
                format!("etcd would lose its quorum without {name}, because {why}"),
                "nothing was changed. First give etcd three running members",
            );
        }
    }
    match runs {
        true => is_running(format!("{name} is running"), name),
        false => Ok(()),
    }
}

fn is_running<T>(fact: String, name: &str) -> CtlResult<T> {
    says(
        fact,
        format!(
            "nothing was changed. To retire it, switch over if it leads, and run \
             `systemctl disable --now garden-agent garden-etcd` on {name}"
        ),
    )
}

/// Waits until the lost member's key has expired, and another member leads.
pub async fn until_expired(mut cluster: Cluster, lost: &Host) -> CtlResult<Cluster> {
    let (name, began) = (lost.name.as_str(), Instant::now());
    let limit = cluster.config.timing.ttl() + EXPIRY_MARGIN;
    if cluster.member(name).is_some() {
        say!("Waiting until the key of {name} in etcd has expired");
    }
    let (mut left, mut renewals) = (Duration::MAX, 0);
    loop {
        // An agent whose address has changed responds to no request, but keeps its lease alive.
        if let Some(entry) = cluster.view.members.get(&MemberName::from(name)) {
            let now = cluster.etcd().lease_left(entry.lease, ETCD_LIMIT).await?;
            renewals += u32::from(now > left);
            left = now;
            if renewals >= RENEWALS_OF_AGENT || began.elapsed() > limit {
                let fact = format!(
                    "the agent of {name} still runs: it does not respond at {}, but renews its key in etcd",
                    lost.address
                );
                return is_running(fact, name);
            }
        }
        let why = match cluster.leader() {
            _ if cluster.member(name).is_some() => format!("{name} still has its key in etcd"),
            Some(leader) if leader.as_str() != name => return Ok(cluster),
            _ => String::from("the cluster has no leader"),
        };
        if began.elapsed() > limit {
            return says(
                why,
                "nothing was changed. `gardenctl explain` says what to do first",
            );
        }
        tokio::time::sleep(PAUSE).await;
        cluster = cluster.read_again().await?;
    }
}
