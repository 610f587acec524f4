//! Diverged WAL is saved and counted before a rewind or a reinitialization discards it.

use crate::postgres::{Node, TIMEOUT, as_postgres, clone_of, primary, sql_of};
use garden_agent::postgres::{PgContext, Postgres};
use garden_report::lost::Tail;
use proto::config::NativeConfig;
use proto::core::seen::{Failure, Job, JobEnd, Process, Task, TaskResult, Upstream};
use proto::ids::Epoch;
use proto::wal::{Lsn, Timeline};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The old primary and the new one. The old one has committed three inserts into `t` after the promotion, the last one
/// in another segment, and was killed.
async fn failover(port: u16, edit: impl FnOnce(&mut NativeConfig)) -> (Node, Node) {
    let extra = "postgresql: {parameters: {autovacuum: 'off'}}";
    let mut a = Node::with_cluster("a", port, extra, |cluster| edit(&mut cluster.native));
    a.make_cluster().await;
    a.query("CREATE TABLE t(n int)").await;
    let mut b = Node::new("b", port + 1, extra);
    assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
    b.streams_from(&a).await;
    let promote = Job::Promote {
        epoch: Epoch(0),
        above: Timeline::FIRST,
        advance_past: None,
    };
    assert_eq!(b.job(promote).await, JobEnd::Done);
    for sql in [
        "INSERT INTO t VALUES (1)",
        "BEGIN; INSERT INTO t VALUES (0); ROLLBACK",
        "INSERT INTO t VALUES (2), (3)",
        "SELECT pg_switch_wal()",
        "INSERT INTO t VALUES (4)",
    ] {
        a.query(sql).await;
    }
    a.guardian.fence().expect("killed");
    a.sample(|pg| pg.process == Process::Gone).await;
    (a, b)
}

fn rewind(source: &Node) -> Job {
    Job::Rewind {
        source: source.upstream(),
    }
}

fn reinitialize(source: &Node) -> Job {
    Job::Reinitialize {
        source: source.upstream(),
        follow: source.upstream(),
        basebackup_only: false,
        request: Some(1),
        second_copies: Vec::new(),
    }
}

/// The member's only report of discarded WAL, which must contain the commits made in [`failover`].
fn the_tail(node: &Node) -> Tail {
    let [tail] = <[Tail; 1]>::try_from(node.ctx.lost.tails()).expect("one record");
    assert_eq!((tail.commits, tail.complete), (3, true), "{tail:?}");
    let tables: Vec<_> = tail.tables.iter().map(|t| (t.label(), t.inserts)).collect();
    assert_eq!(tables, [("postgres.public.t", 4)]);
    tail
}

/// The number of commits that the suggested `inspect` command prints for the saved WAL.
fn inspected_commits(tail: &Tail) -> usize {
    let mut inspect = std::process::Command::new("sh");
    inspect.arg("-c").args(&tail.inspect);
    let printed = String::from_utf8(inspect.output().expect("runs").stdout).expect("text");
    printed.matches("desc: COMMIT").count()
}

fn mode(path: &Path) -> u32 {
    std::fs::metadata(path)
        .expect("exists")
        .permissions()
        .mode()
        & 0o777
}

/// Starts a second driver on the same files, as a restarted agent does, and waits for `count` reports of discarded WAL.
async fn restarted(node: &Node, count: usize) -> Vec<Tail> {
    let ctx = PgContext::new(node.ctx.config.clone(), node.ctx.cluster.clone());
    let _driver = Postgres::spawn(ctx.clone(), node.guardian.clone());
    let stored = || std::fs::read_dir(node.root.join("data.garden/lost")).map(Iterator::count);
    while ctx.lost.tails().len() != count || stored().ok() != Some(count) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    ctx.lost.tails()
}

/// A crashed primary first runs as a standby, so its control file does not show where its WAL ends.
#[test]
fn the_commits_of_a_killed_primary_are_saved_before_the_rewind_and_expire() {
    as_postgres(async {
        let (mut a, b) = failover(23400, |_| {}).await;
        let alone = Job::StartStandby {
            follow: Upstream::None,
            timeout: TIMEOUT,
        };
        assert_eq!(a.job(alone).await, JobEnd::Done);
        a.query_until("SELECT count(*) FROM t", "4").await;
        // After this, the table's name is only in the old primary's catalog.
        b.query("DROP TABLE t").await;
        assert_eq!(a.job(rewind(&b)).await, JobEnd::Done);
        let mut tail = the_tail(&a);
        assert_eq!(tail.not_kept, None);
        assert!(tail.first_commit.is_some() && tail.last_commit <= Some(tail.recorded));
        let dir = PathBuf::from(tail.directory.clone().expect("saved"));
        assert_eq!(mode(&dir), 0o700);
        for file in std::fs::read_dir(&dir).expect("list") {
            assert_eq!(mode(&file.expect("a file").path()), 0o600);
        }
        assert_eq!(inspected_commits(&tail), 3);

        assert_eq!(restarted(&a, 1).await, [tail.clone()]);
        tail.expires = tail.recorded;
        let expired = serde_json::to_vec(&tail).expect("plain data");
        std::fs::write(dir.join("tail.json"), expired).expect("write");
        restarted(&a, 0).await;
        assert!(!dir.exists());
    });
}

