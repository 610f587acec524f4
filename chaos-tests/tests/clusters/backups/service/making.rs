//! Backups that are interrupted, scheduled, or made necessary by a gap or a restore.

use super::{add_rows, builder, ended, request, restores_all, running, until, verify};
use anyhow::{Context, Result, ensure};
use chaos_tests::backups::{self, archive_all, backed_up, backed_up_with, state_until};
use chaos_tests::procedures::whole;
use chaos_tests::{Cluster, Member, cluster_test, process};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::fs::{Permissions, set_permissions};
use std::os::unix::fs::PermissionsExt;

/// Makes a backup take seconds.
fn slow() -> Value {
    json!({"garden": {"backup": {"options": {"compress-level": 9, "compress-type": "bz2"}}}})
}

/// Requests a full backup, and suspends pgBackRest when it has begun to write. Returns the request's id and that process.
async fn hanging_backup(cluster: &Cluster, leader: &Member) -> Result<(u64, i32)> {
    leader.reconfigure(&slow()).await?;
    let files = || backups::files(&backups::repository(cluster).join("backup")).len();
    let before = files();
    let id = request(leader, "/backup", json!({"kind": "full"})).await?;
    until("the first files of the backup", || files() > before).await?;
    let pids = running(leader, &["backup", "--type=full"]);
    let pid = *pids.first().context("pgBackRest runs")?;
    killpg(Pid::from_raw(pid), Signal::SIGSTOP)?;
    Ok((id, pid))
}

fn count(list: &Value) -> usize {
    list.as_array().map_or(0, Vec::len)
}

#[test]
fn the_next_leader_repeats_the_backup_of_a_killed_one() {
    cluster_test("killed_in_backup", async {
        let cluster = backed_up(builder(3)?).await?;
        let old = whole(&cluster).await?;
        add_rows(old, 200_000).await?;
        let (id, _) = hanging_backup(&cluster, old).await?;
        add_rows(old, 100).await?;
        old.lose()?;
        let new = cluster.member(cluster.settle(backups::LIMIT).await?.leader)?;
        let state = ended(new, "last_backup_attempt", id).await?;
        let backup = &state["backups"][1];
        ensure!(
            state["last_backup_attempt"]["backup"] == backup["label"],
            "{state}"
        );
        ensure!(
            backup["kind"] == "full" && backup["timeline"] == 2,
            "{state}"
        );
        ensure!(
            count(&state["backups"]) == 2 && state["gap"].is_null(),
            "{state}"
        );
        add_rows(new, 100).await?;
        restores_all(&cluster, new).await?;
        let trial = verify(new).await?;
        ensure!(
            trial["error"].is_null() && trial["backup"] == backup["label"],
            "{trial}"
        );
        Ok(())
    });
}

#[test]
fn neither_a_switchover_nor_a_shutdown_waits_for_a_backup_that_hangs() {
    cluster_test("hanging_backup", async {
        let cluster = backed_up(builder(2)?).await?;
        let old = whole(&cluster).await?;
        add_rows(old, 200_000).await?;
        let (id, pid) = hanging_backup(&cluster, old).await?;
        cluster.ctl_ok(&["switchover", "--force"]).await?;
        until("the end of pgBackRest", || !process::alive(pid)).await?;
        let new = whole(&cluster).await?;
        let state = ended(new, "last_backup_attempt", id).await?;
        ensure!(state["last_backup_attempt"]["error"].is_null(), "{state}");
        ensure!(old.ask("POST", "/backup", None).await?.status == 409);
        let (_, pid) = hanging_backup(&cluster, new).await?;
        new.stop_agent()?;
        until("the end of pgBackRest", || !process::alive(pid)).await
    });
}

#[test]
fn a_failed_backup_is_repeated_and_the_schedule_gives_an_incremental_one() {
    cluster_test("scheduled_backup", async {
        let cluster = backed_up_with(builder(1)?, &json!({"full": "off"})).await?;
        let leader = cluster.member(0)?;
        let files = backups::files(&backups::repository(&cluster).join("backup"));
        let info = files.iter().find(|path| path.ends_with("backup.info"));
        let dir = info.and_then(|path| path.parent()).context("the stanza")?;
        set_permissions(dir, Permissions::from_mode(0o550))?;
        let soon = "SELECT to_char(now() AT TIME ZONE 'UTC' + interval '1 min', 'HH24:MI')";
        let schedule = format!("daily {}", leader.sql(soon).await?);
        let change = json!({"garden": {"backup": {"incremental": schedule}}});
        cluster.patch(change).await?;
        let has_failed = |state: &Value| state["last_backup_attempt"]["error"].is_string();
        let failed = state_until(leader, "a failure", has_failed).await?;
        let due = failed["next_backup"].as_u64().context("a due time")?;
        ensure!(
            failed["last_backup_attempt"]["at"].as_u64() > Some(due),
            "{failed}"
        );
        set_permissions(dir, Permissions::from_mode(0o750))?;
        let state = backups::await_backups(&cluster, 2).await?;
        ensure!(state["backups"][1]["kind"] == "incremental", "{state}");
        ensure!(state["next_backup"] == due + 86_400_000, "{state}");
        Ok(())
    });
}

