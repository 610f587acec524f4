//! Reports how the poolers (PgBouncer) were paused during a switchover or restart.

use crate::access::cluster::Cluster;
use crate::say;
use proto::dcs::HoldRecord;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The agents resume paused poolers within this time.
const LIMIT: Duration = Duration::from_secs(11);

const POLL: Duration = Duration::from_millis(50);

/// Waits until a pooler pause that began after `before` was read has ended, and returns its summary from `/hold`.
/// `None` if there was no pause, or if etcd does not respond.
pub async fn outcome(before: &Cluster) -> Option<HoldRecord> {
    if before.config.poolers.is_empty() {
        return None;
    }
    let earlier = before.view.hold.as_ref();
    let earlier = earlier.map(|entry| &entry.record.started_at);
    let until = Instant::now() + LIMIT;
    loop {
        let now = before.read_again().await.ok()?;
        let record = now.view.hold.as_ref()?.record.clone();
        if Some(&record.started_at) == earlier {
            return None;
        }
        if record.is_over() || Instant::now() >= until {
            return Some(record);
        }
        sleep(POLL).await;
    }
}

/// Prints the [`outcome`] of pausing the poolers, if they were paused.
pub async fn print(before: &Cluster) {
    if let Some(record) = outcome(before).await {
        say!("Poolers: {record}");
    }
}
