//! When `doctor`, the status page, `roll` or `--validate-config` says that all is well, it is.

mod bad_input;
mod databases;
mod harm;
mod neighbours;
mod next_leader;
mod next_start;
mod refusals;
mod settings;
mod several_etcds;
mod starts;
mod unlogged;

use anyhow::{Result, ensure};
use chaos_tests::binaries::server_account;
use chaos_tests::steps::{BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::{Builder, Cluster, Member, wait};
use serde_json::{Value, json};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

const ROLL: [&str; 5] = ["roll", "--all", "--force", "--drain", "0"];

/// Asynchronous members with these dynamic parameters, not started yet.
pub fn prepared(members: u16, parameters: Value) -> Result<Cluster> {
    let builder = Builder::from_environment()?
        .quick()
        .members(members)
        .etcds(1);
    builder
        .configure(|settings| {
            settings.synchronous_mode = json!(false);
            // A stall of the test machine must cause neither a failover nor a warning.
            settings.dynamic =
                json!({"garden": {"patience": "10s"}, "postgresql": {"parameters": parameters}});
        })
        .without_backups()
        .prepare()
}

/// Starts the members so that node1 leads.
pub async fn start(cluster: &Cluster) -> Result<()> {
    cluster.start_etcd().await?;
    for member in cluster.members() {
        member.start()?;
        cluster.settle(BOOTSTRAP_LIMIT).await?;
    }
    Ok(())
}

pub fn parameters(values: Value) -> Value {
    json!({"postgresql": {"parameters": values}})
}

/// Runs a script as the user of the servers.
pub fn shell(dir: &Path, script: &str) -> Result<()> {
    let mut command = Command::new("sh");
    command.env("PATH", chaos_tests::process::search_path());
    if let Some(user) = server_account()? {
        command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
    }
    let output = command.args(["-ec", script]).current_dir(dir).output()?;
    ensure!(output.status.success(), "{script}: {output:?}");
    Ok(())
}

/// Writes `server.crt` and `server.key`.
pub fn certificate(dir: &Path, days: u32, name: &str) -> Result<()> {
    shell(
        dir,
        &format!(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout server.key -out server.crt \
         -days {days} -subj /CN=x -addext subjectAltName=DNS:{name}; chmod 600 server.key"
        ),
    )
}

/// Repeats a command until it prints `text`.
pub async fn prints(cluster: &Cluster, words: &[&str], text: &str) -> Result<String> {
    wait::until(text, SETTLE_LIMIT, || async {
        let (_, said) = cluster.ctl(words).await.map_err(|err| format!("{err:#}"))?;
        if said.contains(text) {
            Ok(said)
        } else {
            Err(said)
        }
    })
    .await
}

/// Waits until the status page has `text`, and is not green.
pub async fn page_warns(member: &Member, text: &str) -> Result<()> {
    wait::until(text, SETTLE_LIMIT, || async {
        let page = member
            .ask("GET", "/garden/ui", None)
            .await
            .map_err(|err| format!("{err:#}"))?
            .body;
        (page.contains(text) && !page.contains("<title>Healthy"))
            .then_some(())
            .ok_or(page)
    })
    .await
}
