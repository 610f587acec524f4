//! Backups that were made under the released version, by its agents or with the owner's own pgBackRest commands.

use super::{END_LIMIT, PRESENT, cluster_with, released, released_ctl};
use anyhow::{Context, Result, ensure};
use chaos_tests::backups::{self, archive_all, await_backups, backed_up_with, state_until};
use chaos_tests::procedures::{restorable, shell, whole};
use chaos_tests::{Cluster, cluster_test};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::path::PathBuf;

const ROWS: &str = "SELECT string_agg(n::text, ',' ORDER BY n) FROM orders";

/// Inserts a row, and returns a time after its commit.
async fn order(cluster: &Cluster, n: u32) -> Result<String> {
    let leader = whole(cluster).await?;
    leader
        .sql(&format!("INSERT INTO orders VALUES ({n})"))
        .await?;
    leader.sql("SELECT now()").await
}

/// A cluster of the released version with a backup, and after it the orders 1 and 2 on two timelines.
async fn with_history() -> Result<Cluster> {
    let builder = cluster_with(&released(), &[0, 1])?.members(2).etcds(1);
    let cluster = restorable(builder).await?;
    let leader = whole(&cluster).await?;
    leader.sql("CREATE TABLE orders (n int)").await?;
    order(&cluster, 1).await?;
    archive_all(leader).await?;
    cluster.ctl_ok(&["switchover", "--force"]).await?;
    order(&cluster, 2).await?;
    Ok(cluster)
}

async fn upgrade(cluster: &Cluster) -> Result<()> {
    archive_all(whole(cluster).await?).await?;
    for member in cluster.members() {
        member.signal_agent(Signal::SIGKILL)?;
        ensure!(member.wait_agent(END_LIMIT), "the agent has not ended");
        member.exchange(PRESENT)?;
        member.start()?;
        whole(cluster).await?;
    }
    Ok(())
}

/// Recovers from the repository alone, and then restores the cluster.
async fn restores(cluster: &Cluster, to: &str, rows: &str) -> Result<()> {
    let member = cluster.member(0)?;
    let (agent, config) = (cluster.binaries().agent.display(), member.config.display());
    let from = cluster.dir().join("backups/repo");
    let options = format!("--from {} --stanza garden --to '{to}'", from.display());
    let printed = shell(
        member,
        &format!("TMPDIR=$PWD {agent} recover {config} --into copy {options} --query \"{ROWS}\""),
    )?;
    ensure!(printed.lines().any(|line| line == rows), "{printed}");

    cluster.ctl_ok(&["restore", "--to", to, "--force"]).await?;
    whole(cluster).await?;
    for member in cluster.members() {
        member.sql_until(ROWS, rows).await?;
    }
    Ok(())
}

#[test]
fn a_backup_and_its_archive_restore_whole() {
    cluster_test("backup_across_versions", async {
        let cluster = with_history().await?;
        upgrade(&cluster).await?;
        restores(&cluster, "latest", "1,2").await
    });
}

#[test]
fn what_a_released_restore_has_given_up_can_be_restored() {
    cluster_test("restore_across_versions", async {
        let cluster = with_history().await?;
        let kept = order(&cluster, 3).await?;
        let given_up = order(&cluster, 4).await?;
        order(&cluster, 5).await?;
        let (member, ctl) = (cluster.member(0)?, cluster.dir().join("gardenctl"));
        std::fs::copy(released().join("gardenctl"), &ctl)?;
        let restore = format!(
            "{} -c {} restore --force",
            ctl.display(),
            member.config.display()
        );
        shell(
            member,
            &format!("{restore} --to '{kept}' && {restore} --finish"),
        )?;
        order(&cluster, 6).await?;
        upgrade(&cluster).await?;
        restores(&cluster, &given_up, "1,2,3,4").await
    });
}

/// Every row, in order.
const ITEMS: &str = "SELECT 'items=' || string_agg(n || ':' || note, ',' ORDER BY n) FROM items";

/// Adds, changes and deletes rows. Returns a time after that, and all rows.
async fn change_items(cluster: &Cluster) -> Result<(String, String)> {
    let leader = whole(cluster).await?;
    let change = "CREATE TABLE IF NOT EXISTS items (n serial, note text);
        INSERT INTO items (note) SELECT md5(random()::text) FROM generate_series(1, 100);
        UPDATE items SET note = md5(note) WHERE random() < 0.2; DELETE FROM items WHERE random() < 0.1";
    leader.sql(change).await?;
    let moment = (leader.sql("SELECT now()").await?, leader.sql(ITEMS).await?);
    archive_all(leader).await?;
    Ok(moment)
}

