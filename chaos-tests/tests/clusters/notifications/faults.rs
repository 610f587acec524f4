//! Each fault gives a message, one when it ends, and no flood.

use super::{Watched, builder};
use crate::verdicts::certificate;
use anyhow::{Result, ensure};
use chaos_tests::backups::Share;
use chaos_tests::pgbouncer::{self, PgBouncer};
use chaos_tests::ports::address;
use chaos_tests::procedures::shell;
use chaos_tests::{cluster_test, disks};
use serde_json::json;
use std::os::unix::fs::FileExt;

#[test]
fn a_lost_standby() {
    cluster_test("notify_standby", async {
        let watched = Watched::start().await?;
        let (_, standby) = watched.leader_and_standby().await?;
        standby.lose()?;
        let line = watched.hears("WARN standbys").await?;
        ensure!(
            line.contains(&standby.name) && line.contains("start its agent"),
            "{line}"
        );
        watched.beats().await?;
        standby.start()?;
        watched.hears_end("standbys").await
    });
}

#[test]
fn no_etcd() {
    cluster_test("notify_etcd", async {
        let watched = Watched::start().await?;
        watched
            .cluster
            .etcds()
            .iter()
            .try_for_each(|etcd| etcd.stop())?;
        watched.hears("FAIL etcd").await?;
        watched.cluster.start_etcd().await?;
        watched.hears_end("etcd").await
    });
}

#[test]
fn a_failing_archive() {
    cluster_test("notify_archive", async {
        let command = "test ! -e ../broken || { echo 'the share is gone' >&2; exit 7; }";
        let parameters =
            json!({"archive_mode": "on", "archive_command": command, "logging_collector": "on"});
        let builder = builder()?.configure(|settings| {
            settings.dynamic = json!({"postgresql": {"parameters": parameters}})
        });
        let watched = Watched::run(builder.without_backups().prepare()?, 6).await?;
        let (leader, _) = watched.leader_and_standby().await?;
        shell(leader, "touch broken")?;
        leader
            .sql("SELECT pg_create_restore_point('test'), pg_switch_wal()")
            .await?;
        let line = watched.hears("WARN archive").await?;
        ensure!(line.contains("the share is gone (exit code 7)"), "{line}");
        shell(leader, "rm broken")?;
        watched.hears_end("archive").await
    });
}

#[test]
fn a_filling_disk() {
    cluster_test("notify_disk", async {
        let cluster = builder()?.without_backups().prepare()?;
        let disk = Share::new(&cluster, "disk", 1500)?;
        cluster
            .member(2)?
            .edit(&json!({"postgresql": {"data_dir": disk.0.join("data")}}))?;
        let watched = Watched::run(cluster, 6).await?;
        disks::fill(&disk.0, 120 << 20)?;
        let line = watched.hears("WARN machines").await?;
        ensure!(line.contains("node3: the disk of"), "{line}");
        std::fs::remove_file(disk.0.join("filler"))?;
        let ended = watched.hears_end("machines").await;
        // A mount would keep the cluster's directory from being removed.
        drop(disk);
        ended
    });
}

#[test]
fn a_damaged_page_that_a_query_has_read() {
    cluster_test("notify_damage", async {
        let small = json!({"postgresql": {"parameters": {"shared_buffers": "2MB"}}});
        let builder = builder()?.configure(|settings| settings.local = small);
        let watched = Watched::run(builder.without_backups().prepare()?, 6).await?;
        let (leader, standby) = watched.leader_and_standby().await?;
        for (table, rows) in [("apples", 1000), ("ballast", 200_000)] {
            leader
                .sql(&format!(
                    "CREATE TABLE {table} AS SELECT id FROM generate_series(1, {rows}) id"
                ))
                .await?;
        }
        leader.sql("CREATE INDEX ON ballast (id)").await?;
        leader.sql("VACUUM FREEZE").await?;
        leader.sql("CHECKPOINT").await?;
        let end = leader.sql("SELECT pg_current_wal_flush_lsn()").await?;
        standby
            .sql_until(&format!("SELECT pg_last_wal_replay_lsn() >= '{end}'"), "t")
            .await?;
        standby.sql("CHECKPOINT").await?;
        let file = standby
            .data_dir()
            .join(standby.sql("SELECT pg_relation_filepath('apples')").await?);
        std::fs::File::options()
            .write(true)
            .open(file)?
            .write_all_at(&[0xa5; 64], 6000)?;
        ensure!(
            standby.sql("SELECT sum(id) FROM apples").await.is_err(),
            "the page is not read"
        );
        let line = watched.hears("FAIL data pages").await?;
        ensure!(line.contains(&standby.name), "{line}");
        watched
            .cluster
            .ctl_ok(&[
                "reinit",
                chaos_tests::template::SCOPE,
                &standby.name,
                "--force",
            ])
            .await?;
        watched.hears_end("data pages").await
    });
}

