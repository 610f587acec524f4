//! The files, paths and logins of each member in an upgrade.

use super::interruptions::go_back;
use super::lived_in::{ORDERS, back_up, furnish, have_their_own_files, order, roles, start};
use super::{VERSION, refused};
use crate::verdicts::prints;
use anyhow::{Result, ensure};
use chaos_tests::procedures::{Layout, shell, whole};
use chaos_tests::{Cluster, cluster_test};
use serde_json::json;

const UPGRADE: [&str; 7] = [
    "upgrade",
    "--to",
    "18",
    "--force",
    "--write-without-standby",
    "--timeout",
    "45",
];
const FINISH: [&str; 3] = ["upgrade", "--finish", "--force"];

fn with_cluster(members: u16, layout: Layout, test: impl AsyncFnOnce(&Cluster) -> Result<()>) {
    cluster_test("files", async {
        test(&start(members, layout).await?).await
    });
}

#[test]
fn no_standby_gets_the_leaders_key() {
    with_cluster(2, Layout::Plain, async |cluster| {
        for member in cluster.members() {
            furnish(member, false).await?;
            shell(member, "sed -i /pg_tuning/d data/postgresql.base.conf")?;
        }
        cluster.ctl_ok(&UPGRADE).await?;
        have_their_own_files(cluster)
    });
}

#[test]
fn a_standby_keeps_its_linked_key() {
    with_cluster(2, Layout::Plain, async |cluster| {
        for member in cluster.members() {
            furnish(member, true).await?;
            shell(member, "sed -i /pg_tuning/d data/postgresql.base.conf")?;
        }
        cluster.ctl_ok(&UPGRADE).await?;
        have_their_own_files(cluster)
    });
}

#[test]
fn an_included_file_stays_in_force() {
    with_cluster(1, Layout::Plain, async |cluster| {
        let leader = cluster.member(0)?;
        furnish(leader, false).await?;
        cluster.ctl_ok(&UPGRADE).await?;
        let included =
            "SELECT setting FROM pg_file_settings WHERE sourcefile LIKE '%/pg_tuning.conf'";
        ensure!(leader.sql(included).await? == leader.name);
        Ok(())
    });
}

#[test]
fn a_collation_of_another_version_is_named() {
    with_cluster(1, Layout::Plain, async |cluster| {
        let indexed = "CREATE COLLATION german (provider = icu, locale = 'de', version = '1.0'); \
            CREATE TABLE names (name text COLLATE german PRIMARY KEY)";
        cluster.member(0)?.sql(indexed).await?;
        let printed = cluster.ctl_ok(&UPGRADE).await?;
        ensure!(
            printed.contains("the collation german has changed"),
            "{printed}"
        );
        Ok(())
    });
}

#[test]
fn the_operators_files_are_kept_and_finish_names_what_it_deletes() {
    with_cluster(1, Layout::Plain, async |cluster| {
        let leader = cluster.member(0)?;
        shell(
            leader,
            "cd data && mkdir log && touch backup_nightly.sh && head -c 3M /dev/zero >dump",
        )?;
        let upgraded = cluster.ctl_ok(&UPGRADE).await?;
        shell(leader, "touch data.before/notes")?;
        let printed = cluster.ctl_ok(&FINISH).await?;
        shell(leader, "ls data/backup_nightly.sh data/dump data/log")?;
        ensure!(
            printed.contains("data.before") && printed.contains("alone has notes"),
            "{printed}"
        );
        ensure!(
            !upgraded.contains("--back"),
            "a single member has no way back: {upgraded}"
        );
        Ok(())
    });
}

#[test]
fn the_rehearsal_uses_each_members_files_and_logins() {
    with_cluster(2, Layout::Packaged, async |cluster| {
        let (leader, standby) = roles(cluster).await?;
        let check = ["upgrade", "--to", "18", "--check"];
        shell(
            standby,
            "touch 17/tuning.conf && echo \"include '../tuning.conf'\" >>17/main/postgresql.base.conf",
        )?;
        refused(cluster, &check, "tuning.conf").await?;
        ensure!(
            !standby.dir.join("18").exists(),
            "the rehearsal has left a directory"
        );
        leader
            .sql("ALTER ROLE replicator PASSWORD 'forgotten'")
            .await?;
        refused(cluster, &check, "for its clone").await.map(drop)
    });
}

#[test]
fn the_rehearsal_needs_a_permission_in_etcd() {
    with_cluster(1, Layout::Plain, async |cluster| {
        let request = json!({"run": 1, "step": {"survey": {"upgrade": 18}}});
        let response = cluster
            .member(0)?
            .ask("POST", "/garden/procedure", Some(&request))
            .await?;
        ensure!(
            response.status == 409 && response.body.contains("etcd"),
            "{}",
            response.status
        );
        Ok(())
    });
}

#[test]
fn the_new_programs_stay_in_force_if_only_data_dir_is_corrected() {
    with_cluster(1, Layout::Packaged, async |cluster| {
        let leader = cluster.member(0)?;
        cluster.ctl_ok(&UPGRADE).await?;
        leader.edit(&json!({"postgresql": {"data_dir": leader.dir.join("18/main")}}))?;
        let printed = cluster.ctl_ok(&FINISH).await?;
        ensure!(printed.contains("set postgresql.bin_dir"), "{printed}");
        leader.stop_agent()?;
        leader.start()?;
        leader.sql_until(VERSION, "18").await
    });
}

