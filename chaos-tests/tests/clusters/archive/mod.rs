//! A change of leader during an outage of the archive leaves no gap, or the gap is reported.

mod commands;

use crate::doctor::reports;
use crate::verdicts::{parameters, prepared, shell, start};
use anyhow::{Result, ensure};
use chaos_tests::procedures::spawn_ctl;
use chaos_tests::steps::{self, SETTLE_LIMIT};
use chaos_tests::template::SCOPE;
use chaos_tests::{Cluster, Fault, Member, Writer, checker, cluster_test, session, wait};
use serde_json::json;
use std::path::{Path, PathBuf};

/// Members with small segments that PostgreSQL recycles soon, and the directory of their archive. The command refuses
/// to overwrite a file, and fails while the archive has a file `down`.
fn archiving(members: u16) -> Result<(Cluster, PathBuf)> {
    let cluster = prepared(
        members,
        json!({"archive_mode": "on", "wal_keep_size": "16MB", "autovacuum": "off"}),
    )?;
    let archive = cluster.member(0)?.dir.join("archive");
    shell(&cluster.member(0)?.dir, "mkdir archive")?;
    let command = format!(
        "test ! -e {0}/down && test ! -e {0}/%f && cp %p {0}/%f",
        archive.display()
    );
    for member in cluster.members() {
        member.edit(&parameters(json!({"archive_command": command})))?;
        member.edit(&json!({"bootstrap": {"initdb": [{"wal-segsize": "1"}]}}))?;
    }
    Ok((cluster, archive))
}

/// Completes `count` segments, and returns their names.
async fn segments(leader: &Member, count: usize) -> Result<Vec<String>> {
    let client = wait::until("a session", SETTLE_LIMIT, || async {
        let client = session::client(leader.postgres_port).await;
        client.map_err(|err| format!("{err:#}"))
    })
    .await?;
    let mut names = Vec::new();
    for _ in 0..count {
        client
            .batch_execute("SELECT pg_logical_emit_message(true, 'test', '')")
            .await?;
        names.push(
            client
                .query_one("SELECT pg_walfile_name(pg_switch_wal())", &[])
                .await?
                .try_get(0)?,
        );
    }
    Ok(names)
}

async fn appear(dir: &Path, names: &[String]) -> Result<()> {
    wait::until(
        &format!("files in {}", dir.display()),
        SETTLE_LIMIT,
        || async {
            names
                .iter()
                .find(|name| !dir.join(name).exists())
                .cloned()
                .map_or(Ok(()), Err)
        },
    )
    .await
}

/// Runs checkpoints until the standby node2 has recycled this segment.
async fn recycle(cluster: &Cluster, name: &str) -> Result<()> {
    let file = cluster.member(1)?.data_dir().join("pg_wal").join(name);
    wait::until("a recycled segment", SETTLE_LIMIT, || async {
        for member in cluster.members() {
            member
                .sql("CHECKPOINT")
                .await
                .map_err(|err| err.to_string())?;
        }
        (!file.exists()).then_some(()).ok_or(name.to_owned())
    })
    .await
}

#[test]
fn segments_of_two_former_leaders_are_archived_later() {
    cluster_test("archive_switchovers", async {
        let (cluster, archive) = archiving(2)?;
        start(&cluster).await?;
        std::fs::write(archive.join("down"), "")?;
        let mut names = vec![String::from("00000002.history")];
        for (old, new) in [(0, 1), (1, 0)] {
            names.extend(segments(cluster.member(old)?, 3).await?);
            let tracked = format!("/ledger/timelines/{}", old + 1);
            cluster
                .member(old)?
                .shows("/garden/archive", "its timeline", |report| {
                    report.pointer(&tracked).is_some()
                })
                .await?;
            cluster.ctl_ok(&["switchover", "--force"]).await?;
            cluster.led_by(new).await?;
        }
        reports(&cluster, 1, &[("FAIL", "The agents have that WAL")]).await?;
        std::fs::remove_file(archive.join("down"))?;
        names.extend(segments(cluster.member(0)?, 1).await?);
        appear(&archive, &names).await?;
        reports(
            &cluster,
            0,
            &[("OK", "no member reports a failure of WAL archiving")],
        )
        .await
        .map(drop)
    });
}

