//! Settings and repositories that cannot be used are named, and cost no WAL.

use super::{archives, builder, keeps_wal, names, put, restores, set, writes};
use anyhow::ensure;
use chaos_tests::backups::{
    self, await_backups, backed_up, files, has_wal, new_directory, repository, state_until,
};
use chaos_tests::procedures::{shell, whole};
use chaos_tests::s3::S3;
use chaos_tests::{cluster_test, disks};
use serde_json::json;
use std::collections::BTreeMap;

#[test]
fn secrets_and_bad_values_do_not_reach_etcd() {
    cluster_test("repository_refusals", async {
        let cluster = builder(1)?.start().await?;
        let leader = whole(&cluster).await?;
        for (setting, cause) in [
            ("passphrase=s3cr3t", "own file"),
            ("s3.secret=s3cr3t", "own file"),
            ("options.repo1-s3-token=s3cr3t", "own file"),
            ("passphrse=s3cr3t", "did you mean garden.backup.passphrase?"),
            ("repository=s3://me:s3cr3t@bucket/a", "s3://bucket/path"),
            ("repository=backups", "an absolute path"),
            ("keep=0", "14d"),
            ("full=sometimes", "a schedule"),
            ("wal_limit=16", "16GB"),
            ("stanza=../x", "a name"),
        ] {
            let setting = format!("garden.backup.{setting}");
            let (status, printed) = cluster
                .ctl(&["edit-config", "--force", "-s", &setting])
                .await?;
            ensure!(
                !status.success() && printed.contains(cause),
                "{setting}: {printed}"
            );
        }
        let secret = json!({"garden": {"backup": {"s3": {"key": "s3cr3t"}}}});
        let answer = leader.ask("PATCH", "/config", Some(&secret)).await?;
        ensure!(answer.status == 400, "{answer:?}");
        let stored = cluster.key("config").await?.unwrap_or_default();
        ensure!(
            !stored.contains("s3cr3t") && !stored.contains("repository"),
            "{stored}"
        );
        Ok(())
    });
}

#[test]
fn a_misspelt_secret_of_the_bootstrap_does_not_reach_etcd() {
    cluster_test("repository_misspelt", async {
        let cluster = builder(1)?.prepare()?;
        let dir = new_directory(&cluster, "repository")?;
        backups::start_with(&cluster, &json!({"repository": dir, "passphrse": "s3cr3t"})).await?;
        let stored = cluster.key("config").await?.unwrap_or_default();
        ensure!(!stored.contains("s3cr3t"), "{stored}");
        names(cluster.member(0)?, "garden.backup.passphrase").await?;
        ensure!(files(&dir).is_empty());
        Ok(())
    });
}

#[test]
fn a_passphrase_that_another_tool_stores_leads_to_no_plain_backup() {
    cluster_test("repository_stored", async {
        let cluster = builder(1)?.start().await?;
        let (leader, dir) = (
            whole(&cluster).await?,
            new_directory(&cluster, "repository")?,
        );
        let mut config = cluster.dynamic().await?;
        config["garden"]["backup"] = json!({"repository": dir, "passphrase": "s3cr3t"});
        put(&cluster, "config", &config.to_string()).await?;
        let has_tried =
            |state: &serde_json::Value| state["error"].is_string() || state["access"] == "writes";
        let state = state_until(leader, "a first attempt", has_tried).await?;
        ensure!(files(&dir).is_empty(), "{state}");
        let own = json!({"garden": {"backup": {"passphrase": "another"}}});
        leader.reconfigure(&own).await?;
        writes(leader).await
    });
}

#[test]
fn a_stanza_whose_creation_was_interrupted_is_created_again() {
    cluster_test("repository_half", async {
        let cluster = builder(1)?.start().await?;
        let (leader, dir) = (
            whole(&cluster).await?,
            new_directory(&cluster, "repository")?,
        );
        let (path, stanza) = (dir.display(), chaos_tests::template::SCOPE);
        let half = format!(
            "pgbackrest --no-config --stanza={stanza} --repo1-path={path} --pg1-path=$PWD/data --lock-path=$PWD/locks \
             --log-level-file=off --no-online stanza-create && rm {path}/backup/{stanza}/backup.info*"
        );
        shell(leader, &half)?;
        set(&cluster, json!({"repository": dir})).await?;
        let has_tried =
            |state: &serde_json::Value| state["error"].is_string() || state["access"] == "writes";
        let state = state_until(leader, "a first attempt", has_tried).await?;
        ensure!(state["access"] == "writes", "{state}");
        Ok(())
    });
}

#[test]
fn a_typo_in_the_members_file_costs_no_wal() {
    cluster_test("repository_typo", async {
        let cluster = backed_up(builder(1)?).await?;
        let leader = whole(&cluster).await?;
        leader.stop_agent()?;
        leader.edit(&json!({"garden": {"backup": {"repository": "mnt/backups"}}}))?;
        leader.start()?;
        whole(&cluster).await?;
        names(leader, "an absolute path").await?;
        archives(leader, &repository(&cluster)).await
    });
}

