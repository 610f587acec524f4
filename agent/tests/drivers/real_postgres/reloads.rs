//! How many logins a reload needs, and what it guarantees.

use crate::postgres::{Node, as_postgres, clone_of, order, primary, sql_of};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::core::decision::WantedConf;
use proto::core::seen::{CommitWait, Job, JobEnd, LocalPostgres, Task, TaskResult, Upstream};
use std::time::Duration;

const RELOADS: i32 = 10;
const SESSIONS: &str = "SELECT sum(sessions) FROM pg_stat_database";

fn with_names(names: &str, as_primary: bool) -> WantedConf {
    order(7, Some(names), as_primary)
}

async fn number(node: &Node, sql: &str) -> i32 {
    let text = node.query(sql).await.expect("a row");
    text.parse().expect("a number")
}

async fn sessions(node: &Node) -> i32 {
    if node.ctx.major_version().await.expect("a version") == 14 {
        // This version's statistics collector serves numbers that are up to 500 ms old.
        tokio::time::sleep(Duration::from_millis(600)).await;
    }
    number(node, SESSIONS).await
}

/// A primary, and a standby that is sampled only after each task.
async fn with_standby(port: u16) -> (Node, Node) {
    let a = primary("a", port, "").await;
    let mut b = Node::new("b", port + 1, "");
    assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
    b.streams_from(&a).await;
    b.driver.probe_every(Duration::from_secs(60));
    (a, b)
}

/// Each login during a reload prolongs a failover, which reloads standbys three times.
#[test]
fn a_reload_takes_one_login() {
    as_postgres(async {
        let (_primary, mut b) = with_standby(23900).await;
        b.driver.configure(with_names("first", true));
        assert_eq!(b.task(Task::Configure).await, TaskResult::Done);
        let before = sessions(&b).await;
        for round in 0..RELOADS {
            let names = format!("standby{round}");
            b.driver.configure(with_names(&names, true));
            assert_eq!(b.task(Task::Configure).await, TaskResult::Done);
        }
        let logins = sessions(&b).await - before;
        // The test's own logins are counted too, and the statistics lag slightly.
        assert!((RELOADS / 2..2 * RELOADS).contains(&logins), "{logins}");
        let shown = b.query("SHOW synchronous_standby_names").await;
        assert_eq!(shown.as_deref(), Some("standby9"));
    });
}

/// Stopping replication is verified with a new session. Starting it needs no verification.
#[test]
fn stopping_replication_needs_a_login_but_starting_it_does_not() {
    as_postgres(async {
        let (a, mut b) = with_standby(23920).await;
        let mut logins = Vec::new();
        for follow in [Upstream::None, a.upstream()] {
            let before = sessions(&b).await;
            for _ in 0..RELOADS {
                let follow = follow.clone();
                assert_eq!(b.job(Job::Follow { follow }).await, JobEnd::Done);
            }
            logins.push(sessions(&b).await - before);
            let source = b.query("SHOW primary_conninfo").await.expect("a row");
            assert_eq!(source.is_empty(), follow == Upstream::None, "{source}");
        }
        // On a busy machine the monitoring session may be too slow now and then.
        assert!(
            logins[0] >= RELOADS - 2 && logins[1] < RELOADS - 2,
            "{logins:?}"
        );
        b.driver.probe_every(Duration::from_millis(100));
        b.streams_from(&a).await;
    });
}

/// Fast sampling may postpone the query for `pending_restart`, but only briefly.
#[test]
fn pending_restart_is_reported_during_fast_sampling() {
    as_postgres(async {
        let mut a = primary("a", 23930, "").await;
        a.driver.probe_every(Duration::from_millis(50));
        a.query("ALTER SYSTEM SET max_files_per_process = 777")
            .await;
        a.query("SELECT pg_reload_conf()").await;
        let pending = |pg: &LocalPostgres| {
            sql_of(pg).is_some_and(|sql| sql.pending_restart.contains_key("max_files_per_process"))
        };
        let shown = tokio::time::timeout(Duration::from_secs(20), a.sample(pending));
        shown.await.expect("before the list is too old anyway");
    });
}

