//! A recovery returns intact data if the repository has it.

use super::directory::{fails, gives};
use super::{ROWS, Setup, archive, back_up, order, pgbackrest, refused, repository, start};
use anyhow::{Context, Result, ensure};
use chaos_tests::backups::LIMIT;
use chaos_tests::procedures::{shell, spawn_ctl, whole};
use chaos_tests::{Cluster, Member, cluster_test, wait};

/// The label and the directory of the newest backup.
fn newest(cluster: &Cluster) -> Result<(String, String)> {
    let all = format!("{}/backup/garden", repository(cluster));
    let label = shell(
        cluster.member(0)?,
        &format!("ls {all} | grep F$ | tail -n 1"),
    )?;
    Ok((label.trim().into(), format!("{all}/{}", label.trim())))
}

/// Overwrites some bytes of a page in the running server's files, and returns the command that repairs them.
async fn spoil(leader: &Member, relation: &str, offset: u32) -> Result<String> {
    leader.sql("CHECKPOINT").await?;
    let path = format!("SELECT pg_relation_filepath('{relation}')");
    let file = leader.sql(&path).await?;
    let write = format!("dd of=data/{file} bs=1 seek={offset} conv=notrunc");
    shell(
        leader,
        &format!("cp data/{file} intact; echo damage | {write}"),
    )?;
    Ok(format!("dd if=intact of=data/{file} conv=notrunc"))
}

async fn trial_error(cluster: &Cluster) -> Result<String> {
    let (status, printed) = cluster.ctl(&["backup", "verify"]).await?;
    ensure!(!status.success(), "{printed}");
    let state = whole(cluster).await?.document("/backup").await?;
    Ok(state["last_trial"]["error"].to_string())
}

#[test]
fn a_restore_passes_over_backups_with_changed_shortened_and_missing_files() {
    cluster_test("restore_falls_back", async {
        let cluster = start(Setup::Agents, 1).await?;
        let leader = whole(&cluster).await?;
        // pgBackRest would wait for 15 s before it gives up on a file.
        let no_retry = serde_json::json!({"garden": {"backup": {"options": {"job-retry": 0}}}});
        leader.reconfigure(&no_retry).await?;
        let (sound, mut damaged) = (newest(&cluster)?.0, Vec::new());
        let change = "dd if=/dev/zero of=$f bs=1 count=64 seek=5000 conv=notrunc";
        for (n, damage) in (1..).zip([change, "truncate -s 5000 $f", "rm $f"]) {
            order(leader, n).await?;
            back_up(&cluster, Setup::Agents).await?;
            let (label, dir) = newest(&cluster)?;
            shell(leader, &format!("f={dir}/bundle/1; {damage}"))?;
            damaged.push(label);
        }
        let time = order(leader, 4).await?;
        let copy = ["restore", "--copy", "--to", &time];
        let printed = cluster.ctl_ok(&copy).await?;
        let names_all = damaged.iter().all(|label| printed.contains(label));
        ensure!(
            names_all && printed.contains(&format!("Backup {sound} is used")),
            "{printed}"
        );

        gives(&cluster, &format!("--backup {sound}"), "1,2,3,4")?;
        let first = damaged.first().context("a label")?;
        fails(&cluster, &format!("--backup {first}"), "is damaged")?;
        fails(&cluster, "--backup 20010101-000000F", "has no backup 2001")?;
        fails(&cluster, &format!("--to {sound}"), "--backup")?;
        let named = ["restore", "--to", "latest", "--force", "--backup", first];
        refused(&cluster, &named, "is damaged").await?;

        let latest = ["restore", "--to", "latest", "--force"];
        cluster.ctl_ok(&latest).await?;
        ensure!(whole(&cluster).await?.sql(ROWS).await? == "1,2,3,4");
        Ok(())
    });
}

