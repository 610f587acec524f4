//! A cluster is created from a backup, after all its disks and etcd are lost.

use super::{ROWS, Setup, archive, order, pgbackrest, start, stray};
use anyhow::{Result, ensure};
use chaos_tests::procedures::{shell, whole};
use chaos_tests::{Cluster, cluster_test, store};
use serde_json::{Value, json};
use std::path::Path;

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

/// The script runs when clients can first log in.
#[test]
fn strict_mode_is_in_force_before_a_restored_server_admits_clients() {
    cluster_test("bootstrap_strict", async {
        let cluster = start(Setup::Agents, 2).await?;
        archive(whole(&cluster).await?).await?;
        let script = r#"sh -c 'psql -XAtc "SHOW synchronous_standby_names" "$0" | grep .'"#;
        let dcs = json!({"synchronous_mode": "quorum", "synchronous_mode_strict": true});
        let bootstrap = json!({"method": "backup", "dcs": dcs, "post_bootstrap": script});
        begin_again(&cluster, bootstrap).await?;
        order(whole(&cluster).await?, 1).await.map(drop)
    });
}

/// The `post_bootstrap` in the first bundle below this directory.
fn post_bootstrap(dir: &Path) -> Result<Value> {
    let mut bundle: Value = serde_json::from_slice(&std::fs::read(dir.join("node1.bundle"))?)?;
    Ok(bundle["config"]["bootstrap"]["post_bootstrap"].take())
}

#[test]
fn the_file_of_a_joined_host_restores_a_cluster_that_such_a_file_has_made() {
    cluster_test("bootstrap_joined", async {
        let cluster = start(Setup::Agents, 1).await?;
        let today = cluster.dir().join("ctl/garden");
        let init = ["init", "node1=192.0.2.1", "--backup", "none"];
        cluster.ctl_ok(&init).await?;
        let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("../agent/tests/offline/stored");
        let leader = whole(&cluster).await?;
        order(leader, 1).await?;
        leader.sql("CREATE EXTENSION pg_buffercache; CREATE EXTENSION pg_prewarm; CREATE EXTENSION pg_stat_statements").await?;
        // As during a move to another server.
        let frozen = "ALTER DATABASE postgres SET default_transaction_read_only = on";
        leader.sql(frozen).await?;
        archive(leader).await?;
        let (program, data) = (pgbackrest(&cluster), leader.data_dir());
        let command = format!("{program} --pg1-path={} restore", data.display());
        let own =
            json!({"command": command, "no_params": true, "keep_existing_recovery_conf": true});
        let released = stored.join("94ee1563/init");
        for (method, dir) in [
            ("backup", &released),
            ("backup", &today),
            ("own", &released),
        ] {
            let bootstrap =
                json!({"method": method, "own": own, "post_bootstrap": post_bootstrap(dir)?});
            begin_again(&cluster, bootstrap).await?;
            whole(&cluster).await?.sql_until(ROWS, "1").await?;
        }
        Ok(())
    });
}

#[test]
fn a_command_in_any_language_tells_a_missing_file_from_an_error() {
    cluster_test("bootstrap_words", async {
        let cluster = start(Setup::Owner, 1).await?;
        let leader = whole(&cluster).await?;
        order(leader, 1).await?;
        archive(leader).await?;
        order(leader, 2).await?;
        let last = archive(leader).await?;
        let (program, data) = (pgbackrest(&cluster), leader.data_dir());
        let command = format!(
            "{program} --pg1-path={} restore && rm {0}/postgresql.auto.conf",
            data.display()
        );
        let script = leader.dir.join("get");
        for absent in [
            "echo \"FileNotFoundError: [Errno 2] No such file or directory: '/a/$1'\"; exit 1",
            "echo \"$(date +%T.%N) FATAL [$$] $1 gibt es nicht\"; exit 3",
        ] {
            // PostgreSQL itself gets over a single error.
            let text = format!(
                "test $1 = {last} && echo >>calls && test $(wc -l <calls) -le 4 && echo 'Zugriff verweigert' && exit 1\n\
                 {program} --pg1-path=$PWD archive-get $1 $2 >/dev/null || {{ {absent}; }}\n"
            );
            std::fs::write(&script, text)?;
            let get = format!("sh {} %f %p", script.display());
            let own = json!({"command": format!("sh -c '{command}'"), "no_params": true, "recovery_conf": {"restore_command": get}});
            // The new cluster must not add its timeline to the archive.
            leader.edit(&json!({"postgresql": {"parameters": {"archive_command": "true"}}}))?;
            begin_again(&cluster, json!({"method": "own", "own": own})).await?;
            let rows = whole(&cluster).await?.sql(ROWS).await?;
            ensure!(rows == "1,2", "{absent}: {rows}");
        }
        Ok(())
    });
}