/// Commits wait for standbys only after the checkpointer has loaded `synchronous_standby_names` (S3). Seeing the new
/// value in a session does not prove that: after an unrelated reload signal, an idle session rereads the files at its
/// next statement, possibly before any other process.
#[test]
fn first_synchronous_standby_names_are_pending_until_the_checkpointer_has_reloaded() {
    as_postgres(async {
        let (_primary, mut b) = with_standby(23910).await;
        let sql = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
        let checkpointer = Pid::from_raw(number(&b, sql).await);
        for signalled in [false, true] {
            b.driver.configure(with_names("", false));
            assert_eq!(b.task(Task::Configure).await, TaskResult::Done);
            kill(checkpointer, Signal::SIGSTOP).expect("stop");
            if signalled {
                b.query("SELECT pg_reload_conf(), pg_sleep(0.2)").await;
            }
            b.driver.configure(with_names("a", false));
            assert_eq!(b.task(Task::Configure).await, TaskResult::Done);
            b.driver.probe_every(Duration::from_millis(50));
            let early = tokio::time::timeout(Duration::from_secs(1), b.sample(is_proved)).await;
            kill(checkpointer, Signal::SIGCONT).expect("continue");
            assert!(early.is_err(), "signalled: {signalled}, {early:?}");
            b.sample(is_proved).await;
            b.driver.probe_every(Duration::from_secs(60));
        }
    });
}

fn is_proved(pg: &LocalPostgres) -> bool {
    sql_of(pg).is_some_and(|sql| sql.commit_wait == CommitWait::Proved)
}

/// A checkpoint that is on schedule reloads before each of its sleeps, so the proof need not wait for its end.
#[test]
fn commits_begin_to_wait_during_a_spread_checkpoint() {
    as_postgres(async {
        let slow = "postgresql: {parameters: {checkpoint_timeout: 1d, max_wal_size: 100GB, shared_buffers: 64MB}}";
        let mut a = primary("a", 23940, slow).await;
        a.query("CREATE TABLE t WITH (fillfactor = 10) AS SELECT generate_series(1, 40000)")
            .await;
        let start = match number(&a, "SHOW server_version_num").await {
            ..150_000 => "SELECT pg_start_backup('test', false, false)",
            _ => "SELECT pg_backup_start('test', false)",
        };
        let background = async |node: &Node, sql: &str| {
            let client = node.session().await;
            let sql = format!("SET statement_timeout = 0; {sql}");
            tokio::spawn(async move { client.batch_execute(&sql).await });
        };
        let waiting =
            |event| format!("SELECT count(*) FROM pg_stat_activity WHERE wait_event = '{event}'");
        background(&a, start).await;
        a.query_until(&waiting("CheckpointWriteDelay"), "1").await;
        a.driver.configure(with_names("absent", true));
        a.sample(is_proved).await;
        background(&a, "INSERT INTO t VALUES (0)").await;
        a.query_until(&waiting("SyncRep"), "1").await;
        a.query_until(&waiting("CheckpointWriteDelay"), "1").await;
    });
}

/// A startup process that has not run since the reload may be about to start a WAL receiver (S19).
#[test]
fn a_cut_off_waits_for_a_stalled_startup_process() {
    as_postgres(async {
        let (_primary, mut b) = with_standby(23960).await;
        let sql = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'";
        let startup = Pid::from_raw(number(&b, sql).await);
        kill(startup, Signal::SIGSTOP).expect("stop");
        b.driver.cut_off(proto::ids::Epoch(4));
        let early = tokio::time::timeout(Duration::from_secs(2), b.task(Task::CutOff)).await;
        kill(startup, Signal::SIGCONT).expect("continue");
        assert!(early.is_err(), "{early:?}");
        let result = b.task(Task::CutOff).await;
        assert!(matches!(result, TaskResult::CutOff(_)), "{result:?}");
    });
}

