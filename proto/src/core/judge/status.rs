//! What a member tells the others about itself. The agent sends this over REST, and the simulator delivers it directly.

use super::lag;
use crate::config::Settings;
use crate::core::seen::{Job, LocalPostgres, Observation, PeerStatus, Sql, SqlSample, Upstream};
use crate::dcs::PgState;
use crate::time::MonoTime;

/// The sample that may be reported. While the server is being stopped or created, the last one says nothing.
pub fn sample(postgres: &LocalPostgres, state: PgState) -> Option<&SqlSample> {
    match (&postgres.sql, state) {
        (Sql::Sample(sample), PgState::Running | PgState::Starting | PgState::Restarting) => {
            Some(sample)
        }
        _ => None,
    }
}

/// The part of the status that shows a member's [obstacles](super::election::obstacles).
pub fn abilities(
    seen: &Observation,
    settings: &Settings,
    sample: Option<&SqlSample>,
    forked: bool,
) -> PeerStatus {
    PeerStatus {
        tags: settings.tags.published(),
        watchdog_failed: seen.watchdog_failed || !seen.guardian.fit,
        locked_out: sample.is_some_and(|sample| sample.locked_out),
        forked,
        ..PeerStatus::default()
    }
}

/// Whether a standby may confirm a commit of a primary: it has a member as its upstream, or is not known to have left it.
pub fn is_attached(seen: &Observation) -> bool {
    let postgres = &seen.postgres;
    let has_receiver = match &postgres.sql {
        Sql::Sample(sample) => sample.receiver.is_some() || sample.connecting.is_some(),
        _ => true,
    };
    // A start may last for as long as the standby accepts no connection.
    let is_outdated = (seen.job.as_ref())
        .is_some_and(|running| matches!(running.job, Job::Follow { .. }))
        || (seen.finished.as_ref()).is_some_and(|job| postgres.sql_at < job.at);
    match postgres.conf.as_ref().map(|conf| &conf.upstream) {
        None | Some(Upstream::Member { .. }) => true,
        Some(Upstream::None) => has_receiver || is_outdated,
        Some(Upstream::Voter { .. } | Upstream::Remote { .. }) => false,
    }
}

/// The part of the status that describes the server.
pub fn of_server(
    seen: &Observation,
    settings: &Settings,
    state: PgState,
    forked: bool,
) -> PeerStatus {
    let sample = sample(&seen.postgres, state);
    let standby = sample.filter(|sample| sample.in_recovery);
    let receiver = standby.and_then(|sample| sample.receiver.as_ref());
    PeerStatus {
        is_primary: sample.is_some() && standby.is_none(),
        position: sample.map(lag::position).unwrap_or_default(),
        backlog: standby.map_or(0, lag::backlog),
        lower_bound: standby.is_some_and(|sample| sample.lower_bound),
        timeline: sample.and_then(|sample| sample.timeline),
        streaming: receiver.is_some_and(|receiver| receiver.streams()),
        attached: standby.is_some() && is_attached(seen),
        agent_only: sample.is_none(),
        starting: sample.is_none() && state == PgState::Starting,
        ..abilities(seen, settings, sample, forked)
    }
}

/// Adds the age of the position, which was `sampled` before the request `came`, and what is left of the lease `now`.
pub fn timed(
    status: PeerStatus,
    sampled: MonoTime,
    lease_until: Option<MonoTime>,
    came: MonoTime,
    now: MonoTime,
) -> PeerStatus {
    PeerStatus {
        age: came.since(sampled),
        lease_left: lease_until
            .filter(|until| now < *until)
            .map(|until| now.until(until)),
        ..status
    }
}
