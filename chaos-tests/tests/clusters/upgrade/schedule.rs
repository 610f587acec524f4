//! A scheduled restart while the agent is replaced, as a package does it.

use super::END_LIMIT;
use anyhow::{Result, ensure};
use chaos_tests::steps::{BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::{Builder, Cluster, cluster_test};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

#[test]
fn a_new_agent_keeps_a_scheduled_restart_but_not_one_that_was_cancelled() {
    cluster_test("scheduled_restart_is_inherited", async {
        let builder = Builder::from_environment()?.quick().members(2).etcds(1);
        let cluster = builder.start().await?;
        let index = cluster.settle(BOOTSTRAP_LIMIT).await?.replicas[0];
        let member = cluster.member(index)?;
        let key = format!("members/{}", member.name);
        let request =
            json!({"schedule": "2099-01-01T00:00:00+00:00", "role": "replica", "timeout": 7});
        let answer = member.ask("POST", "/restart", Some(&request)).await?;
        ensure!(answer.status == 202, "{answer:?}");
        let has_one = |key: &Value| key.get("scheduled_restart").is_some();
        cluster.key_until(&key, "the schedule", has_one).await?;
        let scheduled = after_replacing(&cluster, index).await?;
        ensure!(scheduled == request, "{scheduled}");

        let answer = member.ask("DELETE", "/restart", None).await?;
        ensure!(answer.status == 200, "{answer:?}");
        let has_none = |key: &Value| !has_one(key);
        cluster.key_until(&key, "no schedule", has_none).await?;
        let scheduled = after_replacing(&cluster, index).await?;
        ensure!(scheduled.is_null(), "{scheduled}");
        Ok(())
    });
}

/// Kills and restarts the member's agent, and returns the `scheduled_restart` that the new agent reports.
async fn after_replacing(cluster: &Cluster, index: usize) -> Result<Value> {
    let member = cluster.member(index)?;
    member.signal_agent(Signal::SIGKILL)?;
    ensure!(member.wait_agent(END_LIMIT), "the agent has not ended");
    member.start()?;
    member.check_until("/replica", 200).await?;
    cluster.settle(SETTLE_LIMIT).await?;
    Ok(member.document("/patroni").await?["scheduled_restart"].take())
}
