//! In which site the next leader is. node1 and node2 are in the east, node3 and node4 in the west.

use anyhow::{Result, ensure};
use chaos_tests::steps::{BOOTSTRAP_LIMIT, REST, SETTLE_LIMIT};
use chaos_tests::{Builder, Cluster, cluster_test};
use serde_json::{Value, json};

const SITES: [&str; 2] = ["east", "west"];

async fn in_two_sites(mode: Value, setting: &str) -> Result<Cluster> {
    let builder = Builder::from_environment()?.quick().etcds(1).members(4);
    let builder = builder.configure(|settings| {
        settings.synchronous_mode = mode;
        settings.dynamic = json!({"synchronous_cross_site": setting});
    });
    let place =
        |builder: Builder, n: u16| builder.node(n, json!({"site": SITES[usize::from(n / 2)]}));
    let cluster = (0..4).fold(builder, place).start().await?;
    cluster.settle(BOOTSTRAP_LIMIT).await?;
    Ok(cluster)
}

#[test]
fn a_switchover_to_a_site_ends_there_or_is_refused() {
    cluster_test("switchover_to_a_site", async {
        let cluster = in_two_sites(json!("quorum"), "any").await?;
        let before = cluster.steady(REST, SETTLE_LIMIT).await?.leader;
        let leader = cluster.member(before)?;
        let ask = async |site: &str| {
            let body = json!({"leader": leader.name, "site": site});
            leader.ask("POST", "/switchover", Some(&body)).await
        };
        let refused = ask("north").await?;
        let text = "switchover is not possible: can not find members in site north";
        ensure!(
            refused.status == 412 && refused.body == text,
            "{}",
            refused.body
        );
        let other = 1 - before / 2;
        let done = ask(SITES[other]).await?;
        ensure!(done.body.starts_with("Successfully"), "{}", done.body);
        let after = cluster.settle(SETTLE_LIMIT).await?.leader;
        ensure!(after / 2 == other, "node{} leads", after + 1);
        let is_published = |status: &Value| status["current_site"] == SITES[other];
        cluster
            .key_until("status", "the site", is_published)
            .await?;
        let status = leader.ask("GET", "/patroni", None).await?.body;
        ensure!(
            serde_json::from_str::<Value>(&status)?["site"] == SITES[1 - other],
            "{status}"
        );
        Ok(())
    });
}

#[test]
fn under_prefer_local_commits_follow_the_leader_from_site_to_site() {
    cluster_test("prefer_local", async {
        let cluster = in_two_sites(json!(true), "prefer_local").await?;
        for _ in 0..2 {
            let leader = cluster.steady(REST, SETTLE_LIMIT).await?.leader;
            let neighbour = &cluster.member(leader ^ 1)?.name;
            let is_local = |key: &Value| key["sync_standby"] == **neighbour;
            cluster.key_until("sync", "the neighbour", is_local).await?;
            let other = 1 - leader / 2;
            cluster
                .ctl_ok(&["switchover", "--site", SITES[other], "--force"])
                .await?;
            ensure!(cluster.settle(SETTLE_LIMIT).await?.leader / 2 == other);
        }
        Ok(())
    });
}
