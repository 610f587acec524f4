//! Clusters on which `gardenctl upgrade` and `gardenctl restore` can run, for the tests and the benchmark.

use crate::binaries::server_account;
use crate::cluster::{Cluster, Settled};
use crate::member::Member;
use crate::process::{self, Launch, Process};
use crate::steps::BOOTSTRAP_LIMIT;
use crate::{Builder, pgbouncer, wait};
use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::collections::BTreeMap;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

/// The command that upgrades a cluster of [`upgradable`].
pub const UPGRADE: [&str; 5] = ["upgrade", "--to", "18", "--force", "--wait-for-standby"];

/// Where a member keeps its data and its configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// One directory, whose path has no version.
    Plain,
    /// One directory below the version, as in the package's example.
    Packaged,
    /// Two directories below the version, as on Debian.
    Debian,
}

fn prepare(builder: Builder) -> Result<Cluster> {
    pgbouncer::configure(builder.configure(|settings| settings.synchronous_mode = json!("quorum")))
        .prepare()
}

async fn start(cluster: Cluster) -> Result<Cluster> {
    cluster.start_etcd().await?;
    for member in cluster.members() {
        member.start()?;
    }
    whole(&cluster).await?;
    Ok(cluster)
}

/// Waits until all standbys are synchronous, and returns the leader.
///
/// # Errors
/// When that does not happen.
pub async fn whole(cluster: &Cluster) -> Result<&Member> {
    let settled: Settled = wait::until("synchronous standbys", BOOTSTRAP_LIMIT, || async {
        let now = cluster.look().await?;
        (now.synchronous.len() == now.replicas.len())
            .then_some(now)
            .ok_or("some are not".to_owned())
    })
    .await?;
    cluster.routed(&settled).await?;
    cluster.member(settled.leader)
}

/// Starts a cluster on the programs of `GARDEN_POSTGRES_15`, with those of `GARDEN_POSTGRES_18` beside it.
///
/// # Errors
/// When a variable is not set, or the cluster does not start.
pub async fn upgradable(builder: Builder, layout: Layout) -> Result<Cluster> {
    upgradable_from(15, builder, layout).await
}

/// Like [`upgradable`], with another old major version.
///
/// # Errors
/// When a variable is not set, or the cluster does not start.
pub async fn upgradable_from(old: u32, builder: Builder, layout: Layout) -> Result<Cluster> {
    upgradable_between(old, 18, builder, layout).await
}

/// Like [`upgradable`], with any two major versions.
///
/// # Errors
/// When a variable is not set, or the cluster does not start.
pub async fn upgradable_between(
    old: u32,
    new: u32,
    builder: Builder,
    layout: Layout,
) -> Result<Cluster> {
    let cluster = prepare(builder)?;
    for version in [old, new] {
        let name = format!("GARDEN_POSTGRES_{version}");
        let dir = std::env::var_os(&name)
            .with_context(|| format!("set {name} to the directory of that version's programs"))?;
        let programs = cluster.binaries().clone().with_postgres(Path::new(&dir))?;
        let staged = programs.staged_into(&cluster.dir().join(name))?;
        symlink(staged.postgres, cluster.dir().join(format!("pg{version}")))?;
    }
    for member in cluster.members() {
        let data_dir = (layout != Layout::Plain).then(|| member.dir.join(format!("{old}/main")));
        member.edit(
            &json!({"postgresql": {"bin_dir": cluster.dir().join(format!("pg{old}")), "data_dir": data_dir}}),
        )?;
        if layout == Layout::Debian {
            member.edit(&json!({"postgresql": {"config_dir": member.dir.join(format!("etc/{old}/main")), "pg_ident": ["users root postgres"]}}))?;
        }
    }
    start(cluster).await
}

