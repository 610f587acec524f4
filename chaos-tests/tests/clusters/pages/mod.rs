//! Runs the commands of the README, the tutorial and the how-to pages on real clusters, exactly as the pages show them.
//! If a block cannot run here, a comment above it must say why.

mod blocks;
mod browser;
mod copies;
mod host;
mod maintenance;
mod night;
mod status_page;

use anyhow::{Context, Result, ensure};
use blocks::Block;
use chaos_tests::demo::PREFIX;
use chaos_tests::demo_state::{self, DemoState};
use chaos_tests::process::{self, Launch};
use chaos_tests::steps::{BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::{Builder, Cluster, cluster_test};
use host::Host;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The pages whose commands run in the cluster of the demo.
const DEMO: [&str; 2] = ["README.md", "docs/tutorial/first-cluster.md"];
/// The page that continues with the backups of [`RESTORE`].
const RESTORE_BY_HAND: &str = "docs/how-to/restore-by-hand.md";
/// The page that makes the backups for [`RESTORE`].
const BACKUPS: &str = "docs/how-to/backups.md";
/// The page that needs backups.
const RESTORE: &str = "docs/how-to/restore-from-backup.md";
/// The production stack runs in containers. `deploy/gardenos-prod/test` tests it.
const CONTAINERS: [&str; 5] = [
    "docs/gardenos/deploy.md",
    "docs/gardenos/mail.md",
    "docs/gardenos/parts.md",
    "docs/gardenos/public-address.md",
    "docs/gardenos/operate.md",
];
/// The page on installation.
const INSTALL: &str = "docs/how-to/install.md";
/// The configuration that this page starts from.
const EXAMPLE: &str = "deploy/packaging/patroni.yml";
/// Time limit for all commands of one page.
const PAGE_LIMIT: Duration = Duration::from_secs(600);

fn root() -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent();
    root.expect("the workspace").to_path_buf()
}

fn page(name: &str) -> Result<Vec<Block>> {
    let text = std::fs::read_to_string(root().join(name)).with_context(|| name.to_owned())?;
    Ok(blocks::of(name, &text))
}

/// The blocks of a page with commands that can run here.
fn commands(name: &str) -> Result<Vec<Block>> {
    let mut blocks = page(name)?;
    blocks.retain(|block| block.language == "sh" && block.not_run.is_none());
    Ok(blocks)
}

/// Runs all blocks of a page in one shell, in the cluster of the demo.
fn in_the_demo(name: &str) {
    cluster_test(name, async {
        ensure!(
            DemoState::find(PREFIX).is_err(),
            "a demo runs already: ./deploy/demo --stop"
        );
        let cluster = Builder::from_environment()?
            .defaults()
            .prefix(PREFIX)
            .start()
            .await?;
        chaos_tests::procedures::whole(&cluster).await?;
        let (dir, ports) = (cluster.dir().to_path_buf(), *cluster.ports());
        let mut script = String::from("set -euo pipefail\n");
        for block in commands(name)? {
            script.push_str(&format!("echo '{}'\n{}\n", block.place, block.text));
        }
        script = script.replace("/tmp/garden-demo-*", &dir.display().to_string());
        for index in 0..3 {
            let (there, here) = (18001 + index, ports.rest + index);
            script = script.replace(&there.to_string(), &here.to_string());
        }
        demo_state::leave(cluster)?;
        // This directory is not in the cluster's directory, because the demo ends all processes there.
        let work = dir.with_extension("work");
        let ended = shell(&work, &script).await;
        chaos_tests::cluster::stop_kept(PREFIX)?;
        std::fs::remove_dir_all(&work)?;
        println!("{}", ended?);
        Ok(())
    });
}

