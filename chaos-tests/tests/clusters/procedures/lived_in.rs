//! A cluster with the traits that a database acquires over the years. Its backups behave as WAL-G's: the restore method
//! takes the latest one, whatever the target is.

use super::{VERSION, builder};
use crate::verdicts::{certificate, parameters};
use anyhow::{Context, Result, ensure};
use chaos_tests::procedures::{Layout, UPGRADE, shell, upgradable_from, whole};
use chaos_tests::{Cluster, Member, cluster_test};
use serde_json::json;
use std::fs;

pub const ORDERS: &str = "SELECT count(*) FROM orders";
pub const SUBSCRIBED: &str = "SELECT count(*) FROM pg_subscription WHERE subenabled";

/// Starts PostgreSQL 17 with an archive, and an empty table `orders`.
pub async fn start(members: u16, layout: Layout) -> Result<Cluster> {
    let archive = "$HOME/../node1/archive/$(cat PG_VERSION)";
    let store = format!(
        "sleep $(cat $HOME/slow 2>/dev/null || echo 0) && mkdir -p {archive} && cp %p {archive}/new && mv {archive}/new {archive}/%f"
    );
    let builder = builder()?.members(members).configure(|settings| {
        settings.dynamic = json!({
            "garden": {"patience": "10s"},
            "postgresql": {"parameters": {"max_prepared_transactions": 2}},
        });
        settings.local = json!({
            "bootstrap": {"initdb": [{"wal-segsize": "1"}, "data-checksums"]},
            "garden": {"restore_method": "cp -a $HOME/../node1/backup/. $DATA_DIR", "new_archive": "true"},
            "postgresql": {
                "parameters": {"archive_mode": "on", "archive_command": store, "autovacuum": "off"},
                "recovery_conf": {"restore_command": format!("cp {archive}/%f %p")},
            },
        });
    });
    let cluster = upgradable_from(17, builder, layout).await?;
    whole(&cluster)
        .await?
        .sql("CREATE TABLE orders (n int)")
        .await?;
    Ok(cluster)
}

/// The leader, and the last of the other members.
pub async fn roles(cluster: &Cluster) -> Result<(&Member, &Member)> {
    let leader = whole(cluster).await?;
    let standby = cluster.members().iter().rfind(|m| m.name != leader.name);
    Ok((leader, standby.context("there is no standby")?))
}

pub fn back_up(leader: &Member) -> Result<()> {
    let port = leader.postgres_port;
    let source = format!("'host=127.0.0.1 port={port} user=replicator password=replicator-secret'");
    shell(leader, &format!("rm -rf ../node1/backup; ../pg17/pg_basebackup -d {source} -D ../node1/backup -c fast -X none")).map(drop)
}

/// Adds a row to `orders`, and returns a time after that.
pub async fn order(leader: &Member) -> Result<String> {
    leader.sql("INSERT INTO orders VALUES (1)").await?;
    leader.sql("SELECT now()").await
}

/// Gives a member its own certificate, access rule, included file and log, all in the data directory.
pub async fn furnish(member: &Member, links_the_key: bool) -> Result<()> {
    let name = &member.name;
    certificate(&member.data_dir(), 90, name)?;
    let link = if links_the_key {
        "mv server.key .. && ln -s ../server.key ."
    } else {
        "true"
    };
    shell(
        member,
        &format!(
            "cd data && cp server.key ../own.key && cp server.key {name}.key && {link} && echo \"application_name = '{name}'\" >pg_tuning.conf \
         && echo \"include 'pg_tuning.conf'\" >>postgresql.base.conf && echo '{name} root postgres' >>pg_ident.conf \
         && mkdir log && echo {name} >log/old.log"
        ),
    )?;
    member
        .reconfigure(&parameters(json!({"ssl": "on"})))
        .await?;
    member.sql_until("SHOW ssl", "on").await
}

