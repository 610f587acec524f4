//! The last commits are on a standby that cannot lead, or that has not replayed them.

use crate::networked::{Fixture, scene};
use anyhow::Result;
use serde_json::{Value, json};

/// A delayed standby confirms nothing until it has replayed its WAL, so the new leader commits alone.
fn quorum() -> Value {
    json!({ "synchronous_mode": "quorum", "synchronous_mode_strict": false })
}

/// node3 cannot be promoted, and confirms commits while node2 is down. Then node1 is lost.
async fn strand_on_node3(scene: &Fixture, megabytes: u32) -> Result<()> {
    let tagged = json!({ "tags": { "nofailover": true } });
    scene.member(2)?.reconfigure(&tagged).await?;
    let is_tagged = |key: &Value| key["tags"]["nofailover"] == true;
    let cluster = &scene.cluster;
    cluster
        .key_until("members/node3", "a tag", is_tagged)
        .await?;
    scene.member(1)?.lose()?;
    scene.lists("node3").await?;
    let load = format!(
        "CREATE TABLE load AS SELECT repeat('x', 1000) FROM generate_series(1, 1000 * {megabytes})"
    );
    scene.member(0)?.sql(&load).await?;
    scene.writes_on(&[0]).await?;
    scene.member(0)?.lose()
}

async fn node2_takes_over(scene: Fixture) -> Result<()> {
    scene.member(1)?.start()?;
    scene.writes_on(&[1]).await?;
    scene.continues_without_loss().await
}

#[test]
fn a_standby_beyond_the_maximum_lag_fetches_the_last_commits() {
    scene(3, quorum(), async |scene| {
        strand_on_node3(&scene, 40).await?;
        node2_takes_over(scene).await
    });
}

#[test]
fn a_restarted_voter_that_cannot_lead_provides_the_last_commits() {
    scene(3, quorum(), async |scene| {
        strand_on_node3(&scene, 0).await?;
        scene.member(2)?.lose()?;
        scene.member(2)?.start()?;
        node2_takes_over(scene).await
    });
}

/// `./deploy/test --full` runs these.
mod quick {
    use super::*;

    #[test]
    fn a_standby_fetches_the_last_commits_from_a_voter_that_cannot_lead() {
        scene(3, quorum(), async |scene| {
            strand_on_node3(&scene, 0).await?;
            node2_takes_over(scene).await
        });
    }

    #[test]
    fn a_delayed_standby_votes_after_a_power_cut() {
        scene(3, quorum(), async |scene| {
            let delay =
                json!({ "postgresql": { "recovery_conf": { "recovery_min_apply_delay": "1h" } } });
            let delayed = scene.member(2)?;
            delayed.reconfigure(&delay).await?;
            delayed
                .sql_until("SHOW recovery_min_apply_delay", "1h")
                .await?;
            scene.lists("node2,node3").await?;
            scene.writes_on(&[0]).await?;
            let _blocked = scene.block_writers().await?;
            scene.caught_up(2).await?;
            scene.power_cut(&[0, 1, 2])?;
            scene.member(1)?.start()?;
            scene.member(2)?.start()?;
            scene.writes_on(&[1, 2]).await?;
            scene.continues_without_loss().await
        });
    }
}
