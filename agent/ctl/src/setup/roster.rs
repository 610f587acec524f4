//! What etcd knows about the hosts: the members, and `/hosts`.

use crate::access::cluster::Cluster;
use crate::error::{CtlResult, says};
use garden_report::rest::cluster::host_and_port;
use proto::dcs::hosts::{Host, Hosts};
use proto::dcs::{Compare, Key, Op, Txn};
use proto::ids::MemberName;

/// How many times `/hosts` is written while others keep changing it. In a rotation, all hosts write at once.
const ATTEMPTS: usize = 20;

/// The value of `/hosts`.
pub fn hosts(cluster: &Cluster) -> CtlResult<Hosts> {
    Hosts::read(&cluster.snapshot).or_else(|why| {
        says(
            format!("/hosts in etcd is damaged: {why}"),
            "delete that key",
        )
    })
}

/// The members that run, or that are missing and were not forgotten.
pub fn members(cluster: &Cluster) -> Vec<Host> {
    let listed = cluster.view.failsafe.as_ref();
    let mut urls = listed
        .map(|listed| listed.members.clone())
        .unwrap_or_default();
    urls.extend(cluster.contacts());
    let host = |(name, url): (MemberName, String)| {
        let (address, _) = host_and_port(&url)?;
        Some(Host {
            name: name.to_string(),
            address,
        })
    };
    urls.into_iter().filter_map(host).collect()
}

/// Fails while secrets are being replaced: a host that is set up now would get only a part of them.
pub fn must_not_rotate(hosts: &Hosts) -> CtlResult<()> {
    match hosts.rotation.as_ref().is_some_and(|it| !it.is_complete) {
        true => says(
            "the cluster's secrets are being replaced",
            "nothing was changed. Complete `gardenctl rotate` first, or cancel it with `gardenctl rotate finish --cancel` on each host",
        ),
        false => Ok(()),
    }
}

/// Changes `/hosts` by compare-and-set, unless `change` fails. Returns the new value.
pub async fn update(
    cluster: &Cluster,
    change: impl Fn(&mut Hosts) -> CtlResult<()>,
) -> CtlResult<Hosts> {
    for _ in 0..ATTEMPTS {
        let cluster = cluster.read_again().await?;
        let before = hosts(&cluster)?;
        let mut after = before.clone();
        change(&mut after)?;
        let unchanged = match cluster.snapshot.entries.get(&Key::Hosts.to_string()) {
            Some(entry) => Compare::Unchanged(Key::Hosts, entry.modified),
            None => Compare::Absent(Key::Hosts),
        };
        let put = Op::put(Key::Hosts, serde_json::json!(after).to_string());
        let txn = Txn::when(vec![unchanged], vec![put]);
        if after == before || cluster.commit(&txn).await? {
            return Ok(after);
        }
    }
    says(
        "another command is changing the hosts",
        "repeat this command",
    )
}
