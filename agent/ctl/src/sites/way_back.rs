//! The evidence that going back loses no synchronous commit.
//!
//! A standby cluster elects its leader without regard to `/sync`, and that member is promoted without another election.
//! So if the leader has changed since the demotion, it must pass the election that the site would have held.

use super::proof;
use super::record;
use super::steps::ROLE_LIMIT;
use crate::access::wait::{self, Check, Site, number};
use crate::error::{CtlResult, says};
use proto::config::{ClusterConfig, Tags};
use proto::core::judge::election::{self, Race};
use proto::core::seen::{LastLocked, PeerAnswer, PeerStatus};
use proto::ids::MemberName;
use proto::wal::{Lsn, Timeline};
use std::collections::BTreeMap;
use std::time::Duration;

/// The member that must still lead when the source is promoted again; `None` if any member may.
///
/// # Errors
/// When the source has no leader, or its leader is not known to have every synchronous commit after `limit`.
pub async fn required_leader(source: Site<'_>, limit: Duration) -> CtlResult<Option<MemberName>> {
    let (cluster, config) = (source.cluster, record::promoted(source.cluster));
    if cluster.config.standby_cluster.is_none() || !election::sync_active(&cluster.view, &config) {
        return Ok(None);
    }
    let leader = async || {
        let leader = source.read().await?.leader().cloned();
        leader.ok_or_else(|| String::from("it has no leader"))
    };
    let checked = match wait::until(ROLE_LIMIT, leader).await {
        Ok(name) if cluster.view.sync.leader.as_ref() == Some(&name) => Ok(name),
        Ok(_) => wait::until(limit, async || elected(source, &config).await).await,
        Err(why) => Err(why),
    };
    checked.map(Some).or_else(|why| {
        says(
            format!("this site stays read-only, because going back could lose synchronous commits: {why}"),
            "start the old primary or a synchronous standby, make it the leader with `gardenctl switchover`, and repeat this command. `gardenctl promote-cluster` accepts the loss",
        )
    })
}

/// The leader, if it would win an election under `config`.
async fn elected(source: Site<'_>, config: &ClusterConfig) -> Check<MemberName> {
    let now = source.read().await?;
    let leader = now.leader().ok_or("it has no leader")?;
    let mut answers = BTreeMap::new();
    for (name, status) in source.responses(&now.contacts(), "patroni").await {
        let status = status.and_then(|status| {
            let timeline = number(&status, "/timeline").and_then(|n| n.try_into().ok());
            // A commit is acknowledged when it is received, which may be long before it is replayed.
            let received = Lsn(number(&status, "/xlog/received_location").unwrap_or(0));
            Ok(PeerStatus {
                position: proof::replayed(&name, &status, None)?.max(received),
                timeline: timeline.map(Timeline),
                ..PeerStatus::default()
            })
        });
        let answer = PeerAnswer {
            status: status.ok(),
            ..PeerAnswer::default()
        };
        answers.insert(name, answer);
    }
    let own = answers.get(leader).and_then(|own| own.status.as_ref());
    let own = own.ok_or_else(|| format!("{leader} does not run as a standby"))?;
    let mut view = now.view.clone();
    (view.leader, view.failover) = (None, None);
    let race = Race {
        me: leader,
        tags: &Tags::default(),
        position: own.position,
        backlog: 0,
        timeline: own.timeline,
        by_hand: own.by_hand,
        view: &view,
        last: &LastLocked::default(),
        answers: &answers,
        config,
    };
    match election::elect(&race) {
        Ok(_) => Ok(leader.clone()),
        Err(_) => Err(format!("its leader {leader} is not known to have them all")),
    }
}