#[test]
fn a_standby_keeps_what_fits_and_the_rest_is_reported_until_it_is_accepted() {
    cluster_test("archive_limit", async {
        let (cluster, archive) = archiving(2)?;
        start(&cluster).await?;
        cluster
            .patch(json!({"garden": {"unarchived_wal_max_mb": 3}}))
            .await?;
        let (leader, standby) = (cluster.member(0)?, cluster.member(1)?);
        appear(&archive, &segments(leader, 1).await?).await?;
        std::fs::write(archive.join("down"), "")?;
        let names = segments(leader, 24).await?;
        let copies = standby
            .data_dir()
            .with_extension("garden")
            .join("unarchived");
        appear(&copies, &names[..3]).await?;
        recycle(&cluster, &names[3]).await?;
        leader.lose()?;
        std::fs::remove_file(archive.join("down"))?;
        cluster.led_by(1).await?;
        appear(&archive, &names[..3]).await?;
        appear(&archive, &names[12..]).await?;
        reports(
            &cluster,
            1,
            &[("FAIL", &names[3]), ("FAIL", "do not have all of that WAL")],
        )
        .await?;
        cluster
            .ctl_ok(&["flush", "garden", "archive-gap", "--force"])
            .await?;
        // The lost member cannot confirm that all is well.
        reports(&cluster, 1, &[("SKIP", "| archive ")]).await?;
        wait::until("the removal of the copies", SETTLE_LIMIT, || async {
            (!copies.join(&names[0]).exists())
                .then_some(())
                .ok_or_else(String::new)
        })
        .await
    });
}

#[test]
fn a_switched_segment_without_a_status_file_is_archived() {
    cluster_test("archive_padding", async {
        let (cluster, archive) = archiving(2)?;
        start(&cluster).await?;
        let (leader, standby) = (cluster.member(0)?, cluster.member(1)?);
        appear(&archive, &segments(leader, 1).await?).await?;
        std::fs::write(archive.join("down"), "")?;
        // Without a copy, only the file in `pg_wal` can close the gap.
        cluster
            .patch(json!({"garden": {"unarchived_wal_max_mb": 0}}))
            .await?;
        let names = segments(leader, 1).await?;
        let statuses = standby.data_dir().join("pg_wal/archive_status");
        let done = [format!("{}.done", names[0])];
        appear(&statuses, &done).await?;
        // A standby writes this file only after the padding, which a dying primary may not send.
        std::fs::remove_file(statuses.join(&done[0]))?;
        leader.lose()?;
        std::fs::remove_file(archive.join("down"))?;
        cluster.led_by(1).await?;
        appear(&archive, &names).await
    });
}

/// Makes the members archive with pgBackRest, and returns that program with its options.
fn use_pgbackrest(cluster: &Cluster, archive: &Path) -> Result<String> {
    let at = archive.display();
    let program = format!(
        "pgbackrest --no-config --stanza=garden --repo1-path={at}/repo --log-level-file=off"
    );
    for member in cluster.members() {
        let own = format!(
            "test ! -e {at}/down && {program} --pg1-path={} --lock-path={at}/lock",
            member.data_dir().display()
        );
        member.edit(&json!({"bootstrap": {"dcs": {"synchronous_mode": "quorum", "garden": {"patience": "4s"}}}, "postgresql": {
    "parameters": {"archive_command": format!("{own} archive-push %p")},
    "recovery_conf": {"restore_command": format!("{own} archive-get %f %p")},
}}))?;
    }
    Ok(format!("{program} --lock-path={at}/lock"))
}

