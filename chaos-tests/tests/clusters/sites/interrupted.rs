//! The command, a member or the link fails in the middle of a switchover.

use super::{ends, is_over, loses_nothing, start};
use anyhow::{Context, Result, ensure};
use chaos_tests::pgbench::Pgbench;
use chaos_tests::sites::Swap;
use chaos_tests::steps::SETTLE_LIMIT;
use chaos_tests::{Member, cluster_test, wait};
use serde_json::{Value, json};

pub async fn kill_at(swap: Swap<'_>, options: &[&str], step: &str) -> Result<()> {
    let run = swap.watch(options, |line, command| {
        if line.starts_with(step) {
            command.start_kill()?;
        }
        Ok(())
    });
    let (_, printed) = run.await?;
    ensure!(printed.contains(&format!("\n{step}")), "{printed}");
    Ok(())
}

#[test]
fn a_command_that_is_killed_at_any_step_finishes_when_it_is_repeated() {
    cluster_test("site_command_killed", async {
        let sites = start().await?;
        let clients = Pgbench::new(&sites.settle().await?.from.cluster, sites.bouncer.port).await?;
        let swaps = loses_nothing(&sites, async {
            for step in 1..=6 {
                let swap = sites.settle().await?;
                kill_at(swap, &[], &format!("[{step}/6]")).await?;
                if step == 2 {
                    // As if the command had been killed between the pause and the demotion.
                    sites.bouncer.command("PAUSE postgres").await?;
                }
                ends(swap.run(&[]).await?, true, "Done.")?;
                is_over(&sites, swap, true).await?;
            }
            Ok(())
        });
        let ((), noticed) = clients.during(swaps).await?;
        ensure!(noticed.errors.is_empty(), "{noticed:?}");
        Ok(())
    });
}

#[test]
fn a_switchover_goes_back_only_before_its_commit() {
    cluster_test("site_back", async {
        let sites = start().await?;
        let swap = sites.settle().await?;
        loses_nothing(&sites, async {
            for step in ["[1/2]", "[2/2]"] {
                kill_at(swap, &[], "[3/6]").await?;
                let list = swap.from.cluster.ctl_ok(&["list"]).await?;
                ensure!(list.contains("has not finished"), "{list}");
                let why = swap.from.cluster.ctl_ok(&["explain"]).await?;
                ensure!(why.contains("both sites may be read-only"), "{why}");
                kill_at(swap, &["--back"], step).await?;
                ends(swap.run(&["--back"]).await?, true, "the primary")?;
                is_over(&sites, swap, false).await?;
            }
            let run = swap.watch(&["--timeout", "5"], |line, _| {
                if line.starts_with("[3/") {
                    sites.control.cut(true);
                }
                Ok(())
            });
            ends(run.await?, false, "was cancelled")?;
            sites.control.cut(false);
            is_over(&sites, swap, false).await?;

            kill_at(swap, &["--route-command", "true"], "[4/6]").await?;
            ends(swap.run(&["--back"]).await?, false, "is committed")?;
            let own = swap.primary.config.display().to_string();
            ends(
                swap.run(&["--to", &own]).await?,
                false,
                "another cluster than --to",
            )?;
            sites.control.cut(true);
            ends(swap.run(&[]).await?, false, "stays read-only")?;
            sites.control.cut(false);
            ends(swap.run(&[]).await?, false, "began with --route-command")?;
            ends(
                swap.run(&["--route-command", "false"]).await?,
                false,
                "route command has failed",
            )?;
            let routed = format!("routed to {}", swap.standby_leader.name);
            ends(
                swap.run(&["--route-command", "echo routed to $1"]).await?,
                true,
                &routed,
            )?;
            is_over(&sites, swap, true).await
        })
        .await
    });
}

#[test]
fn going_back_promotes_no_member_that_may_lack_synchronous_commits() {
    cluster_test("site_back_unlisted", async {
        let sites = start().await?;
        let swap = sites.settle().await?;
        let (cluster, primary) = (&swap.from.cluster, swap.primary);
        let other = cluster.members().iter().find(|m| m.name != primary.name);
        let other = other.context("there is no standby")?;
        other
            .reconfigure(&json!({"tags": {"nosync": true}}))
            .await?;
        let unlisted = |sync: &Value| sync["sync_standby"].is_null();
        cluster.key_until("sync", "no standby", unlisted).await?;
        loses_nothing(&sites, async {
            kill_at(swap, &[], "[3/6]").await?;
            primary.sql_until("SELECT pg_is_in_recovery()", "t").await?;
            primary.lose()?;
            let leads = |leader: &Value| *leader == other.name;
            cluster.key_until("leader", &other.name, leads).await?;
            let back = ["--back", "--timeout", "2"];
            ends(
                swap.run(&back).await?,
                false,
                "could lose synchronous commits",
            )?;

            primary.start()?;
            primary.sql_until("SELECT pg_is_in_recovery()", "t").await?;
            let switchover = ["switchover", "--force", "--candidate", &primary.name];
            wait::until("the switchover", SETTLE_LIMIT, || async {
                cluster
                    .ctl_ok(&switchover)
                    .await
                    .map_err(|err| err.to_string())
            })
            .await?;
            ends(swap.run(&back).await?, true, "in this site is the primary")?;
            other
                .reconfigure(&json!({"tags": {"nosync": false}}))
                .await?;
            is_over(&sites, swap, false).await
        })
        .await
    });
}

/// Kills all processes of a member at each step. The member returns after the command has ended.
async fn lose_at_each_step(victim: fn(Swap<'_>) -> &Member) -> Result<()> {
    let sites = start().await?;
    loses_nothing(&sites, async {
        for step in 1..=6 {
            let swap = sites.settle().await?;
            let member = victim(swap);
            // Only a loss before the commit may exhaust the timeout, however busy the machine is.
            let options = ["--timeout", if step < 4 { "8" } else { "60" }];
            let run = swap.watch(&options, |line, _| {
                match line.starts_with(&format!("[{step}/6]")) {
                    true => member.lose(),
                    false => Ok(()),
                }
            });
            let (moved, printed) = run.await?;
            println!("{} was lost at step {step}:\n{printed}", member.name);
            ensure!(moved || step < 4, "a committed switchover has not finished");
            member.start()?;
            is_over(&sites, swap, moved).await?;
        }
        Ok(())
    })
    .await
}

#[test]
fn no_commit_is_lost_when_the_primary_dies_at_any_step() {
    cluster_test("site_primary_lost", lose_at_each_step(|swap| swap.primary));
}

#[test]
fn no_commit_is_lost_when_the_standby_leader_dies_at_any_step() {
    cluster_test(
        "site_leader_lost",
        lose_at_each_step(|swap| swap.standby_leader),
    );
}