/// Runs a script in this checkout and returns its output.
async fn shell(work: &Path, script: &str) -> Result<String> {
    std::fs::create_dir_all(work.join("deploy"))?;
    let (demo, file) = (work.join("deploy/demo"), work.join("page"));
    let program = env!("CARGO_BIN_EXE_demo");
    std::fs::write(
        &demo,
        format!("#!/bin/sh\n[ \"$1\" = --keep ] || exec {program} \"$@\"\n"),
    )?;
    std::fs::set_permissions(&demo, PermissionsExt::from_mode(0o755))?;
    std::fs::write(&file, script)?;
    let (cwd, log) = (work.to_path_buf(), work.join("output"));
    let temporary = std::env::temp_dir().display().to_string();
    let task = tokio::task::spawn_blocking(move || {
        let path = process::search_path();
        let launch = Launch {
            program: Path::new("/bin/bash"),
            args: vec![file.into()],
            env: BTreeMap::from([("PATH".to_owned(), path), ("TMPDIR".to_owned(), temporary)]),
            cwd: &cwd,
            log: &log,
            user: None,
            network: None,
        };
        process::run(&launch, PAGE_LIMIT)
    });
    let (status, output) = task.await.context("run the commands")??;
    ensure!(status.success(), "it ended with {status}:\n{output}");
    Ok(output)
}

#[test]
fn the_commands_of_the_readme_work() {
    in_the_demo(DEMO[0]);
}

#[test]
fn the_commands_of_the_tutorial_work() {
    in_the_demo(DEMO[1]);
}

/// The how-to pages, all on one cluster. Before each block, the cluster is healthy and node1 leads.
#[test]
fn the_commands_of_the_how_to_pages_work() {
    cluster_test("how_to_pages", async {
        let mut pages = Vec::new();
        for entry in std::fs::read_dir(root().join("docs/how-to"))? {
            pages.push(format!("docs/how-to/{}", entry?.file_name().display()));
        }
        pages.retain(|name| {
            ![BACKUPS, RESTORE, RESTORE_BY_HAND, copies::PAGE].contains(&name.as_str())
                && !CONTAINERS.contains(&name.as_str())
        });
        pages.retain(|name| !maintenance::PAGES.contains(&name.as_str()));
        pages.extend(["docs/migrating-from-patroni.md", "docs/upgrading.md"].map(str::to_owned));
        pages.sort();
        let cluster = Builder::from_environment()?.quick();
        let cluster = cluster.configure(|settings| settings.synchronous_mode = json!("quorum"));
        let cluster = cluster.start().await?;
        cluster.settle(BOOTSTRAP_LIMIT).await?;
        let mut host = Host::new(&cluster)?;
        let mut blocks = 0;
        for name in pages {
            for block in commands(&name)? {
                host.ready().await?;
                host.run(&block).await?;
                blocks += 1;
            }
        }
        ensure!(blocks > 10, "only {blocks} blocks were found");
        cluster.settle(SETTLE_LIMIT).await?;
        Ok(())
    });
}

/// A cluster starts with the example configuration. `deploy/packaging/test-pages` tries it with TLS.
#[test]
fn the_configuration_of_the_install_page_starts_a_cluster() {
    cluster_test("install_page", async {
        let cluster = Builder::from_environment()?.prepare()?;
        let example = std::fs::read_to_string(root().join(EXAMPLE)).context(EXAMPLE)?;
        cluster.start_etcd().await?;
        for member in cluster.members() {
            let mut yaml: Value = serde_norway::from_str(&example).context(EXAMPLE)?;
            // Replace what must differ on a single machine. Everything else is as in the example.
            let own = std::fs::read_to_string(&member.config)?;
            let own: Value = serde_norway::from_str(&own)?;
            for place in [
                "/name",
                "/etcd3/hosts",
                "/restapi/listen",
                "/restapi/connect_address",
                "/restapi/authentication",
                "/postgresql/listen",
                "/postgresql/connect_address",
                "/postgresql/data_dir",
                "/postgresql/bin_dir",
                "/postgresql/pgpass",
                "/postgresql/authentication/superuser/password",
                "/postgresql/authentication/replication/password",
                "/postgresql/parameters/unix_socket_directories",
            ] {
                let wanted = own.pointer(place).context(place)?;
                *yaml.pointer_mut(place).context(place)? = wanted.clone();
            }
            std::fs::write(&member.config, serde_norway::to_string(&yaml)?)?;
            member.start()?;
        }
        let settled = cluster.settle(BOOTSTRAP_LIMIT).await?;
        ensure!(settled.replicas.len() == 2, "{settled:?}");
        Ok(())
    });
}

