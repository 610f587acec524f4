//! Waits until the cluster is as healthy as it was before a step.

use crate::access::cluster::{Cluster, can_be_synchronous};
use crate::access::patience::Patience;
use crate::access::progress::Progress;
use crate::access::session::Session;
use crate::error::{CtlResult, chain, says};
use garden_report::rest::MemberReport;
use proto::config::Tags;
use proto::core::judge::sites::Sites;
use proto::core::reason::Cause;
use proto::dcs::MemberRecord;
use proto::ids::MemberName;
use proto::wal::Lsn;
use serde_json::Value;
use std::time::{Duration, Instant};

/// Pause between two checks.
const POLL: Duration = Duration::from_millis(200);

/// The conditions under which the cluster counts as healthy.
pub struct Health {
    members: Vec<MemberName>,
    /// The number of synchronous standbys.
    synchronous: usize,
    limit: Duration,
}

/// Reads the cluster from etcd again, and adds the current status of each agent.
pub async fn read(session: &Session, cluster: &Cluster) -> CtlResult<Cluster> {
    let mut now = cluster.read_again().await?;
    session.refresh(&mut now).await;
    Ok(now)
}

/// A field of the member's status document. `None` for Patroni.
pub fn status<'c>(cluster: &'c Cluster, name: &MemberName, key: &str) -> Option<&'c Value> {
    cluster.report(name)?.status(key)
}

/// What keeps the present members from being healthy.
pub fn unhealthy(cluster: &Cluster) -> Option<String> {
    Health::of(cluster, Duration::ZERO).missing(cluster)
}

/// Says so if a position of this standby has not reached `target`.
pub fn behind(
    cluster: &Cluster,
    name: &MemberName,
    target: Option<Lsn>,
    position: fn(&MemberRecord) -> Option<Lsn>,
) -> Option<String> {
    let (_, record) = cluster.member(name.as_str())?;
    // Do not wait for a standby that only reads the archive: it always lags by part of a WAL segment.
    let streams = record.streams();
    (streams && position(record) < target)
        .then(|| format!("{name} has not caught up with the leader"))
}

impl Health {
    /// Defines "healthy" by the current members and number of synchronous standbys. `limit` is the timeout of each
    /// wait, counted from the last progress of replay.
    pub fn of(cluster: &Cluster, limit: Duration) -> Self {
        let config = &cluster.config;
        let synchronous = config.is_synchronous() && config.standby_cluster.is_none();
        let able = cluster.standbys().filter(|(_, record)| {
            can_be_synchronous(record) && !Tags(record.tags.clone()).nofailover()
        });
        let wanted = named_standbys(cluster).max(1).min(able.count());
        Self {
            members: cluster.members().map(|(name, _)| name.clone()).collect(),
            synchronous: if synchronous { wanted } else { 0 },
            limit,
        }
    }

    /// Waits until all members run, the standbys stream, and enough of them are synchronous.
    pub async fn reached(&self, session: &Session, cluster: &Cluster) -> CtlResult<Cluster> {
        self.reached_and(session, cluster, |_| None).await
    }

    /// Like [`Self::reached`], but also waits until `more` returns `None`. The error names the last unmet condition.
    pub async fn reached_and(
        &self,
        session: &Session,
        cluster: &Cluster,
        more: impl Fn(&Cluster) -> Option<String>,
    ) -> CtlResult<Cluster> {
        let goal = cluster
            .leader_member()
            .and_then(|(_, leader)| leader.position());
        let mut patience = Patience::new(self.limit, goal, Instant::now());
        let work = async {
            loop {
                let missing = match read(session, cluster).await {
                    Ok(now) => match self.missing(&now).or_else(|| more(&now)) {
                        None => return Ok(now),
                        Some(missing) => {
                            for (name, record) in now.standbys() {
                                patience.note(name, record.replay_lsn, Instant::now());
                            }
                            missing
                        }
                    },
                    Err(err) => chain(&err),
                };
                if patience.is_over(Instant::now()) {
                    return says(
                        format!(
                            "the roll stops after waiting {} s: {missing}",
                            self.limit.as_secs()
                        ),
                        "`gardenctl explain` shows what each member does. When the cluster is healthy, run the command again",
                    );
                }
                tokio::time::sleep(POLL).await;
            }
        };
        let progress = Progress::start(String::from("waiting for the members"));
        let members: Vec<_> = cluster.members().collect();
        progress.during(session, &members, work).await
    }

    fn missing(&self, cluster: &Cluster) -> Option<String> {
        let Some((leader, leading)) = cluster.leader_member() else {
            return Some("the cluster has no leader".into());
        };
        for name in &self.members {
            let Some((_, record)) = cluster.member(name.as_str()) else {
                return Some(format!("{name} is not in the cluster"));
            };
            let report = cluster.report(name);
            let is_busy =
                report.is_some_and(|report| report.job.is_some() || report.held_back.is_some());
            let problem = match name == leader {
                _ if !record.is_running() => Some("is not running"),
                _ if is_busy => Some("is busy"),
                true => matches!(record.role.as_deref(), Some("replica" | "promoted"))
                    .then_some("is not promoted"),
                false if is_delayed(cluster, name) => None,
                false => (!follows(record, leading)).then_some("does not stream from the leader"),
            };
            if let Some(problem) = problem {
                let why = report.and_then(MemberReport::activity);
                let why = why.map(|why| format!(" ({why})")).unwrap_or_default();
                return Some(format!("{name} {problem}{why}"));
            }
        }
        let have = named_standbys(cluster).min(confirming(cluster, leader).unwrap_or(usize::MAX));
        // Commits wait only for some sites, and a new leader may have fewer standbys there.
        let sites = Sites::of(&cluster.view, &cluster.config, leader);
        let there = sites.map(|sites| sites.wanted_standbys(leader).len());
        let wanted = self
            .synchronous
            .min(there.filter(|n| *n > 0).unwrap_or(usize::MAX));
        (have < wanted).then(|| format!("{have} of {wanted} standbys are synchronous"))
    }
}

/// After a restart, a standby with `recovery_min_apply_delay` streams only when it has replayed its local WAL.
pub fn is_delayed(cluster: &Cluster, name: &MemberName) -> bool {
    cluster
        .report(name)
        .is_some_and(|report| report.has_cause(Cause::ApplyDelay))
}

fn follows(standby: &MemberRecord, leader: &MemberRecord) -> bool {
    let streams = standby.streams();
    let timelines = standby.timeline.zip(leader.timeline);
    Tags(standby.tags.clone()).nostream() || (streams && timelines.is_none_or(|(a, b)| a == b))
}

/// How many standbys `/sync` names.
fn named_standbys(cluster: &Cluster) -> usize {
    let standbys = cluster.standbys();
    let named = standbys.filter(|(name, _)| cluster.view.sync.involves(name));
    named.count()
}

/// How many standbys confirm commits, according to the leader's PostgreSQL. `None` if the leader is Patroni.
fn confirming(cluster: &Cluster, leader: &MemberName) -> Option<usize> {
    status(cluster, leader, "state")?;
    let senders = status(cluster, leader, "replication").and_then(Value::as_array);
    let confirms = |sender: &&Value| {
        let text = |key: &str| sender.get(key).and_then(Value::as_str);
        text("state") == Some("streaming") && matches!(text("sync_state"), Some("sync" | "quorum"))
    };
    Some(senders.into_iter().flatten().filter(confirms).count())
}