#[test]
fn the_crash_of_a_backend_causes_a_sample_and_shows_as_a_new_checkpointer() {
    as_postgres(async {
        let mut a = primary("a", 23970, "").await;
        a.driver.probe_every(Duration::from_secs(3600));
        let pid_of =
            |kind| format!("SELECT pid FROM pg_stat_activity WHERE backend_type = '{kind}'");
        let before = number(&a, &pid_of("checkpointer")).await;
        let shown = |pg: &LocalPostgres| sql_of(pg).and_then(|sql| sql.checkpointer);
        a.driver.checkpoint();
        assert_eq!(a.task(Task::Checkpoint).await, TaskResult::Done);
        a.driver.probe_now();
        a.sample(|pg| shown(pg) == Some(before)).await;
        kill(
            Pid::from_raw(number(&a, &pid_of("walwriter")).await),
            Signal::SIGKILL,
        )
        .expect("kill");
        a.sample(|pg| shown(pg) != Some(before)).await;
        a.driver.probe_every(Duration::from_millis(50));
        a.sample(|pg| shown(pg).is_some_and(|pid| pid != before))
            .await;
    });
}

/// The checkpointer applies nothing once the broken file is included again, and commits would wait for ever.
#[test]
fn a_late_checkpointer_loads_empty_names_although_an_included_file_is_broken() {
    as_postgres(async {
        let mut a = primary("a", 23980, "").await;
        a.driver.configure(with_names("absent", true));
        assert_eq!(a.task(Task::Configure).await, TaskResult::Done);
        a.sample(is_proved).await;
        let base = a.data().join("postgresql.base.conf");
        let good = std::fs::read_to_string(&base).expect("read");
        std::fs::write(base, good + "\nwork_men = '4MB'\n").expect("write");
        let sql = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
        let checkpointer = Pid::from_raw(number(&a, sql).await);
        kill(checkpointer, Signal::SIGSTOP).expect("stop");
        a.driver.configure(with_names("", true));
        tokio::time::sleep(Duration::from_secs(5)).await;
        kill(checkpointer, Signal::SIGCONT).expect("continue");
        assert_eq!(a.task(Task::Configure).await, TaskResult::Done);
        let client = a.session().await;
        let settings = "SET statement_timeout = 0; SET synchronous_commit = on";
        client.batch_execute(settings).await.expect("set");
        let commit = client.batch_execute("CREATE TABLE t ()");
        let done = tokio::time::timeout(Duration::from_secs(30), commit).await;
        done.expect("the commit returns").expect("committed");
    });
}

#[test]
fn commits_that_still_wait_with_empty_names_are_reported() {
    as_postgres(async {
        let mut a = primary("a", 23990, "").await;
        a.driver.configure(with_names("absent", true));
        assert_eq!(a.task(Task::Configure).await, TaskResult::Done);
        a.sample(is_proved).await;
        let client = a.session().await;
        let settings = "SET statement_timeout = 0; SET synchronous_commit = on";
        client.batch_execute(settings).await.expect("set");
        let commit = tokio::spawn(async move { client.batch_execute("CREATE TABLE t ()").await });
        a.query_until(
            "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'",
            "1",
        )
        .await;
        let sql = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
        let checkpointer = Pid::from_raw(number(&a, sql).await);
        kill(checkpointer, Signal::SIGSTOP).expect("stop");
        a.driver.configure(with_names("", true));
        let wait = |pg: &LocalPostgres| sql_of(pg).map(|sql| sql.commit_wait);
        let emptied = a
            .sample(|pg| sql_of(pg).is_some_and(|sql| sql.synchronous_standby_names.is_empty()))
            .await;
        kill(checkpointer, Signal::SIGCONT).expect("continue");
        assert_eq!(wait(&emptied), Some(CommitWait::Lingering));
        commit.await.expect("no panic").expect("committed");
        a.sample(|pg| wait(pg) == Some(CommitWait::Pending)).await;
    });
}
