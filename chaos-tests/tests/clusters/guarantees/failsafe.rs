//! An outage of etcd together with one more fault, and members that `/failsafe` does not list.

use super::steps::BlockedRecovery;
use super::synchronous;
use crate::networked::{BEYOND_TTL, Fixture, scene};
use anyhow::{Result, ensure};
use chaos_tests::netns::Cut;
use chaos_tests::{Fault, ports, steps};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::sleep;

/// Longer than the longest lease, which is two thirds of `ttl`.
const BEYOND_LEASE: Duration = Duration::from_secs(15);

/// Kills etcd, and waits until the leader depends on failsafe grants.
async fn outage(scene: &Fixture) -> Result<()> {
    let kill = async { scene.etcd()?.signal(Signal::SIGKILL) };
    scene.primary_survives(BEYOND_LEASE, kill).await
}

#[test]
fn the_primary_survives_a_short_outage_just_after_the_loss_of_a_standby() {
    let defaults = json!({ "ttl": 30, "loop_wait": 10, "retry_timeout": 10 });
    scene(3, defaults, async |scene| {
        steps::usual_lease(&scene.cluster).await?;
        let faults = async {
            scene.network.cut(2, Cut::Everything)?;
            scene.member(2)?.lose()?;
            sleep(Duration::from_secs(3)).await;
            scene.etcd()?.signal(Signal::SIGKILL)?;
            sleep(Duration::from_secs(7)).await;
            scene.cluster.start_etcd().await
        };
        scene.primary_survives(BEYOND_LEASE, faults).await
    });
}

#[test]
fn commits_resume_when_the_synchronous_standby_crashes_during_an_outage() {
    scene(2, synchronous(), async |scene| {
        outage(&scene).await?;
        Fault::KillPostmaster(1).inject(&scene.cluster)?;
        scene.continues_without_loss().await
    });
}

#[test]
fn the_primary_survives_a_restart_of_its_agent_during_an_outage() {
    scene(2, synchronous(), async |scene| {
        outage(&scene).await?;
        let restart = async {
            Fault::KillAgent(0).inject(&scene.cluster)?;
            scene.member(0)?.start()
        };
        scene.primary_survives(BEYOND_LEASE, restart).await?;
        scene.member(0)?.check_until("/primary", 200).await?;
        scene.cluster.start_etcd().await?;
        scene.recovers_without_loss().await
    });
}

#[test]
fn a_recovery_that_outlasts_the_lease_ends_with_a_primary_during_an_outage() {
    scene(2, json!({}), async |scene| {
        outage(&scene).await?;
        let blocked = BlockedRecovery::new(scene.member(0)?)?;
        Fault::KillPostmaster(0).inject(&scene.cluster)?;
        scene.does_not_lead(1, BEYOND_LEASE).await?;
        blocked.release()?;
        scene.continues_without_loss().await
    });
}

#[test]
fn a_change_of_failsafe_mode_that_the_leader_has_missed_makes_no_second_primary() {
    scene(2, json!({ "failsafe_mode": true }), async |scene| {
        let (cluster, standby) = (&scene.cluster, scene.member(1)?);
        standby.stop_agent()?;
        let alone = |list: &Value| list["node1"].is_string() && list["node2"].is_null();
        cluster.key_until("failsafe", "only node1", alone).await?;
        scene
            .primary_survives(BEYOND_LEASE, async { scene.cut_off(0) })
            .await?;
        cluster
            .ctl_ok(&["edit-config", "--force", "--set", "failsafe_mode=false"])
            .await?;
        standby.start()?;
        standby.sql_until("SELECT 1", "1").await?;
        scene.does_not_lead(1, 2 * BEYOND_TTL).await?;
        scene.continues_without_loss().await
    });
}

#[test]
fn a_leader_without_etcd_and_replication_is_replaced_before_wal_receiver_timeout() {
    let parameters = json!({ "wal_receiver_timeout": "10min" });
    let dynamic = json!({ "synchronous_mode": true, "postgresql": { "parameters": parameters } });
    scene(2, dynamic, async |scene| {
        scene.network.cut(0, Cut::Etcd)?;
        scene.network.block(1, scene.member(0)?.postgres_port)?;
        scene.writes_on(&[1]).await?;
        scene.continues_without_loss().await
    });
}

/// The standby takes commits for asynchronous, so it sees no reason to refuse its grants.
#[test]
fn a_leader_without_etcd_gives_way_if_its_commits_wait_by_an_outdated_setting() {
    scene(2, synchronous(), async |scene| {
        let cut = async { scene.network.cut(0, Cut::Etcd) };
        scene.primary_survives(BEYOND_LEASE, cut).await?;
        let change = ["edit-config", "--force", "--set", "synchronous_mode=false"];
        scene.cluster.ctl_ok(&change).await?;
        let names = "SHOW synchronous_standby_names";
        scene.member(1)?.sql_until(names, "").await?;
        // An asynchronous standby would yield to a stopped leader that reports more WAL.
        scene.network.block(1, scene.member(0)?.rest_port)?;
        scene.network.block(1, scene.member(0)?.postgres_port)?;
        scene.writes_on(&[1]).await?;
        scene.continues_without_loss().await
    });
}

#[test]
fn an_unlisted_member_that_is_restored_from_a_backup_stays_a_standby() {
    scene(2, json!({ "failsafe_mode": true }), async |scene| {
        let (leader, new) = (scene.member(0)?, scene.member(1)?);
        new.stop_agent()?;
        std::fs::remove_dir_all(new.data_dir())?;
        let alone = |list: &Value| list["node1"].is_string() && list["node2"].is_null();
        scene
            .cluster
            .key_until("failsafe", "only node1", alone)
            .await?;
        let backup = new.dir.join("backup").display().to_string();
        let source = format!(
            "postgres://replicator:replicator-secret@{}",
            ports::address(leader.postgres_port)
        );
        let args = ["-c", "fast", "-d", &source, "-D", &backup].map(Into::into);
        let (status, output) = scene.cluster.postgres_program("pg_basebackup", &args)?;
        ensure!(status.success(), "{output}");
        // The lag alone must not disqualify the new member.
        scene
            .cluster
            .patch(json!({ "maximum_lag_on_failover": 1 << 30 }))
            .await?;
        scene.writes_on(&[0]).await?;
        leader.stop_agent()?;

        let command = format!("cp -aT {backup} {}", new.data_dir().display());
        let restore = json!({ "command": command, "no_leader": true, "no_params": true });
        new.edit(&json!({
            "name": "restored",
            "postgresql": { "create_replica_methods": ["restore"], "restore": restore },
        }))?;
        new.start()?;
        new.sql_until("SELECT 1", "1").await?;
        scene.does_not_lead(1, BEYOND_TTL).await?;
        leader.start()?;
        scene.recovers_without_loss().await
    });
}