/// Starts a cluster that archives with pgBackRest, and makes a backup.
///
/// # Errors
/// When the cluster does not start, or pgBackRest fails.
pub async fn restorable(builder: Builder) -> Result<Cluster> {
    let cluster = prepare(builder)?;
    let shared = cluster.dir().join("backups");
    std::fs::create_dir(&shared)?;
    std::fs::set_permissions(&shared, PermissionsExt::from_mode(0o777))?;
    let at = shared.display();
    let program = format!(
        "pgbackrest --no-config --stanza=garden --repo1-path={at}/repo --lock-path={at}/lock --log-level-file=off"
    );
    for member in cluster.members() {
        member.edit(&json!({
            "garden": {"restore_method": format!("{program} --pg1-path=$DATA_DIR --type=time --target=\"$TARGET_TIME\" restore")},
            "postgresql": {
                "parameters": {"archive_mode": "on", "archive_command": format!("{program} --pg1-path=$PWD --compress-type=lz4 archive-push %p")},
                "recovery_conf": {"restore_command": format!("{program} --pg1-path=$PWD archive-get %f %p")},
            },
        }))?;
    }
    let cluster = start(cluster).await?;
    let leader = whole(&cluster).await?;
    let (data, socket, port) = (
        leader.data_dir(),
        leader.dir.display(),
        leader.postgres_port,
    );
    let program = format!(
        "{program} --pg1-path={} --pg1-socket-path={socket} --pg1-port={port} --pg1-user=postgres",
        data.display()
    );
    // pgBackRest records the end of a backup in whole seconds, and a target must lie after it.
    shell(
        leader,
        &format!(
            "{program} stanza-create && {program} --type=full --start-fast --compress-type=lz4 backup && sleep 1"
        ),
    )?;
    Ok(cluster)
}

/// Runs a command as the servers' user, and returns its output.
///
/// # Errors
/// When the command fails.
pub fn shell(member: &Member, command: &str) -> Result<String> {
    let (user, log) = (
        server_account()?,
        member.dir.join(format!("shell{}.out", fastrand::u32(..))),
    );
    let args = vec!["-c".into(), command.into()];
    let launch = Launch {
        program: Path::new("/bin/sh"),
        args,
        env: BTreeMap::new(),
        cwd: &member.dir,
        log: &log,
        user: user.as_ref(),
        network: None,
    };
    let (status, output) = process::run(&launch, BOOTSTRAP_LIMIT)?;
    ensure!(status.success(), "{command}: {output}");
    Ok(output)
}

/// Checks all tables and indexes on each member of an upgraded cluster.
///
/// # Errors
/// When `pg_amcheck` finds corruption.
pub async fn amcheck(cluster: &Cluster) -> Result<()> {
    whole(cluster)
        .await?
        .sql("CREATE EXTENSION amcheck")
        .await?;
    for member in cluster.members() {
        member
            .sql_until(
                "SELECT count(*) FROM pg_extension WHERE extname = 'amcheck'",
                "1",
            )
            .await?;
        let (dir, socket, port) = (
            cluster.dir().display(),
            member.dir.display(),
            member.postgres_port,
        );
        shell(
            member,
            &format!(
                "{dir}/pg18/pg_amcheck -h {socket} -p {port} -U postgres --heapallindexed postgres"
            ),
        )?;
    }
    Ok(())
}

/// Starts `gardenctl` without waiting for it, and returns the file with its output.
///
/// # Errors
/// When the program cannot be started.
pub fn spawn_ctl(cluster: &Cluster, args: &[&str]) -> Result<(Process, PathBuf)> {
    let home = cluster.dir().join("ctl");
    let log = home.join(format!("spawned{}.out", fastrand::u32(..)));
    let mut all = vec![
        "-c".into(),
        cluster.member(0)?.config.clone().into_os_string(),
    ];
    all.extend(args.iter().map(Into::into));
    let env = BTreeMap::from([("HOME".to_owned(), home.display().to_string())]);
    let launch = Launch {
        program: &cluster.binaries().ctl,
        args: all,
        env,
        cwd: &home,
        log: &log,
        user: None,
        network: None,
    };
    Ok((Process::spawn(&launch)?, log))
}
