//! What the leader makes of a repository that is damaged, full, or written under a wrong clock (B1, B3 and B4).

mod expiry;
mod naming;
mod range;

use anyhow::{Context, Result, ensure};
use chaos_tests::backups::{self, Share, archive_all, start_with, state_until};
use chaos_tests::procedures::shell;
use chaos_tests::{Builder, Cluster, Member, template};
use proto::time::WallTime;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

/// One member with a first backup on a share of its own. It makes further ones only on request.
struct Site {
    share: Share,
    cluster: Cluster,
}

impl Site {
    async fn new(megabytes: u32, more: Value) -> Result<Self> {
        let builder = Builder::from_environment()?.quick().members(1).etcds(1);
        let builder = builder.configure(|it| it.synchronous_mode = json!("quorum"));
        let cluster = builder.prepare()?;
        let share = Share::new(&cluster, "repository", megabytes)?;
        let mut backup =
            json!({"repository": share.0, "verify": "off", "full": "off", "incremental": "off"});
        template::overlay(&mut backup, &more);
        start_with(&cluster, &backup).await?;
        let site = Self { share, cluster };
        site.leader()?
            .sql("CREATE TABLE orders (n serial, at timestamptz DEFAULT clock_timestamp())")
            .await?;
        site.back_up("--full").await?;
        Ok(site)
    }

    fn leader(&self) -> Result<&Member> {
        self.cluster.member(0)
    }

    /// Commits a row, and returns the segment with which it is archived.
    async fn order(&self) -> Result<String> {
        self.leader()?
            .sql("INSERT INTO orders DEFAULT VALUES")
            .await?;
        archive_all(self.leader()?).await
    }

    /// Returns the new backup's label, once a restore can choose it by a time.
    async fn back_up(&self, option: &str) -> Result<String> {
        let words = Vec::from_iter(
            ["backup", "now", option]
                .into_iter()
                .filter(|it| !it.is_empty()),
        );
        self.cluster.ctl_ok(&words).await?;
        tokio::time::sleep(Duration::from_secs(1)).await;
        self.labels().await?.pop().context("a backup")
    }

    async fn state(&self) -> Result<Value> {
        self.leader()?.document("/backup?fresh=1").await
    }

    async fn labels(&self) -> Result<Vec<String>> {
        Ok(labels(&self.state().await?))
    }

    async fn until_labels(&self, expected: &[&String]) -> Result<()> {
        let has_them = |state: &Value| labels(state).iter().eq(expected.iter().copied());
        state_until(self.leader()?, &format!("{expected:?}"), has_them)
            .await
            .map(drop)
    }

    async fn set(&self, backup: Value) -> Result<()> {
        self.cluster
            .patch(json!({"garden": {"backup": backup}}))
            .await
    }

    /// Checks that `gardenctl backup WORDS` fails, and says this.
    async fn fails(&self, words: &str, text: &str) -> Result<()> {
        let words = Vec::from_iter(["backup"].into_iter().chain(words.split(' ')));
        let (status, said) = self.cluster.ctl(&words).await?;
        let said = Vec::from_iter(said.split_whitespace()).join(" ");
        ensure!(
            !status.success() && said.contains(text),
            "{words:?} must say {text:?}: {said}"
        );
        Ok(())
    }

    fn folder(&self, label: &str) -> PathBuf {
        self.share
            .0
            .join("backup")
            .join(template::SCOPE)
            .join(label)
    }

    fn wal(&self, segment: &str) -> Result<PathBuf> {
        let files = backups::files(&self.share.0.join("archive"));
        let is_it = |path: &PathBuf| path.to_string_lossy().contains(&format!("{segment}-"));
        files.into_iter().find(is_it).context("an archived segment")
    }

    /// Makes each backup this many days older.
    fn age(&self, days: &[i64]) -> Result<()> {
        backups::age(self.leader()?, &self.folder("backup.info"), days)
    }

    /// Recovers a copy as of this time, and compares its rows.
    async fn restores_to(&self, millis: i64) -> Result<()> {
        let (leader, time) = (self.leader()?, WallTime(millis).to_iso());
        let agent = self.cluster.binaries().agent.display();
        let rows =
            "SELECT 'rows=' || coalesce(string_agg(n::text, ',' ORDER BY n), '') FROM orders";
        let recover =
            format!("{agent} recover patroni.yml --to {time} --into $PWD/copy --query \"{rows}\"");
        let printed = shell(
            leader,
            &format!("TMPDIR=$PWD {recover} && rm -rf copy copy.tablespaces"),
        )?;
        let expected = leader.sql(&format!("{rows} WHERE at <= '{time}'")).await?;
        ensure!(
            printed.lines().any(|line| line == expected),
            "{expected}: {printed}"
        );
        Ok(())
    }

    /// Restores both ends of the printed range, and compares the rows. Returns the range's beginning.
    async fn range_is_true(&self) -> Result<i64> {
        let leader = self.leader()?;
        self.order().await?;
        self.state().await?;
        let is_longer =
            |it: &Value| it["restorable"]["to"].as_i64() > it["restorable"]["from"].as_i64();
        let state = state_until(leader, "a period", is_longer).await?;
        for end in ["from", "to"] {
            self.restores_to(state["restorable"][end].as_i64().context("a range")?)
                .await?;
        }
        state["restorable"]["from"].as_i64().context("a range")
    }
}

fn labels(state: &Value) -> Vec<String> {
    let all = state["backups"].as_array().into_iter().flatten();
    all.filter_map(|it| it["label"].as_str().map(str::to_owned))
        .collect()
}

/// Overwrites 64 bytes in the middle of a file.
fn scratch(path: &std::path::Path) -> Result<()> {
    let mut bytes = std::fs::read(path)?;
    let middle = bytes.len() / 2;
    bytes[middle..middle + 64].fill(0x55);
    Ok(std::fs::write(path, bytes)?)
}
