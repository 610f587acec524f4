//! One test for each way in.

use super::{agent, ask, ensure_no_trust, leads_without_trust, put, without_rules};
use crate::doctor::reports;
use anyhow::{Context, Result, ensure};
use chaos_tests::netns::Network;
use chaos_tests::steps::BOOTSTRAP_LIMIT;
use chaos_tests::{Builder, Cluster, cluster_test, process};
use serde_json::{Value, json};
use std::process::Command;

const LOCAL: &str = "127.0.0.1";
const MEMBER: &str = "192.0.2.2";
const PARKED: &str = "192.0.2.3";
const STRANGER: &str = "192.0.2.9";
const SECRET: &str = "s3-key-4711";

#[test]
fn without_a_password_only_this_machine_and_the_members_are_admitted() {
    Network::enter().expect("a network namespace");
    cluster_test("strangers", async {
        for address in [MEMBER, PARKED, STRANGER] {
            let mut ip = Command::new("ip");
            ip.args(["address", "add", address, "dev", "lo"]);
            process::tool(ip, "")?;
        }
        let builder = Builder::from_environment()?.quick().members(1).etcds(1);
        let builder = builder.configure(|settings| {
            settings.rest_password = false;
            settings.dynamic = json!({"own": SECRET});
        });
        let cluster = builder.start().await?;
        cluster.settle(BOOTSTRAP_LIMIT).await?;
        let node = cluster.member(0)?;
        let callback = r#"{"postgresql": {"callbacks": {"on_reload": "/bin/true"}}}"#;
        for line in ["PATCH /config", "POST /reload", "GET /garden/profile"] {
            let (code, text) = ask(STRANGER, node, line, callback).await?;
            let is_named = text.contains("restapi.allowlist");
            ensure!(code == 403 && is_named, "{line}: {code} {text}");
        }
        ensure!(cluster.dynamic().await?["postgresql"]["callbacks"].is_null());
        for (line, wanted) in [
            ("OPTIONS /primary", 200),
            ("GET /garden/heartbeats", 426),
            ("POST /failsafe", 400),
        ] {
            let (code, text) = ask(STRANGER, node, line, "").await?;
            ensure!(code == wanted, "{line}: {code} {text}");
        }
        for (from, sees) in [(LOCAL, true), (STRANGER, false)] {
            let (_, text) = ask(from, node, "GET /config", "").await?;
            ensure!(text.contains(SECRET) == sees, "{from}: {text}");
        }
        reports(&cluster, 1, &[("FAIL", "neither a secret password")]).await?;
        members_are_admitted(&cluster).await?;

        let everybody = json!({"restapi": {"allowlist": ["0.0.0.0/0"]}});
        node.reconfigure(&everybody).await?;
        until_status(&cluster, STRANGER, 202).await
    });
}

