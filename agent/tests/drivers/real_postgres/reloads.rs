//! How many logins a reload needs, and what it guarantees.

use crate::postgres::{Node, as_postgres, clone_of, primary, sql_of};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::core::decision::WantedConf;
use proto::core::seen::{Job, JobEnd, LocalPostgres, Task, TaskResult, Upstream};
use std::time::Duration;

const RELOADS: i32 = 10;
const SESSIONS: &str = "SELECT sum(sessions) FROM pg_stat_database";

fn with_names(names: &str, as_primary: bool) -> WantedConf {
    WantedConf {
        generation: 7,
        sync_names: Some(names.into()),
        as_primary,
    }
}

async fn number(node: &Node, sql: &str) -> i32 {
    let text = node.query(sql).await.expect("a row");
    text.parse().expect("a number")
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
        let before = number(&b, SESSIONS).await;
        for round in 0..RELOADS {
            let names = format!("standby{round}");
            b.driver.configure(with_names(&names, true));
            assert_eq!(b.task(Task::Configure).await, TaskResult::Done);
        }
        let logins = number(&b, SESSIONS).await - before;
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
            let before = number(&b, SESSIONS).await;
            for _ in 0..RELOADS {
                let follow = follow.clone();
                assert_eq!(b.job(Job::Follow { follow }).await, JobEnd::Done);
            }
            logins.push(number(&b, SESSIONS).await - before);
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
fn setting_synchronous_standby_names_on_a_standby_waits_for_the_checkpointer() {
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
            let early = tokio::time::timeout(Duration::from_secs(1), b.task(Task::Configure));
            let early = early.await;
            kill(checkpointer, Signal::SIGCONT).expect("continue");
            assert!(early.is_err(), "signalled: {signalled}, {early:?}");
            assert_eq!(b.task(Task::Configure).await, TaskResult::Done);
        }
    });
}
