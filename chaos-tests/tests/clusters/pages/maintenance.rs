//! The pages on planned maintenance. Each changes passwords or programs, so each has a cluster of its own.

use super::commands;
use super::host::Host;
use anyhow::{Context, Result, ensure};
use chaos_tests::steps::{BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::workload::Writer;
use chaos_tests::{Binaries, Builder, Cluster, cluster_test, session, wait};
use serde_json::json;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Instant;

const PARAMETERS: &str = "docs/how-to/change-parameters.md";
const PASSWORDS: &str = "docs/how-to/rotate-passwords.md";
const MAJOR: &str = "docs/how-to/major-upgrade-by-hand.md";

/// The pages that the tests of this file run.
pub const PAGES: [&str; 3] = [PARAMETERS, PASSWORDS, MAJOR];

/// A directory with the programs of PostgreSQL 17. `./deploy/test --long pages` downloads them.
fn programs(variable: &str) -> Result<PathBuf> {
    let dir = std::env::var_os(variable);
    let dir =
        dir.with_context(|| format!("{variable} is not set: use ./deploy/test --long pages"))?;
    Ok(dir.into())
}

/// With quorum commits each standby can become the leader in a switchover.
async fn three_members() -> Result<Cluster> {
    let builder = Builder::from_environment()?.quick().etcds(1);
    let builder = builder.configure(|settings| settings.synchronous_mode = json!("quorum"));
    builder.start().await
}

/// Makes node1 the leader, as on the pages.
async fn host(cluster: &Cluster) -> Result<Host<'_>> {
    cluster.settle(BOOTSTRAP_LIMIT).await?;
    let host = Host::new(cluster)?;
    host.ready().await?;
    Ok(host)
}

/// Runs the commands of a page. `new` is the directory with the programs of the next major version.
async fn run(host: &mut Host<'_>, page: &str, new: &Path) -> Result<()> {
    let port = host.cluster.member(0)?.postgres_port;
    for mut block in commands(page)? {
        block.text = (block.text)
            .replace("/usr/lib/postgresql/17/bin", &new.display().to_string())
            .replace("/var/lib/postgresql/17/garden|'", "'\"$HOME\"'/17|'")
            .replace("/var/lib/postgresql/17/garden", "\"$HOME\"/17")
            .replace(" 5432 ", &format!(" {port} "));
        if block.text.contains("adopt-upgrade") {
            refused_before_adoption(host.cluster, new).await?;
        }
        host.run(&block).await?;
    }
    Ok(())
}

#[test]
fn a_roll_installs_a_minor_release_and_changes_a_parameter() {
    cluster_test("minor_upgrade", async {
        let (old, new) = (
            programs("GARDEN_POSTGRES_17_OLDER")?,
            programs("GARDEN_POSTGRES_17")?,
        );
        let builder = Builder::new(Binaries::find()?.with_postgres(&old)?);
        let cluster = builder.quick().etcds(1).members(2).prepare()?;
        // Replacing this link does what a package upgrade does: the same path leads to other programs.
        let installed = cluster.dir().join("installed");
        symlink(&old, &installed)?;
        cluster.start_etcd().await?;
        for member in cluster.members() {
            member.edit(&json!({"postgresql": {"bin_dir": installed}}))?;
            member.start()?;
        }
        let mut host = host(&cluster).await?;
        let version = "SHOW server_version_num";
        let before: u32 = cluster.member(0)?.sql(version).await?.parse()?;
        symlink(&new, installed.with_extension("new"))?;
        std::fs::rename(installed.with_extension("new"), &installed)?;
        for tool in ["list", "doctor"] {
            wait::until("the report of the new version", SETTLE_LIMIT, || async {
                let (_, text) = cluster
                    .ctl(&[tool])
                    .await
                    .map_err(|err| format!("{err:#}"))?;
                text.contains("is installed, but").then_some(()).ok_or(text)
            })
            .await?;
        }
        println!("{}", cluster.ctl_ok(&["roll", "--force"]).await?);
        for member in cluster.members() {
            let after: u32 = member.sql(version).await?.parse()?;
            ensure!(after > before, "{} runs {after}", member.name);
        }
        run(&mut host, PARAMETERS, &new).await?;
        for member in cluster.members() {
            ensure!(member.sql("SHOW max_connections").await? == "300");
        }
        Ok(())
    });
}

