//! Clusters whose agents make backups into a directory.

use crate::binaries::server_account;
use crate::builder::directory;
use crate::cluster::Cluster;
use crate::member::Member;
use crate::procedures::{shell, whole};
use crate::{Builder, wait};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Time limit for a backup or a trial of a small cluster, on a busy machine.
pub const LIMIT: Duration = Duration::from_secs(120);

/// The repository of [`backed_up`].
pub fn repository(cluster: &Cluster) -> PathBuf {
    cluster.dir().join("repository")
}

/// Creates a directory in the cluster's own that the servers may write.
///
/// # Errors
/// When it cannot be created.
pub fn new_directory(cluster: &Cluster, name: &str) -> Result<PathBuf> {
    directory(cluster.dir(), name, server_account()?.as_ref())
}

/// A file system in memory, as a share is one apart from the data. It needs a mount namespace.
pub struct Share(pub PathBuf);

impl Share {
    /// Mounts it in the cluster's directory, for the servers to write.
    ///
    /// # Errors
    /// When it cannot be mounted.
    pub fn new(cluster: &Cluster, name: &str, megabytes: u32) -> Result<Self> {
        let dir = new_directory(cluster, name)?;
        let options = format!("size={megabytes}m,mode=777");
        let mut mount = Command::new("mount");
        mount
            .args(["-t", "tmpfs", "-o", &options, "tmpfs"])
            .arg(&dir);
        crate::process::tool(mount, "")?;
        Ok(Self(dir))
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        // The mount ends with its namespace at the latest.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

/// Starts a prepared cluster with this `garden.backup` in its first dynamic configuration. It needs quorum commits.
///
/// # Errors
/// When the cluster does not start.
pub async fn start_with(cluster: &Cluster, backup: &Value) -> Result<()> {
    cluster.start_etcd().await?;
    for member in cluster.members() {
        member.edit(&json!({"bootstrap": {"dcs": {"garden": {"backup": backup}}}}))?;
        member.start()?;
    }
    whole(cluster).await.map(drop)
}

/// Starts a cluster with quorum commits, a [`repository`] and no scheduled trials, and waits for its first backup.
///
/// # Errors
/// When the cluster does not start, or makes no backup.
pub async fn backed_up(builder: Builder) -> Result<Cluster> {
    backed_up_with(builder, &json!({})).await
}

/// [`backed_up`] with further keys of the dynamic `garden.backup`.
///
/// # Errors
/// When the cluster does not start, or makes no backup.
pub async fn backed_up_with(builder: Builder, more: &Value) -> Result<Cluster> {
    let builder = builder.configure(|settings| settings.synchronous_mode = json!("quorum"));
    let cluster = builder.prepare()?;
    let mut backup = json!({"repository": new_directory(&cluster, "repository")?, "verify": "off"});
    // The released version refuses this key.
    if cluster.member(0)?.software() == crate::Software::Own {
        backup["same_disk"] = json!(true);
    }
    crate::template::overlay(&mut backup, more);
    start_with(&cluster, &backup).await?;
    await_backups(&cluster, 1).await?;
    Ok(cluster)
}

/// Waits until a member's `GET /backup` satisfies a condition, and returns that document.
///
/// # Errors
/// When the wait times out.
pub async fn state_until(
    member: &Member,
    what: &str,
    holds: impl Fn(&Value) -> bool,
) -> Result<Value> {
    wait::until(&format!("{}: {what}", member.name), LIMIT, || async {
        let state = member.document("/backup").await;
        let state = state.map_err(|error| format!("{error:#}"))?;
        holds(&state)
            .then(|| state.clone())
            .ok_or(state.to_string())
    })
    .await
}

/// Waits until the leader lists at least `count` backups, and returns its `GET /backup`.
///
/// # Errors
/// When the wait times out.
pub async fn await_backups(cluster: &Cluster, count: usize) -> Result<Value> {
    let leader = cluster.member(cluster.settle(LIMIT).await?.leader)?;
    let has_them = |state: &Value| {
        state["backups"]
            .as_array()
            .is_some_and(|all| all.len() >= count)
    };
    let state = state_until(leader, &format!("{count} backups"), has_them).await?;
    // pgBackRest records the end of a backup in whole seconds, and the target of a restore must lie after it.
    tokio::time::sleep(Duration::from_secs(1)).await;
    Ok(state)
}

/// Finishes the primary's current segment, waits until its archiver is done with it, and returns the segment's name.
///
/// # Errors
/// When the wait times out.
pub async fn archive_all(primary: &Member) -> Result<String> {
    primary
        .sql("SELECT pg_create_restore_point('test')")
        .await?;
    let name = primary
        .sql("SELECT pg_walfile_name(pg_switch_wal())")
        .await?;
    ensure!(name.len() == 24, "a segment: {name}");
    let waiting = format!(
        "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready' AND left(name, 24) <= '{name}'"
    );
    primary.sql_until(&waiting, "0").await?;
    Ok(name)
}

/// The paths of all files below a directory, sorted.
pub fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let below = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => vec![path],
    };
    let mut all: Vec<PathBuf> = entries.flat_map(|entry| below(entry.path())).collect();
    all.sort();
    all
}

/// Whether a repository in a directory has this WAL file.
pub fn has_wal(repository: &Path, name: &str) -> bool {
    let is_it = |path: &PathBuf| {
        let found = path.file_name().unwrap_or_default().to_string_lossy();
        found == name || found.starts_with(&format!("{name}-"))
    };
    files(&repository.join("archive")).iter().any(is_it)
}

/// Makes the backups in `backup.info` this many days older, and renews the file's checksum.
///
/// # Errors
/// When the file cannot be changed, or has more backups than `days`.
pub fn age(member: &Member, info: &Path, days: &[i64]) -> Result<()> {
    let (mut text, mut sections) = (String::new(), Vec::<(String, Vec<String>)>::new());
    let mut days = days.iter();
    for line in std::fs::read_to_string(info)?.lines() {
        if let Some(name) = line.strip_prefix('[') {
            sections.push((name.replace(']', ""), Vec::new()));
            text += &format!("{line}\n");
        }
        let entry = line.split_once('=');
        let Some((key, value)) = entry.filter(|(key, _)| *key != "backrest-checksum") else {
            continue;
        };
        let mut value: Value = serde_json::from_str(value)?;
        if let Some(stop) = value["backup-timestamp-stop"].as_i64() {
            let stop = stop - days.next().context("an age")? * 86_400;
            value["backup-timestamp-start"] = json!(stop - 1);
            value["backup-timestamp-stop"] = json!(stop);
        }
        text += &format!("{key}={value}\n");
        let section = sections.last_mut().context("a section")?;
        section.1.push(format!("\"{key}\":{value}"));
    }
    let filled = sections.iter().filter(|(_, keys)| !keys.is_empty());
    let filled =
        Vec::from_iter(filled.map(|(name, keys)| format!("\"{name}\":{{{}}}", keys.join(","))));
    let sum = shell(
        member,
        &format!("printf %s '{{{}}}' | sha1sum", filled.join(",")),
    )?;
    Ok(std::fs::write(
        info,
        format!("{text}backrest-checksum=\"{}\"\n", &sum[..40]),
    )?)
}
