//! The settings in force survive a typing error, an oversized `/config`, and an etcd that is restored from a backup.

use super::{parameters, prepared, prints, start};
use anyhow::{Context, Result, ensure};
use chaos_tests::steps::BOOTSTRAP_LIMIT;
use chaos_tests::{Cluster, Fault, cluster_test, etcd_api, process};
use nix::sys::signal::Signal;
use serde_json::{Map, Value, json};
use std::time::Instant;

async fn doctor_fails(cluster: &Cluster, text: &str) -> Result<()> {
    let said = prints(cluster, &["doctor", "-f", "tsv"], text).await?;
    let fails = |line: &str| line.contains(text) && line.contains("FAIL");
    ensure!(said.lines().any(fails), "{said}");
    Ok(())
}

/// Stores a document as `patronictl` does, without any check.
async fn store(cluster: &Cluster, document: &Value) -> Result<()> {
    let (etcd, text) = ([cluster.ports().etcd], document.to_string());
    etcd_api::put(&etcd, "/service/garden/config", text.as_bytes()).await
}

async fn stored(cluster: &Cluster) -> Result<Value> {
    let text = cluster.key("config").await?.context("no /config")?;
    Ok(serde_json::from_str(&text)?)
}

fn many_parameters(count: usize) -> Map<String, Value> {
    let one = |n| (format!("app.p{n}"), json!(1));
    (0..count).map(one).collect()
}

#[test]
fn a_mistyped_parameter_keeps_its_value_after_a_restart_and_on_a_new_clone() {
    const CASES: [(&str, &str, &str); 5] = [
        (
            "default_transaction_isolation",
            "serializable",
            "serialisable",
        ),
        ("log_connections", "on", "onn"),
        ("work_mem", "8MB", "8"),
        ("wal_level", "logical", "logicl"),
        ("recovery_min_apply_delay", "1ms", "1 minuts"),
    ];
    cluster_test("mistyped", async {
        let cluster = prepared(3, json!({}))?;
        let (first, second, new) = (cluster.member(0)?, cluster.member(1)?, cluster.member(2)?);
        cluster.start_etcd().await?;
        for member in [first, second] {
            member.start()?;
            cluster.settle(BOOTSTRAP_LIMIT).await?;
        }
        let good: Map<_, _> = CASES.iter().map(|c| (c.0.into(), c.1.into())).collect();
        cluster.patch(parameters(good.into())).await?;
        for member in [first, second] {
            member.sql_until("SHOW work_mem", "8MB").await?;
        }
        let mut typos: Map<_, _> = CASES.iter().map(|c| (c.0.into(), c.2.into())).collect();
        typos.insert("app.step".into(), "typos".into());
        cluster.patch(parameters(typos.into())).await?;
        for member in [first, second] {
            member.sql_until("SHOW app.step", "typos").await?;
        }
        second.stop_agent()?;
        second.start()?;
        new.start()?;
        // A primary has no recovery settings to pass on, and this one has not been restarted for `wal_level`.
        for (member, count) in [(first, 3), (second, 5), (new, 4)] {
            member.sql_until("SHOW app.step", "typos").await?;
            for (name, good, _) in CASES.iter().take(count) {
                let found = member.sql(&format!("SHOW {name}")).await?;
                ensure!(found == *good, "{}: {name} is {found}", member.name);
            }
        }
        doctor_fails(&cluster, "default_transaction_isolation is invalid").await?;
        doctor_fails(&cluster, "wal_level is logicl").await?;
        let removed = parameters(json!({"work_mem": null}));
        cluster.patch(removed).await?;
        first.sql_until("SHOW work_mem", "4MB").await
    });
}

