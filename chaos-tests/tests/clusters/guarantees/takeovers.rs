//! Failovers that rely on cut-offs instead of waiting for the lease.

use crate::networked::scene;
use anyhow::ensure;
use chaos_tests::netns::Cut;
use serde_json::{Value, json};
use std::time::Duration;

#[test]
fn the_cut_off_of_a_standby_that_was_rebuilt_since_does_not_count() {
    // A failsafe grant from the partition would keep node2 from taking over at the end.
    let dynamic = json!({ "synchronous_mode": "quorum", "ttl": 45, "failsafe_mode": false });
    scene(3, dynamic, async |scene| {
        let (cluster, rebuilt) = (&scene.cluster, scene.member(2)?);
        scene.lists("node2,node3").await?;
        // With the long lease, node1 outlasts the partition.
        scene.grow_lease().await?;
        scene.network.cut(0, Cut::Etcd)?;
        scene.network.part(0, 2)?;
        cluster
            .key_until("fence/node3", "a cut-off", Value::is_object)
            .await?;
        rebuilt.lose()?;
        scene.network.heal()?;
        scene.lists("node2").await?;
        std::fs::remove_dir_all(rebuilt.data_dir())?;
        rebuilt.start()?;
        cluster.led_by(0).await?;
        scene.lists("node2,node3").await?;

        scene.withhold_wal_from(1).await?;
        scene.writes_on(&[0]).await?;
        scene.power_cut(&[0, 2])?;
        scene.does_not_lead(1, Duration::from_secs(12)).await?;
        rebuilt.start()?;
        scene.continues_without_loss().await
    });
}

#[test]
fn a_leader_with_a_long_lease_stops_before_its_standby_is_promoted() {
    let dynamic = json!({ "synchronous_mode": true, "ttl": 30 });
    scene(3, dynamic, async |scene| {
        let old = scene.member(0)?;
        scene.member(2)?.stop_agent()?;
        scene.lists("node2").await?;
        scene.has_long_lease().await?;
        // The writers reconnect, and then need no standby for their commits.
        old.sql("ALTER ROLE postgres SET synchronous_commit = local")
            .await?;
        let reconnect = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
                         WHERE application_name = 'chaos' AND pid <> pg_backend_pid()";
        old.sql(reconnect).await?;
        scene.writes_on(&[0]).await?;

        scene.cut_off(0)?;
        scene.member(1)?.check_until("/primary", 200).await?;
        let both = old.check("/primary").await == Some(200);
        scene.writes_on(&[1]).await?;
        scene.one_primary()?;
        ensure!(!both, "two members responded with 200 on /primary");
        Ok(())
    });
}
