//! Restores with pgBackRest.

use super::{builder, has_rows, refused, writer};
use anyhow::{Context, Result, ensure};
use chaos_tests::procedures::{restorable, shell, spawn_ctl, whole};
use chaos_tests::steps::BOOTSTRAP_LIMIT;
use chaos_tests::{Binaries, Builder, Cluster, Member, cluster_test, wait};
use serde_json::json;

const ORDERS: &str = "SELECT count(*) FROM orders";

/// Tries three times without accepting any.
async fn look(cluster: &Cluster, leader: &Member, early: &str, time: &str) -> Result<()> {
    let server = leader.postmaster();
    refused(
        cluster,
        &["restore", "--to", "2001-01-01 00:00Z"],
        "garden.restore_method has failed",
    )
    .await?;
    for (target, rows) in [(early, "1"), (time, "2")] {
        let printed = refused(cluster, &["restore", "--to", target], "was not accepted").await?;
        let psql = printed
            .lines()
            .find_map(|line| line.split_once("user: "))
            .context("no psql")?
            .1;
        let bin = cluster.binaries().postgres.display();
        ensure!(shell(leader, &format!("{bin}/{psql} -Atc '{ORDERS}'"))?.trim() == rows);
    }
    ensure!(
        leader.postmaster() == server,
        "looking has stopped the cluster"
    );
    let stranger = leader
        .ask(
            "POST",
            "/garden/procedure",
            Some(&json!({"run": 0, "step": "park"})),
        )
        .await?;
    ensure!(
        stranger.status == 409,
        "a request that etcd does not confirm got {}",
        stranger.status
    );
    Ok(())
}

/// The second restore replays the timelines that the first one has created.
#[test]
fn the_archive_stays_complete_through_a_restore_on_a_standby() {
    cluster_test("restore_twice", async {
        let cluster = restorable(builder()?).await?;
        whole(&cluster)
            .await?
            .sql("CREATE TABLE orders (n int)")
            .await?;
        for rows in ["1", "2"] {
            let leader = whole(&cluster).await?;
            leader.sql("INSERT INTO orders VALUES (1)").await?;
            let time = leader.sql("SELECT now()").await?;
            leader.sql("DROP TABLE orders").await?;
            let standby = cluster
                .members()
                .iter()
                .find(|member| member.name != leader.name)
                .context("a standby")?;
            cluster
                .ctl_ok(&[
                    "restore",
                    "--to",
                    &time,
                    "--member",
                    &standby.name,
                    "--force",
                ])
                .await?;
            ensure!(
                whole(&cluster).await?.name == standby.name && standby.sql(ORDERS).await? == rows
            );
            cluster.ctl_ok(&["restore", "--finish", "--force"]).await?;
        }
        // The agents know nothing of the backups that this cluster's own commands have made.
        cluster
            .patch(serde_json::json!({"garden": {"backup": {"check": false}}}))
            .await?;
        crate::verdicts::prints(&cluster, &["doctor"], "No problems found")
            .await
            .map(drop)
    });
}

/// A primary's shutdown waits for its archiver, and clients would wait with it.
#[test]
fn clients_keep_working_until_the_archive_has_caught_up() {
    cluster_test("restore_slow_archive", async {
        let cluster = restorable(builder()?.members(2)).await?;
        let leader = whole(&cluster).await?;
        leader.sql("CREATE TABLE orders (n int)").await?;
        let time = leader.sql("SELECT now()").await?;
        leader.sql("INSERT INTO orders VALUES (0)").await?;
        let file: serde_json::Value =
            serde_norway::from_str(&std::fs::read_to_string(&leader.config)?)?;
        let method = file["garden"]["restore_method"].as_str();
        let gate = leader.dir.join("gate");
        let method = format!(
            "touch {gate}; while test -e {gate}; do sleep 0.1; done; {}",
            method.context("no method")?,
            gate = gate.display()
        );
        let change = json!({"garden": {"restore_method": method}});
        leader.reconfigure(&change).await?;
        let (mut command, output) = spawn_ctl(&cluster, &["restore", "--to", &time, "--force"])?;
        let printed = || std::fs::read_to_string(&output).unwrap_or_default();
        wait::until("the restore method", BOOTSTRAP_LIMIT, || async {
            gate.exists().then_some(()).ok_or_else(printed)
        })
        .await?;

        let archiver = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'archiver'";
        let archiver = leader.sql(archiver).await?;
        shell(leader, &format!("kill -STOP {archiver}"))?;
        for _ in 0..3 {
            leader.sql("INSERT INTO orders VALUES (1)").await?;
            leader.sql("SELECT pg_switch_wal()").await?;
        }
        std::fs::remove_file(&gate)?;
        let (waits, stops) = ("WAL files are archived", "Stopping the cluster");
        wait::until("the end of the copy", BOOTSTRAP_LIMIT, || async {
            let text = printed();
            (text.contains(waits) || text.contains(stops))
                .then_some(())
                .ok_or(text)
        })
        .await?;
        ensure!(!printed().contains(stops), "{}", printed());
        leader.sql("INSERT INTO orders VALUES (2)").await?;
        shell(leader, &format!("kill -CONT {archiver}"))?;
        let status = command.wait(BOOTSTRAP_LIMIT);
        ensure!(status.is_some_and(|s| s.success()), "{}", printed());
        ensure!(whole(&cluster).await?.sql(ORDERS).await? == "0");
        Ok(())
    });
}

