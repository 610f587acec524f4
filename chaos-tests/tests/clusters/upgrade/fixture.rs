//! Saves what a release stores, as a fixture for `agent/tests/offline/stored/`.

use super::absent::start_in_order;
use super::interfaces::execute;
use super::{cluster_with, released};
use crate::lost;
use anyhow::{Context, Result, bail, ensure};
use chaos_tests::backups::{self, archive_all, backed_up, state_until};
use chaos_tests::procedures::{restorable, shell, whole};
use chaos_tests::steps::{BOOTSTRAP_LIMIT, REST, SETTLE_LIMIT};
use chaos_tests::template::SCOPE;
use chaos_tests::{Cluster, Fault, cluster_test};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

const KEYS: &str = "config failsafe history initialize leader members/node1 members/node2 record status sync timeline";

const OPERATED_KEYS: &str =
    "events/operations-0 events/seen events/settings-0 failover joined sync";

const S3: &str = "s3://backups/garden --s3-endpoint localhost:9000 --s3-region eu-central-1 --s3-key-file FILE --s3-secret-file FILE";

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
        let mut stored = BTreeMap::new();
        if !folder.exists() {
            stored.extend(after_a_loss(&released).await?);
            stored.extend(after_a_restore(&released).await?);
            stored.extend(with_backups(&released).await?);
            stored.extend(of_init(
                &released,
                "init",
                "/mnt/backups --also db.example.org",
            )?);
            stored.extend(of_init(&released, "init_s3", S3)?);
        }
        if !folder.join("operated").exists() {
            stored.extend(after_operations(&released).await?);
        }
        if stored.is_empty() {
            return Ok(());
        }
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

/// The keys, a member's notes and the repository's own files after two backups, a switchover and a trial.
async fn with_backups(released: &Path) -> Result<BTreeMap<String, String>> {
    let cluster = backed_up(cluster_with(released, &[0, 1])?.members(2).etcds(1)).await?;
    let first = whole(&cluster).await?;
    archive_all(first).await?;
    for words in ["backup now", "switchover --force", "backup verify"] {
        super::released_ctl(&cluster, words).await?;
        archive_all(whole(&cluster).await?).await?;
    }
    let leader = whole(&cluster).await?;
    state_until(leader, "a proof", |state| state["last_proved"].is_u64()).await?;

    let mut stored = Vec::new();
    for key in ["backup", "backup_token"] {
        stored.push(key_of(&cluster, key).await?.context("a key")?);
    }
    let note = "data.garden/backup_token.json";
    stored.push((note.into(), fs::read_to_string(first.dir.join(note))?));
    let program = format!("pgbackrest --config=$PWD/data.garden/pgbackrest.conf --stanza={SCOPE}");
    let info = shell(leader, &format!("{program} info --output=json"))?;
    stored.push(("repository/info.json".into(), info));
    let files = backups::files(&backups::repository(&cluster));
    let record = files.iter().find(|path| path.ends_with("garden.json"));
    let record = fs::read_to_string(record.context("the owner's record")?)?;
    stored.push(("repository/garden.json".into(), record));
    let named =
        |(name, text): (String, String)| (format!("backups/{name}"), portable(&cluster, &text));
    Ok(stored.into_iter().map(named).collect())
}

/// The keys of a cluster with the default commits, after a switchover and a change of settings, and before a scheduled
/// switchover.
async fn after_operations(released: &Path) -> Result<BTreeMap<String, String>> {
    let cluster = cluster_with(released, &[0, 1, 2])?.etcds(1).start().await?;
    cluster.steady(REST, BOOTSTRAP_LIMIT).await?;
    for words in [
        "edit-config --force -s synchronous_mode=null -s synchronous_mode_strict=null",
        "switchover --force",
        "switchover --force --scheduled 2099-01-01T03:00",
    ] {
        super::released_ctl(&cluster, words).await?;
        cluster.steady(REST, SETTLE_LIMIT).await?;
    }
    let mut stored = BTreeMap::new();
    for key in OPERATED_KEYS.split(' ') {
        let found = key_of(&cluster, key).await?;
        let (name, text) = found.with_context(|| format!("there is no key {key}"))?;
        stored.insert(format!("operated/{name}"), text);
    }
    Ok(stored)
}

/// The directory of `gardenctl init`, with its bundle. Its secrets protect nothing.
fn of_init(released: &Path, folder: &str, backup: &str) -> Result<BTreeMap<String, String>> {
    let dir = std::env::temp_dir().join(format!("garden-init-{}", std::process::id()));
    let key = dir.with_extension("key");
    fs::write(&key, "example\n")?;
    let backup = backup.replace("FILE", &key.display().to_string());
    let words = format!("init node1=192.0.2.1 --backup {backup} --dir");
    let words = words.split(' ').chain(dir.to_str());
    let (status, printed) = execute(&released.join("gardenctl"), words)?;
    ensure!(status == 0, "{printed}");
    let mut stored = BTreeMap::new();
    for path in backups::files(&dir) {
        let name = format!("{folder}/{}", path.strip_prefix(&dir)?.display());
        stored.insert(name, fs::read_to_string(&path)?);
    }
    fs::remove_dir_all(dir)?;
    fs::remove_file(key)?;
    Ok(stored)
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
