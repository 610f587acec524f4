//! Planned work wakes nobody.

use super::{Watched, builder, is_long};
use anyhow::ensure;
use chaos_tests::steps::{REST, SETTLE_LIMIT};
use chaos_tests::{Member, Writer, cluster_test};
use serde_json::json;
use std::time::{Duration, Instant};

#[test]
fn a_switchover_a_roll_and_a_reboot_send_only_heartbeats_until_all_members_are_dead() {
    cluster_test("notify_calm", async {
        let watched = Watched::run(builder()?.without_backups().prepare()?, 20).await?;
        let (cluster, began) = (&watched.cluster, Instant::now());
        let writer = Writer::through_haproxy(cluster).await?;
        let (_, standby) = watched.leader_and_standby().await?;
        cluster
            .ctl_ok(&["switchover", "--candidate", &standby.name, "--force"])
            .await?;
        watched.beats().await?;

        cluster
            .patch(json!({"postgresql": {"parameters": {"max_connections": 60}}}))
            .await?;
        watched.beats().await?;
        watched.beats().await?;
        cluster.ctl_ok(&["roll", "--force"]).await?;
        watched.beats().await?;

        let (leader, _) = watched.leader_and_standby().await?;
        leader.stop_agent()?;
        for _ in 0..3 {
            watched.beats().await?;
        }
        leader.start()?;
        cluster.steady(REST, SETTLE_LIMIT).await?;
        watched.beats().await?;
        watched.beats().await?;
        drop(writer.stop().await);
        while is_long() && began.elapsed() < Duration::from_hours(1) {
            watched.beats().await?;
        }
        println!(
            "{} heartbeats in {} s",
            watched.receiver.inbox().heartbeats,
            began.elapsed().as_secs()
        );
        ensure!(
            watched.receiver.texts().is_empty(),
            "{:#?}",
            watched.receiver.texts()
        );

        cluster.members().iter().try_for_each(Member::lose)?;
        tokio::time::sleep(Duration::from_secs(1)).await;
        watched.is_still().await
    });
}
