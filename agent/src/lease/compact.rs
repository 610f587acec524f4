//! Compacts an etcd that is about to fill up, if nothing else compacts it.
//!
//! etcd keeps every revision of every key until it is compacted, and by default it does not do that by itself. Once its
//! database is full, no cluster that uses it can fail over. But compaction removes the history of all keys, also those of
//! other applications. So it is the last resort: the leader removes the older half of the history only when the database
//! has reached three quarters of its quota and the oldest revision has not moved for two hours. If the quota is
//! unknown, the `NOSPACE` alarm reveals it; until then the leader can only warn.

use super::keeper::Shared;
use crate::clock;
use etcd_client::Client;
use garden_client::etcd::endpoints::Endpoints;
use garden_client::etcd::error::Fault;
use garden_client::etcd::survey::{EtcdStatus, NoStatus, is_kept, revision, status};
use proto::core::decision::LeaseGoal;
use proto::lease::ATTEMPT_LIMIT;
use proto::time::MonoTime;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How often the leader checks whether etcd needs compaction.
const CHECK_EVERY: Duration = Duration::from_secs(3600);

/// If the oldest revision is unchanged for this long, automatic compaction is off: it would run at least once an hour.
const NEGLECTED: Duration = Duration::from_hours(2);

/// Warn if etcd has not been compacted for this long and its size or quota is unknown. The period
/// is long enough that daily compaction causes no warning.
const LONG_NEGLECTED: Duration = Duration::from_hours(48);

/// Timeout for each request.
const LIMIT: Duration = Duration::from_secs(5);

/// The task that compacts etcd.
pub(super) struct Compactor {
    endpoints: Arc<Endpoints>,
    shared: Arc<Shared>,
    /// The oldest revision of an etcd that may fill up, and since when it has been the oldest. The compaction point is
    /// never derived from this value, so a stale value does no harm after etcd was replaced.
    oldest: Option<(i64, MonoTime)>,
    /// The size of the database in bytes when `NOSPACE` was first seen. It serves as the quota if
    /// etcd reports none. It is reset when the alarm is cleared, because the operator may have
    /// raised the quota.
    full_at: Option<u64>,
}

impl Compactor {
    pub(super) fn new(endpoints: Arc<Endpoints>, shared: Arc<Shared>) -> Self {
        Self {
            endpoints,
            shared,
            oldest: None,
            full_at: None,
        }
    }

    /// Checks periodically whether etcd needs compaction, until cancelled.
    pub(super) async fn run(mut self, cancel: CancellationToken) {
        let mut warned = false;
        loop {
            tokio::select! {
                () = cancel.cancelled() => return,
                () = tokio::time::sleep(CHECK_EVERY) => {}
            }
            if matches!(self.shared.goal(), LeaseGoal::Session { .. }) {
                continue;
            }
            let url = self.endpoints.current().to_string();
            let status = status(&self.endpoints, &[url]).await;
            match self.check(clock::now(), status).await {
                Ok(()) => warned = false,
                Err(Fault::Denied(why)) if !warned => {
                    tracing::warn!(
                        "etcd may fill up, and this agent cannot compact it ({why}): start etcd with \
                         --auto-compaction-retention=1h"
                    );
                    warned = true;
                }
                // An etcd that does not respond is reported by the watch.
                Err(fault) => tracing::debug!(error = fault.text(), "etcd was not compacted"),
            }
        }
    }

    /// Compacts etcd if necessary. Returns [`Fault::Denied`] if compaction may be needed, but the agent cannot
    /// determine that or lacks a permission.
    async fn check(
        &mut self,
        now: MonoTime,
        status: Result<EtcdStatus, NoStatus>,
    ) -> Result<(), Fault> {
        let unknown = match status {
            Ok(status) => {
                let full_at = self.full_at.unwrap_or(status.size_bytes);
                self.full_at = status.is_full().then_some(full_at);
                let quota = status.quota_bytes.or(self.full_at);
                if status.used_bytes >= quota.unwrap_or(status.quota()) / 4 * 3 {
                    None
                } else if quota.is_none() {
                    Some("etcd before 3.6 does not report its quota")
                } else {
                    self.oldest = None;
                    return Ok(());
                }
            }
            Err(NoStatus::Denied) => Some("its user may not see the size of the database"),
            Err(NoStatus::Silent(why)) => return Err(Fault::Away(why)),
        };
        let newest = revision(&self.endpoints, LIMIT).await?;
        let oldest = self.oldest_revision(newest).await?;
        let known = self.oldest.filter(|(known, _)| *known == oldest);
        let (_, since) = *self.oldest.insert(known.unwrap_or((oldest, now)));
        let middle = oldest + (newest - oldest) / 2;
        if now.since(since) < NEGLECTED || middle == oldest {
            return Ok(());
        }
        match unknown {
            None => self.compact(middle).await,
            Some(_) if now.since(since) < LONG_NEGLECTED => Ok(()),
            Some(why) => Err(Fault::Denied(String::from(why))),
        }
    }

