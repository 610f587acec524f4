//! Handles a leader whose keys in etcd have expired.
//!
//! `/leader` and the member keys are attached to etcd leases, which may expire while etcd stalls. The leader lock is
//! `/record`, so the leader keeps its role and writes its keys again within seconds. Meanwhile the keys alone would
//! show a primary without the lock, and gardenctl would wrongly advise stopping that primary.

use crate::access::cluster::Cluster;
use crate::access::contacts::Contacts;
use crate::access::requests::ASK_LIMIT;
use crate::access::session::Session;
use crate::error::{CtlResult, says};
use crate::output::console;
use garden_report::rest::MemberReport;
use proto::core::judge::protocol;
use proto::dcs::{ClusterView, LeaderRecord, MemberEntry, MemberRecord, RecordState};
use proto::ids::{LeaseId, MemberName, Revision};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long to wait for expired keys to reappear in etcd. They are usually back within a second.
const RETURN_LIMIT: Duration = Duration::from_secs(5);
const READ_EVERY: Duration = Duration::from_millis(200);

/// Adds the expired keys to `view`, the local copy of the etcd keys, if the leader in `/record` reports a valid lease.
pub async fn complete(session: &Session, scope: &str, view: &mut ClusterView) {
    let Some(owner) = leader(session, scope, view).await else {
        return;
    };
    for (name, url) in listed(view) {
        view.members.entry(name).or_insert_with(|| member_at(url));
    }
    view.leader.get_or_insert(LeaderRecord {
        name: owner,
        lease: LeaseId(0),
        created: Revision(0),
        modified: Revision(0),
    });
}

/// Waits until the members have written their keys again, because a switchover or failover needs the keys in etcd.
///
/// # Errors
/// When the keys are still missing after [`RETURN_LIMIT`], although the leader's lease is valid.
pub async fn wait_for_keys(session: &Session, mut cluster: Cluster) -> CtlResult<Cluster> {
    let Some(owner) = leader(session, &cluster.scope, &cluster.view).await else {
        return Ok(cluster);
    };
    console::note(&format!(
        "{owner} leads; waiting for the members to write their keys into etcd again"
    ));
    let (members, end) = (listed(&cluster.view), Instant::now() + RETURN_LIMIT);
    let is_back = |view: &ClusterView| {
        view.leader.is_some() && members.keys().all(|name| view.member(name).is_some())
    };
    while !is_back(&cluster.view) && Instant::now() < end {
        sleep(READ_EVERY).await;
        cluster = cluster.read_again().await?;
    }
    if let Some(owner) = leader(session, &cluster.scope, &cluster.view).await {
        return says(
            format!("{owner} leads, but has not written its keys into etcd again"),
            "try again in a moment; if this lasts, `gardenctl doctor` says what is wrong with etcd",
        );
    }
    session.refresh(&mut cluster).await;
    Ok(cluster)
}

/// The leader according to `/record`, if its other etcd keys have expired and it reports a valid lease.
async fn leader(session: &Session, scope: &str, view: &ClusterView) -> Option<MemberName> {
    let held = view.record.as_ref().map(|entry| &entry.record);
    let owner = &held
        .filter(|record| record.state == RecordState::Held)?
        .owner;
    let lapsed = match view.leader_name() {
        None => true,
        Some(leader) => leader == owner && view.member(leader).is_none(),
    };
    if !lapsed {
        return None;
    }
    let url = view.member(owner).and_then(|own| own.api_url.clone());
    let url = url.or_else(|| listed(view).remove(owner))?;
    has_lease(session, scope, owner, &url)
        .await
        .then(|| owner.clone())
}

/// The members listed in `/failsafe`, which does not expire.
fn listed(view: &ClusterView) -> Contacts {
    let listed = view.failsafe.as_ref().map(|list| list.members.clone());
    listed.unwrap_or_default()
}

async fn has_lease(session: &Session, scope: &str, name: &MemberName, url: &str) -> bool {
    let contact = Contacts::from([(name.clone(), url.to_owned())]);
    let reports = session.reports(scope, &contact, ASK_LIMIT).await;
    reports.get(name).is_some_and(MemberReport::has_lease)
}

/// A substitute for an expired member key, from the API URL alone. The member is known to run
/// garden-agent, because `/record` is the leader lock only in clusters without Patroni members.
fn member_at(api_url: String) -> MemberEntry {
    MemberEntry {
        record: MemberRecord {
            api_url: Some(api_url),
            capabilities: Some(protocol::capabilities()),
            ..MemberRecord::default()
        },
        lease: LeaseId(0),
        modified: Revision(0),
    }
}