#[test]
fn a_backup_that_has_reported_a_damaged_page_is_used_only_on_request() {
    cluster_test("restore_reported_page", async {
        let cluster = start(Setup::Agents, 1).await?;
        let leader = whole(&cluster).await?;
        order(leader, 1).await?;
        leader.sql("CREATE TABLE other AS SELECT 1 n").await?;
        spoil(leader, "other", 4000).await?;
        cluster.ctl(&["backup", "now", "--full"]).await?;
        let damaged = newest(&cluster)?.0;
        shell(leader, "sleep 1")?;
        let time = order(leader, 2).await?;
        let named = ["restore", "--copy", "--to", "latest", "--backup", &damaged];
        refused(&cluster, &named, "add --accept-damage").await?;
        let accepted = [&named[..], &["--accept-damage"]].concat();
        let printed = cluster.ctl_ok(&accepted).await?;
        let warning = "Warning: the copy has damaged pages";
        ensure!(printed.contains(warning), "{printed}");

        let restore = ["restore", "--to", &time, "--force"];
        let printed = cluster.ctl_ok(&restore).await?;
        ensure!(printed.contains(&damaged), "{printed}");
        ensure!(printed.contains("checksums of all pages took"), "{printed}");
        ensure!(whole(&cluster).await?.sql("TABLE other").await? == "1");
        Ok(())
    });
}

/// One page is never read, and without the other nobody can log in.
#[test]
fn damaged_pages_that_no_backup_has_reported_are_found() {
    cluster_test("restore_unreported_page", async {
        let cluster = start(Setup::Owner, 1).await?;
        let leader = whole(&cluster).await?;
        let (sound, program) = (newest(&cluster)?.0, pgbackrest(&cluster));
        order(leader, 1).await?;
        leader.sql("CREATE INDEX by_n ON orders (n)").await?;
        for (relation, offset) in [("pg_authid", 4000), ("by_n", 12000)] {
            let repair = spoil(leader, relation, offset).await?;
            let port = leader.postgres_port;
            let backup = format!(
                "{program} --pg1-path=$PWD/data --pg1-socket-path=$PWD --pg1-port={port} --pg1-user=postgres \
                 --type=full --start-fast --compress-type=lz4 --no-checksum-page backup"
            );
            // The method is asked for a backup that has ended a whole second before the damaged one began.
            shell(
                leader,
                &format!("sleep 2 && {backup} && {repair} && sleep 1"),
            )?;
        }
        archive(leader).await?;
        let from = format!("--from {} --stanza garden", repository(&cluster));
        for source in [from.as_str(), ""] {
            let printed = gives(&cluster, &format!("{source} --check"), "1")?;
            let causes = ["the copy has damaged pages", "invalid page in block 0"];
            ensure!(causes.iter().all(|it| printed.contains(it)), "{printed}");
        }
        let error = trial_error(&cluster).await?;
        ensure!(error.contains("damaged pages"), "{error}");
        fails(&cluster, &format!("--backup {sound}"), "remove --backup")?;

        let expire = format!("{program} --repo1-retention-full=9 --set={sound} expire");
        shell(leader, &expire)?;
        for source in [from.as_str(), ""] {
            fails(&cluster, source, "add --accept-damage")?;
            ensure!(!leader.dir.join("copy").exists());
        }
        gives(&cluster, "--accept-damage", "1")?;
        fails(&cluster, "--accept-damage --check", "damaged pages")
    });
}

#[test]
fn a_failed_trial_names_no_database_and_no_table() {
    cluster_test("trial_names", async {
        let cluster = start(Setup::Agents, 1).await?;
        let leader = whole(&cluster).await?;
        let table = "CREATE TABLE patients AS SELECT string_agg(md5(n::text), '') FROM generate_series(1, 999) n";
        leader.sql(table).await?;
        let damage = "CREATE EXTENSION pg_surgery; \
            SELECT heap_force_kill(reltoastrelid, '{\"(0,2)\"}') FROM pg_class WHERE relname = 'patients'";
        leader.sql(damage).await?;
        archive(leader).await?;
        let error = trial_error(&cluster).await?;
        let has_name = error.contains("patients") || error.contains("postgres");
        ensure!(!has_name && error.contains("XX001"), "{error}");
        Ok(())
    });
}