#[test]
fn a_rewind_waits_for_approval_and_keeps_one_record() {
    as_postgres(async {
        let (mut a, b) = failover(23402, |native| native.rewind_needs_approval = true).await;
        assert_eq!(a.job(rewind(&b)).await, JobEnd::Cancelled);
        a.sample(|pg| pg.awaits_approval).await;
        let first = the_tail(&a);
        assert_eq!(a.job(rewind(&b)).await, JobEnd::Cancelled);
        assert!(restarted(&a, 1).await[0].awaits_approval);
        assert_eq!(a.ctx.lost.approve(&a.ctx).await.len(), 1);
        assert_eq!(a.job(rewind(&b)).await, JobEnd::Done);
        let last = the_tail(&a);
        assert!(last.approved && !last.awaits_approval);
        assert_eq!(last.recorded, first.recorded);
    });
}

#[test]
fn reinit_counts_as_approval_and_saves_only_what_the_limit_allows() {
    as_postgres(async {
        let (mut a, b) = failover(23404, |native| {
            (native.rewind_needs_approval, native.lost_wal_max_mb) = (true, 16);
        })
        .await;
        assert_eq!(a.job(reinitialize(&b)).await, JobEnd::Done);
        let tail = the_tail(&a);
        assert_eq!(tail.saved_bytes, 16 << 20);
        assert_eq!(inspected_commits(&tail), 2);
        assert!(tail.not_kept.is_some_and(|why| why.contains("max_mb")));
    });
}

#[test]
fn a_member_that_cannot_save_its_wal_counts_it_and_rejoins() {
    as_postgres(async {
        let (mut a, b) = failover(23406, |_| {}).await;
        std::fs::create_dir_all(a.root.join("data.garden")).expect("create");
        std::fs::write(a.root.join("data.garden/lost"), "").expect("a file is in the way");
        assert_eq!(a.job(rewind(&b)).await, JobEnd::Done);
        let tail = the_tail(&a);
        assert!(tail.not_kept.is_some() && tail.directory.is_none());
    });
}

#[test]
fn reinit_records_discarded_wal_only_on_a_diverged_standby() {
    as_postgres(async {
        let extra = "postgresql: {parameters: {autovacuum: 'off'}}";
        let a = primary("a", 23410, extra).await;
        a.query("CREATE TABLE t(n int)").await;
        let [mut b, mut c] = [("b", 23411), ("c", 23412)].map(|(n, p)| Node::new(n, p, extra));
        for node in [&mut b, &mut c] {
            assert_eq!(node.job(clone_of(&a)).await, JobEnd::Done);
            node.streams_from(&a).await;
        }
        assert_eq!(c.job(reinitialize(&a)).await, JobEnd::Done);
        assert_eq!(c.ctx.lost.tails(), []);
        let promote = Job::Promote {
            epoch: Epoch(0),
            above: Timeline::FIRST,
            advance_past: None,
        };
        assert_eq!(b.job(promote).await, JobEnd::Done);
        for rows in ["(1)", "(2), (3)", "(4)"] {
            a.query(&format!("INSERT INTO t VALUES {rows}")).await;
        }
        let end = a.query("SELECT pg_current_wal_flush_lsn()").await;
        let end: Lsn = end.expect("a position").parse().expect("well formed");
        c.sample(|pg| sql_of(pg).is_some_and(|sql| sql.replay_lsn >= end))
            .await;
        assert_eq!(c.job(reinitialize(&b)).await, JobEnd::Done);
        assert_eq!(the_tail(&c).not_kept, None);
    });
}

/// The last copy of the data must not be removed (S7). A `before_stop` script blocks the reinitialization while it
/// saves the diverged WAL, and the leader is killed meanwhile.
#[test]
fn reinit_keeps_the_data_if_the_leader_fails_while_wal_is_saved() {
    as_postgres(async {
        let hold = tempfile::NamedTempFile::new().expect("a file");
        let script = format!(
            "while test -e {}; do sleep 0.1; done",
            hold.path().display()
        );
        let extra = format!("postgresql: {{before_stop: \"sh -c '{script}'\"}}");
        let mut a = primary("a", 23414, &extra).await;
        let mut b = Node::new("b", 23415, "");
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        let (epoch, above) = (Epoch(0), Timeline::FIRST);
        assert_eq!(
            b.job(Job::Promote {
                epoch,
                above,
                advance_past: None
            })
            .await,
            JobEnd::Done
        );
        a.query("CREATE TABLE diverged ()").await;
        a.driver.lineage("b".into(), b.upstream());
        assert_eq!(a.task(Task::Lineage).await, TaskResult::Done);
        let id = a.start(reinitialize(&b));
        a.phase_of(id, "before_stop").await;
        b.guardian.fence().expect("killed");
        b.sample(|pg| pg.process == Process::Gone).await;
        drop(hold);
        let end = a.end_of(id).await;
        assert!(
            matches!(end, JobEnd::Failed(Failure::SourceUnavailable(_))),
            "{end:?}"
        );
        assert!(a.data().join("global/pg_control").exists());
    });
}