/// Makes backups, and restores the whole cluster to a point in time, first in place and then as a new cluster.
#[test]
fn the_commands_of_the_restore_page_bring_back_what_was_lost() {
    cluster_test("restore_page", async {
        let cluster = Builder::from_environment()?.quick().start().await?;
        cluster.settle(BOOTSTRAP_LIMIT).await?;
        let mut host = Host::new(&cluster)?;
        for block in commands(BACKUPS)? {
            host.run(&block).await?;
        }
        crate::doctor::reports(&cluster, 0, &[("OK", "; last proved at ")]).await?;
        restore(&mut host, RESTORE, "restore --to").await?;
        restore(&mut host, RESTORE_BY_HAND, "systemctl stop").await
    });
}

/// Runs a page, and drops a table before the block that contains `first`.
async fn restore(host: &mut Host<'_>, name: &str, first: &str) -> Result<()> {
    let cluster = host.cluster;
    let mut moment = None;
    let blocks = page(name)?.into_iter();
    for mut block in blocks.filter(|block| block.not_run.is_none()) {
        if moment.is_none() && block.text.contains(first) {
            moment = Some(lose_a_table(cluster).await?);
        }
        if let Some(moment) = &moment {
            block.text = block.text.replace("2026-11-25 04:05:06+00", moment);
        }
        match block.language.as_str() {
            "sh" => host.run(&block).await?,
            _ => write(host, &block)?,
        }
        if moment.is_none() {
            cluster.settle(SETTLE_LIMIT).await?;
        }
    }
    let settled = cluster.settle(SETTLE_LIMIT).await?;
    let rows = cluster
        .member(settled.leader)?
        .sql("SELECT count(*) FROM orders")
        .await?;
    ensure!(rows == "1000", "{rows} rows came back");
    crate::doctor::reports(
        cluster,
        0,
        &[("OK", "no member reports a failure of WAL archiving")],
    )
    .await?;
    Ok(())
}

/// Creates a table and drops it again. Returns the time between the two.
async fn lose_a_table(cluster: &Cluster) -> Result<String> {
    // pgBackRest stores the end of a backup in whole seconds, and does not restore a backup that ended in the target's
    // second.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let settled = cluster.settle(SETTLE_LIMIT).await?;
    let leader = cluster.member(settled.leader)?;
    leader
        .sql("DROP TABLE IF EXISTS orders; CREATE TABLE orders AS SELECT generate_series(1, 1000) AS n")
        .await?;
    let moment = leader.sql("SELECT clock_timestamp()").await?;
    leader.sql("DROP TABLE orders").await?;
    leader.sql("SELECT pg_switch_wal()").await?;
    Ok(moment)
}

/// Writes a file of the page to the node that its first line names, or to all nodes.
fn write(host: &Host, block: &Block) -> Result<()> {
    let (title, text) = block.text.split_once('\n').context("a title")?;
    let title = title
        .strip_prefix("# ")
        .with_context(|| format!("{}: no title", block.place))?;
    let (file, on) = title.split_once(" on ").context("a place")?;
    for member in host.cluster.members() {
        if on != "each node" && on != member.name {
            continue;
        }
        let text = host.here(text, member);
        if file == "patroni.yml" {
            member.edit(&serde_norway::from_str(&text).context("the page's YAML")?)?;
        } else {
            std::fs::write(host.here(file, member), text)?;
        }
    }
    Ok(())
}

/// Each block of commands must run in one of the tests above, or have a reason why it cannot.
#[test]
fn each_block_that_is_not_run_says_why() {
    let mut reasons = 0;
    for name in DEMO.into_iter().chain([INSTALL, BACKUPS, RESTORE]) {
        for block in page(name).expect("a page") {
            if let Some(why) = block.not_run {
                assert!(why.len() > 10, "{}: {why:?} is no reason", block.place);
                reasons += 1;
            }
        }
    }
    assert!(reasons > 2, "the comments are not found: {reasons}");
}
