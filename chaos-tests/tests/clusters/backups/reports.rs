//! What `gardenctl`, `doctor`, the status page and the metrics say about backups.

use crate::doctor::reports;
use crate::verdicts::{parameters, prints, shell, start};
use anyhow::{Result, ensure};
use chaos_tests::{Builder, Cluster, cluster_test};
use serde_json::{Value, json};

/// Members without a word about backups, not started yet.
fn prepared(members: u16) -> Result<Cluster> {
    let builder = Builder::from_environment()?
        .quick()
        .members(members)
        .etcds(1);
    let patient = json!({"garden": {"patience": "10s"}});
    builder
        .configure(|settings| settings.dynamic = patient)
        .prepare()
}

mod quick {
    use super::*;
    use chaos_tests::{Member, backups::LIMIT, wait};

    /// Waits until a route has or lacks a text. The page and the metrics follow the agent's state with a delay.
    async fn shows(member: &Member, route: &str, text: &str, has: bool) -> Result<()> {
        wait::until(&format!("{text} in {route}: {has}"), LIMIT, || async {
            let answer = member.ask("GET", route, None).await;
            let body = answer.map_err(|error| error.to_string())?.body;
            (body.contains(text) == has).then_some(()).ok_or(body)
        })
        .await
    }

    #[test]
    fn a_cluster_without_backups_is_a_finding_until_the_owner_switches_it_off() {
        cluster_test("no_backups", async {
            let cluster = prepared(1)?;
            start(&cluster).await?;
            let said = cluster.ctl(&["doctor"]).await?.1;
            ensure!(!said.contains("WAL archiving is off"), "{said}");
            let finding = "the cluster makes no backups";
            prints(
                &cluster,
                &["doctor", "-f", "tsv"],
                &format!("backups\tWARN\tTrue\t{finding}"),
            )
            .await?;
            let member = cluster.member(0)?;
            let series = "finding=\"missing\"} 1";
            shows(member, "/garden/ui", finding, true).await?;
            shows(member, "/metrics", series, true).await?;
            let (status, said) = cluster.ctl(&["backup", "now"]).await?;
            ensure!(
                status.code() == Some(1)
                    && said.contains("edit-config -s garden.backup.repository="),
                "{said}"
            );
            cluster
                .patch(json!({"garden": {"backup": {"check": false}}}))
                .await?;
            prints(&cluster, &["doctor"], "garden.backup.check is off").await?;
            shows(member, "/metrics", series, false).await
        });
    }

    /// A staging copy with the same `archive_command` leaves such a file. No standby is restarted here.
    #[test]
    fn doctor_finds_a_timeline_that_a_copy_has_archived() {
        cluster_test("foreign_timeline", async {
            let cluster = prepared(2)?;
            let dir = &cluster.member(0)?.dir;
            shell(dir, "mkdir archive")?;
            let archive = dir.join("archive").display().to_string();
            let commands = json!({"archive_mode": "on", "archive_command": format!("cp %p {archive}/%f"),
                "restore_command": format!("cp {archive}/%f %p")});
            for member in cluster.members() {
                member.edit(&parameters(commands.clone()))?;
            }
            start(&cluster).await?;
            reports(&cluster, 0, &[("OK", "| WAL archive ")]).await?;
            shell(
                dir,
                r"printf '1\t0/3000000\tno recovery target specified\n' >archive/00000002.history",
            )?;
            reports(
                &cluster,
                0,
                &[("WARN", "node1: the archive has timeline 2")],
            )
            .await?;
            cluster.ctl_ok(&["switchover", "--force"]).await?;
            reports(&cluster, 0, &[("OK", "| WAL archive ")])
                .await
                .map(drop)
        });
    }
}

#[test]
fn a_repaired_repository_is_usable_for_the_next_command() {
    cluster_test("backup_repaired", async {
        let cluster = prepared(1)?;
        start(&cluster).await?;
        let dir = &cluster.member(0)?.dir;
        shell(dir, "mkdir -m 500 shared")?;
        let setting = format!("garden.backup.repository={}/shared", dir.display());
        let (_, said) = cluster
            .ctl(&["edit-config", "--force", "-s", &setting])
            .await?;
        ensure!(said.contains("lacks a permission"), "{said}");
        // The pauses between the agent's own attempts grow meanwhile.
        tokio::time::sleep(std::time::Duration::from_secs(16)).await;
        shell(dir, "chmod 700 shared")?;
        cluster.ctl_ok(&["backup", "list"]).await.map(drop)
    });
}