/// The agents close the gap that the lost leader has left only after some seconds.
#[test]
fn a_restore_just_after_a_failover_waits_for_the_old_leaders_wal() {
    cluster_test("restore_after_failover", async {
        let cluster = restorable(builder()?).await?;
        let old = whole(&cluster).await?;
        for member in cluster.members() {
            wait::until("a ledger", BOOTSTRAP_LIMIT, || async {
                let report = member.ask("GET", "/garden/archive", None).await;
                let text = report.map_err(|err| err.to_string())?.body;
                text.contains("segments").then_some(()).ok_or(text)
            })
            .await?;
        }
        let archiver = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'archiver'";
        shell(old, &format!("kill -STOP {}", old.sql(archiver).await?))?;
        old.sql("CREATE TABLE orders AS SELECT 7").await?;
        old.sql("SELECT pg_switch_wal()").await?;
        old.sql("CREATE TABLE in_the_next_segment ()").await?;
        let time = old.sql("SELECT now()").await?;
        old.lose()?;
        wait::until("a new primary", BOOTSTRAP_LIMIT, || async {
            for member in cluster.members() {
                let check = member.ask("GET", "/primary", None).await;
                if check.is_ok_and(|answer| answer.status == 200) {
                    return Ok(());
                }
            }
            Err("there is none".to_owned())
        })
        .await?;
        old.start()?;
        whole(&cluster).await?.sql("DROP TABLE orders").await?;
        cluster
            .ctl_ok(&["restore", "--to", &time, "--force"])
            .await?;
        ensure!(whole(&cluster).await?.sql("TABLE orders").await? == "7");
        Ok(())
    });
}

/// `./deploy/test --full` runs these.
mod quick {
    use super::*;

    #[test]
    fn a_dropped_table_is_inspected_and_restored_and_the_old_data_can_return() {
        cluster_test("restore_command", async {
            let cluster = restorable(builder()?.members(2)).await?;
            let leader = whole(&cluster).await?;
            leader.sql("CREATE TABLE orders AS SELECT 1 AS n").await?;
            let early = leader.sql("SELECT now()").await?;
            leader.sql("INSERT INTO orders VALUES (2)").await?;
            let time = leader.sql("SELECT now()").await?;
            leader.sql("DROP TABLE orders").await?;
            let ledger = writer(&cluster).await?.stop().await;

            look(&cluster, leader, &early, &time).await?;
            println!(
                "{}",
                cluster
                    .ctl_ok(&["restore", "--to", &time, "--force"])
                    .await?
            );
            for member in cluster.members() {
                member.sql_until(ORDERS, "2").await?;
            }
            let abandoned = cluster
                .settle(chaos_tests::steps::SETTLE_LIMIT)
                .await?
                .timeline;
            // Without this command, PostgreSQL itself cannot see which timelines are taken.
            leader
                .reconfigure(&json!({"postgresql": {"recovery_conf": {"restore_command": ""}}}))
                .await?;
            ensure!(
                cluster
                    .ctl(&["doctor"])
                    .await?
                    .1
                    .contains("restore --finish")
            );
            println!(
                "{}",
                cluster.ctl_ok(&["restore", "--back", "--force"]).await?
            );
            has_rows(&cluster, ledger).await?;
            let timeline = cluster.look().await.map_err(anyhow::Error::msg)?.timeline;
            ensure!(
                timeline > abandoned,
                "a later restore would follow timeline {abandoned}, not {timeline}"
            );
            ensure!(leader.dir.join("data.abandoned/PG_VERSION").exists());
            crate::events::restored_and_undone(&cluster).await?;
            cluster.ctl_ok(&["restore", "--finish", "--force"]).await?;
            ensure!(
                !leader.dir.join("data.abandoned").exists()
                    && cluster.key("procedure").await?.is_none()
            );
            Ok(())
        });
    }
}

