//! Kills the command, the leader's machine, both, or a standby's machine, after each step.

use super::{builder, has_rows, runs_version, writer};
use anyhow::{Result, ensure};
use chaos_tests::procedures::{Layout, UPGRADE, restorable, spawn_ctl, upgradable, whole};
use chaos_tests::steps::BOOTSTRAP_LIMIT;
use chaos_tests::{Cluster, cluster_test, wait};
use nix::sys::signal::Signal;

/// What the leader logs at each moment. `pg_upgrade` logs nothing there, so its moment is the file of a private server.
const MOMENTS: [&str; 7] = [
    "step Begin",
    "step Create",
    "parks this member",
    CONVERTING,
    "step Convert",
    "step Switch",
    "step Unpark",
];
const CONVERTING: &str = "this member is parked";

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Victim {
    Command,
    Machine,
    Both,
    Standby,
}

impl Victim {
    fn includes_command(self) -> bool {
        matches!(self, Self::Command | Self::Both)
    }
}

/// Runs the command until `moment`, and returns when it has ended.
pub(super) async fn interrupt(
    cluster: &Cluster,
    args: &[&str],
    moment: &str,
    victim: Victim,
) -> Result<()> {
    let leader = whole(cluster).await?;
    let since = leader.log_bytes();
    // A restore creates its data in a step of another name.
    let is_recovery = moment == "step Create" && args != UPGRADE;
    let moment = if is_recovery { "step Recover" } else { moment };
    let (mut command, output) = spawn_ctl(cluster, args)?;
    let printed = || std::fs::read_to_string(&output).unwrap_or_default();
    wait::until(moment, BOOTSTRAP_LIMIT, || async {
        let converts = ["data.staged", "18/main.staged"]
            .iter()
            .any(|dir| leader.dir.join(dir).join("postmaster.pid").exists());
        let is_due = moment != CONVERTING || args != UPGRADE || converts;
        (is_due && leader.log_since(since).contains(moment))
            .then_some(())
            .ok_or_else(printed)
    })
    .await?;
    if victim.includes_command() {
        command.signal(Signal::SIGKILL)?;
    }
    let machine = match victim {
        Victim::Command => None,
        Victim::Machine | Victim::Both => Some(leader),
        Victim::Standby => cluster.members().iter().find(|m| m.name != leader.name),
    };
    if let Some(machine) = machine {
        machine.lose()?;
        machine.start()?;
    }
    ensure!(
        command.wait(BOOTSTRAP_LIMIT).is_some(),
        "the command does not end: {}",
        printed()
    );
    println!(
        "{victim:?} killed at {moment:?}: {}",
        printed().lines().last().unwrap_or_default()
    );
    Ok(())
}

pub(super) async fn go_back(cluster: &Cluster, name: &str) -> Result<()> {
    cluster.ctl_ok(&[name, "--back", "--force"]).await?;
    cluster
        .ctl_ok(&[name, "--finish", "--force"])
        .await
        .map(drop)
}

/// A leader that is killed during its shutdown leaves no standby with all its WAL. The command must then go back, and
/// succeed at the next attempt.
async fn upgrade_again(cluster: &Cluster, victim: Victim) -> Result<()> {
    let Err(failure) = cluster.ctl_ok(&UPGRADE).await else {
        return Ok(());
    };
    let lacks_a_way_back = format!("{failure:#}").contains("no standby is known to have all WAL");
    ensure!(victim == Victim::Machine && lacks_a_way_back, failure);
    runs_version(cluster, "15").await?;
    whole(cluster).await?;
    cluster.ctl_ok(&UPGRADE).await.map(drop)
}

/// After the death of both, `--back` follows at once. Otherwise the command is first repeated.
async fn upgrades(victim: Victim, layout: Layout) -> Result<()> {
    let cluster = upgradable(builder()?, layout).await?;
    for moment in MOMENTS {
        let writer = writer(&cluster).await?;
        let mut earlier = writer.ledger();
        interrupt(&cluster, &UPGRADE, moment, victim).await?;
        if victim.includes_command() {
            earlier = writer.ledger();
        }
        if victim != Victim::Both {
            upgrade_again(&cluster, victim).await?;
            runs_version(&cluster, "18").await?;
            has_rows(&cluster, writer.ledger()).await?;
        }
        writer.stop().await;
        go_back(&cluster, "upgrade").await?;
        runs_version(&cluster, "15").await?;
        has_rows(&cluster, earlier).await?;
    }
    Ok(())
}