#[test]
fn every_writer_refuses_a_configuration_above_a_limit() {
    cluster_test("config_limits", async {
        let cluster = prepared(2, json!({}))?;
        let (member, other) = (cluster.member(0)?, cluster.member(1)?);
        cluster.start_etcd().await?;
        member.start()?;
        cluster.settle(BOOTSTRAP_LIMIT).await?;
        cluster.patch(json!({"a": "x".repeat(300_000)})).await?;
        let before = stored(&cluster).await?;
        let many = parameters(many_parameters(30_000).into());
        let deep = (0..40).fold(json!(1), |inner, _| json!({ "b": inner }));
        for (method, body, limit) in [
            ("PATCH", &json!({"b": "x".repeat(900_000)}), "size limit"),
            ("PATCH", &many, "parameter limit"),
            ("PUT", &deep, "depth limit"),
            ("PUT", &json!({"b": vec![0; 30_000]}), "entry limit"),
        ] {
            let answer = member.ask(method, "/config", Some(body)).await?;
            ensure!(answer.status == 400, "{limit}: {}", answer.status);
            ensure!(answer.body.contains(limit), "{}", answer.body);
        }
        let file = |name: &str, text: String| {
            let path = cluster.dir().join(name);
            std::fs::write(&path, text).map(|()| path.display().to_string())
        };
        let long = format!("ttl: 40\n#{}\nloop_wait: 3\n", "x".repeat(17 << 20));
        for (option, value, limit) in [
            ("--replace", file("long", long)?, "input size limit"),
            (
                "--apply",
                file("many", many.to_string())?,
                "parameter limit",
            ),
            ("-s", "b.".repeat(200) + "b=1", "depth limit"),
            ("-s", "b.".repeat(20_000) + "b=1", "depth limit"),
        ] {
            let edit = ["edit-config", "--force", "-q", option, value.as_str()];
            let (status, said) = cluster.ctl(&edit).await?;
            ensure!(status.code() == Some(1) && said.contains(limit), "{said}");
        }
        ensure!(stored(&cluster).await? == before, "something was stored");
        other.edit(&json!({"bootstrap": {"dcs": deep}}))?;
        other.start()?;
        other.logs("depth limit").await?;
        ensure!(other.wait_agent(BOOTSTRAP_LIMIT), "the agent exits");
        Ok(())
    });
}

#[test]
fn no_stored_configuration_blocks_a_promotion() {
    cluster_test("oversized_config", async {
        let cluster = prepared(2, json!({"work_mem": "5MB"}))?;
        start(&cluster).await?;
        let good = stored(&cluster).await?;
        let mut odd = many_parameters(1_990);
        odd.insert("work_mem".into(), "5MB".into());
        odd.insert("include".into(), "missing.conf".into());
        odd.insert("app.a$b".into(), "1".into());
        odd.insert("log_line_prefix".into(), "x".repeat(200_000).into());
        for (leader, added, finding) in [
            (1, odd, "log_line_prefix is invalid"),
            (0, many_parameters(30_000), "parameter limit"),
        ] {
            let mut document = good.clone();
            let section = document.pointer_mut("/postgresql/parameters");
            let section = section.and_then(Value::as_object_mut).context("section")?;
            section.extend(added);
            store(&cluster, &document).await?;
            let member = cluster.member(leader)?;
            if leader == 1 {
                // PostgreSQL answers slowly while it reloads so many parameters, and is then refused as a candidate.
                let (old, began) = (cluster.member(0)?, Instant::now());
                let (postmaster, args) = (
                    old.postmaster(),
                    ["switchover", "--force", "--candidate", "node2"],
                );
                while let Err(refusal) = cluster.ctl_ok(&args).await {
                    let has_not_begun = old.postmaster() == postmaster;
                    ensure!(has_not_begun && began.elapsed() < BOOTSTRAP_LIMIT, refusal);
                }
            } else {
                cluster.member(1)?.lose()?;
            }
            cluster.led_by(leader).await?;
            member.sql_until("SHOW work_mem", "5MB").await?;
            doctor_fails(&cluster, finding).await?;
        }
        Ok(())
    });
}

fn copy(cluster: &Cluster, from: &str, to: &str) -> Result<()> {
    let mut copy = std::process::Command::new("cp");
    copy.arg("-a");
    copy.args([from, to].map(|name| cluster.dir().join(name)));
    process::tool(copy, "").map(drop)
}

