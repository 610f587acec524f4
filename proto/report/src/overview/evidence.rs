//! The facts in an entry of the decision log (journal) from which the lost commits and the downtime
//! of a change of leader are computed later.
//!
//! The journal is on disk, so these facts survive a restart of the agent. They do not influence any
//! decision.

use super::silence::Silence;
use proto::config::{Settings, SyncMode};
use proto::core::judge::election;
use proto::core::reason::Class;
use proto::core::seen::{ControlState, DataDir, Job, JobEnd, Process, Sql, SqlSample};
use proto::core::{Action, Decision, Memory, Observation, Reason};
use proto::ids::MemberName;
use proto::time::{MonoTime, WallTime};
use proto::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use std::ops::Not;

/// What a member knew when it made a decision. Times are by its own clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Evidence {
    /// This is the agent's first decision since it started. The data directory may have been
    /// changed while no agent was running.
    #[serde(skip_serializing_if = "Not::not")]
    pub agent_started: bool,
    /// The timeline of the member's data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeline: Option<Timeline>,
    /// The member's PostgreSQL runs as a primary and is not being stopped.
    #[serde(skip_serializing_if = "Not::not")]
    pub primary: bool,
    /// The member's PostgreSQL streams from another server.
    #[serde(skip_serializing_if = "Not::not")]
    pub streaming: bool,
    /// Since when the member's PostgreSQL has been unable to write or to accept connections.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stalled_since: Option<WallTime>,
    /// The end of the member's WAL, after a clean shutdown as a primary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shutdown: Option<(Timeline, Lsn)>,
    /// The member's data directory is being rewound, removed or cloned, or is empty.
    #[serde(skip_serializing_if = "Not::not")]
    pub discards: bool,
    /// The last leader that the member knows of.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader: Option<MemberName>,
    /// When the last known leader was last seen alive, if that leader is another member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader_seen: Option<WallTime>,
    /// The member requests the lock, and has every commit that was acknowledged synchronously (S3).
    #[serde(skip_serializing_if = "Not::not")]
    pub synchronous: bool,
    /// The member promotes its PostgreSQL to this timeline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub promotes_to: Option<Timeline>,
    /// The request for which the member hands the lock over, or takes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request: Option<Request>,
}

/// A request in `/failover`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Request {
    /// It names the leader that is to step down.
    pub switchover: bool,
    /// Who has made it.
    pub by: Option<String>,
}

impl Evidence {
    /// Collects the facts to log with a decision. `memory` is the agent's state before the
    /// decision.
    pub fn of(
        seen: &Observation,
        memory: &Memory,
        settings: &Settings,
        made: &Decision,
        silence: &Silence,
    ) -> Self {
        let started = made.actions.iter().filter_map(|action| match action {
            Action::Start(job) => Some(job),
            _ => None,
        });
        let mut jobs = started.chain(seen.job.as_ref().map(|running| &running.job));
        let sample = sample(seen);
        let stopping = seen.job.as_ref().is_some_and(|job| job.goes_down());
        let control = seen.postgres.control.as_ref();
        let on_disk = control.map(|control| control.timeline.max(control.min_recovery_timeline));
        let leader = (memory.last_locked.as_ref()).and_then(|last| last.leader.clone());
        let other = leader.as_ref().filter(|name| **name != settings.me);
        let health = &seen.health;
        let stalls = [health.cannot_write_since, health.no_session_since];
        let receiver = sample.and_then(|sample| sample.receiver.as_ref());
        Self {
            agent_started: memory.began.is_none(),
            timeline: sample.map_or(on_disk, |sample| sample.timeline),
            primary: sample.is_some_and(|sample| !sample.in_recovery) && !stopping,
            streaming: receiver.is_some_and(|receiver| receiver.streams()),
            stalled_since: stalls.into_iter().flatten().min().map(|at| wall(seen, at)),
            shutdown: shutdown(seen),
            discards: seen.postgres.data_dir == DataDir::Empty || jobs.clone().any(discards),
            leader_seen: other.and_then(|_| last_sign(seen, silence)),
            leader,
            synchronous: made.reason.kind().is(Class::Claims) && is_covered(seen, memory, settings),
            promotes_to: jobs.find_map(|job| match job {
                Job::Promote { above, .. } => Some(above.next()),
                _ => None,
            }),
            request: request(seen, &made.reason),
        }
    }
}

