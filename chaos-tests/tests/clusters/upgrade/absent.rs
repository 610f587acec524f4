//! A standby of the released version is down for a while in the middle of an upgrade.

use super::{cluster_with, released};
use anyhow::Result;
use chaos_tests::steps::{BOOTSTRAP_LIMIT, REST};
use chaos_tests::{Cluster, cluster_test};
use serde_json::{Value, json};
use std::time::Duration;

/// Five cycles, in which the leader must keep its lock in a format that the absent, older member can take over.
const ALONE: Duration = Duration::from_secs(10);

#[test]
fn a_released_standby_that_was_down_for_ttl_replaces_a_lost_leader() {
    let released = released();
    cluster_test("released_standby_returns", async {
        let builder = cluster_with(&released, &[1])?.members(2).etcds(1);
        let builder = builder.configure(|settings| {
            settings.synchronous_mode = json!(false);
            settings.dynamic = Value::Null;
        });
        let cluster = builder.prepare()?;
        start_in_order(&cluster).await?;
        let (leader, standby) = (cluster.member(0)?, cluster.member(1)?);
        standby.lose()?;
        cluster
            .key_until("members/node2", "gone", Value::is_null)
            .await?;
        tokio::time::sleep(ALONE).await;
        leader.lose()?;
        standby.start()?;
        standby.check_until("/primary", 200).await
    });
}

/// Starts node1 first, so that it leads.
pub(super) async fn start_in_order(cluster: &Cluster) -> Result<()> {
    cluster.start_etcd().await?;
    for member in cluster.members() {
        member.start()?;
        cluster.steady(REST, BOOTSTRAP_LIMIT).await?;
    }
    Ok(())
}