#[test]
fn wal_limit_gives_a_reported_gap_and_a_new_backup() {
    cluster_test("gap_and_backup", async {
        let cluster = backed_up_with(builder(1)?, &json!({"wal_limit": "64MB"})).await?;
        let (leader, repository) = (cluster.member(0)?, backups::repository(&cluster));
        let first = leader.document("/backup").await?["restorable"].take();
        set_permissions(&repository, Permissions::from_mode(0o000))?;
        for _ in 0..7 {
            add_rows(leader, 10).await?;
            leader.sql("SELECT pg_switch_wal()").await?;
        }
        let state = state_until(leader, "a gap", |state| state["gap"].is_object()).await?;
        ensure!(state["gap"]["has_backup_after"] == false, "{state}");
        ensure!(state["restorable"]["to"] == first["from"], "{state}");

        set_permissions(&repository, Permissions::from_mode(0o700))?;
        let is_closed = |state: &Value| state["gap"]["has_backup_after"] == true;
        let state = state_until(leader, "a backup after the gap", is_closed).await?;
        ensure!(
            state["gap"]["cause"].to_string().contains("wal_limit"),
            "{state}"
        );
        ensure!(state["backups"][1]["kind"] == "full", "{state}");
        let end = state["backups"][1]["stop"].as_u64();
        ensure!(state["restorable"]["from"].as_u64() >= end, "{state}");
        restores_all(&cluster, leader).await
    });
}

#[test]
fn a_restore_abandons_later_backups_and_gets_a_new_one_with_a_trial() {
    cluster_test("backup_after_restore", async {
        let cluster = backed_up_with(builder(1)?, &json!({"verify": "weekly"})).await?;
        let leader = cluster.member(0)?;
        add_rows(leader, 10).await?;
        let time = leader.sql("SELECT now()").await?;
        add_rows(leader, 10).await?;
        let id = request(leader, "/backup", json!({"kind": "full"})).await?;
        let later = ended(leader, "last_backup_attempt", id).await?["backups"][1].take();
        let proof = verify(leader).await?;
        ensure!(proof["backup"] == later["label"], "{proof}");
        cluster
            .ctl_ok(&["restore", "--to", &time, "--force"])
            .await?;
        let is_proved = |state: &Value| state["last_proved"].as_u64() > proof["at"].as_u64();
        let state = state_until(leader, "a new proof", is_proved).await?;
        ensure!(state["abandoned"] == json!([later["label"]]), "{state}");
        ensure!(
            state["last_trial"]["backup"] == state["backups"][2]["label"],
            "{state}"
        );
        ensure!(
            count(&state["backups"]) == 3 && state["gap"].is_null(),
            "{state}"
        );
        Ok(())
    });
}

#[test]
fn the_time_until_the_disk_is_full_is_known_for_the_owners_archive_command() {
    cluster_test("disk_full_in", async {
        let parameters = json!({"archive_mode": "on", "archive_command": "test -e ../works"});
        let own = json!({"postgresql": {"parameters": parameters}});
        let cluster = builder(1)?.node(0, own).start().await?;
        let leader = cluster.member(cluster.settle(backups::LIMIT).await?.leader)?;
        state_until(leader, "a leader", |state| state["leads"] == true).await?;
        for _ in 0..3 {
            add_rows(leader, 10).await?;
            leader.sql("SELECT pg_switch_wal()").await?;
            tokio::time::sleep(std::time::Duration::from_secs(4)).await;
        }
        let state = state_until(leader, "an estimate", |s| s["disk_full_in"].is_u64()).await?;
        ensure!(
            state["waiting_wal_bytes"].as_u64() >= Some(48 << 20),
            "{state}"
        );
        ensure!(state["archiving_fails_since"].is_u64(), "{state}");
        std::fs::write(leader.dir.join("works"), "")?;
        archive_all(leader).await?;
        let is_well = |s: &Value| s["waiting_wal_bytes"] == 0 && s["disk_full_in"].is_null();
        state_until(leader, "no waiting WAL", is_well)
            .await
            .map(drop)
    });
}