/// A request that is merely pending, such as a scheduled switchover, is not the cause of a failover.
fn request(seen: &Observation, reason: &Reason) -> Option<Request> {
    let request = seen.dcs.view.as_ref()?.failover.as_ref()?;
    let serves = match reason {
        Reason::Claim { verdict } => *verdict == election::Verdict::Requested,
        other => other.kind().is(Class::Requested),
    };
    serves.then(|| Request {
        switchover: request.is_switchover(),
        by: request.by.clone(),
    })
}

fn sample(seen: &Observation) -> Option<&SqlSample> {
    match (&seen.postgres.sql, seen.postgres.process) {
        (Sql::Sample(sample), Process::Alive { .. }) => Some(sample),
        _ => None,
    }
}

fn wall(seen: &Observation, at: MonoTime) -> WallTime {
    let ago = i64::try_from(seen.now.since(at).as_millis()).unwrap_or(i64::MAX);
    WallTime(seen.wall.0.saturating_sub(ago))
}

fn discards(job: &Job) -> bool {
    matches!(
        job,
        Job::Rewind { .. } | Job::Reinitialize { .. } | Job::Clone { .. }
    )
}

fn shutdown(seen: &Observation) -> Option<(Timeline, Lsn)> {
    if let Some(running) = &seen.job {
        return running.ended;
    }
    if seen.postgres.process != Process::Gone {
        return None;
    }
    if let Some(JobEnd::Stopped { shutdown }) = seen.finished.as_ref().map(|job| &job.end) {
        return *shutdown;
    }
    let control = seen.postgres.control.as_ref();
    let control = control.filter(|control| control.state == ControlState::ShutDown)?;
    Some((control.timeline, control.checkpoint_end?))
}

fn last_sign(seen: &Observation, silence: &Silence) -> Option<WallTime> {
    let agent = wall(seen, silence.worked()?);
    // Also use the time of the last replayed commit, which under load is closer to the leader's
    // failure. That time alone is not enough, because an idle primary may commit nothing for hours.
    let commit = sample(seen).and_then(|sample| sample.replayed_timestamp.as_deref());
    let commit = commit.and_then(WallTime::parse);
    let end = silence.unrouted().map_or(seen.wall, |at| wall(seen, at));
    Some(commit.map_or(agent, |commit| commit.max(agent)).min(end))
}

