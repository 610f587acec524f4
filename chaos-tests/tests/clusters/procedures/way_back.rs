//! `--back` in the states that an interruption or a second fault leaves.

use super::interruptions::{Victim, go_back, interrupt};
use super::{VERSION, builder, has_rows, refused, runs_version, writer};
use anyhow::{Context, Result, ensure};
use chaos_tests::procedures::{Layout, UPGRADE, upgradable, whole};
use chaos_tests::{Cluster, Member, checker, cluster_test};
use serde_json::{Value, json};

const BACK: [&str; 5] = ["upgrade", "--back", "--force", "--timeout", "5"];

/// The leader, and the last of the other members.
async fn roles(cluster: &Cluster) -> Result<(&Member, &Member)> {
    let leader = whole(cluster).await?;
    let standby = cluster.members().iter().rfind(|m| m.name != leader.name);
    Ok((leader, standby.context("there is no standby")?))
}

#[test]
fn a_parked_member_leads_although_it_has_left_the_failsafe_list() {
    cluster_test("back_failsafe", async {
        let builder = builder()?.members(2);
        let builder = builder.configure(|s| s.dynamic = json!({"failsafe_mode": true}));
        let cluster = upgradable(builder, Layout::Plain).await?;
        let ledger = writer(&cluster).await?.stop().await;
        interrupt(&cluster, &UPGRADE, "step Unpark", Victim::Command).await?;
        let alone = |list: &Value| list.as_object().is_some_and(|list| list.len() == 1);
        cluster.key_until("failsafe", "one member", alone).await?;
        go_back(&cluster, "upgrade").await?;
        runs_version(&cluster, "15").await?;
        has_rows(&cluster, ledger).await
    });
}

#[test]
fn the_old_data_waits_for_an_operator_if_the_last_leader_may_continue_without_etcd() {
    cluster_test("back_failsafe_lost", async {
        let builder = builder()?.members(2);
        let builder = builder.configure(|s| s.dynamic = json!({"failsafe_mode": true}));
        let cluster = upgradable(builder, Layout::Plain).await?;
        let (leader, reserve) = roles(&cluster).await?;
        interrupt(&cluster, &UPGRADE, "step Unpark", Victim::Command).await?;
        let alone = |list: &Value| list.as_object().is_some_and(|list| list.len() == 1);
        cluster.key_until("failsafe", "one member", alone).await?;
        leader.lose()?;
        let back = ["upgrade", "--back", "--force", "--without", &leader.name];
        let briefly = [&back[..], &["--timeout", "12"]].concat();
        refused(&cluster, &briefly, "--old-primary-is-down").await?;
        let failover = [
            "failover",
            "--force",
            "--old-primary-is-down",
            "--candidate",
            &reserve.name,
        ];
        cluster.ctl_ok(&failover).await?;
        cluster.ctl_ok(&back).await?;
        reserve.sql_until(VERSION, "15").await?;
        reserve.sql("CREATE TABLE writable ()").await.map(drop)
    });
}

/// Otherwise a restart of its agent would run the abandoned data.
#[test]
fn a_member_whose_unparking_was_stored_but_not_carried_out_is_parked_again() {
    cluster_test("back_unparked", async {
        let cluster = upgradable(builder()?, Layout::Plain).await?;
        let (leader, last) = roles(&cluster).await?;
        let file = last.dir.join("data.garden/procedure.json");
        let state = || anyhow::Ok(serde_json::from_slice::<Value>(&std::fs::read(&file)?)?);
        interrupt(&cluster, &UPGRADE, "step Unpark", Victim::Command).await?;
        let mut unparked = state()?;
        unparked["parked"] = false.into();
        std::fs::write(&file, unparked.to_string())?;
        // No member can lead with its old data, so `--back` ends before it unparks the last one.
        for member in cluster.members().iter().filter(|m| m.name != leader.name) {
            std::fs::remove_dir_all(member.dir.join("data/pg_xact"))?;
        }
        refused(&cluster, &BACK, "does not lead").await?;
        ensure!(state()?["parked"] == true, "{}", state()?);
        Ok(())
    });
}

#[test]
fn the_new_data_is_kept_if_the_only_old_data_does_not_start() {
    cluster_test("back_revoked", async {
        let cluster = upgradable(builder()?.members(2), Layout::Plain).await?;
        let (leader, reserve) = roles(&cluster).await?;
        cluster.ctl_ok(&UPGRADE).await?;
        let ledger = writer(&cluster).await?.stop().await;
        std::fs::remove_dir_all(reserve.dir.join("data.before/pg_xact"))?;
        refused(&cluster, &BACK, "does not lead").await?;
        refused(&cluster, &UPGRADE, "is not finished").await?;

        reserve.lose()?;
        let gone = format!("members/{}", reserve.name);
        cluster.key_until(&gone, "no key", Value::is_null).await?;
        let without = ["--without", &reserve.name];
        refused(
            &cluster,
            &[&BACK[..], &without].concat(),
            "keep the new data",
        )
        .await?;
        cluster.ctl_ok(&[&UPGRADE[..], &without].concat()).await?;
        leader.sql_until(VERSION, "18").await?;
        leader.sql("CREATE TABLE writable ()").await?;
        ensure!(checker::missing(leader.postgres_port, &[ledger]).await? == 0);
        Ok(())
    });
}
