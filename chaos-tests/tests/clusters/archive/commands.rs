//! The repair of the archive with the commands and tools that operators use.

use super::{appear, archiving, recycle, segments, use_pgbackrest};
use crate::doctor::reports;
use crate::verdicts::{parameters, shell, start};
use anyhow::{Result, ensure};
use chaos_tests::steps::SETTLE_LIMIT;
use chaos_tests::{Cluster, cluster_test, wait};
use serde_json::json;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const FETCH: &str = "cp $A/%f %p";

/// Runs a test with these commands, in which `$A` is the archive.
fn with_commands(
    store: &str,
    restore: &str,
    test: impl AsyncFnOnce(&Cluster, &Path) -> Result<()>,
) {
    cluster_test("archive_commands", async {
        let (cluster, archive) = archiving(2)?;
        let [store, restore] =
            [store, restore].map(|text| text.replace("$A", &archive.to_string_lossy()));
        for member in cluster.members() {
            member.edit(&parameters(json!({"archive_command": store})))?;
            member.edit(&json!({"postgresql": {"recovery_conf": {"restore_command": restore}}}))?;
        }
        start(&cluster).await?;
        test(&cluster, &archive).await
    });
}

/// Completes segments while the archive is down, once the standby follows the leader's ledger.
async fn backlog(cluster: &Cluster, archive: &Path, count: usize) -> Result<Vec<String>> {
    let leader = cluster.member(0)?;
    let last = segments(leader, 1).await?;
    leader
        .sql_until("SELECT last_archived_wal FROM pg_stat_archiver", &last[0])
        .await?;
    let follows = |report: &serde_json::Value| report.pointer("/ledger/timelines/1").is_some();
    cluster
        .member(1)?
        .shows("/garden/archive", "a ledger", follows)
        .await?;
    fs::write(archive.join("down"), "")?;
    segments(leader, count).await
}

/// Replaces the leader, and repairs the archive.
async fn hand_over(cluster: &Cluster, archive: &Path) -> Result<()> {
    cluster.member(0)?.stop_agent()?;
    cluster.led_by(1).await?;
    fs::remove_file(archive.join("down"))?;
    // This wakes the archiver.
    segments(cluster.member(1)?, 1).await.map(drop)
}

#[test]
fn the_command_gets_a_relative_path_and_postgresqls_umask() {
    let store = "test ! -e $A/down && cat $PWD/%p | cat >$A/%f.new && mv $A/%f.new $A/%f";
    with_commands(store, "", async |cluster, archive| {
        let names = backlog(cluster, archive, 3).await?;
        hand_over(cluster, archive).await?;
        appear(archive, &names).await?;
        let file = archive.join(&names[0]).metadata()?;
        ensure!(
            (file.len(), file.mode() & 0o777) == (1 << 20, 0o600),
            "{file:?}"
        );
        Ok(())
    });
}

#[test]
fn a_second_destination_gets_a_file_that_the_first_has() {
    let store = "cp %p $A/%f && test ! -e $A/down && mkdir -p $A/second && cp %p $A/second/%f";
    with_commands(store, FETCH, async |cluster, archive| {
        let names = backlog(cluster, archive, 3).await?;
        hand_over(cluster, archive).await?;
        appear(&archive.join("second"), &names).await
    });
}

#[test]
fn a_truncated_file_is_named_and_replaced_once_it_is_deleted() {
    with_commands(
        "test ! -e $A/down && test ! -e $A/%f && cp %p $A/%f",
        FETCH,
        async |cluster, archive| {
            let names = backlog(cluster, archive, 3).await?;
            shell(
                archive,
                &format!("head -c 9000 ../data/pg_wal/{0} >{0}", names[0]),
            )?;
            hand_over(cluster, archive).await?;
            reports(cluster, 1, &[("FAIL", "only 9000 bytes")]).await?;
            fs::remove_file(archive.join(&names[0]))?;
            appear(archive, &names).await
        },
    );
}

#[test]
#[ignore = "waits for more than a minute"]
fn a_slow_command_is_not_interrupted() {
    let store = "test ! -e $A/down && test ! -e $A/%f && \
        { head -c 9000 %p; test ! -e $A/%f.slow || sleep 65; tail -c +9001 %p; } >$A/%f && touch $A/%f.whole";
    with_commands(store, FETCH, async |cluster, archive| {
        let name = backlog(cluster, archive, 3).await?.remove(0);
        fs::write(archive.join(format!("{name}.slow")), "")?;
        hand_over(cluster, archive).await?;
        appear(archive, &[format!("{name}.whole")]).await
    });
}

