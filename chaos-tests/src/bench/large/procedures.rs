//! `gardenctl upgrade`, `restore` and `switchover-site` on the large, busy database behind PgBouncer.

use super::load::Database;
use crate::bench::Figures;
use crate::bench::procedures::{clients, note, number_after};
use crate::pgbench::Pgbench;
use crate::procedures::{self, Layout, UPGRADE, spawn_ctl, whole};
use crate::sites::Sites;
use crate::{Builder, Cluster, Member};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::sleep;

const SAMPLE: Duration = Duration::from_millis(250);

pub(in crate::bench) async fn upgrade(
    builder: Builder,
    shrink: u64,
    figures: &mut Figures,
) -> Result<()> {
    let cluster = &procedures::upgradable(builder, Layout::Plain).await?;
    let (database, leader) = (Database { cluster, shrink }, whole(cluster).await?);
    database.create(leader).await?;
    let (_bouncer, clients) = clients(cluster).await?;
    let _load = database.make_busy(leader).await?;
    let printed = observe(
        cluster,
        &clients,
        "large upgrade",
        figures,
        command(cluster, &UPGRADE),
    )
    .await?;
    figures.note(
        "large upgrade: predicted pause, s",
        number_after(&printed, "pause for about ")?,
    );
    Ok(())
}

pub(in crate::bench) async fn restore(
    builder: Builder,
    shrink: u64,
    has_slow_archive: bool,
    figures: &mut Figures,
) -> Result<()> {
    let cluster = &procedures::restorable(builder).await?;
    let (database, leader) = (Database { cluster, shrink }, whole(cluster).await?);
    database.create(leader).await?;
    let mut what = "large restore";
    if has_slow_archive {
        what = "large restore, slow archive";
        slow_down_archive(cluster, leader, shrink).await?;
    }
    let (_bouncer, clients) = clients(cluster).await?;
    let time = leader.sql("SELECT now()").await?;
    let _load = database.make_busy(leader).await?;
    let args = ["restore", "--to", &time, "--force"];
    observe(cluster, &clients, what, figures, command(cluster, &args))
        .await
        .map(drop)
}

/// Delays each WAL file by a second at full size, once the WAL of the initial data is archived.
async fn slow_down_archive(cluster: &Cluster, leader: &Member, shrink: u64) -> Result<()> {
    let waiting = "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'";
    leader.sql_until(waiting, "0").await?;
    for member in cluster.members() {
        let file: Value = serde_norway::from_str(&std::fs::read_to_string(&member.config)?)?;
        let command = file
            .pointer("/postgresql/parameters/archive_command")
            .and_then(Value::as_str);
        let slow = format!("sleep {shrink}; {}", command.context("no archive_command")?);
        let change = json!({"postgresql": {"parameters": {"archive_command": slow}}});
        member.reconfigure(&change).await?;
    }
    Ok(())
}

pub(in crate::bench) async fn swap(
    builder: Builder,
    shrink: u64,
    figures: &mut Figures,
) -> Result<()> {
    let sites = Sites::start(builder).await?;
    let swap = sites.settle().await?;
    let cluster = &swap.from.cluster;
    let database = Database { cluster, shrink };
    let far = Database {
        cluster: &swap.to.cluster,
        shrink,
    };
    far.throttle(false)?;
    database.create(swap.primary).await?;
    let clients = Pgbench::new(cluster, sites.bouncer.port).await?;
    let _load = database.make_busy(swap.primary).await?;
    far.throttle(true)?;
    let run = async {
        let (moved, printed) = swap.run(&[]).await?;
        ensure!(moved, "{printed}");
        Ok(printed)
    };
    observe(cluster, &clients, "large site swap", figures, run)
        .await
        .map(drop)
}

/// Runs `gardenctl` for as long as it takes, and returns its output.
async fn command(cluster: &Cluster, args: &[&str]) -> Result<String> {
    let (mut process, output) = spawn_ctl(cluster, args)?;
    loop {
        sleep(SAMPLE).await;
        if let Some(status) = process.ended() {
            let printed = std::fs::read_to_string(output)?;
            ensure!(status.success(), "{printed}");
            return Ok(printed);
        }
    }
}

/// Notes what the clients notice during a command, and how full the fullest disk gets.
async fn observe(
    cluster: &Cluster,
    clients: &Pgbench,
    what: &str,
    figures: &mut Figures,
    run: impl Future<Output = Result<String>>,
) -> Result<String> {
    let used_gb = || {
        let disks = cluster.members().iter().filter_map(Member::disk);
        let disks = disks.filter_map(|disk| nix::sys::statvfs::statvfs(&disk).ok());
        let bytes = disks.map(|disk| (disk.blocks() - disk.blocks_free()) * disk.fragment_size());
        bytes.max().unwrap_or(0) as f64 / 1e9
    };
    let mut peak = used_gb();
    figures.note(&format!("{what}: disk use before, GB"), peak);
    let watch = async {
        loop {
            sleep(SAMPLE).await;
            peak = peak.max(used_gb());
        }
    };
    let (printed, noticed) = tokio::select! {
        result = clients.during(run) => result?,
        never = watch => never,
    };
    figures.progress.say(&printed);
    note(figures, what, &noticed);
    figures.note(&format!("{what}: peak disk use, GB"), peak);
    Ok(printed)
}