#[test]
fn the_released_agents_own_repository_restores_whole() {
    cluster_test("repository_across_versions", async {
        let builder = cluster_with(&released(), &[0, 1])?.members(2).etcds(1);
        let cluster = backed_up_with(builder, &json!({})).await?;
        let mut moments = vec![change_items(&cluster).await?];
        for words in [
            "backup now",
            "switchover --force",
            "backup now --full",
            "backup now",
        ] {
            released_ctl(&cluster, words).await?;
            await_backups(&cluster, 2).await?;
            moments.push(change_items(&cluster).await?);
        }
        upgrade(&cluster).await?;
        let (_, latest) = change_items(&cluster).await?;
        moments.push(("latest".into(), latest));

        let member = cluster.member(0)?;
        let (agent, config) = (cluster.binaries().agent.display(), member.config.display());
        for (time, rows) in &moments {
            let recover =
                format!("{agent} recover {config} --into copy --to '{time}' --query \"{ITEMS}\"");
            let printed = shell(member, &format!("rm -rf copy; TMPDIR=$PWD {recover}"))?;
            ensure!(
                printed.lines().any(|line| line == rows),
                "{time}: {printed}"
            );
        }
        // This needs the first incremental backup, and the WAL of both timelines.
        let (time, rows) = &moments[2];
        cluster
            .ctl_ok(&["restore", "--to", time, "--force"])
            .await?;
        whole(&cluster).await?;
        for member in cluster.members() {
            member.sql_until(ITEMS, rows).await?;
        }
        Ok(())
    });
}

/// The ages of the released version's full backups, in days.
const AGES: [i64; 4] = [400, 200, 110, 60];

/// The files that a restore from `oldest` or a later backup needs.
fn files_from(cluster: &Cluster, oldest: &Value) -> Result<Vec<PathBuf>> {
    let text = |key: &str| oldest[key].as_str().context("a backup");
    let (label, segment) = (text("label")?, text("first_segment")?);
    let mut files = backups::files(&backups::repository(cluster));
    files.retain(|path| {
        let parts = Vec::from_iter(path.iter().filter_map(|part| part.to_str()));
        let is_later = |part: &str, first: &str| part.starts_with(&first[..2]) && part >= first;
        parts
            .iter()
            .any(|part| part.get(15..16) == Some("F") && is_later(part, label))
            || parts.last().is_some_and(|name| is_later(name, segment))
    });
    ensure!(files.len() > 4, "{files:?}");
    Ok(files)
}

/// `shared` is in the dynamic `garden.backup`, and `own` in that of the member's file. After one more full backup, the
/// released version would keep the backups from the index `kept` on.
async fn first_expiry(shared: Value, own: Value, kept: usize) -> Result<()> {
    let builder = cluster_with(&released(), &[0])?.members(1).etcds(1);
    let builder = builder.configure(|all| all.local = json!({"garden": {"backup": own}}));
    let cluster = backed_up_with(builder, &shared).await?;
    let by_hand = json!({"garden": {"backup": {"full": "off", "incremental": "off"}}});
    cluster.patch(by_hand).await?;
    let leader = cluster.member(0)?;
    for _ in 1..AGES.len() {
        change_items(&cluster).await?;
        released_ctl(&cluster, "backup now --full").await?;
    }
    let before = await_backups(&cluster, AGES.len()).await?["backups"].take();
    let info = backups::repository(&cluster).join("backup/garden/backup.info");
    backups::age(leader, &info, &AGES)?;
    let needed = files_from(&cluster, &before[kept])?;
    upgrade(&cluster).await?;

    state_until(leader, "writes", |state| state["access"] == "writes").await?;
    cluster.ctl_ok(&["backup", "now", "--full"]).await?;
    let has_expired = |state: &Value| {
        let oldest = &state["backups"][0]["label"];
        oldest.is_string() && *oldest != before[0]["label"]
    };
    if shared["keep"].is_null() {
        // The meaning of pgBackRest's options is in doubt, so nothing expires.
        cluster.ctl_ok(&["backup", "now"]).await?;
        let state = state_until(leader, "a finding", |state| state["awaits_keep"] == true).await?;
        ensure!(!has_expired(&state), "{state}");
    } else {
        state_until(leader, "an expiry", has_expired).await?;
        // It waits for the end of the expiry.
        cluster.ctl_ok(&["backup", "now"]).await?;
    }
    let lost = Vec::from_iter(needed.iter().filter(|path| !path.exists()));
    ensure!(lost.is_empty(), "{lost:?}");
    Ok(())
}

#[test]
fn the_first_expiry_keeps_the_number_of_backups_that_the_release_kept() {
    cluster_test(
        "expiry_by_count",
        first_expiry(json!({"keep": 4}), json!({}), 1),
    );
}

#[test]
fn the_first_expiry_keeps_the_days_that_the_release_kept() {
    cluster_test(
        "expiry_by_days",
        first_expiry(json!({"keep": "90d"}), json!({}), 2),
    );
}

#[test]
fn the_first_expiry_keeps_what_an_option_of_pgbackrest_kept() {
    let own = json!({"options": {"repo1-retention-full": 90}});
    cluster_test("expiry_by_option", first_expiry(json!({}), own, 2));
}

#[test]
fn the_first_expiry_keeps_what_an_option_kept_beyond_keep() {
    let own = json!({"options": {"repo1-retention-full": 90}});
    cluster_test(
        "expiry_by_both",
        first_expiry(json!({"keep": "7d"}), own, 2),
    );
}