/// The first start as a member fails, so the next one is in recovery.
#[test]
fn upgraded_data_leads_after_an_interrupted_first_start() {
    with_cluster(1, Layout::Plain, async |cluster| {
        let leader = cluster.member(0)?;
        let script = r#"#!/bin/sh
bin=$HOME/../pg$(cat $HOME/data/PG_VERSION)
case "$bin $*" in *' -C '* | *--version* | *--describe*) ;; *pg18*listen_addresses*) mkdir $HOME/started && exec sleep 99 ;; esac
case $0 in */pg18/*) bin=$HOME/../pg18 ;; esac
exec $bin/postgres "$@""#;
        std::fs::write(leader.dir.join("script"), script)?;
        shell(leader, "install script postgres")?;
        // A relative name keeps the version's directory in `$0`.
        let name = format!("{}{}/postgres", "../".repeat(16), leader.dir.display());
        leader
            .reconfigure(&json!({"postgresql": {"bin_name": {"postgres": name}}}))
            .await?;
        // A power cut leaves the same checkpoint if it loses the last writes of `pg_upgrade`.
        leader
            .reconfigure(&json!({"garden": {"new_archive": "$HOME/../pg18/pg_resetwal $DATA_DIR"}}))
            .await?;
        let cut = async {
            chaos_tests::wait::until(
                "the first start",
                chaos_tests::steps::BOOTSTRAP_LIMIT,
                || async {
                    leader
                        .dir
                        .join("started")
                        .exists()
                        .then_some(())
                        .ok_or_else(String::new)
                },
            )
            .await?;
            leader.lose()?;
            cluster
                .key_until("members/node1", "no key", serde_json::Value::is_null)
                .await?;
            leader.start()
        };
        tokio::try_join!(cluster.ctl(&UPGRADE), cut)?;
        cluster.ctl_ok(&UPGRADE).await?;
        order(leader).await.map(drop)
    });
}

#[test]
fn a_separate_wal_directory_stays_in_use() {
    with_cluster(2, Layout::Plain, async |cluster| {
        for member in cluster.members() {
            member.stop_agent()?;
            shell(member, "mv data/pg_wal wal && ln -s $PWD/wal data/pg_wal")?;
            member.start()?;
            whole(cluster).await?;
        }
        let has_rows = async |rows| {
            for member in cluster.members() {
                member.sql_until(ORDERS, rows).await?;
                ensure!(member.data_dir().join("pg_wal").read_link()? == member.dir.join("wal"));
            }
            Ok(())
        };
        let leader = whole(cluster).await?;
        back_up(leader)?;
        let time = order(leader).await?;
        order(leader).await?;
        cluster
            .ctl_ok(&["restore", "--to", &time, "--force"])
            .await?;
        has_rows("1").await?;
        go_back(cluster, "restore").await?;
        cluster.ctl_ok(&UPGRADE).await?;
        has_rows("2").await?;
        go_back(cluster, "upgrade").await?;
        shell(leader, "! ls -d ../node*/wal.*")?;
        has_rows("2").await
    });
}

/// As with WAL-G, whose prefix is a setting of each machine.
#[test]
fn a_standby_that_keeps_the_old_archive_is_reported() {
    with_cluster(2, Layout::Plain, async |cluster| {
        let (leader, standby) = roles(cluster).await?;
        let old = "cp $HOME/../node1/archive/16/%f %p";
        standby
            .reconfigure(&json!({"postgresql": {"recovery_conf": {"restore_command": old}}}))
            .await?;
        leader.sql("SELECT pg_switch_wal()").await?;
        prints(
            cluster,
            &["doctor"],
            &format!("{}: restore_command cannot fetch", standby.name),
        )
        .await
        .map(drop)
    });
}

#[test]
fn the_defaults_of_a_database_neither_fail_the_rehearsal_nor_hide_an_obstacle() {
    with_cluster(1, Layout::Plain, async |cluster| {
        let leader = cluster.member(0)?;
        leader.sql("CREATE TABLE handlers (name regproc); ALTER DATABASE postgres SET default_transaction_read_only = on").await?;
        leader.sql("BEGIN READ WRITE; CREATE ROLE app; ALTER DATABASE template1 SET role = app; COMMIT").await?;
        refused(cluster, &["upgrade", "--to", "18", "--check"], "handlers").await?;
        leader
            .sql("BEGIN READ WRITE; DROP TABLE handlers; COMMIT")
            .await?;
        cluster.ctl_ok(&UPGRADE).await.map(drop)
    });
}

#[test]
fn a_schema_that_the_new_version_refuses_is_named_first() {
    with_cluster(1, Layout::Plain, async |cluster| {
        let view = "CREATE VIEW timed AS SELECT pg_stat_get_bgwriter_timed_checkpoints()";
        cluster.member(0)?.sql(view).await?;
        let cause =
            "refuses the schema: function pg_stat_get_bgwriter_timed_checkpoints() does not exist";
        let printed = refused(cluster, &["upgrade", "--to", "18", "--check"], cause).await?;
        ensure!(printed.contains("latest minor release"), "{printed}");
        Ok(())
    });
}
