//! `--back` in the states that an interruption or a second fault leaves.

use super::interruptions::{Victim, go_back, interrupt};
use super::lived_in::roles;
use super::{VERSION, builder, has_rows, refused, runs_version, writer};
use anyhow::ensure;
use chaos_tests::procedures::{Layout, UPGRADE, upgradable};
use chaos_tests::{Binaries, Builder, Software, checker, cluster_test};
use serde_json::{Value, json};

const BACK: [&str; 5] = ["upgrade", "--back", "--force", "--timeout", "5"];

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

#[test]
fn an_upgrade_that_the_released_version_has_begun_is_finished() {
    cluster_test("upgrade_released", async {
        let released = std::env::var("GARDEN_RELEASED")?;
        let binaries = Binaries::find()?.with_patroni(format!("{released}/garden-agent").into());
        let builder = Builder::new(binaries)
            .quick()
            .etcds(1)
            .members(2)
            .patroni(&[0, 1]);
        let cluster = upgradable(builder, Layout::Packaged).await?;
        let (leader, standby) = roles(&cluster).await?;
        let ledger = writer(&cluster).await?.stop().await;
        let clones_with = |name| json!({"postgresql": {"bin_name": {"pg_basebackup": name}}});
        standby.reconfigure(&clones_with("missing")).await?;
        let mut begin = std::process::Command::new(format!("{released}/gardenctl"));
        let output = begin
            .env("HOME", cluster.dir())
            .arg("-c")
            .arg(&leader.config)
            .args(UPGRADE)
            .args(["--timeout", "5"])
            .output()?;
        ensure!(
            cluster
                .key("procedure")
                .await?
                .is_some_and(|key| key.contains(r#""start""#)),
            "{output:?}"
        );
        for member in [standby, leader] {
            member.stop_agent()?;
            member.edit(&clones_with("pg_basebackup"))?;
            member.exchange(Software::Own)?;
            member.start()?;
        }
        cluster.ctl_ok(&UPGRADE).await?;
        cluster.ctl_ok(&["upgrade", "--finish", "--force"]).await?;
        runs_version(&cluster, "18").await?;
        has_rows(&cluster, ledger).await
    });
}