    /// Finds the oldest retained revision by bisection, because etcd has no request for it.
    async fn oldest_revision(&self, newest: i64) -> Result<i64, Fault> {
        let (mut low, mut high) = (1, newest);
        while low < high {
            let middle = low + (high - low) / 2;
            match is_kept(&self.endpoints, middle, LIMIT).await? {
                true => high = middle,
                false => low = middle + 1,
            }
        }
        Ok(low)
    }

    async fn compact(&self, before: i64) -> Result<(), Fault> {
        let compact = |mut client: Client| async move { client.compact(before, None).await };
        match self.endpoints.repeat(LIMIT, ATTEMPT_LIMIT, compact).await {
            Ok(_) => {
                tracing::warn!(
                    "etcd is nearly full and is not being compacted: removed the revisions before {before} of all keys. Start \
                     etcd with --auto-compaction-retention=1h (garden.compact_etcd: false switches this off)"
                );
                Ok(())
            }
            // Already compacted: by our first attempt, whose response was lost, or by another cluster's leader.
            Err(Fault::Compacted) => Ok(()),
            Err(fault) => Err(fault),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use garden_client::etcd::directory::Directory;
    use support::etcd::Cluster;

    fn at(hours: u64) -> MonoTime {
        MonoTime(hours * 3600 * 1_000_000_000)
    }

    /// An etcd at revision 101. Unit tests share the host's network, so a second one with an etcd would need other ports.
    async fn start() -> (Cluster, Compactor) {
        let etcd = Cluster::start(1).await;
        let config = etcd.config();
        let directory = Directory::new(&config, String::from("/k")).expect("fine");
        let endpoints = Arc::new(Endpoints::new(Arc::new(directory)));
        let put = |mut client: Client| async move {
            client.put("/k", "v", None).await?;
            client.get("/k", None).await
        };
        let limit = Duration::from_secs(20);
        while revision(&endpoints, limit).await.expect("etcd answers") < 101 {
            let done = endpoints.repeat(limit, limit, put).await;
            done.expect("etcd answers");
        }
        let shared = Arc::new(Shared::new(Duration::ZERO));
        (etcd, Compactor::new(endpoints, shared))
    }

    #[tokio::test]
    async fn only_an_etcd_that_is_nearly_full_and_that_nobody_compacts_is_compacted() {
        let (_etcd, mut compactor) = start().await;
        let url = compactor.endpoints.current().to_string();
        let found = status(&compactor.endpoints, &[url])
            .await
            .expect("a status");
        let with = |quota_bytes, used_bytes, alarm: Option<&str>| EtcdStatus {
            quota_bytes,
            size_bytes: 1000,
            used_bytes,
            alarms: alarm.into_iter().map(String::from).collect(),
            ..found.clone()
        };
        let (roomy, tight) = (with(Some(9000), 900, None), with(Some(1000), 900, None));
        let no_quota = with(None, 900, None);
        let full = with(None, 900, Some("alarm:NOSPACE"));
        let defragmented = EtcdStatus {
            size_bytes: 500,
            ..with(None, 500, Some("alarm:NOSPACE"))
        };
        // Each case: the hour, etcd's status, an external compaction before the check, the expected oldest revision
        // after the check, and whether the agent warns.
        let course = [
            (0, Ok(&roomy), None, 1, false),
            (500, Ok(&roomy), None, 1, false),
            (501, Err(NoStatus::Denied), None, 1, false),
            (600, Err(NoStatus::Denied), None, 1, true),
            (601, Ok(&tight), Some(11), 11, false),
            (603, Ok(&tight), Some(21), 21, false),
            (604, Ok(&tight), None, 21, false),
            (605, Ok(&tight), None, 61, false),
            (606, Ok(&tight), None, 61, false),
            (630, Ok(&no_quota), None, 61, false),
            (660, Ok(&no_quota), None, 61, true),
            (661, Ok(&full), None, 81, false),
            (662, Ok(&defragmented), None, 81, false),
            (670, Ok(&defragmented), None, 81, false),
        ];
        for (hour, status, by_owner, expected, warns) in course {
            if let Some(before) = by_owner {
                compactor.compact(before).await.expect("compacted");
            }
            let checked = compactor.check(at(hour), status.cloned()).await;
            match warns {
                true => assert!(matches!(checked, Err(Fault::Denied(_))), "hour {hour}"),
                false => assert_eq!(checked, Ok(()), "hour {hour}"),
            }
            let oldest = compactor.oldest_revision(101).await;
            assert_eq!(oldest, Ok(expected), "hour {hour}");
        }
    }
}
