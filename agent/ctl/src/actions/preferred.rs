//! `switchover --preferred`: hands over to the member with the highest `failover_priority`, if the cluster is calm.
//!
//! It is an ordinary switchover that names the present leader, so timers on all machines cause only one. The worst case:
//! one needless switchover for each run.

use super::handover;
use crate::access::cluster::{Chosen, Cluster};
use crate::access::session::Session;
use crate::access::wait::until;
use crate::args::Switchover;
use crate::error::{CtlResult, chain, says};
use crate::output::console;
use crate::say;
use garden_report::rest::HandoverRequest;
use hyper::Method;
use proto::config::Tags;
use proto::dcs::MemberRecord;
use proto::ids::MemberName;
use proto::time::{WallTime, human};
use proto::wal::Timeline;
use serde_json::Value;
use std::time::Duration;

/// The standbys with the highest `failover_priority`, if that is above the leader's. Synchronous ones come first.
pub fn members(cluster: &Cluster) -> Vec<Chosen<'_>> {
    let priority = |(_, record): &Chosen<'_>| Tags(record.tags.clone()).failover_priority();
    let Some(to_beat) = cluster.leader_member().as_ref().map(priority) else {
        return Vec::new();
    };
    let mut all: Vec<_> = cluster.standbys().collect();
    let highest = all.iter().map(priority).max();
    all.retain(|it| Some(priority(it)) == highest && priority(it) > to_beat.max(0));
    all.sort_by_key(|(name, _)| !cluster.view.sync.lists(name));
    all
}

/// `switchover --preferred`.
pub async fn switchover(session: &Session, args: &Switchover) -> CtlResult<()> {
    let mut cluster = session
        .cluster_or(args.cluster_name.as_deref(), args.group)
        .await?;
    let calm = Duration::from_secs(args.calm_for);
    let candidate = match choose(session, &cluster, calm).await? {
        Ok(candidate) => candidate,
        Err(why) => {
            say!("Nothing to do: {why}");
            return Ok(());
        }
    };
    let result = handover::to_preferred(session, &mut cluster, &candidate, args).await?;
    match result {
        Ok(text) => say!("{} {text}", console::timestamp()),
        Err(_) if has_taken_over(&cluster, &candidate).await => {
            say!("Nothing to do: another request has made {candidate} the leader");
        }
        Err((text, advice)) => return says(text, advice),
    }
    Ok(())
}

/// The member to hand over to, or why there is nothing to do.
async fn choose(
    session: &Session,
    cluster: &Cluster,
    calm: Duration,
) -> CtlResult<Result<MemberName, String>> {
    if cluster.snapshot.entries.is_empty() {
        let text = format!("etcd knows no cluster {}", cluster.scope);
        return says(text, "check scope and namespace in the configuration");
    }
    if let Some(why) = unrest(cluster, calm) {
        return Ok(Err(why));
    }
    let mut why = String::from("no member has a higher failover_priority than the leader");
    for (name, record) in members(cluster) {
        let streams = record.streams();
        if !streams || !record.is_running() || !cluster.heard.may_lead(name, record) {
            why = format!("{name} does not stream, or could not take over");
        } else if record.damaged {
            why = format!("{name} has damaged pages");
        } else if is_recent(start_time(session, name, record).await?, calm) {
            why = format!("{name} has run for less than {}", human(calm));
        } else {
            return Ok(Ok(name.clone()));
        }
    }
    Ok(Err(why))
}

/// Why this is no time for a switchover that nobody has asked for.
fn unrest(cluster: &Cluster, calm: Duration) -> Option<String> {
    let view = &cluster.view;
    if cluster.config.pause {
        return Some("the cluster is paused".into());
    }
    if view.procedure {
        return Some("an upgrade or a restore is in progress".into());
    }
    if view.failover.is_some() {
        return Some("a switchover or failover is pending".into());
    }
    let Some((_, leader)) = cluster.leader_member() else {
        return Some("the cluster has no leader".into());
    };
    // A new leader writes `/history` only after its promotion.
    let recorded = view.history.cluster_timeline().unwrap_or(Timeline::FIRST);
    let is_new = cluster.config.standby_cluster.is_none()
        && (!leader.is_primary() || leader.timeline > Some(recorded));
    let changed =
        view.history.lines.last().is_some_and(|line| {
            is_recent(line.timestamp.as_deref().and_then(WallTime::parse), calm)
        });
    ((is_new || changed) && !members(cluster).is_empty()).then(|| {
        format!(
            "the leader may have changed within the last {}",
            human(calm)
        )
    })
}

/// An unknown time counts as recent.
fn is_recent(time: Option<WallTime>, calm: Duration) -> bool {
    let now = WallTime(jiff::Timestamp::now().as_millisecond());
    let age = time.and_then(|time| u64::try_from(time.millis_until(now)).ok());
    age.is_none_or(|age| Duration::from_millis(age) < calm)
}

/// When the member's PostgreSQL has started. Patroni reports that, too.
async fn start_time(
    session: &Session,
    name: &MemberName,
    record: &MemberRecord,
) -> CtlResult<Option<WallTime>> {
    let response = session.demand(name, record, Method::GET, "patroni", None);
    let status: Value = serde_json::from_str(&response.await?.text()).unwrap_or_default();
    let started = status.get("postmaster_start_time").and_then(Value::as_str);
    Ok(started.and_then(WallTime::parse))
}

/// Whether the candidate leads once no request is pending. The timer of another machine may have been faster.
async fn has_taken_over(before: &Cluster, candidate: &MemberName) -> bool {
    let settled = async || {
        let now = before.read_again().await.map_err(|err| chain(&err))?;
        let leader = now.leader().filter(|_| now.view.failover.is_none());
        (leader.map(|leader| leader == candidate))
            .ok_or_else(|| String::from("a request is pending"))
    };
    until(HandoverRequest::patience(&before.config), settled).await == Ok(true)
}