#[test]
fn one_setting_and_two_commands_lead_to_a_proved_backup() {
    cluster_test("backup_commands", async {
        let cluster = prepared(2)?;
        start(&cluster).await?;
        let (leader, standby) = (cluster.member(0)?, cluster.member(1)?);
        shell(&leader.dir, "mkdir -m 500 forbidden")?;
        let share = chaos_tests::backups::Share::new(&cluster, "shared", 200)?;
        let set = async |dir: &std::path::Path| {
            let setting = format!("garden.backup.repository={}", dir.display());
            let (status, said) = cluster
                .ctl(&["edit-config", "--force", "-s", &setting])
                .await?;
            println!("{said}");
            anyhow::Ok((status.code(), said))
        };
        let (code, said) = set(&leader.dir.join("forbidden")).await?;
        ensure!(
            code == Some(1) && said.contains("node1 cannot use the repository"),
            "{said}"
        );
        let (code, said) = set(&share.0).await?;
        ensure!(
            code == Some(0) && said.contains("Next, run `gardenctl roll`"),
            "{said}"
        );
        let (status, said) = cluster.ctl(&["backup", "now"]).await?;
        ensure!(
            !status.success() && said.contains("`gardenctl roll`"),
            "{said}"
        );
        cluster.ctl_ok(&["roll", "--force", "--drain", "0"]).await?;
        for command in ["verify", "now", "list"] {
            println!("{}", cluster.ctl_ok(&["backup", command]).await?);
        }
        let listed: Value =
            serde_json::from_str(&cluster.ctl_ok(&["backup", "list", "-f", "json"]).await?)?;
        ensure!(
            listed[0]["Kind"] == "full" && listed[1]["Kind"] == "incremental",
            "{listed}"
        );
        let passed = [("OK", "; last proved at 2"), ("OK", "| next leader ")];
        reports(&cluster, 0, &passed).await?;
        cluster.ctl_ok(&["backup", "list", "--check"]).await?;
        let mut metrics = String::new();
        for member in [leader, standby] {
            let page = member.ask("GET", "/garden/ui", None).await?.body;
            ensure!(page.contains("<p>restorable from 2"), "{page}");
            metrics += &member.ask("GET", "/metrics", None).await?.body;
        }
        ensure!(
            metrics
                .matches("garden_backup_last_proved_seconds{")
                .count()
                == 1,
            "{metrics}"
        );
        ensure!(!metrics.contains("garden_backup_finding{"), "{metrics}");
        another_repository_is_named(&cluster).await
    });
}

/// A member's own file wins, and its text stays text.
async fn another_repository_is_named(cluster: &Cluster) -> Result<()> {
    let other = json!({"garden": {"backup": {"repository": "/nowhere/<b>"}}});
    let standby = cluster.member(cluster.look().await.map_err(anyhow::Error::msg)?.replicas[0])?;
    standby.edit(&other)?;
    cluster.ctl_ok(&["reload", "garden", "--force"]).await?;
    prints(
        cluster,
        &["doctor"],
        &format!("is /nowhere/<b> on {}", standby.name),
    )
    .await?;
    crate::verdicts::page_warns(standby, "is /nowhere/&#60;b&#62; on").await
}

#[test]
fn an_outage_of_the_repository_is_one_finding() {
    use chaos_tests::backups::{archive_all, backed_up, repository, state_until};
    cluster_test("backup_outage", async {
        let cluster = backed_up(Builder::from_environment()?.quick().members(3).etcds(1)).await?;
        let leader = chaos_tests::procedures::whole(&cluster).await?;
        archive_all(leader).await?;
        let dir = repository(&cluster);
        shell(&leader.dir, &format!("chmod 0 {}", dir.display()))?;
        cluster
            .patch(parameters(json!({"archive_timeout": 5})))
            .await?;
        let fills = |state: &Value| state["disk_full_in"].is_u64() && state["error"].is_string();
        let write = async {
            while leader
                .sql("SELECT pg_create_restore_point('test')")
                .await
                .is_ok()
            {
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            }
        };
        tokio::select! {
            state = state_until(leader, "a filling disk", fills) => drop(state?),
            () = write => anyhow::bail!("the leader is gone"),
        }
        let said = cluster.ctl(&["doctor", "-f", "tsv"]).await?.1;
        let signs = [
            "archive_command",
            "restore_command",
            "the repository",
            "be archived",
        ];
        let rows = Vec::from_iter(
            said.lines()
                .filter(|row| signs.iter().any(|sign| row.contains(sign))),
        );
        println!("{}", rows.join("\n"));
        ensure!(
            matches!(rows[..], [row] if row.contains("FAIL") && row.contains("lacks a permission")),
            "{said}"
        );
        Ok(())
    });
}