/// The first restore waits for a named pipe. From version 2.56 on, pgBackRest holds a lock meanwhile.
#[test]
fn two_restores_on_one_member_do_not_block_each_other() {
    cluster_test("restore_locks", async {
        let cluster = start(Setup::Agents, 1).await?;
        let leader = whole(&cluster).await?;
        let (label, first) = newest(&cluster)?;
        back_up(&cluster, Setup::Agents).await?;
        shell(leader, &format!("cd {first}/bundle; rm 1; mkfifo 1"))?;
        let copy = ["restore", "--copy", "--to", "latest", "--accept-damage"];
        let _waiting = spawn_ctl(&cluster, &[&copy[..], &["--backup", &label]].concat())?;
        let begun = leader.dir.join("data.garden/copy/data/base");
        wait::until("the first restore", LIMIT, || async {
            begun.exists().then_some(()).ok_or("no files".to_owned())
        })
        .await?;
        refused(&cluster, &["restore", "--to", "latest"], "was not accepted").await?;
        ensure!(begun.exists(), "the first restore has ended");
        Ok(())
    });
}

/// The share disappears when pgBackRest begins to restore, so each file of the backup is missing.
#[test]
fn a_lost_repository_is_not_taken_for_a_damaged_backup() {
    cluster_test("recover_lost_share", async {
        let cluster = start(Setup::Agents, 1).await?;
        let (leader, share) = (whole(&cluster).await?, repository(&cluster));
        let script = format!(
            "#!/bin/sh\ncase \"$*\" in *' restore '*) mv {share}/backup {share}/away; esac\n\
             PATH=${{PATH#*:}} exec pgbackrest \"$@\"\n"
        );
        std::fs::write(leader.dir.join("script"), script)?;
        shell(leader, "install -D script own/pgbackrest")?;
        let (agent, config) = (cluster.binaries().agent.display(), leader.config.display());
        let recover =
            format!("! PATH=$PWD/own:$PATH TMPDIR=$PWD {agent} recover {config} --into copy");
        let said = shell(leader, &recover)?;
        ensure!(
            said.contains("cannot restore") && !said.contains("damaged"),
            "{said}"
        );
        Ok(())
    });
}

/// The first attempt leaves files in the tablespace, which has its original path.
#[test]
fn a_bootstrap_with_a_tablespace_falls_back_and_removes_only_its_own_files() {
    cluster_test("bootstrap_falls_back", async {
        let cluster = start(Setup::Agents, 1).await?;
        let leader = whole(&cluster).await?;
        shell(leader, "mkdir big")?;
        let place = leader.dir.join("big");
        let create = format!("CREATE TABLESPACE big LOCATION '{}'", place.display());
        leader.sql(&create).await?;
        leader.sql("ALTER TABLE orders SET TABLESPACE big").await?;
        for n in [1, 2] {
            order(leader, n).await?;
            back_up(&cluster, Setup::Agents).await?;
        }
        archive(leader).await?;
        leader.stop_agent()?;
        let (label, dir) = newest(&cluster)?;
        let change =
            format!("dd if=/dev/zero of={dir}/bundle/1 bs=1 count=64 seek=5000 conv=notrunc");
        shell(leader, &change)?;
        let files = || shell(leader, "find big -type f | sort");
        let before = files()?;
        fails(&cluster, "--bootstrap", "contains files")?;
        ensure!(files()? == before);

        shell(
            leader,
            "rm -r big/* && mkdir big/PG_9_1 && touch big/PG_9_1/other",
        )?;
        let printed = gives(&cluster, "--bootstrap", "1,2")?;
        ensure!(printed.contains(&label), "{printed}");
        ensure!(place.join("PG_9_1/other").exists());
        Ok(())
    });
}
