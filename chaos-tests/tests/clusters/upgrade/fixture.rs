//! Saves what a release stores, as a fixture for `agent/tests/offline/stored/`.

use super::absent::start_in_order;
use super::{cluster_with, released};
use crate::lost;
use anyhow::{Context, Result, bail};
use chaos_tests::procedures::{restorable, shell, whole};
use chaos_tests::steps::{REST, SETTLE_LIMIT};
use chaos_tests::{Cluster, Fault, cluster_test};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

const KEYS: &str = "config failsafe history initialize leader members/node1 members/node2 record status sync timeline";

/// The agent's own files. Saved WAL has PostgreSQL's format.
const FILES: &str = "find data data.garden -type f -regextype egrep \
    -regex 'data/(garden|patroni)[.].*|data.garden/.*' ! -regex '.*/[0-9A-F]{8}[^/]*'";

#[test]
fn the_released_version_has_a_fixture() {
    let released = released();
    cluster_test("fixture", async {
        let name = released.file_name().context("a directory")?.display();
        let folder = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../agent/tests/offline/stored")
            .join(name.to_string().trim_start_matches("garden-agent-"));
        if folder.exists() {
            return Ok(());
        }
        let mut stored = after_a_loss(&released).await?;
        stored.extend(after_a_restore(&released).await?);
        for (name, text) in stored {
            let path = folder.join(name);
            fs::create_dir_all(path.parent().context("a directory")?)?;
            fs::write(path, text)?;
        }
        bail!("the fixture was missing; commit {}", folder.display())
    });
}

/// The keys, and the files of a former leader that has lost commits in a failover and was rewound.
async fn after_a_loss(released: &Path) -> Result<BTreeMap<String, String>> {
    let builder = cluster_with(released, &[0, 1])?.members(2).etcds(1);
    let builder = builder.configure(|settings| {
        settings.synchronous_mode = json!(false);
        settings.dynamic = json!({"maximum_lag_on_failover": 1u64 << 30,
            "postgresql": {"parameters": {"archive_mode": "on", "archive_command": "false"}}});
    });
    let cluster = builder.prepare()?;
    start_in_order(&cluster).await?;
    let (old, new) = (cluster.member(0)?, cluster.member(1)?);
    old.sql("CREATE TABLE writes (n bigint)").await?;
    new.sql_until("SELECT count(*) FROM writes", "0").await?;
    lost::lose_under_load(&cluster, 0, false).await?;
    new.check_until("/primary", 200).await?;
    Fault::ReturnNode(0).inject(&cluster)?;
    cluster.steady(REST, SETTLE_LIMIT).await?;

    let mut stored = BTreeMap::new();
    for key in KEYS.split(' ') {
        stored.extend(key_of(&cluster, key).await?);
    }
    for name in shell(old, FILES)?.lines() {
        let mut text = fs::read_to_string(old.dir.join(name))?;
        if name.ends_with("journal.jsonl") {
            text = one_entry_for_each_rule(&text)?;
        }
        stored.insert(name.to_owned(), portable(&cluster, &text));
    }
    Ok(stored)
}

/// The key of a restore that is not finished, if the release can restore.
async fn after_a_restore(released: &Path) -> Result<Option<(String, String)>> {
    let cluster = restorable(cluster_with(released, &[0, 1])?.members(2).etcds(1)).await?;
    let (leader, ctl) = (whole(&cluster).await?, cluster.dir().join("gardenctl"));
    fs::copy(released.join("gardenctl"), &ctl)?;
    let ctl = format!("{} -c {}", ctl.display(), leader.config.display());
    if shell(leader, &format!("{ctl} restore --help")).is_err() {
        return Ok(None);
    }
    leader.sql("CREATE TABLE orders ()").await?;
    let time = leader.sql("SELECT now()").await?;
    leader.sql("DROP TABLE orders").await?;
    shell(leader, &format!("{ctl} restore --force --to '{time}'"))?;
    key_of(&cluster, "procedure").await
}

async fn key_of(cluster: &Cluster, key: &str) -> Result<Option<(String, String)>> {
    let value = cluster.key(key).await?;
    Ok(value.map(|value| (format!("etcd/{key}"), portable(cluster, &value))))
}

fn portable(cluster: &Cluster, text: &str) -> String {
    text.replace(&cluster.dir().display().to_string(), "/srv")
}

fn one_entry_for_each_rule(journal: &str) -> Result<String> {
    let (mut rules, mut kept) = (BTreeSet::new(), String::new());
    for line in journal.split_inclusive('\n') {
        let entry: Value = serde_json::from_str(line)?;
        if rules.insert(entry["shown"]["rule"].to_string()) {
            kept.push_str(line);
        }
    }
    Ok(kept)
}