#[test]
fn pgbackrest_takes_the_files_with_a_queue_limit_and_asynchronously() {
    cluster_test("archive_queue", async {
        let (cluster, archive) = archiving(2)?;
        let program = use_pgbackrest(&cluster, &archive)?;
        for member in cluster.members() {
            let command = format!(
                "test ! -e {0}/down && {program} --pg1-path=$PWD --archive-push-queue-max=1GB --archive-async \
                 --spool-path=$HOME/spool archive-push %p && touch {0}/%f",
                archive.display()
            );
            member.edit(&parameters(json!({"archive_command": command})))?;
        }
        // An asynchronous push holds the lock that `stanza-create` needs.
        let down = archive.join("down");
        fs::write(&down, "")?;
        start(&cluster).await?;
        shell(
            &cluster.member(0)?.data_dir(),
            &format!("{program} --pg1-path=$PWD --no-online stanza-create"),
        )?;
        fs::remove_file(down)?;
        let names = backlog(&cluster, &archive, 3).await?;
        hand_over(&cluster, &archive).await?;
        appear(&archive, &names).await
    });
}

/// WAL-G uploads the waiting files in parallel.
#[test]
fn a_hole_between_archived_files_is_reported() {
    with_commands(
        "test ! -e $A/down && cp %p $A/%f",
        FETCH,
        async |cluster, archive| {
            cluster
                .patch(json!({"garden": {"unarchived_wal_max_mb": 0}}))
                .await?;
            let names = backlog(cluster, archive, 24).await?;
            recycle(cluster, &names[3]).await?;
            hand_over(cluster, archive).await?;
            let hole = &names[2];
            shell(
                archive,
                &format!(
                    "for f in ../data/pg_wal/0*[0-9A-F]; do case $f in *{hole}) ;; *) cp $f . ;; esac; done"
                ),
            )?;
            reports(cluster, 1, &[("FAIL", &format!("archived {hole}."))])
                .await
                .map(drop)
        },
    );
}

/// WAL-G's daemon knows only the data directory, and leaves prefetched files behind.
#[test]
fn a_daemon_can_fetch_and_the_copies_that_it_cannot_store_are_named() {
    let restore = "cp $A/%f $HOME/data/%p && { { sleep 0.5; mkdir -p $(dirname %p)/.wal-g; touch $A/prefetched; } >/dev/null 2>&1 & }";
    with_commands(
        "test ! -e $A/down && cp $HOME/data/pg_wal/%f $A/%f",
        restore,
        async |cluster, archive| {
            let names = backlog(cluster, archive, 24).await?;
            let printed = cluster.ctl(&["doctor"]).await?.1;
            ensure!(!printed.contains("cannot fetch"), "{printed}");
            appear(
                &cluster.member(1)?.dir.join("data.garden/unarchived"),
                &names,
            )
            .await?;
            let litter = cluster.member(0)?.data_dir().join("pg_wal/garden.fetched");
            wait::until("the removal of prefetched files", SETTLE_LIMIT, || async {
                (archive.join("prefetched").exists() && !litter.exists())
                    .then_some(())
                    .ok_or_else(String::new)
            })
            .await?;
            recycle(cluster, &names[3]).await?;
            hand_over(cluster, archive).await?;
            let said = reports(cluster, 1, &[("FAIL", "unarchived on node2 by hand")]).await?;
            ensure!(!said.contains("as soon as"), "{said}");
            Ok(())
        },
    );
}

#[test]
fn the_wal_of_a_leader_that_is_lost_at_once_is_not_taken_for_archived() {
    with_commands(
        "test $(basename $HOME) = node2 && cp %p $A/%f",
        "",
        async |cluster, archive| {
            let leader = cluster.member(0)?;
            let names = segments(leader, 3).await?;
            leader.sql("CREATE TABLE last AS SELECT 1").await?;
            cluster.member(1)?.sql_until("TABLE last", "1").await?;
            leader.lose()?;
            cluster.led_by(1).await?;
            appear(archive, &names).await
        },
    );
}
