//! With asynchronous commits, a leader that falls silent gets time to return with its last commits.

use crate::networked::{Fixture, scene};
use anyhow::{Result, ensure};
use chaos_tests::Fault;
use chaos_tests::netns::Cut;
use serde_json::{Value, json};
use std::time::Duration;

/// Twice the takeover wait, and well below `ttl - loop_wait`.
const OUTAGE: Duration = Duration::from_secs(14);

const WAITS: &str = "does not respond, and may have more commits";

/// `ttl` is long, so that a busy machine cannot prolong the outage beyond it.
fn without_rewind() -> Value {
    json!({ "ttl": 60, "postgresql": { "use_pg_rewind": false } })
}

async fn leader_returns(scene: Fixture, repair: impl FnOnce(&Fixture) -> Result<()>) -> Result<()> {
    scene.does_not_lead(1, OUTAGE).await?;
    repair(&scene)?;
    scene.recovers_without_loss().await
}

#[test]
fn a_short_partition_loses_no_commit() {
    scene(2, without_rewind(), async |scene| {
        scene.cut_off(0)?;
        leader_returns(scene, |scene| scene.network.heal()).await
    });
}

#[test]
fn a_stalled_agent_loses_no_commit() {
    scene(2, without_rewind(), async |scene| {
        scene.withhold_wal_from(1).await?;
        Fault::StopAgent(0).inject(&scene.cluster)?;
        let resume = |scene: &Fixture| Fault::ContinueAgent(0).inject(&scene.cluster);
        leader_returns(scene, resume).await
    });
}

#[test]
fn a_short_power_cut_loses_no_commit() {
    scene(2, without_rewind(), async |scene| {
        scene.withhold_wal_from(1).await?;
        scene.writes_on(&[0]).await?;
        scene.network.cut(0, Cut::Everything)?;
        scene.member(0)?.lose()?;
        scene.does_not_lead(1, OUTAGE).await?;
        scene.member(0)?.start()?;
        // A machine that refuses connections is known to be down.
        let logged = || scene.member(0).map(|member| member.log_since(0));
        crate::disks::until("the agent", || {
            logged().is_ok_and(|log| log.matches("is running as node1").count() > 1)
        })
        .await?;
        scene.network.heal()?;
        scene.recovers_without_loss().await
    });
}

/// Checks that node2 takes over, and whether it has first waited for the leader.
async fn is_replaced(scene: &Fixture, after_waiting: bool) -> Result<()> {
    scene.writes_on(&[1]).await?;
    let log = scene.member(1)?.log_since(0);
    ensure!(log.contains(WAITS) == after_waiting, "{log}");
    scene.one_primary()
}

#[test]
fn a_leader_that_stays_silent_is_replaced() {
    scene(2, json!({ "ttl": 30 }), async |scene| {
        scene.cut_off(0)?;
        is_replaced(&scene, true).await
    });
}

#[test]
fn a_leader_that_is_known_to_be_down_is_not_awaited() {
    scene(2, without_rewind(), async |scene| {
        scene.member(0)?.lose()?;
        is_replaced(&scene, false).await
    });
}

#[test]
fn a_lower_patience_ends_the_wait() {
    let dynamic = json!({ "ttl": 60, "garden": { "patience": "3s" } });
    scene(2, dynamic, async |scene| {
        scene.cut_off(0)?;
        is_replaced(&scene, false).await
    });
}
