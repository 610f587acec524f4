//! The archive hangs, is slow or fails, and the cluster must go on. These tests need root.

use crate::networked::{Fixture, scene};
use anyhow::{Result, ensure};
use chaos_tests::steps::{self, REST, SETTLE_LIMIT};
use chaos_tests::{Fault, Member, wait};
use serde_json::{Value, json};
use std::path::PathBuf;

const HANGS: &str = "sleep 600";

/// Each request is noted, because a promotion waits for them in series.
const IS_SLOW: &str = "echo $f >>$HOME/requests; sleep 1";

/// In a switchover, PostgreSQL alone makes five requests. Two are needed, and a busy machine may repeat one.
const REQUESTS_MAX: usize = 3;

/// pgBackRest repeats a 503 for a minute.
const ANSWERS_503: &str = "sleep 60; echo 'ERROR: [039]: HTTP request failed with 503'; exit 39";

const RESTORE: &str =
    "a=$HOME/../node1/archive f=%f; test ! -e $a.fault || . $a.fault; cp $a/%f %p";

fn with_archive(synchronous: Value) -> Value {
    let store = "a=$HOME/../node1/archive; while test -e $a.closed; do sleep 1; done; \
                 mkdir -p $a && test ! -e $a/%f && cp %p ../copy && mv ../copy $a/%f";
    json!({
        "synchronous_mode": synchronous,
        "postgresql": {
            "parameters": { "archive_mode": "on", "archive_command": store },
            "recovery_conf": { "restore_command": RESTORE },
        },
    })
}

fn archive(scene: &Fixture) -> Result<PathBuf> {
    Ok(scene.member(0)?.dir.join("archive"))
}

/// From now on, each `restore_command` first runs `fault`.
fn set(scene: &Fixture, fault: &str) -> Result<()> {
    Ok(std::fs::write(
        archive(scene)?.with_extension("fault"),
        fault,
    )?)
}

async fn archive_segment(leader: &Member) -> Result<()> {
    let switch = "SELECT pg_walfile_name(pg_switch_wal())";
    let segment = leader.sql(switch).await?;
    let archived =
        format!("SELECT count(*) FROM pg_stat_archiver WHERE last_archived_wal >= '{segment}'");
    leader.sql_until(&archived, "1").await
}

async fn has_asked_little(scene: &Fixture) -> Result<()> {
    let leader = scene.member(scene.cluster.settle(SETTLE_LIMIT).await?.leader)?;
    let requests = std::fs::read_to_string(leader.dir.join("requests")).unwrap_or_default();
    ensure!(
        requests.lines().count() <= REQUESTS_MAX,
        "the promotion has waited for {requests}"
    );
    Ok(())
}

#[derive(Clone, Copy)]
enum Event {
    LeaderIsKilled,
    PostmasterCrashes,
    Switchover,
}

/// Writes must return, and all members must rejoin, while the fault lasts.
fn goes_on(fault: &str, synchronous: Value, event: Event) {
    scene(3, with_archive(synchronous), async |scene| {
        set(&scene, fault)?;
        match event {
            Event::LeaderIsKilled => {
                scene.member(0)?.lose()?;
                scene.writes_on(&[1, 2]).await?;
                scene.member(0)?.start()?;
            }
            Event::PostmasterCrashes => {
                Fault::KillPostmaster(0).inject(&scene.cluster)?;
                scene.writes_on(&[0, 1, 2]).await?;
            }
            Event::Switchover => {
                scene.cluster.ctl_ok(&["switchover", "--force"]).await?;
                scene.writes_on(&[1, 2]).await?;
                if fault == IS_SLOW {
                    has_asked_little(&scene).await?;
                }
            }
        }
        for member in scene.cluster.members() {
            let is_stuck = member
                .log_since(0)
                .contains("promotion has made no progress");
            ensure!(!is_stuck, "{} has given up its promotion", member.name);
        }
        scene.finish().await
    });
}

