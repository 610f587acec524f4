//! Hosts on which the replication user cannot log in to the local server. A standby's control file shows its previous
//! timeline until the next restartpoint, so only its WAL shows the current one.

use crate::networked::{Fixture, pg_hba, scene_with};
use anyhow::{Result, ensure};
use chaos_tests::Builder;
use chaos_tests::netns::SUBNET;
use chaos_tests::ports::{self, Ports};
use serde_json::{Value, json};

/// Why the login fails.
#[derive(Clone, Copy)]
enum Habit {
    /// The server listens on all addresses, and `pg_hba` admits replication only from the members' subnet.
    NoLoopbackLine,
    /// `local all all` does not cover replication.
    NoSocketLine,
    /// `pg_hba` admits replication only from the other members.
    OnlyOtherMembers,
}

fn with(habit: Habit, builder: Builder) -> Builder {
    let block = Ports::block(crate::networked::PORTS);
    (0..3).fold(builder, |builder, index| {
        let port = block.postgres + index;
        let before = |line: String| {
            let mut lines = vec![Value::from(line)];
            lines.extend(pg_hba().as_array().into_iter().flatten().cloned());
            lines
        };
        let section = match habit {
            Habit::NoLoopbackLine => json!({
                "listen": format!("0.0.0.0:{port}"),
                "pg_hba": before("host all all 127.0.0.1/32 scram-sha-256".into()),
            }),
            Habit::NoSocketLine => json!({ "use_unix_socket_repl": true }),
            Habit::OnlyOtherMembers => json!({ "pg_hba": [
                format!("host replication replicator {}/32 reject", ports::host(port)),
                format!("host all,replication all {SUBNET} scram-sha-256"),
            ]}),
        };
        builder.node(index, json!({ "postgresql": section }))
    })
}

/// Runs `body` when node2 leads on the second timeline, and has published a position on it.
fn after_a_switchover(habit: Habit, body: impl AsyncFnOnce(Fixture) -> Result<()>) {
    let dynamic = json!({ "synchronous_mode": "quorum", "ttl": 30, "loop_wait": 10 });
    let adjust = |builder| Ok(with(habit, builder));
    scene_with(3, dynamic, adjust, async |scene| {
        scene.lists("node2,node3").await?;
        let words = ["switchover", "--candidate", "node2", "--force"];
        scene.cluster.ctl_ok(&words).await?;
        scene.cluster.led_by(1).await?;
        scene.lists("node1,node3").await?;
        let is_current = |status: &Value| status["garden_confirmed"]["timeline"] == 2;
        (scene.cluster)
            .key_until("status", "a confirmed position", is_current)
            .await?;
        body(scene).await
    });
}

/// node3 has made a restartpoint on the second timeline, but only node1 has the last commits.
async fn the_standby_with_the_last_commits_wins(scene: Fixture) -> Result<()> {
    let (leader, behind) = (scene.member(1)?, scene.member(2)?);
    let restartpoint = "CHECKPOINT; SELECT timeline_id FROM pg_control_checkpoint()";
    leader.sql("CHECKPOINT").await?;
    behind.sql_until(restartpoint, "2").await?;
    // A position that is published later would bar node3.
    let status = scene.cluster.key_until("status", "any", |_| true).await?;
    (scene.cluster)
        .key_until("status", "the next position", |next| *next != status)
        .await?;
    let sender = "SELECT pid FROM pg_stat_replication WHERE application_name = 'node3'";
    super::steps::suspend(leader.sql(sender).await?.parse()?)?;
    scene.writes_on(&[1]).await?;
    scene.power_cut(&[1])?;
    scene.continues_without_loss().await
}

#[test]
fn a_standby_that_has_made_a_restartpoint_does_not_outrank_one_with_more_wal() {
    after_a_switchover(
        Habit::NoLoopbackLine,
        the_standby_with_the_last_commits_wins,
    );
}

#[test]
fn both_standbys_elect_a_leader_after_a_power_cut() {
    after_a_switchover(Habit::NoSocketLine, async |scene| {
        scene.power_cut(&[0, 1, 2])?;
        scene.member(0)?.start()?;
        scene.member(2)?.start()?;
        scene.continues_without_loss().await
    });
}

mod quick {
    use super::*;

    #[test]
    fn a_second_failover_does_not_wait_for_the_lease() {
        after_a_switchover(Habit::OnlyOtherMembers, async |scene| {
            scene.member(1)?.lose()?;
            let log = scene.member(scene.writable().await?)?.log_since(0);
            ensure!(!log.contains("I lack commits"), "{log}");
            ensure!(log.contains("has the most WAL among them"), "{log}");
            scene.continues_without_loss().await
        });
    }
}