/// Kills the leader while a standby's reinitialization waits in `before_stop`, or else in its `keep_data` method, which
/// then fails. Returns the standby, and whether the method was run.
async fn delta_restore_without_leader(port: u16, in_before_stop: bool) -> (Node, bool) {
    let dir = tempfile::tempdir().expect("a directory");
    let at = dir.path().display();
    let wait = format!("touch {at}/waiting; while test -e {at}/waiting; do sleep 0.1; done");
    let (stop, method) = if in_before_stop {
        (wait.as_str(), ":")
    } else {
        (":", wait.as_str())
    };
    let extra = format!(
        "postgresql: {{before_stop: \"sh -c '{stop}'\", create_replica_methods: [delta, basebackup], \
         delta: {{command: \"sh -c 'touch {at}/ran; {method}; false'\", keep_data: true, no_params: true}}}}"
    );
    let mut a = primary("a", port, "").await;
    let mut b = Node::new("b", port + 1, &extra);
    let clone = Job::Clone {
        source: Some(a.upstream()),
        follow: a.upstream(),
        basebackup_only: true,
    };
    assert_eq!(b.job(clone).await, JobEnd::Done);
    b.streams_from(&a).await;
    let id = b.start(reinitialize(&a));
    let fail_leader = async {
        let waiting = dir.path().join("waiting");
        while !waiting.exists() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        a.guardian.fence().expect("killed");
        a.sample(|pg| pg.process == Process::Gone).await;
        std::fs::remove_file(waiting).expect("remove");
    };
    let (end, ()) = tokio::join!(b.end_of(id), fail_leader);
    assert!(matches!(end, JobEnd::Failed(_)), "{end:?}");
    (b, dir.path().join("ran").exists())
}

#[test]
fn a_delta_restore_does_not_overwrite_the_last_copy() {
    as_postgres(async {
        let (_standby, ran) = delta_restore_without_leader(23420, true).await;
        assert!(!ran);
    });
}

#[test]
fn the_last_copy_is_not_removed_after_a_failed_delta_restore() {
    as_postgres(async {
        let (mut standby, ran) = delta_restore_without_leader(23422, false).await;
        let lost_leader = standby.sample(|_| true).await.upstream().clone();
        let clone = Job::Clone {
            source: Some(lost_leader.clone()),
            follow: lost_leader,
            basebackup_only: true,
        };
        let end = standby.job(clone).await;
        assert!(format!("{end:?}").contains("last copy"), "{end:?}");
        assert!(ran && standby.data().join("global/pg_control").exists());
    });
}

#[test]
fn a_failed_save_is_repeated_after_approval() {
    as_postgres(async {
        let (mut a, b) = failover(23416, |native| native.rewind_needs_approval = true).await;
        let obstacle = a.root.join("data.garden/lost");
        std::fs::create_dir_all(a.root.join("data.garden")).expect("create");
        std::fs::write(&obstacle, "").expect("write");
        assert_eq!(a.job(rewind(&b)).await, JobEnd::Cancelled);
        assert!(the_tail(&a).not_kept.is_some());
        std::fs::remove_file(obstacle).expect("remove");
        assert_eq!(a.ctx.lost.approve(&a.ctx).await.len(), 1);
        assert_eq!(a.job(rewind(&b)).await, JobEnd::Done);
        let tail = the_tail(&a);
        assert_eq!((inspected_commits(&tail), tail.not_kept), (3, None));
    });
}

#[test]
fn an_unreadable_data_directory_postpones_the_rewind() {
    as_postgres(async {
        let (mut a, b) = failover(23418, |_| {}).await;
        // Make a marker file unreadable. The agent reads this file, but pg_rewind does not.
        let mark = a.data().join("garden.unfinished");
        std::fs::write(&mark, "").expect("write");
        std::fs::set_permissions(&mark, std::fs::Permissions::from_mode(0o200)).expect("chmod");
        let end = a.job(rewind(&b)).await;
        assert!(
            matches!(end, JobEnd::Failed(Failure::SourceUnavailable(_))),
            "{end:?}"
        );
        std::fs::remove_file(mark).expect("remove");
        assert_eq!(a.job(rewind(&b)).await, JobEnd::Done);
        assert_eq!(the_tail(&a).not_kept, None);
    });
}
