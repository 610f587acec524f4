//! Which data a recovery gives: by `gardenctl restore`, by `garden-agent recover`, and in a bootstrap.

mod bootstrap;
mod damage;
mod directory;
mod latest;
mod restores;
mod room;
mod upgrades;

use anyhow::{Result, ensure};
use chaos_tests::procedures::{restorable, shell, whole};
use chaos_tests::steps::BOOTSTRAP_LIMIT;
use chaos_tests::{Builder, Cluster, Member, backups, wait};
use serde_json::json;

const ROWS: &str = "SELECT coalesce(string_agg(n::text, ',' ORDER BY n), 'none') FROM orders";

/// Who makes the backups.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Setup {
    /// The owner, with the commands and the `garden.restore_method` of version 0.5.0.
    Owner,
    /// The agents.
    Agents,
}

/// Starts a cluster with a backup, and then creates the table `orders`.
async fn start(setup: Setup, members: u16) -> Result<Cluster> {
    let builder = Builder::from_environment()?.quick().etcds(1);
    let builder = builder.members(members).configure(|settings| {
        settings.local = json!({"bootstrap": {"initdb": ["data-checksums"]}});
    });
    let cluster = match setup {
        Setup::Owner => restorable(builder).await?,
        Setup::Agents => backups::backed_up_with(builder, &json!({"stanza": "garden"})).await?,
    };
    let leader = whole(&cluster).await?;
    leader.sql("CREATE TABLE orders (n int)").await?;
    Ok(cluster)
}

fn repository(cluster: &Cluster) -> String {
    let of_agents = Some(backups::repository(cluster)).filter(|dir| dir.exists());
    let dir = of_agents.unwrap_or_else(|| cluster.dir().join("backups/repo"));
    dir.display().to_string()
}

/// pgBackRest, as somebody runs it who knows the repository.
fn pgbackrest(cluster: &Cluster) -> String {
    let (repository, dir) = (repository(cluster), cluster.dir().display());
    format!(
        "pgbackrest --no-config --stanza=garden --repo1-path={repository} --lock-path={dir}/node1/lock --log-level-file=off"
    )
}

async fn back_up(cluster: &Cluster, setup: Setup) -> Result<()> {
    let leader = whole(cluster).await?;
    if setup == Setup::Agents {
        cluster.ctl_ok(&["backup", "now", "--full"]).await?;
    } else {
        let (program, port) = (pgbackrest(cluster), leader.postgres_port);
        let server = format!(
            "--pg1-path=$PWD/data --pg1-socket-path=$PWD --pg1-port={port} --pg1-user=postgres"
        );
        shell(
            leader,
            &format!("{program} {server} --type=full --start-fast --compress-type=lz4 backup"),
        )?;
    }
    // pgBackRest records the end of a backup in whole seconds, and a target must lie after it.
    shell(leader, "sleep 1").map(drop)
}

/// Inserts a row, and returns a time after its commit.
async fn order(leader: &Member, n: u32) -> Result<String> {
    leader
        .sql(&format!("INSERT INTO orders VALUES ({n})"))
        .await?;
    leader.sql("SELECT now()").await
}

/// Archives the current segment, and returns its name.
async fn archive(leader: &Member) -> Result<String> {
    let name = leader
        .sql("SELECT pg_walfile_name(pg_switch_wal() - 1)")
        .await?;
    let waiting = "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'";
    leader.sql_until(waiting, "0").await?;
    Ok(name)
}

/// Makes a staging copy that archives into production's stanza. Each of its orders is 99.
async fn stray(cluster: &Cluster) -> Result<()> {
    let leader = whole(cluster).await?;
    archive(leader).await?;
    let (program, bin) = (pgbackrest(cluster), cluster.binaries().postgres.display());
    let psql = format!("{bin}/psql -h $PWD/staging -p 7 -U postgres -At -v ON_ERROR_STOP=1");
    let ask = |sql: &str| shell(leader, &format!("{psql} -c \"{sql}\""));
    let settings = format!(
        "port = 7\nlisten_addresses = ''\nhot_standby = off\nsynchronous_standby_names = ''\nunix_socket_directories = '$PWD/staging'\n\
         hba_file = '$PWD/staging/open.conf'\narchive_command = '{program} --pg1-path=$PWD/staging archive-push %p'"
    );
    let script = [
        format!("{program} --pg1-path=$PWD/staging restore"),
        "echo local all all trust >staging/open.conf".to_owned(),
        format!("echo \"{settings}\" >>staging/postgresql.auto.conf"),
        format!("{bin}/pg_ctl start -D staging -l staging.log"),
    ];
    shell(leader, &script.join(" && "))?;
    wait::until("the copy's promotion", BOOTSTRAP_LIMIT, || async {
        ask("UPDATE orders SET n = 99").map_err(|err| err.to_string())
    })
    .await?;
    // A clean shutdown waits for the archiver.
    shell(
        leader,
        &format!("{bin}/pg_ctl stop -D staging && rm -r staging"),
    )
    .map(drop)
}

/// Runs a command that must fail with this text, and returns its output.
async fn refused(cluster: &Cluster, args: &[&str], text: &str) -> Result<String> {
    let (status, printed) = cluster.ctl(args).await?;
    ensure!(
        !status.success() && printed.contains(text),
        "{args:?} should fail with {text:?}: {printed}"
    );
    Ok(printed)
}

/// Removes a segment from the archive.
fn lose(cluster: &Cluster, segment: &str) -> Result<()> {
    let files = format!("{}/archive/garden/*/*/{segment}-*", repository(cluster));
    shell(cluster.member(0)?, &format!("rm {files}")).map(drop)
}
