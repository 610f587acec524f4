//! `garden-agent recover`.

use super::{ROWS, Setup, archive, back_up, lose, order, repository, start, stray};
use anyhow::{Context, Result, ensure};
use chaos_tests::procedures::{shell, whole};
use chaos_tests::{Builder, Cluster, backups, cluster_test, disks};
use serde_json::json;

/// Recovers into a new directory `copy`, and returns the output, which has the rows.
fn recover(cluster: &Cluster, options: &str) -> Result<String> {
    let member = cluster.member(0)?;
    let (agent, config) = (cluster.binaries().agent.display(), member.config.display());
    let command = format!("{agent} recover {config} --into copy --query \"{ROWS}\" {options}");
    shell(
        member,
        &format!("rm -rf copy copy.tablespaces; TMPDIR=$PWD {command}"),
    )
}

pub(super) fn gives(cluster: &Cluster, options: &str, rows: &str) -> Result<String> {
    let printed = recover(cluster, options)?;
    ensure!(
        printed.lines().any(|line| line == rows),
        "not {rows}: {printed}"
    );
    Ok(printed)
}

pub(super) fn fails(cluster: &Cluster, options: &str, text: &str) -> Result<()> {
    let result = recover(cluster, options).map_err(|err| err.to_string());
    ensure!(
        result.as_ref().is_err_and(|said| said.contains(text)),
        "{options} should fail with {text:?}: {result:?}"
    );
    Ok(())
}

#[test]
fn a_repository_without_a_record_is_followed_only_where_it_is_unambiguous() {
    cluster_test("recover_unrecorded", async {
        let cluster = start(Setup::Owner, 1).await?;
        let leader = whole(&cluster).await?;
        let from = format!("--from {} --stanza garden", repository(&cluster));
        let early = order(leader, 1).await?;
        let abandoned = order(leader, 2).await?;
        cluster
            .ctl_ok(&["restore", "--to", &early, "--force"])
            .await?;
        order(leader, 3).await?;
        archive(leader).await?;
        let printed = gives(&cluster, &format!("{from} --check"), "1,3")?;
        ensure!(printed.contains("All checksums are right"), "{printed}");
        gives(&cluster, &format!("{from} --to '{abandoned}'"), "1,2")?;

        let own = cluster.look().await.map_err(anyhow::Error::msg)?.timeline;
        stray(&cluster).await?;
        order(leader, 4).await?;
        archive(leader).await?;
        for source in [from.as_str(), ""] {
            fails(
                &cluster,
                source,
                "Name one of its timelines with --timeline",
            )?;
            ensure!(!leader.dir.join("copy").exists());
            gives(&cluster, &format!("{source} --timeline {own}"), "1,3,4")?;
        }
        order(leader, 5).await?;
        lose(&cluster, &archive(leader).await?)?;
        order(leader, 6).await?;
        archive(leader).await?;
        for source in [from.as_str(), ""] {
            fails(&cluster, &format!("{source} --timeline {own}"), "has a gap")?;
        }
        Ok(())
    });
}

#[test]
fn a_timeline_without_wal_does_not_give_the_data_that_it_has_replaced() {
    cluster_test("recover_runs_on", async {
        let cluster = start(Setup::Owner, 1).await?;
        let leader = whole(&cluster).await?;
        let from = format!("--from {} --stanza garden", repository(&cluster));
        let early = order(leader, 1).await?;
        order(leader, 2).await?;
        cluster
            .ctl_ok(&["restore", "--to", &early, "--force"])
            .await?;
        order(leader, 3).await?;
        archive(leader).await?;
        lose(&cluster, "0000000[2-9]*")?;
        let own = cluster.look().await.map_err(anyhow::Error::msg)?.timeline;
        let options = format!("{from} --timeline {own} --accept-short");
        fails(&cluster, &options, "has run on in timeline 1")?;
        gives(&cluster, &format!("{from} --timeline 1"), "1,2").map(drop)
    });
}

/// The reserve of the data's disk is 256 MB.
#[test]
fn a_database_in_a_tablespace_is_recovered_and_needs_no_room_beside_the_data() {
    disks::enter().expect("a mount namespace");
    cluster_test("recover_elsewhere", async {
        let builder = Builder::from_environment()?.quick().etcds(1).members(1);
        let cluster = backups::backed_up_with(builder.disks(true), &json!({})).await?;
        let leader = whole(&cluster).await?;
        shell(leader, "mkdir big")?;
        let place = leader.dir.join("big");
        for sql in [
            &format!("CREATE TABLESPACE big LOCATION '{}'", place.display()),
            "CREATE DATABASE shop TABLESPACE big",
            "CREATE TABLE orders TABLESPACE big AS SELECT 1 n",
        ] {
            leader.sql(sql).await?;
        }
        back_up(&cluster, Setup::Agents).await?;
        let copied = gives(&cluster, "--check", "1");

        let disk = leader.disk().context("no disk")?;
        disks::fill(&disk, 280 << 20)?;
        let (agent, config) = (cluster.binaries().agent.display(), leader.config.display());
        let plan = format!("{agent} recover {config} --into disk/new --dry-run");
        ensure!(shell(leader, &format!("! {plan}"))?.contains("lacks room"));
        let planned = shell(leader, &format!("{plan} --bootstrap"));
        ensure!(copied.is_ok() && planned.is_ok(), "{copied:?} {planned:?}");
        Ok(())
    });
}

