//! What is on a member's disk differs from what its path or its files suggest. The modules `long` need root.

mod containers;
mod namespaces;
mod power_cuts;
mod recovery_targets;
mod replaced;
mod reserve;
mod shutdowns;

use anyhow::Result;
use chaos_tests::binaries::server_account;
use chaos_tests::operate::NOTICED;
use chaos_tests::steps::BOOTSTRAP_LIMIT;
use chaos_tests::template::SCOPE;
use chaos_tests::{Builder, Cluster, Member, process, wait};
use std::os::unix::process::CommandExt;
use std::process::Command;

const FILL: &str = "CREATE TABLE orders AS SELECT generate_series(1, 50000) AS n";
const COUNT: &str = "SELECT count(*) FROM orders";
const ROWS: &str = "50000";

fn builder(members: u16) -> Result<Builder> {
    Ok(Builder::from_environment()?
        .quick()
        .members(members)
        .etcds(1))
}

/// Starts etcd and node1, and fills the table `orders`.
async fn start_leader(cluster: &Cluster) -> Result<&Member> {
    cluster.start_etcd().await?;
    let leader = cluster.member(0)?;
    leader.start()?;
    cluster.settle(BOOTSTRAP_LIMIT).await?;
    leader.sql(FILL).await?;
    Ok(leader)
}

/// Runs a shell script as the servers' user, in the member's directory.
pub fn shell(member: &Member, script: &str) -> Result<()> {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(&member.dir);
    if let Some(user) = server_account()? {
        command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
    }
    process::tool(command, "").map(drop)
}

pub async fn until(what: &str, holds: impl Fn() -> bool) -> Result<()> {
    wait::until(what, NOTICED, || async {
        holds()
            .then_some(())
            .ok_or("it has not happened".to_owned())
    })
    .await
}

/// Deletes all keys of the cluster in etcd.
pub async fn delete_keys(cluster: &Cluster) -> Result<()> {
    let mut remove = Command::new(&cluster.binaries().ctl);
    remove
        .arg("-c")
        .arg(&cluster.member(0)?.config)
        .args(["remove", SCOPE]);
    process::tool(remove, &format!("{SCOPE}\nYes I am aware\nnode1\n")).map(drop)
}