mod quick {
    use super::*;

    #[test]
    fn a_switchover_ends_while_the_archive_hangs() {
        goes_on(HANGS, json!("quorum"), Event::Switchover);
    }
}

#[test]
fn a_killed_leader_is_replaced_while_the_archive_answers_503() {
    goes_on(ANSWERS_503, json!("quorum"), Event::LeaderIsKilled);
}

#[test]
fn a_killed_leader_is_replaced_while_the_archive_is_slow() {
    goes_on(IS_SLOW, json!(false), Event::LeaderIsKilled);
}

#[test]
fn writes_return_after_a_crash_while_the_archive_hangs() {
    goes_on(HANGS, json!("quorum"), Event::PostmasterCrashes);
}

#[test]
fn writes_return_after_a_crash_while_the_archive_answers_503() {
    goes_on(ANSWERS_503, json!("quorum"), Event::PostmasterCrashes);
}

#[test]
fn a_switchover_ends_while_the_archive_is_slow() {
    goes_on(IS_SLOW, json!(true), Event::Switchover);
}

#[test]
fn a_leader_that_is_stopped_by_hand_is_replaced_while_its_archiver_hangs() {
    scene(3, with_archive(json!("quorum")), async |scene| {
        let leader = scene.member(0)?;
        archive_segment(leader).await?;
        let closed = archive(&scene)?.with_extension("closed");
        std::fs::write(&closed, "")?;
        scene.cluster.pg_ctl(leader, &["stop", "--no-wait"])?;
        scene.writes_on(&[1, 2]).await?;
        std::fs::remove_file(closed)?;
        scene.finish().await
    });
}

#[test]
fn a_promotion_does_not_take_a_timeline_that_a_hanging_archive_has() {
    skips_a_hidden_timeline(false);
}

#[test]
fn a_command_in_the_base_file_has_the_same_limit() {
    skips_a_hidden_timeline(true);
}

/// Sets `restore_command` in each member's `postgresql.base.conf`.
async fn set_in_base_files(scene: &Fixture) -> Result<()> {
    for member in scene.cluster.members() {
        let path = member.data_dir().join("postgresql.base.conf");
        let text = std::fs::read_to_string(&path)?;
        std::fs::write(path, format!("{text}restore_command = '{RESTORE}'\n"))?;
    }
    let reload = ["reload", chaos_tests::template::SCOPE, "--force"];
    scene.cluster.ctl_ok(&reload).await?;
    for member in scene.cluster.members() {
        let is_set = "SELECT current_setting('restore_command') LIKE '%cp $a/%'";
        member.sql_until(is_set, "t").await?;
    }
    Ok(())
}

/// A copy has left timeline 2 in the archive, which hangs when the leader is killed.
fn skips_a_hidden_timeline(is_in_base_file: bool) {
    let mut dynamic = with_archive(json!("quorum"));
    if is_in_base_file {
        dynamic["postgresql"]["recovery_conf"] = json!({});
    }
    scene(3, dynamic, async |scene| {
        if is_in_base_file {
            set_in_base_files(&scene).await?;
        }
        let (archive, stray) = (archive(&scene)?, "1\t0/1000000\tof a copy\n");
        archive_segment(scene.member(0)?).await?;
        set(&scene, HANGS)?;
        std::fs::write(archive.join("00000002.history"), stray)?;
        scene.member(0)?.lose()?;
        scene.writes_on(&[1, 2]).await?;
        set(&scene, "")?;
        let leader = scene.cluster.settle(SETTLE_LIMIT).await?.leader;
        // With the number 2, the archive would refuse the new history file, and so every segment after it.
        archive_segment(scene.member(leader)?).await?;
        ensure!(std::fs::read_to_string(archive.join("00000002.history"))? == stray);
        wait::until("the skipped numbers", SETTLE_LIMIT, || async {
            let has = |number: u32| archive.join(format!("{number:08X}.history")).exists();
            (2..=12).all(has).then_some(()).ok_or("a gap".to_owned())
        })
        .await?;
        scene.member(0)?.start()?;
        scene.finish().await
    });
}

