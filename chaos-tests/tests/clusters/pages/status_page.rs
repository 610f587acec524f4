//! The status page of real clusters in Chromium.

use super::browser::Browser;
use anyhow::{Context, Result, ensure};
use chaos_tests::steps::{BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::template::SCOPE;
use chaos_tests::{Builder, Cluster, Fault, cluster_test, etcd_api, store};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

const DESKTOP: u32 = 1000;
const PHONE: u32 = 360;

/// `deploy/lib/screenshot` takes the picture of the manual from this test.
#[test]
fn the_page_follows_a_failover() {
    cluster_test("status_page_failover", async {
        let cluster = Builder::from_environment()?
            .quick()
            .without_backups()
            .start()
            .await?;
        let before = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let leader = cluster.member(before.leader)?;
        let successor = *before.synchronous.first().context("a synchronous one")?;
        let mut others = before.replicas.iter().filter(|index| **index != successor);
        let watched = cluster.member(*others.next().context("a third member")?)?;
        let successor = cluster.member(successor)?;
        let browser = Browser::start(&cluster).await?;
        // `/` returns 200 on the leader and 503 on the standby.
        for member in [leader, watched] {
            browser.open(member.rest_port, "/")?;
            browser.shows("#source", &member.name).await?;
        }
        browser.shows("#verdict", "Healthy").await?;
        browser.screenshot("healthy", DESKTOP, "light")?;
        browser.screenshot("healthy-phone", PHONE, "dark")?;

        // While the successor is frozen, the failover cannot end before the page has shown it.
        Fault::StopAgent(before.synchronous[0]).inject(&cluster)?;
        Fault::LoseNode(before.leader).inject(&cluster)?;
        browser.shows("#verdict", "Critical").await?;
        browser.screenshot("during-failover", DESKTOP, "light")?;
        Fault::ContinueAgent(before.synchronous[0]).inject(&cluster)?;
        let took_over = format!("{} took over", successor.name);
        browser.shows("#change", &took_over).await?;
        browser.shows("#change", "Promotion").await?;
        browser.screenshot("after-failover", DESKTOP, "dark")?;

        Fault::ReturnNode(before.leader).inject(&cluster)?;
        cluster.settle(SETTLE_LIMIT).await?;
        browser.shows("#verdict", "Healthy").await?;
        browser
            .until("!!document.querySelector('#change .ok')")
            .await?;
        browser.screenshot("rejoined", DESKTOP, "light")?;

        watched.lose()?;
        browser.until("document.body.matches('.stale')").await?;
        browser.shows("#gone a", &successor.name).await?;
        browser.shows("#age", "ago").await?;
        browser.screenshot("member-gone", DESKTOP, "light")
    });
}

#[test]
fn the_page_works_without_etcd_and_without_script() {
    cluster_test("status_page_no_etcd", async {
        let cluster = Builder::from_environment()?
            .quick()
            .without_backups()
            .start()
            .await?;
        let settled = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let browser = Browser::start(&cluster).await?;
        let port = cluster.member(settled.replicas[0])?.rest_port;
        let scripts = |off| {
            browser.devtools(
                "Emulation.setScriptExecutionDisabled",
                &json!({ "value": off }),
            )
        };
        scripts(true)?;
        browser.open(port, "/garden/ui")?;
        browser.shows("#age", "UTC").await?;
        browser.shows("#members", "streaming").await?;
        scripts(false)?;
        browser.open(port, "/garden/ui")?;
        Fault::FreezeEtcd.inject(&cluster)?;
        browser.shows("#verdict", "Critical").await?;
        browser.shows("main", "etcd").await?;
        browser.shows("#members", "streaming").await?;
        browser.screenshot("without-etcd", DESKTOP, "light")?;
        Fault::ThawEtcd.inject(&cluster)?;
        browser.shows("#verdict", "Healthy").await
    });
}

/// Adds a member that has no server: it responds with the document of a real standby, under its own name.
async fn imitate(cluster: &Cluster, model: usize, name: &str, tags: Value) -> Result<()> {
    let model = cluster.member(model)?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut record = store::document(cluster, &format!("members/{}", model.name)).await?;
    record["api_url"] = json!(format!("http://{}/patroni", listener.local_addr()?));
    record["tags"] = tags.clone();
    let mut document = model.document("/garden").await?;
    document["name"] = json!(name);
    document["status"]["patroni"]["name"] = json!(name);
    document["status"]["tags"] = tags;
    match name {
        "node5" => document["status"]["pending_restart"] = json!(true),
        "node8" => {
            document["status"] = json!({"state": "creating replica", "role": "uninitialized"});
            document["progress"] = json!({
                "kind": "clone", "done_bytes": 3_u64 << 30, "total_bytes": 8_u64 << 30, "seconds_left": 190,
            });
        }
        _ => {}
    }
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read(&mut [0; 4096]).await;
            let response = format!("HTTP/1.0 200 OK\r\n\r\n{document}");
            let _ = stream.write_all(response.as_bytes()).await;
        }
    });
    let ports: Vec<u16> = cluster.etcds().iter().map(|e| e.client_port).collect();
    let key = format!("/service/{SCOPE}/members/{name}");
    etcd_api::put(&ports, &key, record.to_string().as_bytes()).await
}

#[test]
fn the_page_shows_nine_members_of_which_one_is_named_script() {
    cluster_test("status_page_nine", async {
        let cluster = Builder::from_environment()?.quick().start().await?;
        let settled = cluster.settle(BOOTSTRAP_LIMIT).await?;
        for (name, tags) in [
            ("node4", json!({})),
            ("node5", json!({"replicatefrom": "node4"})),
            (
                "node6",
                json!({"replicatefrom": "node4", "nofailover": true}),
            ),
            (
                "reports.eu-central-1.db.internal.example.com",
                json!({"replicatefrom": "node5"}),
            ),
            ("node8", json!({})),
            ("<script>", json!({"rack": "<img src=x>"})),
        ] {
            imitate(&cluster, settled.replicas[0], name, tags).await?;
        }
        let browser = Browser::start(&cluster).await?;
        browser.open(cluster.member(settled.leader)?.rest_port, "/garden/ui")?;
        browser
            .until("document.querySelectorAll('.member').length == 9")
            .await?;
        browser.shows("#members", "<script>").await?;
        browser
            .until("document.querySelector('progress').value == 37")
            .await?;
        let foreign = browser.evaluate("document.scripts.length - 1 + document.images.length")?;
        ensure!(foreign == 0, "{foreign} elements came from outside");
        browser.screenshot("nine-members", DESKTOP, "light")?;
        browser.screenshot("nine-members-dark", DESKTOP, "dark")?;
        browser.screenshot("nine-members-phone", PHONE, "light")?;

        let button = json!({"using": "css selector", "value": ".command button"});
        let button = browser.command("element", &button)?;
        let id = button.as_object().and_then(|b| b.values().next()?.as_str());
        browser.command(
            &format!("element/{}/click", id.context("a button")?),
            &json!({}),
        )?;
        browser.shows(".command button", "Copied").await
    });
}
