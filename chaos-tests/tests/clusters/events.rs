//! `gardenctl events` after real faults and commands.

use anyhow::{Context, Result, ensure};
use chaos_tests::steps::{self, BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::{Builder, Cluster, Fault, cluster_test, wait};
use serde_json::{Value, json};

async fn of_kind(cluster: &Cluster, kind: &str) -> Result<Vec<Value>> {
    let output = cluster.ctl_ok(&["events", "--since=1h", "-fjson"]).await?;
    let line = output.lines().find(|line| line.starts_with('['));
    let mut all: Vec<Value> = serde_json::from_str(line.context("no list")?)?;
    all.retain(|event| event["event"] == kind);
    Ok(all)
}

/// Waits for an event of this kind whose text contains `part`. It must be listed once.
pub async fn event(cluster: &Cluster, kind: &str, part: &str) -> Result<Value> {
    let what = format!("{kind}: {part}");
    let found = wait::until(&what, SETTLE_LIMIT, || async {
        let all = of_kind(cluster, kind).await;
        let all = all.map_err(|err| format!("{err:#}"))?;
        let has_it = |event: &&Value| event["text"].as_str().is_some_and(|it| it.contains(part));
        let found: Vec<Value> = all.iter().filter(has_it).cloned().collect();
        (!found.is_empty())
            .then_some(found)
            .ok_or(json!(all).to_string())
    });
    let mut found = found.await?;
    ensure!(found.len() == 1, "listed more than once: {found:?}");
    found.pop().context("an event")
}

/// The new timelines of a restore and of its way back are not listed as changes of leader.
pub async fn restored_and_undone(cluster: &Cluster) -> Result<()> {
    event(cluster, "restore", "has replaced the data").await?;
    event(cluster, "restore", "was undone").await?;
    let table = cluster.ctl_ok(&["events"]).await?;
    println!("{table}");
    ensure!(!table.contains("pause"), "{table}");
    Ok(())
}

#[test]
fn a_loss_is_shown_when_the_old_leader_is_back() {
    cluster_test("events_loss", async {
        let builder = Builder::from_environment()?.quick().etcds(1);
        let builder = builder.configure(|settings| {
            settings.synchronous_mode = json!(false);
            settings.dynamic = json!({"maximum_lag_on_failover": 1u64 << 30});
        });
        let cluster = builder.start().await?;
        let before = cluster.settle(BOOTSTRAP_LIMIT).await?;
        steps::diverge(&cluster, before.leader).await?;
        Fault::LoseNode(before.leader).inject(&cluster)?;
        let early = event(&cluster, "failover", "loss unknown").await?;
        ensure!(early["lost_commits"].is_null(), "{early}");
        println!("{}", cluster.ctl_ok(&["events"]).await?);

        Fault::ReturnNode(before.leader).inject(&cluster)?;
        event(&cluster, "rewind", &cluster.member(before.leader)?.name).await?;
        let receipt = crate::lost::receipt(&cluster, before.timeline, |it| it["exact"] == true);
        let lost = receipt.await?["lost_commits"].as_u64().context("a count")?;
        let late = event(&cluster, "failover", &format!("s, {lost} commit")).await?;
        ensure!(lost > 0 && late["time"] == early["time"], "{late}");
        ensure!(of_kind(&cluster, "failover").await?.len() == 1);
        println!("{}", cluster.ctl_ok(&["events"]).await?);
        Ok(())
    });
}

#[test]
fn a_crash_without_etcd_is_listed_once_after_restarts_of_the_agents() {
    cluster_test("events_outage", async {
        let cluster = Builder::from_environment()?
            .quick()
            .etcds(1)
            .start()
            .await?;
        let settled = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let (index, standby) = (settled.replicas[0], cluster.member(settled.replicas[0])?);
        cluster.patch(json!({"max_timelines_history": 99})).await?;
        event(&cluster, "settings", "changed max_timelines_history").await?;

        Fault::FreezeEtcd.inject(&cluster)?;
        Fault::KillPostmaster(index).inject(&cluster)?;
        let outbox = standby
            .data_dir()
            .with_extension("garden")
            .join("events.json");
        wait::until("the event on disk", SETTLE_LIMIT, || async {
            let text = std::fs::read_to_string(&outbox).unwrap_or_default();
            text.contains("crash").then_some(()).ok_or(text)
        })
        .await?;
        let meanwhile = cluster.ctl_ok(&["events"]).await?;
        ensure!(
            meanwhile.contains("changed max_timelines_history"),
            "{meanwhile}"
        );
        Fault::KillAgent(index).inject(&cluster)?;
        let unsent = std::fs::read(&outbox)?;
        Fault::ThawEtcd.inject(&cluster)?;
        standby.start()?;
        event(&cluster, "crash", &standby.name).await?;

        // As if the agent had been killed between its write to etcd and the removal of the file.
        for (at, member) in cluster.members().iter().enumerate() {
            Fault::KillAgent(at).inject(&cluster)?;
            if at == index {
                std::fs::write(&outbox, &unsent)?;
            }
            member.start()?;
            cluster.settle(SETTLE_LIMIT).await?;
        }
        wait::until("an empty outbox", SETTLE_LIMIT, || async {
            (!outbox.exists())
                .then_some(())
                .ok_or("it exists".to_owned())
        })
        .await?;
        ensure!(event(&cluster, "crash", &standby.name).await?["count"] == 1);
        event(&cluster, "settings", "changed max_timelines_history").await?;
        event(&cluster, "members", "the list of events begins").await?;
        println!("{}", cluster.ctl_ok(&["events"]).await?);
        remove(&cluster).await
    });
}

async fn remove(cluster: &Cluster) -> Result<()> {
    for member in cluster.members() {
        member.lose()?;
    }
    wait::until("no leader", SETTLE_LIMIT, || async {
        let leader = cluster
            .key("leader")
            .await
            .map_err(|err| format!("{err:#}"))?;
        leader.map_or(Ok(()), Err)
    })
    .await?;
    crate::disks::delete_keys(cluster).await?;
    let (status, text) = cluster.ctl(&["events"]).await?;
    ensure!(
        !status.success() && text.contains("has no list of events"),
        "{text}"
    );
    Ok(())
}