#[test]
fn a_rewind_leaves_its_last_wal_for_later_while_the_archive_hangs() {
    scene(3, with_archive(json!(false)), async |scene| {
        let (old, archive) = (scene.member(0)?, archive(&scene)?);
        archive_segment(old).await?;
        std::fs::write(archive.with_extension("closed"), "")?;
        set(&scene, HANGS)?;
        old.sql("CREATE TABLE owed (n int)").await?;
        let owed = old.sql("SELECT pg_walfile_name(pg_switch_wal())").await?;
        old.sql("CREATE TABLE later (n int)").await?;
        for standby in [1, 2] {
            let has_table = "SELECT count(*) FROM pg_class WHERE relname = 'later'";
            scene.member(standby)?.sql_until(has_table, "1").await?;
        }
        steps::diverge(&scene.cluster, 0).await?;
        old.lose()?;
        scene.writes_on(&[1, 2]).await?;
        old.start()?;
        scene.cluster.steady(REST, SETTLE_LIMIT).await?;
        let log = old.log_since(0);
        ensure!(log.contains("pg_rewind done"), "node1 was not rewound");
        ensure!(!log.contains("archiving the last WAL"), "it has waited");
        set(&scene, "")?;
        std::fs::remove_file(archive.with_extension("closed"))?;
        wait::until(&owed, SETTLE_LIMIT, || async {
            let is_there = archive.join(&owed).exists();
            is_there.then_some(()).ok_or("not archived".to_owned())
        })
        .await?;
        scene.finish().await
    });
}

/// Another member was promoted from the same segment, and was lost before a standby followed it.
#[test]
fn a_partial_segment_that_the_archive_has_does_not_stop_the_archiver() {
    scene(3, with_archive(json!(false)), async |scene| {
        let (old, archive) = (scene.member(0)?, archive(&scene)?);
        archive_segment(old).await?;
        let segment = "SELECT pg_walfile_name(pg_current_wal_insert_lsn())";
        let partial = format!("{}.partial", old.sql(segment).await?);
        std::fs::write(archive.join(partial), "of another promotion")?;
        old.lose()?;
        scene.writes_on(&[1, 2]).await?;
        let leader = scene.member(scene.cluster.settle(SETTLE_LIMIT).await?.leader)?;
        let next = leader
            .sql("SELECT pg_walfile_name(pg_switch_wal())")
            .await?;
        // The archiver repeats a failed file once a minute.
        wait::until(&next, SETTLE_LIMIT, || async {
            let is_there = archive.join(&next).exists();
            is_there.then_some(()).ok_or("not archived".to_owned())
        })
        .await?;
        ensure!(leader.log_since(0).contains("no recovery needs it"));
        old.start()?;
        scene.finish().await
    });
}

/// Each segment takes longer than the limit, and the primary has removed it.
#[test]
fn a_standby_waits_for_a_slow_archive_that_is_its_only_source() {
    let mut dynamic = with_archive(json!(false));
    dynamic["postgresql"]["use_slots"] = json!(false);
    dynamic["postgresql"]["parameters"]["wal_keep_size"] = json!("16MB");
    scene(2, dynamic, async |scene| {
        let (leader, standby) = (scene.member(0)?, scene.member(1)?);
        let shown = leader.sql("SHOW restore_command").await?;
        ensure!(shown == RESTORE, "a primary shows {shown}");
        standby.stop_agent()?;
        for _ in 0..4 {
            archive_segment(leader).await?;
            leader.sql("CHECKPOINT").await?;
        }
        leader.sql("CREATE TABLE last (n int)").await?;
        set(&scene, "test ! -e $a/%f || sleep 9")?;
        standby.start()?;
        wait::until("the last table", SETTLE_LIMIT, || async {
            let rows = standby.sql("SELECT count(*) FROM last").await;
            rows.map_err(|error| error.to_string())
        })
        .await?;
        let stalls = standby.log_since(0).matches("without the archive").count();
        ensure!(stalls <= 2, "{stalls} downloads were given up");
        scene.finish().await
    });
}