async fn restore_etcd(cluster: &Cluster) -> Result<()> {
    let etcd = cluster.etcds().first().context("no etcd")?;
    etcd.signal(Signal::SIGKILL)?;
    etcd.stop()?;
    etcd.wipe(false)?;
    copy(cluster, "backup", "etcd1/data")?;
    cluster.start_etcd().await
}

#[test]
fn a_restored_etcd_does_not_bring_back_old_settings() {
    cluster_test("restored_settings", async {
        let cluster = prepared(2, json!({"work_mem": "5MB"}))?;
        start(&cluster).await?;
        Fault::FreezeEtcd.inject(&cluster)?;
        copy(&cluster, "etcd1/data", "backup")?;
        Fault::ThawEtcd.inject(&cluster)?;
        let has = |value: &'static str| {
            move |config: &Value| config["postgresql"]["parameters"]["work_mem"] == value
        };
        // First under running agents, and then in a pause that the backup lacks, with stopped ones.
        for (value, stopped) in [("6MB", false), ("7MB", true)] {
            let change = parameters(json!({ "work_mem": value }));
            cluster.patch(change).await?;
            for member in cluster.members() {
                member.sql_until("SHOW work_mem", value).await?;
            }
            if stopped {
                cluster.ctl_ok(&["pause", "--wait"]).await?;
                cluster.members().iter().try_for_each(|m| m.stop_agent())?;
            }
            restore_etcd(&cluster).await?;
            if stopped {
                // The standby cannot write its configuration back.
                cluster.member(1)?.start()?;
                doctor_fails(&cluster, "node2 does not apply /config").await?;
                cluster.member(0)?.start()?;
            }
            let config = cluster.key_until("config", value, has(value)).await?;
            ensure!((config["pause"] == true) == stopped, "{config}");
            cluster.led_by(0).await?;
            for member in cluster.members() {
                ensure!(member.sql("SHOW work_mem").await? == value);
            }
        }
        // An edit of the restored document takes effect, but not silently.
        cluster.members().iter().try_for_each(|m| m.stop_agent())?;
        restore_etcd(&cluster).await?;
        let pause = ["edit-config", "--force", "-s", "pause=true"];
        cluster.ctl_ok(&pause).await?;
        let leader = cluster.member(0)?;
        leader.start()?;
        leader.logs("may come from a backup").await?;
        let saved = "garden.previous-config.json";
        prints(&cluster, &["doctor", "-f", "tsv"], saved).await?;
        let saved = leader.data_dir().join(saved).display().to_string();
        let undo = ["edit-config", "--force", "--replace", saved.as_str()];
        cluster.ctl_ok(&undo).await?;
        cluster
            .key_until("config", "7MB", has("7MB"))
            .await
            .map(drop)
    });
}

#[test]
fn resume_without_a_leader_keeps_the_settings_that_a_restored_etcd_lacks() {
    cluster_test("restored_resume", async {
        let cluster = prepared(2, json!({"work_mem": "5MB"}))?;
        start(&cluster).await?;
        Fault::FreezeEtcd.inject(&cluster)?;
        copy(&cluster, "etcd1/data", "backup")?;
        Fault::ThawEtcd.inject(&cluster)?;
        cluster
            .patch(parameters(json!({"work_mem": "6MB"})))
            .await?;
        cluster.ctl_ok(&["pause", "--wait"]).await?;
        cluster.member(0)?.lose()?;
        restore_etcd(&cluster).await?;
        let is_paused = |member: &Value| member["pause"] == true;
        cluster
            .key_until("members/node2", "paused", is_paused)
            .await?;
        cluster.ctl_ok(&["resume", "--old-primary-is-down"]).await?;
        let config = stored(&cluster).await?;
        let work_mem = &config["postgresql"]["parameters"]["work_mem"];
        ensure!(work_mem == "6MB" && config["pause"].is_null(), "{config}");
        Ok(())
    });
}
