//! The agents' own backups and trial restores: when and where they run, and what `GET /backup` says about them.

mod making;
mod trials;

use anyhow::{Context, Result, ensure};
use chaos_tests::backups::{self, state_until};
use chaos_tests::procedures::shell;
use chaos_tests::{Builder, Cluster, Member, process, wait};
use serde_json::{Value, json};
use std::path::PathBuf;

/// One value that depends on every row.
const DIGEST: &str = "SELECT count(*) || md5(string_agg(id || note, ',' ORDER BY id)) FROM orders";

fn builder(members: u16) -> Result<Builder> {
    let builder = Builder::from_environment()?.quick();
    Ok(builder.members(members).etcds(1))
}

async fn add_rows(leader: &Member, count: u32) -> Result<()> {
    leader
        .sql("CREATE TABLE IF NOT EXISTS orders (id serial, note text)")
        .await?;
    let rows = format!("SELECT md5(random()::text) FROM generate_series(1, {count})");
    let insert = format!("INSERT INTO orders (note) {rows}");
    leader.sql(&insert).await.map(drop)
}

/// Sends a request that must be accepted, and returns its id.
async fn request(leader: &Member, path: &str, body: Value) -> Result<u64> {
    let answer = leader.ask("POST", path, Some(&body)).await?;
    ensure!(answer.status == 202, "{path}: {}", answer.body);
    answer.json()?["id"].as_u64().context("an id")
}

/// Waits for the end of the work, and returns the state. `field` has its outcome.
async fn ended(leader: &Member, field: &str, id: u64) -> Result<Value> {
    state_until(leader, field, |state| {
        state[field]["id"].as_u64() >= Some(id)
    })
    .await
}

/// Runs a trial, and returns its outcome.
async fn verify(leader: &Member) -> Result<Value> {
    let id = request(leader, "/backup/verify", json!({})).await?;
    Ok(ended(leader, "last_trial", id).await?["last_trial"].take())
}

/// Checks that a restore to the end of the archive has exactly the leader's rows.
async fn restores_all(cluster: &Cluster, leader: &Member) -> Result<()> {
    backups::archive_all(leader).await?;
    let (agent, config) = (cluster.binaries().agent.display(), leader.config.display());
    let recover = format!("{agent} recover {config} --into copy --query \"{DIGEST}\"");
    let printed = shell(leader, &format!("rm -rf copy; TMPDIR=$PWD {recover}"))?;
    let digest = leader.sql(DIGEST).await?;
    ensure!(printed.lines().any(|line| line == digest), "{printed}");
    Ok(())
}

fn trial_dir(member: &Member) -> PathBuf {
    member.data_dir().with_extension("garden").join("trial")
}

async fn until(what: &str, holds: impl Fn() -> bool) -> Result<()> {
    let check = || async { holds().then_some(()).ok_or("not yet".to_owned()) };
    wait::until(what, backups::LIMIT, check).await
}

/// The member's processes that have all these arguments.
fn running(member: &Member, words: &[&str]) -> Vec<i32> {
    let mut pids = process::below(&member.dir);
    pids.retain(|pid| {
        let arguments = process::arguments(*pid);
        words.iter().all(|word| arguments.iter().any(|a| a == word))
    });
    pids
}

mod quick {
    use super::*;
    use chaos_tests::cluster_test;
    use chaos_tests::procedures::whole;

    #[test]
    fn a_running_cluster_gets_a_proved_backup_from_one_setting_and_a_roll() {
        cluster_test("first_backup", async {
            let builder = builder(2)?.configure(|it| it.synchronous_mode = json!("quorum"));
            let cluster = builder.start().await?;
            let leader = whole(&cluster).await?;
            add_rows(leader, 1000).await?;
            let dir = backups::new_directory(&cluster, "repository")?;
            cluster
                .patch(json!({"garden": {"backup": {"repository": dir}}}))
                .await?;
            state_until(leader, "a claim", |state| state["access"] == "writes").await?;
            let early = leader.ask("POST", "/backup", None).await?;
            ensure!(early.status == 409 && early.body.contains("gardenctl roll"));
            cluster.ctl_ok(&["roll", "--force"]).await?;

            let leader = whole(&cluster).await?;
            let state = state_until(leader, "a trial", |s| s["last_trial"].is_object()).await?;
            let (trial, backup) = (&state["last_trial"], &state["backups"][0]);
            ensure!(
                trial["error"].is_null() && state["last_proved"] == trial["at"],
                "{state}"
            );
            ensure!(trial["member"] != *leader.name && trial["backup"] == backup["label"]);
            ensure!(
                backup["kind"] == "full" && state["backups"][1].is_null(),
                "{state}"
            );
            let week = trial["at"].as_u64().map(|at| at + 7 * 86_400_000);
            ensure!(state["next_trial"].as_u64() == week, "{state}");
            ensure!(cluster.members().iter().all(|m| !trial_dir(m).exists()));

            let before = state["restorable"]["to"].as_u64().context("restorable")?;
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            add_rows(leader, 10).await?;
            backups::archive_all(leader).await?;
            let is_later = |state: &Value| state["restorable"]["to"].as_u64() > Some(before);
            state_until(leader, "a longer period", is_later)
                .await
                .map(drop)
        });
    }

    #[test]
    fn a_damaged_backup_fails_the_trial_and_is_replaced() {
        cluster_test("damaged_backup", async {
            let cluster = backups::backed_up(builder(1)?).await?;
            let leader = cluster.member(0)?;
            let files = backups::files(&backups::repository(&cluster).join("backup"));
            let bundle = files.iter().find(|path| path.ends_with("bundle/1"));
            let bundle = bundle.context("a bundle of files")?;
            let mut bytes = std::fs::read(bundle)?;
            let middle = bytes.len() / 2;
            bytes[middle..middle + 64].fill(0x55);
            std::fs::write(bundle, bytes)?;
            cluster
                .patch(json!({"garden": {"backup": {"verify": "weekly"}}}))
                .await?;
            let state = state_until(leader, "a trial", |s| s["last_trial"].is_object()).await?;
            ensure!(state["last_trial"]["error"].is_string(), "{state}");
            ensure!(state["last_proved"].is_null() && !trial_dir(leader).exists());

            for (path, body, status) in [
                ("/backup", json!({"kind": "diff"}), 400),
                ("/backup/verfy", json!({}), 404),
                ("/backup/verify", json!({"member": "nobody"}), 409),
            ] {
                let answer = leader.ask("POST", path, Some(&body)).await?;
                ensure!(answer.status == status, "{path}: {answer:?}");
            }
            let state = state_until(leader, "a proof", |s| s["last_proved"].is_u64()).await?;
            ensure!(state["backups"][0]["flaw"] == "corrupt", "{state}");
            ensure!(
                state["last_trial"]["backup"] == state["backups"][1]["label"],
                "{state}"
            );
            Ok(())
        });
    }
}