#[test]
fn a_directory_that_is_not_shared_does_not_split_the_archive() {
    cluster_test("repository_unshared", async {
        let cluster = builder(2)?.prepare()?;
        // The links stand for mount points.
        for member in cluster.members() {
            shell(member, "mkdir backups && ln -s $PWD/backups backups-link")?;
            let own = member.dir.join("backups-link");
            member.edit(&json!({"garden": {"backup": {"repository": own}}}))?;
        }
        backups::start_with(&cluster, &json!({"verify": "off"})).await?;
        await_backups(&cluster, 1).await?;
        let first = whole(&cluster).await?;
        let second = cluster.member(usize::from(first.name == "node1"))?;
        names(second, "shared and mounted").await?;
        cluster.ctl_ok(&["switchover", "--force"]).await?;
        whole(&cluster).await?;
        let segment = keeps_wal(second).await?;
        names(second, "shared and mounted").await?;
        ensure!(files(&second.dir.join("backups")).is_empty());

        let shared = first.dir.join("backups");
        shell(
            second,
            &format!("ln -sfn {} backups-link", shared.display()),
        )?;
        archives(second, &shared).await?;
        ensure!(has_wal(&shared, &segment));
        writes(second).await
    });
}

#[test]
fn each_unusable_repository_is_named() {
    cluster_test("repository_unusable", async {
        let other = backed_up(builder(1)?).await?;
        other.member(0)?.stop_agent()?;
        let cluster = builder(1)?.prepare()?;
        let dir = new_directory(&cluster, "it's 5% $(full) #a")?;
        cluster.start_etcd().await?;
        let leader = cluster.member(0)?;
        let backup = json!({"repository": dir, "verify": "off", "passphrase": "the #right one"});
        leader.edit(&json!({"garden": {"backup": backup}}))?;
        let without = BTreeMap::from([("PATH".to_owned(), "/nowhere".to_owned())]);
        leader.start_with(without)?;
        names(leader, "pgBackRest is not installed").await?;
        leader.stop_agent()?;
        leader.start()?;
        await_backups(&cluster, 1).await?;

        let foreign = files(&repository(&other));
        for (change, cause) in [
            (json!({"passphrase": "s3cr3t wrong"}), "passphrase is wrong"),
            (
                json!({"passphrase": "", "repository": repository(&other)}),
                "another database",
            ),
            (
                json!({"repository": cluster.dir().join("of-root/backups")}),
                "lacks a permission",
            ),
            (
                json!({"options": {"repo1-path": "/x"}}),
                "the agent controls",
            ),
        ] {
            leader
                .reconfigure(&json!({"garden": {"backup": change}}))
                .await?;
            names(leader, cause).await?;
            keeps_wal(leader).await?;
        }
        ensure!(files(&repository(&other)) == foreign);
        ensure!(!leader.log_since(0).contains("s3cr3t"));
        Ok(())
    });
}

#[test]
fn a_wrong_key_is_named_and_a_reload_moves_to_s3() {
    cluster_test("repository_s3", async {
        let cluster = backed_up(builder(1)?).await?;
        let (leader, s3) = (whole(&cluster).await?, S3::start(&cluster).await?);
        let mut wrong = s3.settings();
        wrong["s3"]["secret"] = json!("s3cr3t wrong");
        wrong["passphrase"] = json!("a passphrase");
        leader
            .reconfigure(&json!({"garden": {"backup": wrong}}))
            .await?;
        let error = names(leader, "S3 refuses").await?;
        ensure!(
            !error.contains("s3cr3t") && !error.contains("anybody"),
            "{error}"
        );
        keeps_wal(leader).await?;
        leader
            .reconfigure(&json!({"garden": {"backup": s3.settings()}}))
            .await?;
        writes(leader).await?;
        leader.sql("CREATE TABLE orders AS SELECT 1 AS n").await?;
        cluster.ctl_ok(&["backup", "now"]).await?;
        leader.sql("INSERT INTO orders VALUES (2)").await?;
        restores(&cluster, "s3://backups/garden".as_ref(), "1,2").await
    });
}

