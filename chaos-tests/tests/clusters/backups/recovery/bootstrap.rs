//! A cluster is created from a backup, after all its disks and etcd are lost.

use super::{ROWS, Setup, archive, order, pgbackrest, start, stray};
use anyhow::{Result, ensure};
use chaos_tests::procedures::{shell, whole};
use chaos_tests::{Cluster, cluster_test, store};
use serde_json::{Value, json};

/// Loses everything but the repository, and starts the agents with this `bootstrap` section.
async fn begin_again(cluster: &Cluster, bootstrap: Value) -> Result<()> {
    for member in cluster.members() {
        member.lose()?;
        shell(member, "rm -r data data.garden")?;
        member.edit(&json!({"bootstrap": bootstrap}))?;
    }
    store::wipe(cluster).await?;
    cluster
        .members()
        .iter()
        .try_for_each(|member| member.start())
}

#[test]
fn the_owners_record_leads_past_a_switchover_and_a_staging_copy() {
    cluster_test("bootstrap_backup", async {
        let cluster = start(Setup::Agents, 2).await?;
        order(whole(&cluster).await?, 1).await?;
        cluster.ctl_ok(&["switchover", "--force"]).await?;
        let leader = whole(&cluster).await?;
        order(leader, 2).await?;
        stray(&cluster).await?;
        order(leader, 3).await?;
        leader
            .sql("ALTER ROLE replicator PASSWORD 'forgotten'")
            .await?;
        archive(leader).await?;
        begin_again(&cluster, json!({"method": "backup"})).await?;
        order(whole(&cluster).await?, 4).await?;
        for member in cluster.members() {
            member.sql_until(ROWS, "1,2,3,4").await?;
        }

        // The new cluster makes the repository its own, and its backups restore.
        cluster.ctl_ok(&["backup", "take-over", "--force"]).await?;
        cluster.ctl_ok(&["backup", "now"]).await?;
        let leader = whole(&cluster).await?;
        shell(leader, "sleep 1")?;
        let time = order(leader, 5).await?;
        order(leader, 6).await?;
        archive(leader).await?;
        begin_again(&cluster, json!({"backup": {"to": time}})).await?;
        let rows = whole(&cluster).await?.sql(ROWS).await?;
        ensure!(rows == "1,2,3,4,5", "{rows}");
        Ok(())
    });
}

#[test]
fn a_custom_method_does_not_take_an_error_of_the_archive_for_its_end() {
    cluster_test("bootstrap_custom", async {
        let cluster = start(Setup::Owner, 1).await?;
        let leader = whole(&cluster).await?;
        order(leader, 1).await?;
        archive(leader).await?;
        order(leader, 2).await?;
        let last = archive(leader).await?;
        // pgBackRest names itself in the `restore_command` that it writes. PostgreSQL itself gets over a single error.
        let program = leader.dir.join("pgbackrest");
        let script = format!(
            "#!/bin/sh\ncase \"$*\" in *{last}*) echo >>{0}.calls; test $(wc -l <{0}.calls) -le 4 && echo 'ERROR: [039]: HTTP request failed with 429' && exit 39; esac\n\
             exec pgbackrest \"$@\"\n",
            program.display()
        );
        std::fs::write(&program, script)?;
        std::fs::set_permissions(
            &program,
            std::os::unix::fs::PermissionsExt::from_mode(0o755),
        )?;
        let (data, program) = (leader.data_dir(), program.display());
        let command = format!(
            "{} --cmd={program} --pg1-path={} restore",
            pgbackrest(&cluster),
            data.display()
        );
        let method =
            json!({"command": command, "no_params": true, "keep_existing_recovery_conf": true});
        begin_again(&cluster, json!({"method": "restore", "restore": method})).await?;
        let rows = whole(&cluster).await?.sql(ROWS).await?;
        ensure!(
            leader.dir.join("pgbackrest.calls").exists(),
            "no error was injected"
        );
        ensure!(rows == "1,2", "the new primary has only {rows}");
        Ok(())
    });
}
