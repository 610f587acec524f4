//! Failures that leave PostgreSQL running and its monitoring query answered.

use crate::config::ClusterConfig;
use crate::core::seen::Health;
use crate::dcs::Trouble;
use crate::time::MonoTime;

/// What the checks have found, worst first: since when, and from when on it counts. A stall counts after `patience`.
pub fn findings(
    health: &Health,
    config: &ClusterConfig,
) -> impl Iterator<Item = (Trouble, MonoTime, MonoTime)> {
    let patience = config.native.patience.duration();
    let found = [
        (Trouble::CannotWrite, health.cannot_write_since),
        (Trouble::NoSessions, health.no_session_since),
        (Trouble::DiskFull, health.full_since),
        (Trouble::DiskNearlyFull, health.nearly_full_since),
    ];
    found.into_iter().filter_map(move |(trouble, since)| {
        let since = since?;
        let counts = if trouble.hangs() {
            since + patience
        } else {
            since
        };
        Some((trouble, since, counts))
    })
}

/// The worst trouble that counts `now`, and since when it has lasted.
pub fn trouble(
    health: &Health,
    config: &ClusterConfig,
    now: MonoTime,
) -> Option<(Trouble, MonoTime)> {
    let (trouble, since, _) = findings(health, config).find(|(.., counts)| now >= *counts)?;
    Some((trouble, since))
}

/// From when on a primary with this trouble is replaced; `None`: never.
pub fn takeover_at(
    (trouble, since): (Trouble, MonoTime),
    config: &ClusterConfig,
) -> Option<MonoTime> {
    let limit = config.native.primary_stall_timeout.duration();
    (trouble.is_outage() && !limit.is_zero() && !config.pause).then(|| since + limit)
}