/// What `shutil.copy` prints.
const IN_PYTHON: &str = "test -e $a/$f || { echo \"FileNotFoundError: [Errno 2] No such file or directory: '$a/$f'\"; exit 1; }";

/// No list of words has this message, and its status is unusual.
const IN_GERMAN: &str =
    "test -e $a/$f || { echo \"$(date +%T.%N) FATAL [$$] $f gibt es nicht\"; exit 3; }";

/// The archive supplies its files, but does not say that it lacks one.
const DENIES_THE_REST: &str =
    "test -e $a/$f || { echo 'ERROR: [039]: HTTP request failed with 403'; exit 39; }";

/// Sets a fault, and waits until the members have forgotten what the archive has answered before.
async fn set_for_long(scene: &Fixture, fault: &str) -> Result<()> {
    set(scene, fault)?;
    tokio::time::sleep(std::time::Duration::from_secs(11)).await;
    archive_segment(scene.member(0)?).await
}

/// The leader changes twice, and each former one rejoins.
fn changes_leader_twice(fault: &str, event: Event, skips: bool) {
    scene(3, with_archive(json!("quorum")), async |scene| {
        set_for_long(&scene, fault).await?;
        for _ in 0..2 {
            let now = scene.cluster.steady(REST, SETTLE_LIMIT).await?;
            let leader = scene.member(now.leader)?;
            if let Event::Switchover = event {
                scene.cluster.ctl_ok(&["switchover", "--force"]).await?;
                scene.writes_on(&now.replicas).await?;
            } else {
                leader.lose()?;
                scene.writes_on(&now.replicas).await?;
                leader.start()?;
            }
        }
        let timeline = scene.cluster.steady(REST, SETTLE_LIMIT).await?.timeline;
        ensure!(
            if skips { timeline > 20 } else { timeline < 10 },
            "timeline {timeline}"
        );
        scene.finish().await
    });
}

#[test]
fn no_number_is_skipped_for_a_command_in_python() {
    changes_leader_twice(IN_PYTHON, Event::Switchover, false);
}

#[test]
fn no_number_is_skipped_for_a_command_with_unknown_words() {
    changes_leader_twice(IN_GERMAN, Event::LeaderIsKilled, false);
}

#[test]
fn killed_leaders_rejoin_after_numbers_were_skipped() {
    changes_leader_twice(DENIES_THE_REST, Event::LeaderIsKilled, true);
}

#[test]
fn demoted_leaders_rejoin_after_numbers_were_skipped() {
    changes_leader_twice(DENIES_THE_REST, Event::Switchover, true);
}

#[test]
fn members_rejoin_while_only_some_skipped_numbers_are_archived() {
    scene(3, with_archive(json!("quorum")), async |scene| {
        set_for_long(&scene, DENIES_THE_REST).await?;
        // The archive neither accepts nor supplies this file.
        std::fs::create_dir(archive(&scene)?.join("00000007.history"))?;
        scene.member(2)?.stop_agent()?;
        scene.cluster.steady(REST, SETTLE_LIMIT).await?;
        scene.cluster.ctl_ok(&["switchover", "--force"]).await?;
        scene.writes_on(&[1]).await?;
        let refused = "archive_command failed for 00000007.history";
        scene.member(1)?.logs(refused).await?;
        scene.member(2)?.start()?;
        scene.member(2)?.check_until("/replica", 200).await?;
        let log = scene.member(2)?.log_since(0);
        ensure!(!log.contains("requested timeline"), "a start has failed");
        scene.finish().await
    });
}