/// Whether this failover candidate is certain to have every commit that the old primary has
/// acknowledged.
fn is_covered(seen: &Observation, memory: &Memory, settings: &Settings) -> bool {
    let (Some(view), Some(sample)) = (&seen.dcs.view, sample(seen)) else {
        return false;
    };
    // S23: `/sync` is stale if etcd was restored from a backup. Even a restarted agent can detect
    // the restore: a member is on a newer timeline than etcd has recorded.
    let peers = seen
        .peers
        .values()
        .filter_map(|peer| peer.status.as_ref()?.timeline);
    let newest = peers.chain(sample.timeline).max();
    if memory.etcd.is_outdated() || newest > view.highest_timeline().or(Some(Timeline::FIRST)) {
        return false;
    }
    let (me, config, key) = (&settings.me, &settings.cluster, &view.sync);
    // With `remote_write` a standby confirms WAL that a crash of its machine can still lose.
    let waits = !matches!(
        sample.synchronous_commit.as_str(),
        "off" | "local" | "remote_write"
    );
    // `/sync` proves nothing if it lists no standby (commits were asynchronous), or if it already
    // names this member as leader instead of the old primary.
    let kept = !key.standbys.is_empty() && key.leader.as_ref() != Some(me);
    if !(waits && kept && election::sync_active(view, config)) || config.pause {
        return false;
    }
    // A manual failover skips the comparison with the other quorum standbys, so it is lossless only
    // if every commit waited for this member.
    let forced = (view.failover.as_ref())
        .is_some_and(|request| !request.is_switchover() && request.candidate.as_ref() == Some(me));
    match forced {
        true => key.lists(me) && key.quorum == 0,
        false => key.lists(me) || config.synchronous_mode == SyncMode::Quorum,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rest::fixture;
    use proto::core::seen::HeartbeatSeen;
    use proto::dcs::{ClusterView, FailoverRecord, SyncRecord};
    use proto::ids::Revision;
    use serde_json::json;
    use std::time::Duration;

    /// The leader's agent exits at the time 0, and its PostgreSQL commits until `last_commit`.
    fn last_sign_without_agent(last_commit: u8) -> Option<WallTime> {
        let (settings, memory) = (fixture::settings(json!({}), json!({})), Memory::default());
        let keys = [("leader", "b"), ("members/b", r#"{"state":"running"}"#)];
        let heartbeat = HeartbeatSeen {
            at: fixture::NOW,
            next: Duration::from_millis(250),
            lease_left: Duration::from_secs(6),
        };
        let mut seen = Observation {
            now: fixture::NOW,
            heartbeats: [("b".into(), heartbeat)].into(),
            ..Observation::default()
        };
        seen.dcs.view = Some(fixture::view(&keys));
        let mut silence = Silence::default();
        for _ in 0..2 {
            silence.note(&seen, &memory, &settings, &Reason::FollowingBlind);
        }
        seen.heartbeats.clear();
        silence.note(&seen, &memory, &settings, &Reason::FollowingBlind);
        (seen.now, seen.wall) = (fixture::NOW + Duration::from_secs(59), WallTime(59_000));
        seen.postgres.process = Process::Alive { pid: 1 };
        seen.postgres.sql = Sql::Sample(Box::new(SqlSample {
            replayed_timestamp: Some(format!("1970-01-01 00:00:{last_commit:02}+00")),
            ..SqlSample::default()
        }));
        last_sign(&seen, &silence)
    }

    #[test]
    fn a_primary_without_its_agent_works_until_haproxy_closes_its_sessions() {
        assert_eq!(last_sign_without_agent(5), Some(WallTime(5_000)));
        assert_eq!(last_sign_without_agent(50), Some(WallTime(20_000)));
    }

    #[test]
    fn only_a_synchronous_standby_is_certain_to_have_all_commits() {
        use SyncMode::{Off, On, Quorum};
        let manual = Some(r#"{"member": "b"}"#);
        let cases = [
            (On, "b", 0, None, "on", true),
            (On, "b", 0, manual, "on", true),
            (On, "c", 0, manual, "on", false),
            (On, "", 0, None, "on", false),
            (On, "b", 0, None, "local", false),
            (On, "b", 0, None, "remote_write", false),
            (Off, "b", 0, None, "on", false),
            (Quorum, "b,c", 1, None, "on", true),
            (Quorum, "b,c", 1, manual, "on", false),
            (Quorum, "", 0, None, "on", false),
        ];
        for case @ (mode, standbys, quorum, request, commit, covered) in cases {
            let key = format!(r#"{{"leader":"a","sync_standby":"{standbys}","quorum":{quorum}}}"#);
            let mut seen = Observation::default();
            seen.dcs.view = Some(ClusterView {
                sync: SyncRecord::parse(&key, Revision(1)).unwrap(),
                failover: request
                    .and_then(|text| FailoverRecord::parse(text, Revision(1)).unwrap()),
                ..ClusterView::default()
            });
            seen.postgres.process = Process::Alive { pid: 1 };
            seen.postgres.sql = Sql::Sample(Box::new(SqlSample {
                synchronous_commit: commit.to_owned(),
                ..SqlSample::default()
            }));
            let mut settings = fixture::settings(json!({}), json!({}));
            settings.me = MemberName::from("b");
            settings.cluster.synchronous_mode = mode;
            let (fresh, mut restored) = (Memory::default(), Memory::default());
            assert_eq!(is_covered(&seen, &fresh, &settings), covered, "{case:?}");
            let outdated = json!({"outdated": [1, 1]});
            restored.etcd = serde_json::from_value(outdated).expect("the form in a journal");
            assert!(!is_covered(&seen, &restored, &settings), "{case:?}");
            if let Sql::Sample(sample) = &mut seen.postgres.sql {
                sample.timeline = Some(Timeline(2));
            }
            assert!(!is_covered(&seen, &fresh, &settings), "{case:?}");
        }
    }
}
