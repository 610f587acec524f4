//! Options and users that the versions of pgBackRest treat differently.

use super::{builder, restores};
use anyhow::ensure;
use chaos_tests::backups::{self, await_backups, backed_up, new_directory, repository};
use chaos_tests::cluster_test;
use chaos_tests::procedures::{shell, whole};
use chaos_tests::process::{self, Launch};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Backs up and restores with these options, and returns pgBackRest's file.
async fn works_with(options: Value) -> anyhow::Result<String> {
    let cluster = builder(1)?.prepare()?;
    let leader = cluster.member(0)?;
    leader.edit(&json!({"garden": {"backup": {"options": options}}}))?;
    let dir = new_directory(&cluster, "repository")?;
    backups::start_with(&cluster, &json!({"repository": dir, "verify": "off"})).await?;
    await_backups(&cluster, 1).await?;
    leader.sql("CREATE TABLE orders AS SELECT 1 AS n").await?;
    cluster.ctl_ok(&["backup", "now"]).await?;
    restores(&cluster, &dir, "1").await?;
    shell(leader, "cat data.garden/pgbackrest.conf")
}

#[test]
fn backups_are_whole_with_options_that_an_earlier_release_has_accepted() {
    cluster_test("options_ignored", async {
        let options = json!({
            "retention-full": 4, "repo1-retention-archive": 4, "exclude": "base", "archive-timeout": "5m",
        });
        let file = works_with(options).await?;
        ensure!(!file.contains("retention-archive"), "{file}");
        ensure!(file.contains("archive-timeout=300\n"), "{file}");
        Ok(())
    });
}

#[test]
fn an_option_that_this_pgbackrest_does_not_know_stops_no_backup() {
    cluster_test("options_unknown", async {
        let options = json!({"proces-max": 3, "of-a-later-version": true});
        works_with(options).await.map(drop)
    });
}

/// The tests usually run as root, whom pgBackRest refuses by default from version 2.59 on.
#[test]
fn the_caller_can_plan_a_recovery_without_becoming_postgres() {
    cluster_test("options_root", async {
        let cluster = backed_up(builder(1)?).await?;
        let leader = whole(&cluster).await?;
        let from = repository(&cluster);
        let line = format!(
            "recover patroni.yml --from {} --into copy --dry-run",
            from.display()
        );
        let launch = Launch {
            program: &cluster.binaries().agent,
            args: line.split(' ').map(Into::into).collect(),
            env: BTreeMap::new(),
            cwd: &leader.dir,
            log: &cluster.dir().join("plan.log"),
            user: None,
            network: None,
        };
        let (status, printed) = process::run(&launch, backups::LIMIT)?;
        ensure!(status.success(), "{printed}");
        Ok(())
    });
}