async fn restores(victim: Victim) -> Result<()> {
    let cluster = restorable(builder()?).await?;
    for moment in MOMENTS {
        let leader = whole(&cluster).await?;
        leader.sql("CREATE TABLE orders AS SELECT 7").await?;
        let time = leader.sql("SELECT now()").await?;
        leader.sql("DROP TABLE orders").await?;
        let (ledger, args) = (
            writer(&cluster).await?.stop().await,
            ["restore", "--to", &time, "--force"],
        );
        interrupt(&cluster, &args, moment, victim).await?;
        if victim != Victim::Both {
            cluster.ctl_ok(&args).await?;
            ensure!(whole(&cluster).await?.sql("TABLE orders").await? == "7");
        }
        go_back(&cluster, "restore").await?;
        has_rows(&cluster, ledger).await?;
    }
    Ok(())
}

#[test]
fn an_upgrade_continues_after_the_death_of_its_command() {
    cluster_test(
        "upgrade_command",
        upgrades(Victim::Command, Layout::Packaged),
    );
}

#[test]
fn an_upgrade_continues_after_a_crash_of_the_leader() {
    cluster_test("upgrade_machine", upgrades(Victim::Machine, Layout::Plain));
}

#[test]
fn an_upgrade_continues_after_a_crash_of_a_standby() {
    cluster_test(
        "upgrade_standby",
        upgrades(Victim::Standby, Layout::Packaged),
    );
}

#[test]
fn an_upgrade_goes_back_after_the_death_of_both() {
    cluster_test("upgrade_both", upgrades(Victim::Both, Layout::Debian));
}

#[test]
fn a_restore_continues_after_the_death_of_its_command() {
    cluster_test("restore_killed", restores(Victim::Command));
}

#[test]
fn a_restore_continues_after_a_crash_of_the_leader() {
    cluster_test("restore_machine", restores(Victim::Machine));
}

#[test]
fn a_restore_continues_after_a_crash_of_a_standby() {
    cluster_test("restore_standby", restores(Victim::Standby));
}

#[test]
fn a_restore_goes_back_after_the_death_of_both() {
    cluster_test("restore_both", restores(Victim::Both));
}

#[test]
fn an_abandoned_upgrade_is_explained_and_begins_again_after_a_failover() {
    cluster_test("upgrade_abandoned", async {
        let cluster = upgradable(builder()?, Layout::Plain).await?;
        let (first, writer) = (whole(&cluster).await?, writer(&cluster).await?);
        // The command must be dead before it can park the standbys.
        first
            .reconfigure(&serde_json::json!({"postgresql": {"before_stop": "sleep 1"}}))
            .await?;
        interrupt(&cluster, &UPGRADE, "parks this member", Victim::Command).await?;
        first.logs(CONVERTING).await?;
        for command in ["list", "explain", "doctor"] {
            let printed = cluster.ctl(&[command]).await?.1;
            let misleads = ["Patroni", "gardenctl failover", "remove the tag"]
                .iter()
                .any(|text| printed.contains(text));
            ensure!(printed.contains("has parked") && !misleads, "{printed}");
        }
        writer
            .wait_ack_after(std::time::Instant::now(), BOOTSTRAP_LIMIT)
            .await?;
        cluster.ctl_ok(&UPGRADE).await?;
        runs_version(&cluster, "18").await?;
        has_rows(&cluster, writer.stop().await).await
    });
}

/// Follows docs/reference/procedures.md.
#[test]
fn the_old_data_starts_again_if_etcd_is_lost_after_pg_upgrade() {
    cluster_test("upgrade_etcd_lost", async {
        let cluster = upgradable(builder()?, Layout::Plain).await?;
        let (leader, writer) = (whole(&cluster).await?, writer(&cluster).await?);
        interrupt(&cluster, &UPGRADE, CONVERTING, Victim::Command).await?;
        let state = leader.dir.join("data.garden/procedure.json");
        wait::until("the end of pg_upgrade", BOOTSTRAP_LIMIT, || async {
            let text = std::fs::read_to_string(&state).unwrap_or_default();
            text.contains("\"upgraded\"").then_some(()).ok_or(text)
        })
        .await?;
        let ledger = writer.stop().await;
        chaos_tests::store::wipe(&cluster).await?;
        for member in cluster.members() {
            member.stop_agent()?;
            std::fs::remove_file(member.dir.join("data.garden/procedure.json"))?;
        }
        let control = leader.data_dir().join("global/pg_control");
        std::fs::rename(control.with_extension("old"), control)?;
        std::fs::remove_dir_all(leader.dir.join("data.staged"))?;
        for member in cluster.members() {
            member.start()?;
        }
        has_rows(&cluster, ledger).await?;
        runs_version(&cluster, "15").await
    });
}
