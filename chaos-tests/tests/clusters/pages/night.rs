//! The events of an eventful night, in `gardenctl events` and on the status page.

use super::browser::Browser;
use crate::events::event;
use anyhow::{Context, Result, ensure};
use chaos_tests::steps::SETTLE_LIMIT;
use chaos_tests::template::SCOPE;
use chaos_tests::{Builder, Cluster, Fault, backups, cluster_test, wait};
use serde_json::json;

const SECRET: &str = "hunter2";

async fn planned_work(cluster: &Cluster) -> Result<()> {
    event(cluster, "backup", "was made").await?;
    cluster.ctl_ok(&["backup", "verify"]).await?;
    event(cluster, "trial", "succeeded").await?;
    let setting = format!("app.token={SECRET}");
    (cluster.ctl_ok(&["edit-config", "--force", "-p", &setting])).await?;
    event(cluster, "settings", "postgresql.parameters.app.token").await?;
    for command in ["pause", "resume"] {
        cluster.ctl_ok(&[command, "--wait"]).await?;
        event(cluster, command, "automatic failover").await?;
    }
    cluster.ctl_ok(&["roll", "--force", "--all"]).await?;
    let roll = event(cluster, "switchover", "(roll)").await?;
    ensure!(
        roll["pause_ms"].is_u64() && roll["lost_commits"] == 0,
        "{roll}"
    );

    let leader = cluster.member(cluster.settle(SETTLE_LIMIT).await?.leader)?;
    let request = json!({"leader": leader.name, "wait": true, "by": "<img src=x>\u{1b}[8m"});
    leader.ask("POST", "/switchover", Some(&request)).await?;
    event(cluster, "switchover", "<img src=x>").await.map(drop)
}

#[test]
fn the_night_is_reported_in_the_terminal_and_on_the_page() {
    cluster_test("status_page_night", async {
        let cluster = backups::backed_up(Builder::from_environment()?.quick().etcds(1)).await?;
        planned_work(&cluster).await?;
        let settled = cluster.settle(SETTLE_LIMIT).await?;
        let standby = cluster.member(settled.replicas[0])?;
        (cluster.ctl_ok(&["reinit", SCOPE, &standby.name, "--force", "--wait"])).await?;
        event(&cluster, "reinit", "on request").await?;

        let old = cluster
            .steady(chaos_tests::steps::REST, SETTLE_LIMIT)
            .await?
            .leader;
        let name = &cluster.member(old)?.name;
        Fault::LoseNode(old).inject(&cluster)?;
        let failover = event(&cluster, "failover", "s, no synchronous commit lost").await?;
        ensure!(failover["from"] == name.as_str(), "{failover}");
        event(&cluster, "left", name).await?;
        wait::until("forget", SETTLE_LIMIT, || async {
            let forgotten = cluster.ctl_ok(&["forget", name, "--force"]).await;
            forgotten.map_err(|err| format!("{err:#}"))
        })
        .await?;
        event(&cluster, "members", "was forgotten").await?;

        let table = cluster.ctl_ok(&["events", "--since", "yesterday"]).await?;
        println!("{table}");
        ensure!(table.contains(r"<img src=x>\x1b[8m") && !table.contains(SECRET));
        let browser = Browser::start(&cluster).await?;
        browser.open(standby.rest_port, "/garden/ui")?;
        let text = failover["text"].as_str().context("a text")?;
        browser.shows("#events", text).await?;
        browser.shows("#events", "<img src=x>").await?;
        ensure!(browser.evaluate("document.images.length")? == 0);
        browser.screenshot("night", 1000, "light")?;
        browser.screenshot("night-phone", 360, "dark")
    });
}