#[test]
fn wal_is_dropped_only_above_a_limit_and_a_backup_follows() {
    cluster_test("repository_limit", async {
        let cluster = backed_up(builder(1)?).await?;
        let (leader, dir) = (whole(&cluster).await?, repository(&cluster));
        leader.sql("CREATE TABLE orders AS SELECT 1 AS n").await?;
        let away = dir.with_extension("unmounted");
        std::fs::rename(&dir, &away)?;
        new_directory(&cluster, "repository")?;
        let oldest = keeps_wal(leader).await?;
        let switch = "SELECT pg_create_restore_point('test'), pg_switch_wal()";
        for _ in 0..6 {
            leader.sql(switch).await?;
        }
        let waits =
            format!("SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name = '{oldest}.ready'");
        names(leader, "shared and mounted").await?;
        ensure!(leader.sql(&waits).await? == "1" && files(&dir).is_empty());
        set(&cluster, json!({"wal_limit": "64MB"})).await?;
        leader.sql_until(&waits, "0").await?;
        state_until(leader, "a gap", |state| !state["gap"].is_null()).await?;
        std::fs::rename(&away, &dir)?;
        archives(leader, &dir).await?;
        await_backups(&cluster, 2).await?;
        ensure!(!has_wal(&dir, &oldest));
        restores(&cluster, &dir, "1").await
    });
}

#[test]
fn the_limit_holds_while_pgbackrest_hangs() {
    cluster_test("repository_hung", async {
        let cluster = backups::backed_up_with(builder(1)?, &json!({"wal_limit": "64MB"})).await?;
        let leader = whole(&cluster).await?;
        // Nobody writes to the pipe, which is like a mount whose server is gone.
        let info = format!("{}/archive/*/archive.info", repository(&cluster).display());
        shell(
            leader,
            &format!("f=$(echo {info}) && mkfifo $f.new && mv $f.new $f"),
        )?;
        let switch = "SELECT pg_create_restore_point('test'), pg_switch_wal()";
        leader.sql(switch).await?;
        chaos_tests::wait::until("a hanging call", backups::LIMIT, || async {
            let waits = "grep -qa 'archive-pus[h].--pg1-path' /proc/[0-9]*/cmdline";
            shell(leader, waits).map_err(|error| error.to_string())
        })
        .await?;
        for _ in 0..8 {
            leader.sql(switch).await?;
        }
        state_until(leader, "a gap", |state| !state["gap"].is_null())
            .await
            .map(drop)
    });
}

#[test]
fn the_operators_commands_stay_in_force() {
    cluster_test("repository_own", async {
        let cluster = builder(1)?.start().await?;
        let leader = whole(&cluster).await?;
        let included = "mkdir data/conf.d && echo \"include_dir 'conf.d'\" >>data/postgresql.base.conf && \
            printf \"archive_command = 'echo own'\\nrestore_command 'exit 1'\\n\" >data/conf.d/own.conf";
        shell(leader, included)?;
        set(
            &cluster,
            json!({"repository": new_directory(&cluster, "repository")?}),
        )
        .await?;
        leader.sql_until("SHOW archive_timeout", "1min").await?;
        cluster
            .ctl_ok(&["restart", chaos_tests::template::SCOPE, "--force"])
            .await?;
        leader.sql_until("SHOW archive_command", "echo own").await?;
        ensure!(leader.sql("SHOW restore_command").await? == "exit 1");

        shell(leader, "rm data/conf.d/own.conf")?;
        leader
            .sql("ALTER SYSTEM SET archive_library = 'basic_archive'")
            .await?;
        let timeout =
            |seconds: u32| json!({"postgresql": {"parameters": {"archive_timeout": seconds}}});
        cluster.patch(timeout(7)).await?;
        leader.sql_until("SHOW archive_timeout", "7s").await?;
        ensure!(leader.sql("SHOW archive_command").await?.is_empty());
        leader.sql("ALTER SYSTEM RESET archive_library").await?;
        cluster.patch(timeout(8)).await?;
        leader.sql_until("SHOW archive_timeout", "8s").await?;
        archives(leader, &repository(&cluster)).await
    });
}

#[test]
fn a_backup_does_not_fill_the_disk_of_the_data() {
    disks::enter().expect("a mount namespace");
    cluster_test("repository_crowded", async {
        let cluster = builder(1)?.disks(true).prepare()?;
        let leader = cluster.member(0)?;
        let (disk, options) = (leader.dir.join("disk"), json!({"compress-type": "none"}));
        leader.edit(&json!({"garden": {"backup": {"options": options}}}))?;
        let dir = disk.join("backups");
        backups::start_with(&cluster, &json!({"repository": dir, "verify": "off"})).await?;
        await_backups(&cluster, 1).await?;
        leader.sql("CREATE UNLOGGED TABLE seed AS SELECT repeat('x', 1000) FROM generate_series(1, 20000)").await?;
        // A backup copies any file of the data directory, and this one needs no WAL.
        shell(leader, "fallocate -l 900M disk/data/large")?;
        let before = files(&dir.join("backup"));
        disks::fill(&disk, 330 << 20)?;
        let (status, printed) = cluster.ctl(&["backup", "now", "--full"]).await?;
        ensure!(
            !status.success() && printed.contains("nearly full"),
            "{printed}"
        );
        leader.sql("INSERT INTO seed SELECT * FROM seed").await?;
        let after = files(&dir.join("backup"));
        ensure!(
            after == before,
            "the unfinished backup has stayed: {after:?}"
        );
        Ok(())
    });
}