#[test]
fn an_expiring_certificate() {
    cluster_test("notify_certificate", async {
        let cluster = builder()?.without_backups().prepare()?;
        for member in cluster.members() {
            certificate(&member.dir, 365, "db")?;
            let file = |name| member.dir.join(name);
            let parameters = json!({"ssl": "on", "ssl_cert_file": file("server.crt"), "ssl_key_file": file("server.key")});
            member.edit(&json!({"postgresql": {"parameters": parameters}}))?;
        }
        let watched = Watched::run(cluster, 6).await?;
        let (_, standby) = watched.leader_and_standby().await?;
        certificate(&standby.dir, 20, "db")?;
        watched.hears("WARN certificates").await?;
        certificate(&standby.dir, 365, "db")?;
        watched.hears_end("certificates").await
    });
}

#[test]
fn a_pgbouncer_that_serves_nobody() {
    cluster_test("notify_pgbouncer", async {
        // As on the hosts of `join`, where only the superuser is a role of PostgreSQL.
        let login = json!({"username": garden_ctl::proxy::POOLER_USER, "password": "unused"});
        let builder = builder()?.configure(|settings| {
            settings.local = json!({"garden": {"pooler_authentication": login}})
        });
        let watched = Watched::run(builder.without_backups().prepare()?, 6).await?;
        let bouncer = PgBouncer::start(&watched.cluster, 0).await?;
        pgbouncer::register(&watched.cluster, &[&bouncer]).await?;
        let said = watched
            .cluster
            .ctl(&["doctor", "--format", "json"])
            .await?
            .1;
        ensure!(
            said.contains(&format!("{} reach the primary", address(bouncer.port))),
            "{said}"
        );
        bouncer.command("PAUSE postgres").await?;
        let line = watched.hears("FAIL client path").await?;
        ensure!(line.contains("PgBouncer"), "{line}");
        bouncer.command("RESUME postgres").await?;
        watched.hears_end("client path").await
    });
}

/// The message has backticks, which a shell would run if it took them for code.
async fn command_gets_text() -> Result<()> {
    let cluster = builder()?.members(1).without_backups().prepare()?;
    let member = cluster.member(0)?;
    cluster.start_etcd().await?;
    member.start_with([("GARDEN_NOTIFY_CHECK".into(), String::new())].into())?;
    cluster.settle(chaos_tests::steps::BOOTSTRAP_LIMIT).await?;
    let (status, said) = cluster.ctl(&["doctor", "--format", "json"]).await?;
    ensure!(
        status.success() && said.contains("nobody would be told"),
        "{said}"
    );
    ensure!(!cluster.ctl(&["doctor", "--strict"]).await?.0.success());
    let (status, said) = cluster.ctl(&["notify-test"]).await?;
    ensure!(
        !status.success() && said.contains("it has no receiver"),
        "{said}"
    );

    let mail = member.dir.join("mail");
    let command = |text: String| json!({"garden": {"notify": {"command": text}}});
    member
        .reconfigure(&command(
            "TOKEN=swordfish; echo \"no login with $TOKEN at https://example.org/swordfish-topic\" >&2; exit 3".into(),
        ))
        .await?;
    let (status, said) = cluster.ctl(&["notify-test"]).await?;
    ensure!(
        !status.success() && said.contains("no login with") && !said.contains("swordfish"),
        "{said}"
    );
    member
        .reconfigure(&command(format!(
            "{{ echo \"$LEVEL $SUBJECT\"; cat; }} >{}",
            mail.display()
        )))
        .await?;
    cluster.ctl_ok(&["notify-test"]).await?;
    let text = std::fs::read_to_string(mail)?;
    ensure!(
        text.starts_with("OK [")
            && text.contains("\nTEST messages arrive")
            && text.contains("`gardenctl doctor`"),
        "{text}"
    );
    cluster.ctl_ok(&["doctor", "--strict"]).await.map(drop)
}

#[test]
fn nobody_is_told_until_a_command_is_set_and_that_gets_the_text() {
    cluster_test("notify_command", command_gets_text());
}