#[test]
#[ignore = "takes several minutes"]
fn pgbackrest_restores_the_last_row_after_twenty_changes_of_leader() {
    cluster_test("archive_pgbackrest", async {
        let (cluster, archive) = archiving(3)?;
        let program = use_pgbackrest(&cluster, &archive)?;
        start(&cluster).await?;
        let (first, down) = (cluster.member(0)?, archive.join("down"));
        let server = format!(
            "--pg1-path={} --pg1-socket-path={} --pg1-port={} --pg1-user=postgres",
            first.data_dir().display(),
            first.dir.display(),
            first.postgres_port
        );
        shell(
            &archive,
            &format!(
                "{program} {server} stanza-create; {program} {server} --type=full --start-fast backup"
            ),
        )?;
        let writer = Writer::through_haproxy(&cluster).await?;
        change_leaders(&cluster, &writer, &down).await?;
        let (now, ledger) = (crate::restore::whole(&cluster).await?, writer.stop().await);
        let leader = cluster.member(now.leader)?;
        segments(leader, 1).await?;
        leader
            .sql_until(
                "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'",
                "0",
            )
            .await?;
        let tracked = format!("/ledger/timelines/{}", now.timeline);
        for member in cluster.members() {
            member
                .shows("/garden/archive", "no owed file", |report| {
                    report["holds"] == json!([]) && report.pointer(&tracked).is_some()
                })
                .await?;
        }
        reports(
            &cluster,
            0,
            &[("OK", "no member reports a failure of WAL archiving")],
        )
        .await?;
        let (port, bin) = (
            cluster.ports().postgres + 7,
            cluster.binaries().postgres.display(),
        );
        shell(
            &archive,
            &format!(
                "{program} --pg1-path=$PWD/restored --archive-mode=off restore; \
             {bin}/pg_ctl start -D restored -l log -o '-p {port} -c hot_standby=off'; \
             timeout 120 sh -c 'until {bin}/pg_isready -h 127.0.0.1 -p {port}; do sleep 1; done'"
            ),
        )?;
        let (rows, missing) = (ledger.acks.len(), checker::missing(port, &[ledger]).await?);
        println!(
            "timeline {}: {rows} rows acknowledged, {missing} missing after the restore",
            now.timeline
        );
        ensure!(missing == 0);
        shell(
            &archive,
            &format!("{bin}/pg_ctl stop -D restored -m immediate"),
        )
    });
}

/// Switchovers and failovers in turn, three fifths of them without an archive.
async fn change_leaders(cluster: &Cluster, writer: &Writer, down: &Path) -> Result<()> {
    for round in 0..20 {
        let now = crate::restore::whole(cluster).await?;
        match round % 5 {
            0 => std::fs::write(down, "")?,
            3 => std::fs::remove_file(down)?,
            _ => {}
        }
        segments(cluster.member(now.leader)?, 4).await?;
        cluster.steady(steps::REST, SETTLE_LIMIT).await?;
        for member in cluster.members() {
            member.sql("CHECKPOINT").await?;
        }
        if round % 2 == 0 {
            steps::switchover(cluster, writer, &now, None).await?;
        } else {
            steps::lose_leader(cluster, writer, &now).await?;
            Fault::ReturnNode(now.leader).inject(cluster)?;
        }
    }
    Ok(())
}

/// A primary's shutdown waits for its archiver, and clients would wait with it.
#[test]
fn clients_keep_working_while_a_restart_waits_for_the_archive() {
    cluster_test("archive_restart", async {
        let (cluster, archive) = archiving(1)?;
        start(&cluster).await?;
        let leader = cluster.member(0)?;
        let archiver = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'archiver'";
        let archiver = leader.sql(archiver).await?;
        shell(&leader.dir, &format!("kill -STOP {archiver}"))?;
        let names = segments(leader, 3).await?;
        let server = leader.postmaster();
        let (mut command, output) = spawn_ctl(&cluster, &["restart", SCOPE, "--force"])?;
        let printed = || std::fs::read_to_string(&output).unwrap_or_default();
        wait::until("the wait for the archive", SETTLE_LIMIT, || async {
            let waits = printed().contains("WAL files are archived");
            let stops = leader.sql("SELECT 1").await.is_err();
            (waits || stops).then_some(()).ok_or_else(printed)
        })
        .await?;
        leader.sql("CREATE TABLE meanwhile ()").await?;
        shell(&leader.dir, &format!("kill -CONT {archiver}"))?;
        let status = command.wait(SETTLE_LIMIT);
        ensure!(status.is_some_and(|s| s.success()), "{}", printed());
        ensure!(leader.postmaster() != server, "{}", printed());
        appear(&archive, &names).await
    });
}
