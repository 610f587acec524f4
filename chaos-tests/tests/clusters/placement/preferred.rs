//! node2 has the highest `failover_priority`, and node1 leads.

use anyhow::{Result, ensure};
use chaos_tests::steps::{BOOTSTRAP_LIMIT, REST, SETTLE_LIMIT};
use chaos_tests::{Builder, Cluster, Member, cluster_test};
use serde_json::json;

async fn cluster(builder: Builder) -> Result<Cluster> {
    let builder = builder.node(1, json!({"tags": {"failover_priority": 2}}));
    let cluster = builder.etcds(1).prepare()?;
    cluster.start_etcd().await?;
    cluster.member(0)?.start()?;
    cluster.settle(BOOTSTRAP_LIMIT).await?;
    (cluster.members().iter().skip(1)).try_for_each(Member::start)?;
    cluster.steady(REST, BOOTSTRAP_LIMIT).await?;
    Ok(cluster)
}

/// Runs the timer's command, which must exit with 0.
async fn timer(cluster: &Cluster, calm_for: u64) -> Result<String> {
    let calm_for = format!("--calm-for={calm_for}");
    let args = ["switchover", "--preferred", "--force", &calm_for];
    cluster.ctl_ok(&args).await
}

async fn does_nothing(cluster: &Cluster, calm_for: u64, why: &str) -> Result<()> {
    let said = timer(cluster, calm_for).await?;
    ensure!(
        said.contains("Nothing to do") && said.contains(why),
        "{said}"
    );
    Ok(())
}

#[test]
fn three_timers_cause_one_switchover_and_a_second_run_changes_nothing() {
    cluster_test("preferred", async {
        let cluster = cluster(Builder::from_environment()?.defaults()).await?;
        let both = |key: &serde_json::Value| key["sync_standby"] == "node2,node3";
        cluster.key_until("sync", "both standbys", both).await?;
        let said = cluster.ctl(&["doctor", "--all"]).await?.1;
        ensure!(said.contains("node2 has a higher"), "{said}");

        let run = || timer(&cluster, 0);
        println!("{:#?}", tokio::try_join!(run(), run(), run())?);
        cluster.led_by(1).await?;
        does_nothing(&cluster, 0, "no member has a higher").await?;
        let after = cluster.steady(REST, SETTLE_LIMIT).await?;
        ensure!((after.leader, after.timeline) == (1, 2));

        // An operator moves the leader on purpose.
        let args = ["switchover", "--candidate", "node3", "--force"];
        cluster.ctl_ok(&args).await?;
        cluster.led_by(2).await?;
        does_nothing(&cluster, 1800, "the leader may have changed").await?;
        cluster.ctl_ok(&["pause", "--wait"]).await?;
        does_nothing(&cluster, 0, "paused").await
    });
}

#[test]
fn a_member_that_keeps_rebooting_is_not_chosen() {
    cluster_test("preferred_reboots", async {
        let cluster = cluster(Builder::from_environment()?.defaults()).await?;
        let node2 = cluster.member(1)?;
        for _ in 0..2 {
            node2.lose()?;
            does_nothing(&cluster, 0, "").await?;
            node2.start()?;
            cluster.steady(REST, SETTLE_LIMIT).await?;
            let said = cluster
                .ctl_ok(&["switchover", "--preferred", "--force"])
                .await?;
            ensure!(said.contains("node2 has run for less than"), "{said}");
        }
        cluster.led_by(0).await.map(drop)
    });
}

/// In mode `on`, only the synchronous standby may take over.
#[test]
fn a_refused_switchover_fails_the_command() {
    cluster_test("preferred_refused", async {
        let builder = Builder::from_environment()?.quick();
        let cluster = cluster(builder.node(2, json!({"tags": {"sync_priority": 2}}))).await?;
        let is_node3 = |key: &serde_json::Value| key["sync_standby"] == "node3";
        cluster.key_until("sync", "node3", is_node3).await?;
        let args = ["switchover", "--preferred", "--force", "--calm-for=0"];
        let (status, said) = cluster.ctl(&args).await?;
        ensure!(
            status.code() == Some(1) && said.contains("node2 is not synchronous"),
            "{said}"
        );
        Ok(())
    });
}