#[test]
fn passwords_change_without_a_client_error_or_a_broken_stream() {
    cluster_test("rotate_passwords", async {
        let cluster = three_members().await?;
        let mut host = host(&cluster).await?;
        let leader = cluster.member(0)?;
        let writer = Writer::through_haproxy(&cluster).await?;
        writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
        let session = session::client(leader.postgres_port).await?;
        let senders = "SELECT string_agg(pid::text, ',' ORDER BY pid) FROM pg_stat_replication";
        let before: String = session.query_one(senders, &[]).await?.try_get(0)?;
        let blocks = super::page(PASSWORDS)?;
        let file = blocks.iter().find(|block| block.language == "yaml");
        let change = serde_norway::from_str(&file.context("the file")?.text)?;
        for member in cluster.members() {
            member.edit(&change)?;
        }
        for mut block in commands(PASSWORDS)? {
            // The harness cannot check the cluster's health with its old password, so the log is used instead.
            let port = format!(" {} ", leader.postgres_port);
            let text = block.text.replace(" 5432 ", &port);
            block.text = text.split("# when").next().unwrap_or_default().to_owned();
            host.run(&block).await?;
        }
        for member in cluster.members() {
            member
                .logs("the agent's local configuration has changed and was reloaded")
                .await?;
        }
        cluster.ctl_ok(&["doctor"]).await?;
        ensure!(
            leader.sql("SELECT 1").await.is_err(),
            "the old password works"
        );
        writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
        let ledger = writer.stop().await;
        ensure!(
            ledger.unknown.is_empty() && ledger.not_sent == 0,
            "{}",
            ledger.last_error
        );
        let after: String = session.query_one(senders, &[]).await?.try_get(0)?;
        ensure!(
            before == after,
            "the WAL senders were {before}, and are {after}"
        );
        // A stream that breaks later connects with the new password.
        let terminate = "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_replication";
        session.batch_execute(terminate).await?;
        let streams = "SELECT 1 FROM pg_stat_replication WHERE state = 'streaming'";
        wait::until("both streams", SETTLE_LIMIT, || async {
            let rows = session
                .query(streams, &[])
                .await
                .map_err(|err| err.to_string())?;
            (rows.len() == 2)
                .then_some(())
                .ok_or(format!("{} stream", rows.len()))
        })
        .await?;
        cluster
            .ctl_ok(&["roll", "--all", "--force", "--drain", "0"])
            .await?;
        Ok(())
    });
}

/// An agent that is started too early in a major upgrade must report which step is missing.
async fn refused_before_adoption(cluster: &Cluster, new: &Path) -> Result<()> {
    let member = cluster.member(0)?;
    let file = std::fs::read_to_string(&member.config)?;
    member.edit(&json!({"postgresql": {"bin_dir": new, "data_dir": member.dir.join("17")}}))?;
    member.start()?;
    ensure!(member.wait_agent(SETTLE_LIMIT), "the agent exits");
    member.logs("gardenctl adopt-upgrade").await?;
    Ok(std::fs::write(&member.config, file)?)
}

#[test]
fn a_major_upgrade_keeps_unlogged_rows_and_does_not_wait_for_a_lease() {
    cluster_test("major_upgrade", async {
        let new = programs("GARDEN_POSTGRES_17")?;
        // The installed release may be too recent for that pg_upgrade.
        let old = Binaries::find()?.with_postgres(&programs("GARDEN_POSTGRES_15")?)?;
        let builder = Builder::new(old).quick().etcds(1);
        let builder = builder.configure(|settings| settings.synchronous_mode = json!("quorum"));
        let cluster = builder.start().await?;
        let mut host = host(&cluster).await?;
        // The old cluster gets a history of timelines.
        cluster.ctl_ok(&["switchover", "--force"]).await?;
        host.ready().await?;
        let leader = cluster.member(0)?;
        let tables = "CREATE TABLE logged AS SELECT 1; CREATE UNLOGGED TABLE unlogged AS SELECT 1";
        leader.sql(tables).await?;
        let dir = leader.data_dir().display().to_string();
        let (status, text) = cluster
            .ctl(&["adopt-upgrade", "--data-dir", &dir, "--force"])
            .await?;
        ensure!(!status.success() && text.contains("still runs"), "{text}");
        let from = leader.log_bytes();
        run(&mut host, MAJOR, &new).await?;
        let settled = cluster.led_by(0).await?;
        ensure!(settled.timeline == 1, "it was promoted: {settled:?}");
        ensure!(leader.sql("SELECT count(*) FROM unlogged").await? == "1");
        let log = leader.log_since(from);
        ensure!(!log.contains("may still lead"), "{log}");
        let output = cluster.ctl_ok(&["switchover", "--force"]).await?;
        ensure!(output.contains("Successfully switched over"), "{output}");
        let settled = cluster.settle(SETTLE_LIMIT).await?;
        ensure!(settled.leader != 0 && settled.timeline == 2, "{settled:?}");
        for member in cluster.members() {
            ensure!(member.sql("SHOW server_version").await?.starts_with("17."));
            ensure!(member.sql("SELECT count(*) FROM logged").await? == "1");
        }
        Ok(())
    });
}