#[test]
fn the_released_gardenctl_restores_with_current_agents() {
    cluster_test("restore_released", async {
        let mut binaries = Binaries::find()?;
        binaries.ctl = format!("{}/gardenctl", std::env::var("GARDEN_RELEASED")?).into();
        let cluster = restorable(Builder::new(binaries).quick().etcds(1).members(2)).await?;
        let leader = whole(&cluster).await?;
        leader.sql("CREATE TABLE orders AS SELECT 1").await?;
        let time = leader.sql("SELECT now()").await?;
        leader.sql("DROP TABLE orders").await?;
        cluster
            .ctl_ok(&["restore", "--to", &time, "--force"])
            .await?;
        ensure!(whole(&cluster).await?.sql(ORDERS).await? == "1");
        cluster
            .ctl_ok(&["restore", "--finish", "--force"])
            .await
            .map(drop)
    });
}

#[test]
fn pgbackrest_accepts_the_time_that_stands_for_latest() {
    cluster_test("restore_latest", async {
        let cluster = restorable(builder()?.members(1)).await?;
        let leader = whole(&cluster).await?;
        leader.sql("CREATE TABLE orders AS SELECT 1").await?;
        cluster
            .ctl_ok(&["restore", "--to", "latest", "--force"])
            .await?;
        leader.sql_until(ORDERS, "1").await
    });
}

#[test]
fn commits_go_on_before_the_first_clone_on_request_and_strict_mode_stays_implied() {
    cluster_test("restore_implied_strict", async {
        let cluster = restorable(builder()?.defaults()).await?;
        let leader = whole(&cluster).await?;
        let (script, gate) = (cluster.dir().join("clone"), leader.dir.join("gate"));
        let text = format!(
            "#!/bin/sh\ntouch {gate}\nuntil test -e {gate}.open; do sleep 0.1; done\nexec {}/pg_basebackup \"$@\"\n",
            cluster.binaries().postgres.display(),
            gate = gate.display()
        );
        std::fs::write(&script, text)?;
        std::fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
        for member in cluster.members() {
            let change = json!({"postgresql": {"bin_name": {"pg_basebackup": script}}});
            member.reconfigure(&change).await?;
        }
        leader.sql("CREATE TABLE orders (n int)").await?;
        let time = leader.sql("SELECT now()").await?;
        leader.sql("INSERT INTO orders VALUES (0)").await?;
        let before = cluster.dynamic().await?;
        ensure!(before.get("synchronous_mode_strict").is_none(), "{before}");

        // The operator learns of the wait from the first attempt, and adds the option to the second.
        let said = refused(&cluster, &["restore", "--to", &time], "was not accepted").await?;
        let offer = "Commits wait until a standby streams. With --write-without-standby";
        ensure!(said.contains(offer), "{said}");
        let restore = [
            "restore",
            "--to",
            &time,
            "--force",
            "--write-without-standby",
        ];
        let write = async {
            wait::until("the first clone", BOOTSTRAP_LIMIT, || async {
                gate.exists()
                    .then_some(())
                    .ok_or(String::from("it has not begun"))
            })
            .await?;
            let written = leader.sql("INSERT INTO orders VALUES (1)").await;
            std::fs::write(gate.with_extension("open"), "")?;
            written
        };
        tokio::try_join!(cluster.ctl_ok(&restore), write)?;
        ensure!(
            cluster.dynamic().await? == before,
            "{}",
            cluster.dynamic().await?
        );
        ensure!(whole(&cluster).await?.sql(ORDERS).await? == "1");
        Ok(())
    });
}
