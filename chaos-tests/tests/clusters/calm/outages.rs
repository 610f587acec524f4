//! The leader's network fails for less than `garden.patience`.

use crate::networked::{Fixture, scene};
use anyhow::{Context, Result, ensure};
use chaos_tests::netns::Cut;
use chaos_tests::operate::NOTICED;
use chaos_tests::steps::{self, REST, SETTLE_LIMIT};
use chaos_tests::{session, wait};
use serde_json::json;
use std::time::Duration;
use tokio_postgres::Client;

#[test]
fn an_outage_of_10_s_ends_no_session_with_a_patience_of_15_s() {
    let dynamic = json!({"synchronous_mode": "quorum", "ttl": 30, "garden": {"patience": "15s"}});
    scene(3, dynamic, async |scene| {
        outlasts(scene, Duration::from_secs(10)).await
    });
}

#[test]
fn a_longer_fencing_time_does_not_turn_an_outage_of_3_s_into_a_failover() {
    let dynamic = json!({"synchronous_mode": "quorum", "garden": {"fence_ms": 1000}});
    scene(3, dynamic, async |scene| {
        outlasts(scene, Duration::from_secs(3)).await
    });
}

/// The sessions end because node1 has a successor, long before HAProxy or the kernel would give up on them.
#[test]
fn haproxy_closes_the_sessions_of_a_silent_primary_that_was_replaced() {
    scene(3, json!({"synchronous_mode": "quorum"}), async |scene| {
        steps::usual_lease(&scene.cluster).await?;
        let client = through_haproxy(&scene).await?;
        scene.network.cut(0, Cut::Everything)?;
        let answer = tokio::time::timeout(SETTLE_LIMIT, client.batch_execute("SELECT 1")).await;
        ensure!(answer.context("the session hangs")?.is_err());
        scene.writes_on(&[1, 2]).await?;
        scene.finish().await
    });
}

async fn through_haproxy(scene: &Fixture) -> Result<Client> {
    wait::until("a session on the primary", NOTICED, || async {
        let connect = async {
            let client = session::client(scene.cluster.ports().writes).await?;
            session::timeline(&client).await?;
            anyhow::Ok(client)
        };
        connect.await.map_err(|error| format!("{error:#}"))
    })
    .await
}

/// Drops all packets of the leader for this long, while some sessions are idle and some commit.
async fn outlasts(scene: Fixture, outage: Duration) -> Result<()> {
    let leader = scene.member(0)?;
    let postmaster = leader.postmaster().context("a postmaster")?;
    let direct = session::client(leader.postgres_port).await?;
    let (idle, busy) = (
        through_haproxy(&scene).await?,
        through_haproxy(&scene).await?,
    );

    scene.network.cut(0, Cut::Everything)?;
    let heal = async {
        tokio::time::sleep(outage).await;
        scene.network.heal()
    };
    let commit = tokio::time::timeout(SETTLE_LIMIT, busy.batch_execute("CREATE TABLE during ()"));
    let (healed, committed) = tokio::join!(heal, commit);
    healed?;

    let after = scene.cluster.steady(REST, SETTLE_LIMIT).await?;
    let (before, same) = (&scene.before, leader.postmaster() == Some(postmaster));
    ensure!(
        (after.leader, after.timeline) == (before.leader, before.timeline),
        "{before:?} became {after:?}"
    );
    ensure!(same, "PostgreSQL was restarted");
    committed?.context("the commit that was sent through HAProxy during the outage")?;
    for (client, way) in [(direct, "directly"), (idle, "through HAProxy")] {
        let answer = client.batch_execute("SELECT 1").await;
        answer.with_context(|| format!("the idle session that is connected {way}"))?;
    }
    scene.finish().await
}
