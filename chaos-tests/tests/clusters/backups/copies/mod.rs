//! `gardenctl restore --copy`, and staging clusters.

mod drops;
mod privileges;
mod quick;
mod staging;
mod upkeep;

use anyhow::{Context, Result, ensure};
use chaos_tests::backups::await_backups;
use chaos_tests::procedures::{shell, whole};
use chaos_tests::{Builder, Cluster, Member};
use serde_json::json;
use std::path::PathBuf;

fn builder(members: u16) -> Result<Builder> {
    Ok(Builder::from_environment()?
        .quick()
        .etcds(1)
        .members(members))
}

/// A query for the number of rows in a table, and a digest of them all.
fn digest(table: &str) -> String {
    format!(
        "SELECT count(*) || ' ' || md5(string_agg(t::text, ',' ORDER BY t::text)) FROM {table} t"
    )
}

/// Runs a script with a `psql` command, as the servers' user.
fn script(cluster: &Cluster, psql: &str, sql: &[u8]) -> Result<String> {
    let member = cluster.member(0)?;
    let file = member.dir.join(format!("script{}.sql", fastrand::u32(..)));
    std::fs::write(&file, sql)?;
    let (bin, file) = (cluster.binaries().postgres.display(), file.display());
    let command = format!(
        "PATH={bin}:$PATH; export PGCLIENTENCODING=UTF8; {psql} -XAtq -v ON_ERROR_STOP=1 -f {file}"
    );
    Ok(shell(member, &command)?.trim().to_owned())
}

/// Runs a script in one of a member's databases.
fn run_in(
    cluster: &Cluster,
    member: &Member,
    database: &str,
    sql: impl AsRef<[u8]>,
) -> Result<String> {
    let (socket, port) = (member.dir.display(), member.postgres_port);
    let psql = format!("PGDATABASE='{database}' psql -h {socket} -p {port} -U postgres");
    script(cluster, &psql, sql.as_ref())
}

/// Runs a query with the command that `restore --copy` has printed.
fn in_copy(cluster: &Cluster, printed: &str, sql: &str) -> Result<String> {
    let line = printed.lines().find_map(|line| line.split_once("user: "));
    script(cluster, line.context("no psql")?.1, sql.as_bytes())
}

/// Runs `restore --copy` with these options, which must succeed.
async fn copy(cluster: &Cluster, options: &[&str]) -> Result<String> {
    cluster
        .ctl_ok(&[&["restore", "--copy"], options].concat())
        .await
}

/// Runs `restore --copy` with these options, which must fail with this text.
async fn refused(cluster: &Cluster, options: &[&str], text: &str) -> Result<()> {
    let (status, printed) = cluster
        .ctl(&[&["restore", "--copy"], options].concat())
        .await?;
    ensure!(
        !status.success() && printed.contains(text),
        "{options:?} should fail with {text:?}: {printed}"
    );
    Ok(())
}

/// The path of a file that `gardenctl` has written under a relative name.
fn written(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.dir().join("ctl").join(name)
}

/// Loads a dump into one of the leader's databases, and returns the digest of its table.
async fn load(cluster: &Cluster, database: &str, file: &str, table: &str) -> Result<String> {
    let leader = whole(cluster).await?;
    run_in(
        cluster,
        leader,
        database,
        std::fs::read(written(cluster, file))?,
    )?;
    run_in(cluster, leader, database, digest(table))
}

fn copy_dir(member: &Member) -> PathBuf {
    member.data_dir().with_extension("garden").join("copy")
}

fn has_no_copy(cluster: &Cluster) -> bool {
    !cluster
        .members()
        .iter()
        .any(|member| copy_dir(member).exists())
}

/// Makes the cluster's second backup.
async fn back_up_again(cluster: &Cluster) -> Result<()> {
    let body = json!({"kind": "full"});
    let response = whole(cluster)
        .await?
        .ask("POST", "/backup", Some(&body))
        .await?;
    ensure!(response.status == 202, "no backup: {}", response.status);
    await_backups(cluster, 2).await.map(drop)
}