#[test]
fn a_copy_stays_out_of_the_live_tablespaces_and_of_other_data() {
    cluster_test("recover_tablespaces", async {
        let cluster = start(Setup::Agents, 1).await?;
        let leader = whole(&cluster).await?;
        // Otherwise a backup would follow each tablespace at once.
        let off = serde_json::json!({"garden": {"backup": {"full": "off", "incremental": "off"}}});
        leader.reconfigure(&off).await?;
        let create = async |name: &str| {
            shell(leader, &format!("mkdir {name}"))?;
            let place = leader.dir.join(name);
            let sql = format!("CREATE TABLESPACE {name} LOCATION '{}'", place.display());
            leader.sql(&sql).await?;
            leader
                .sql(&format!("ALTER TABLE orders SET TABLESPACE {name}"))
                .await
        };
        create("fast").await?;
        back_up(&cluster, Setup::Agents).await?;
        let time = order(leader, 1).await?;
        // Recovery stops only at a commit.
        order(leader, 2).await?;
        create("slow").await?;
        leader.sql("CHECKPOINT").await?;
        archive(leader).await?;
        let files = || {
            shell(
                leader,
                "find fast slow -type f -printf '%p %s %T@\\n' | sort",
            )
        };
        let before = files()?;
        gives(&cluster, &format!("--to '{time}' --check"), "1")?;
        fails(&cluster, "", "a tablespace was created in")?;
        ensure!(!leader.dir.join("copy.tablespaces").exists());
        ensure!(files()? == before && leader.sql(ROWS).await? == "1,2");

        let (agent, config) = (cluster.binaries().agent.display(), leader.config.display());
        let said = shell(leader, &format!("! {agent} recover {config} --into data"))?;
        ensure!(said.contains("is not empty"), "{said}");
        ensure!(leader.sql(ROWS).await? == "1,2");
        Ok(())
    });
}

/// As text, the value has 1.1 GB. The data has no checksums, so only reading a value finds that a part is missing.
#[test]
fn the_check_reads_a_huge_value_and_finds_a_missing_part() {
    cluster_test("recover_huge", async {
        let builder = Builder::from_environment()?.quick().etcds(1).members(1);
        let cluster = backups::backed_up(builder).await?;
        let leader = whole(&cluster).await?;
        let four = |from: &str| format!("SELECT v || v || v || v AS v FROM ({from} OFFSET 0) a");
        let huge = four(&four("SELECT repeat('0', 70000000)::varbit AS v"));
        let tables = format!(
            "CREATE TABLE orders AS SELECT 1 n, 'a' AS \"t%\", v FROM ({huge}) a; CREATE TABLE nothing ()"
        );
        let (bin, port) = (cluster.binaries().postgres.display(), leader.postgres_port);
        std::fs::write(leader.dir.join("huge.sql"), tables)?;
        let psql = format!("{bin}/psql -h $PWD -p {port} -U postgres -v ON_ERROR_STOP=1");
        shell(leader, &format!("{psql} -f huge.sql"))?;
        archive(leader).await?;
        gives(&cluster, "--check", "1")?;

        let toast = "SELECT reltoastrelid::regclass FROM pg_class WHERE relname = 'orders'";
        let toast = leader.sql(toast).await?;
        let ctid = format!("SELECT ctid FROM {toast} WHERE chunk_seq = 5");
        let ctid = leader.sql(&ctid).await?;
        let damage = format!(
            "CREATE EXTENSION pg_surgery; SELECT heap_force_kill('{toast}', ARRAY['{ctid}'::tid])"
        );
        leader.sql(&damage).await?;
        archive(leader).await?;
        fails(&cluster, "--check", "chunk number")
    });
}

/// `postgres --version` and each login take longer than a member would wait.
#[test]
fn a_recovery_waits_for_a_busy_machine() {
    cluster_test("recover_busy", async {
        let cluster = start(Setup::Agents, 1).await?;
        let leader = whole(&cluster).await?;
        order(leader, 1).await?;
        archive(leader).await?;
        let bin = cluster.binaries().postgres.display();
        let (agent, config) = (cluster.binaries().agent.display(), leader.config.display());
        let slow = [
            (
                "postgres",
                "test -e $0.ran || { touch $0.ran; sleep 6; }",
                "",
            ),
            ("pg_ctl", "", "-o '-c post_auth_delay=4'"),
        ];
        shell(leader, &format!("mkdir slow; ln -s {bin}/* slow"))?;
        for (name, before, more) in slow {
            let script = format!("#!/bin/sh\n{before}\nexec {bin}/{name} \"$@\" {more}\n");
            std::fs::write(leader.dir.join("script"), script)?;
            shell(
                leader,
                &format!("rm slow/{name}; install script slow/{name}"),
            )?;
        }
        let command = format!(
            "PATRONI_POSTGRESQL_BIN_DIR=$PWD/slow TMPDIR=$PWD {agent} recover {config} --into copy"
        );
        shell(leader, &command).map(drop)
    });
}
