//! The events that give a member older data.

use super::events::BOOT;
use super::habits::{Habit, wal_dir};
use super::stage::{Cast, Stage, backup_source};
use crate::process;
use anyhow::{Result, ensure};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tokio::time::sleep;

/// Resets the machine to a snapshot of this age.
pub async fn revert(stage: &Stage, index: usize, age: Duration) -> Result<()> {
    let member = stage.member(index)?;
    member.snapshot_disk()?;
    sleep(age).await;
    stage.cut_power(&[index])?;
    member.revert_disk()?;
    sleep(BOOT).await;
    stage.boot(index)
}

/// Replaces the standby's data by a base backup, which has no WAL if the archive works.
pub fn restore(stage: &Stage, cast: Cast) -> Result<()> {
    let data = remove_data(stage, cast.standby)?;
    // A backup without WAL ends only when the archive has that WAL.
    let wal = match super::lasting::switch(&stage.cluster).exists() {
        true => "-Xfetch",
        false => "-Xnone",
    };
    // If the backup fails, the directory stays empty, and the agent clones it.
    base_backup(stage, cast, &[wal, "-R"], &data)?;
    stage.boot(cast.standby)
}

/// Replaces the standby's data by a backup of this age, and tests that as a primary before the agent starts.
pub async fn try_backup(stage: &Stage, cast: Cast, age: Duration) -> Result<()> {
    let member = stage.member(cast.standby)?;
    let backup = member.data_dir().with_file_name("backup");
    if !base_backup(stage, cast, &["-Xfetch"], &backup)? {
        return Ok(());
    }
    sleep(age).await;
    std::fs::rename(backup, remove_data(stage, cast.standby)?)?;
    let (dir, settings) = (member.dir.display(), member.dir.join("trial.conf"));
    std::fs::write(member.dir.join("trial.hba"), "local all all trust\n")?;
    let text = format!(
        "listen_addresses = ''\nunix_socket_directories = '{dir}'\nhba_file = '{dir}/trial.hba'\n\
         shared_buffers = 8MB\nsynchronous_commit = local\n"
    );
    std::fs::write(&settings, text)?;
    let option = format!("--config-file={}", settings.display());
    stage.cluster.pg_ctl(member, &["start", "-o", &option])?;
    let analyze = ["--analyze-only", "-U", "postgres", "-h", &dir.to_string()].map(Into::into);
    let (status, output) = stage.cluster.postgres_program("vacuumdb", &analyze)?;
    ensure!(status.success(), "vacuumdb: {output}");
    stage.cluster.pg_ctl(member, &["stop"])?;
    stage.boot(cast.standby)
}

/// Replaces the standby's data by a cold copy of the leader's. The standby boots this much later than the leader.
pub async fn copy_leader(stage: &Stage, cast: Cast, later: Duration) -> Result<()> {
    let data = remove_data(stage, cast.standby)?;
    stage.shut_down(&[cast.leader])?;
    let script = r#"cp -aLT "$0" "$1" && cd "$1" && rm -rf postmaster.pid garden.*"#;
    let mut copy = Command::new("sh");
    copy.args(["-c", script]);
    copy.arg(stage.member(cast.leader)?.data_dir()).arg(data);
    process::tool(copy, "")?;
    stage.boot(cast.leader)?;
    sleep(later).await;
    stage.boot(cast.standby)
}

/// Whether the backup has succeeded. A condition may prevent that.
fn base_backup(stage: &Stage, cast: Cast, options: &[&str], to: &Path) -> Result<bool> {
    let source = backup_source(stage.member(cast.leader)?);
    let mut arguments: Vec<OsString> = options.iter().map(Into::into).collect();
    arguments.extend(["-cfast".into(), source.into(), "-D".into(), to.into()]);
    let (status, _) = (stage.cluster).postgres_program("pg_basebackup", &arguments)?;
    Ok(status.success())
}

/// Shuts the machine down, and empties its directories, so that links to them stay valid. Returns that of the data.
fn remove_data(stage: &Stage, index: usize) -> Result<PathBuf> {
    let member = stage.member(index)?;
    stage.shut_down(&[index])?;
    let data = member.data_dir().canonicalize()?;
    let wal = stage.story.has(Habit::LinkedWal).then(|| wal_dir(member));
    for dir in wal.iter().chain([&data]).filter(|dir| dir.exists()) {
        for entry in std::fs::read_dir(dir)? {
            let entry = entry?;
            match entry.file_type()?.is_dir() {
                true => std::fs::remove_dir_all(entry.path())?,
                false => std::fs::remove_file(entry.path())?,
            }
        }
    }
    Ok(data)
}