async fn until_status(cluster: &Cluster, from: &str, wanted: u16) -> Result<()> {
    let node = cluster.member(0)?;
    chaos_tests::wait::until(from, super::LIMIT, || async {
        match ask(from, node, "POST /sigterm", "").await {
            Ok((code, _)) if code == wanted => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await
}

/// A parked member has no key, but `gardenctl upgrade` may run on its host.
async fn members_are_admitted(cluster: &Cluster) -> Result<()> {
    let url = |host| format!("http://{host}:1/patroni");
    let key = json!({"api_url": url(MEMBER)});
    put(cluster, "members/other", &key.to_string()).await?;
    until_status(cluster, MEMBER, 202).await?;
    let procedure = json!({
        "id": 1, "run": 1, "goal": {"upgrade": 99}, "stage": "stop", "back": false, "members": {"parked": url(PARKED)},
        "origin": "parked", "leader": "parked", "eligible": [], "reserves": [], "system": 1, "poolers": null,
    });
    put(cluster, "procedure", &procedure.to_string()).await?;
    for (from, wanted) in [(PARKED, 400), (STRANGER, 403)] {
        let (code, text) = ask(from, cluster.member(0)?, "POST /garden/procedure", "").await?;
        ensure!(code == wanted, "{from}: {code} {text}");
    }
    Ok(())
}

/// A cluster with a password, and with a secret in a command, an access rule and a parameter that needs a restart.
async fn with_secrets() -> Result<Cluster> {
    let builder = Builder::from_environment()?.quick().members(1).etcds(1);
    let builder = builder.configure(|settings| {
        settings.dynamic = json!({"postgresql": {
            "parameters": {"archive_command": format!("KEY={SECRET} true"), "app.jwt": SECRET, "archive_comand": SECRET},
            "pg_ident": [format!("map {SECRET} postgres")],
            "callbacks": {"on_start": format!("/bin/true '{SECRET}")},
        }});
    });
    let cluster = builder.start().await?;
    cluster.settle(BOOTSTRAP_LIMIT).await?;
    Ok(cluster)
}

#[test]
fn open_routes_and_files_for_a_report_show_no_secret() {
    cluster_test("shown_secrets", async {
        let cluster = with_secrets().await?;
        let node = cluster.member(0)?;
        let pending = json!({"postgresql": {"parameters": {"event_source": SECRET}}});
        cluster.patch(pending).await?;
        let is_pending = |key: &Value| key["pending_restart"] == true;
        (cluster.key_until("members/node1", "a pending restart", is_pending)).await?;
        let mut texts = vec![("the log".to_owned(), node.log_since(0))];
        // PostgreSQL writes its own log to the same file.
        texts[0].1 =
            Vec::from_iter(texts[0].1.lines().filter(|line| !line.contains(" LOG: "))).join("\n");
        for path in "config garden/records patroni cluster garden garden/journal garden/ui metrics"
            .split(' ')
        {
            let (code, text) = ask(LOCAL, node, &format!("GET /{path}"), "").await?;
            ensure!(code == 200, "{path}: {code}");
            texts.push((path.to_owned(), text));
        }
        ensure!(node.document("/config").await?.to_string().contains(SECRET));
        ensure!(cluster.ctl_ok(&["show-config"]).await?.contains(SECRET));
        let file = node.config.to_str().context("a path")?;
        let (_, printed) = agent(&cluster, &["--validate-config", "-i", "--print", file])?;
        ensure!(printed.contains("archive_command"), "{printed}");
        texts.push(("--print".to_owned(), printed));

        node.stop_agent()?;
        let journal = node
            .data_dir()
            .with_extension("garden")
            .join("journal.jsonl");
        let entries = std::fs::read_to_string(&journal)?;
        texts.push(("the journal".to_owned(), entries.clone()));
        texts.retain(|(_, text)| text.contains(SECRET));
        let places = Vec::from_iter(texts.iter().map(|(place, _)| place));
        ensure!(places.is_empty(), "the secret is in {places:?}");
        let (same, replayed) = agent(&cluster, &["replay", journal.to_str().context("a path")?])?;
        ensure!(same && !replayed.contains("same rule"), "{replayed}");

        let earlier = entries
            .replace(r#","hidden":true"#, "")
            .replace(r#""app.jwt":"***""#, &format!(r#""app.jwt":"{SECRET}""#));
        ensure!(earlier.contains(SECRET));
        std::fs::write(&journal, earlier)?;
        node.start()?;
        node.check_until("/primary", 200).await?;
        node.stop_agent()?;
        let now = std::fs::read_to_string(&journal)?;
        ensure!(!now.contains(SECRET) && now.lines().count() > entries.lines().count());
        Ok(())
    });
}

#[test]
fn a_hidden_value_that_is_written_back_is_never_applied() {
    cluster_test("hidden_values", async {
        let cluster = with_secrets().await?;
        let node = cluster.member(0)?;
        let (_, shown) = ask(LOCAL, node, "GET /config", "").await?;
        let mut shown: Value = serde_json::from_str(&shown)?;
        shown["postgresql"]["parameters"]["app.jwt"] = json!("***");
        let mut expected = cluster.dynamic().await?["postgresql"].clone();
        for (method, size) in [("PUT", "5MB"), ("PATCH", "6MB")] {
            shown["postgresql"]["parameters"]["work_mem"] = json!(size);
            expected["parameters"]["work_mem"] = json!(size);
            ensure!(node.ask(method, "/config", Some(&shown)).await?.status == 200);
            let kept = |config: &Value| config["postgresql"] == expected;
            cluster.key_until("config", "the old values", kept).await?;
        }
        let edit = ["edit-config", "--force", "-p", "app.jwt='***'"];
        ensure!(cluster.ctl_ok(&edit).await?.contains("Not changed"));
        let unknown = json!({"postgresql": {"pre_promote": "***"}});
        let refused = node.ask("PATCH", "/config", Some(&unknown)).await?;
        ensure!(refused.status == 400 && refused.body.contains("pre_promote"));

        shown["postgresql"]["parameters"]["work_mem"] = json!("7MB");
        put(&cluster, "config", &shown.to_string()).await?;
        node.sql_until("SHOW work_mem", "7MB").await?;
        ensure!(node.sql("SHOW app.jwt").await? == SECRET);
        let maps = std::fs::read_to_string(node.data_dir().join("pg_ident.conf"))?;
        ensure!(maps.contains(SECRET), "{maps}");
        let (_, said) = cluster.ctl(&["doctor"]).await?;
        ensure!(
            said.contains("app.jwt: expected the value itself"),
            "{said}"
        );
        Ok(())
    });
}

#[test]
fn a_new_cluster_trusts_nobody_and_doctor_finds_trust_that_nobody_has_named() {
    cluster_test("new_rules", async {
        let named = "host all reader 192.0.2.1/32 trust";
        let cluster = without_rules(|_, _| ()).await?;
        leads_without_trust(&cluster).await?;
        reports(&cluster, 0, &[]).await?;
        let node = cluster.member(0)?;
        let file = node.data_dir().join("pg_hba.conf");
        let rules = format!(
            "local all all trust\n{named}\n{}",
            std::fs::read_to_string(&file)?
        );
        std::fs::write(&file, &rules)?;
        reports(&cluster, 1, &[("FAIL", "trust in line 1, 2)")]).await?;
        node.reconfigure(&json!({"bootstrap": {"pg_hba": [named]}}))
            .await?;
        reports(&cluster, 1, &[("FAIL", "trust in line 1)")]).await?;
        ensure!(
            std::fs::read_to_string(&file)? == rules,
            "the rules were rewritten"
        );
        Ok(())
    });
}

/// The backup has another password, and its superuser is not the agent's system user.
#[test]
fn a_restored_backup_trusts_nobody_at_any_time() {
    cluster_test("restored_rules", async {
        let cluster = without_rules(|cluster, node| {
            let bin = cluster.binaries().postgres.display();
            let dir = cluster.members()[0].dir.display();
            let shell = |text: String| format!("/bin/sh -ec 'cd {dir}; {text}'");
            let restore = shell(format!("{bin}/initdb -D data -U boss -A trust -N"));
            let script =
                format!("cp data/pg_hba.conf at_script; {bin}/psql -wX -d \"$0\" -c SELECT");
            let fetch = "cp pg_hba.conf ../at_recovery; false";
            node["bootstrap"]["method"] = json!("own");
            node["bootstrap"]["own"] =
                json!({"command": restore, "recovery_conf": {"restore_command": fetch}});
            node["bootstrap"]["post_bootstrap"] = json!(shell(script));
            node["postgresql"]["authentication"]["superuser"]["username"] = json!("boss");
            node["postgresql"]["pg_hba"] = json!(["host all all 127.0.0.1/32 scram-sha-256"]);
        })
        .await?;
        leads_without_trust(&cluster).await?;
        let read = |file: &str| std::fs::read_to_string(cluster.members()[0].dir.join(file));
        ensure_no_trust(&read("at_recovery")?)?;
        ensure!(read("at_script")? == read("data/pg_hba.conf")?);
        ensure!(!read("data/pg_ident.conf")?.contains("boss"));
        Ok(())
    });
}

#[test]
fn no_cluster_is_created_with_a_placeholder_as_a_password() {
    cluster_test("placeholders", async {
        for (place, password) in [
            ("/postgresql/authentication/superuser/password", "#FIXME"),
            ("/postgresql/authentication/rewind/password", "***"),
            ("/restapi/authentication/password", "CHANGE-ME-1"),
        ] {
            let cluster = without_rules(|_, node| {
                *node.pointer_mut(place).expect(place) = json!(password);
            });
            let cluster = cluster.await?;
            let node = cluster.member(0)?;
            let file = node.config.to_str().context("a path")?;
            let (is_valid, said) = agent(&cluster, &["--validate-config", "-i", file])?;
            ensure!(!is_valid && said.contains("choose your own"), "{said}");
            node.start()?;
            node.logs("no cluster was created: the password of").await?;
            ensure!(!node.data_dir().join("PG_VERSION").exists());
        }
        Ok(())
    });
}