/// Checks that every member has what [`furnish`] gave it, and no key of another.
pub fn have_their_own_files(cluster: &Cluster) -> Result<()> {
    for member in cluster.members() {
        let (name, dir) = (&member.name, member.data_dir());
        ensure!(
            fs::read(dir.join("server.key"))? == fs::read(member.dir.join("own.key"))?,
            "{name} has another key"
        );
        for file in ["pg_tuning.conf", "pg_ident.conf", "log/old.log"] {
            ensure!(
                fs::read_to_string(dir.join(file)).is_ok_and(|text| text.contains(name)),
                "{name} has lost its {file}"
            );
        }
        for other in cluster.members() {
            ensure!(dir.join(format!("{}.key", other.name)).exists() == (other.name == *name));
        }
    }
    Ok(())
}

pub async fn change_password(cluster: &Cluster, leader: &Member) -> Result<()> {
    leader
        .sql("ALTER ROLE replicator PASSWORD 'changed'")
        .await?;
    let change =
        json!({"postgresql": {"authentication": {"replication": {"password": "changed"}}}});
    for member in cluster.members() {
        member.reconfigure(&change).await?;
    }
    Ok(())
}

pub async fn subscribe(leader: &Member) -> Result<()> {
    leader.sql("CREATE SUBSCRIPTION feed CONNECTION 'host=/nonexistent' PUBLICATION feed WITH (connect = false)").await?;
    leader.sql("ALTER SUBSCRIPTION feed ENABLE").await.map(drop)
}

pub async fn delay(standby: &Member) -> Result<()> {
    let change = json!({"tags": {"nofailover": true}, "postgresql": {"recovery_conf": {"recovery_min_apply_delay": "1h"}}});
    standby.reconfigure(&change).await?;
    standby
        .sql_until("SHOW recovery_min_apply_delay", "1h")
        .await
}

/// Adds all traits. Returns the leader, and a time at which `orders` had one of its two rows.
async fn live_in(cluster: &Cluster) -> Result<(&Member, String)> {
    for (index, member) in cluster.members().iter().enumerate() {
        furnish(member, index == 1).await?;
        fs::write(member.dir.join("slow"), "0.3")?;
    }
    back_up(whole(cluster).await?)?;
    cluster.ctl_ok(&["switchover", "--force"]).await?;
    let (leader, standby) = roles(cluster).await?;
    subscribe(leader).await?;
    let time = order(leader).await?;
    change_password(cluster, leader).await?;
    delay(standby).await?;
    order(leader).await?;
    Ok((leader, time))
}

#[test]
fn it_is_upgraded_and_goes_back() {
    cluster_test("lived_upgrade", async {
        let cluster = start(3, Layout::Plain).await?;
        let (leader, _) = live_in(&cluster).await?;
        let printed = cluster
            .ctl_ok(&[&UPGRADE[..], &["--timeout", "60"]].concat())
            .await?;
        ensure!(printed.contains("make the same change on"), "{printed}");
        ensure!(leader.sql(VERSION).await? == "18" && leader.sql(SUBSCRIBED).await? == "1");
        have_their_own_files(&cluster)?;
        let printed = cluster
            .ctl_ok(&["upgrade", "--back", "--force", "--timeout", "60"])
            .await?;
        ensure!(
            printed.contains("since the upgrade of 2") && printed.contains("subscription feed"),
            "{printed}"
        );
        leader.sql_until(SUBSCRIBED, "0").await?;
        ensure!(leader.sql(VERSION).await? == "17" && leader.sql(ORDERS).await? == "2");
        cluster.ctl_ok(&["upgrade", "--finish", "--force"]).await?;
        have_their_own_files(&cluster)
    });
}

#[test]
fn it_is_restored() {
    cluster_test("lived_restore", async {
        let cluster = start(3, Layout::Plain).await?;
        let (leader, time) = live_in(&cluster).await?;
        cluster
            .ctl_ok(&["restore", "--to", &time, "--force", "--timeout", "45"])
            .await?;
        ensure!(leader.sql(ORDERS).await? == "1");
        cluster.ctl_ok(&["restore", "--finish", "--force"]).await?;
        have_their_own_files(&cluster)
    });
}
