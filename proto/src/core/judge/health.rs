//! Detects disk and postmaster failures during which PostgreSQL still responds to the monitoring query.

use crate::config::ClusterConfig;
use crate::core::seen::Health;
use crate::dcs::Trouble;
use crate::time::MonoTime;

/// The detected problems, worst first, each with the time when it began and the time from which it
/// is reported. A stall is reported after `garden.patience`.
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

/// The worst problem to report at `now`, and when it began.
pub fn trouble(
    health: &Health,
    config: &ClusterConfig,
    now: MonoTime,
) -> Option<(Trouble, MonoTime)> {
    let (trouble, since, _) = findings(health, config).find(|(.., counts)| now >= *counts)?;
    Some((trouble, since))
}

/// The time from which a primary with this problem is replaced; `None` means never.
pub fn takeover_at(
    (trouble, since): (Trouble, MonoTime),
    config: &ClusterConfig,
) -> Option<MonoTime> {
    let limit = config.native.primary_stall_timeout.duration();
    (trouble.is_outage() && !limit.is_zero() && !config.pause).then(|| since + limit)
}
