//! What a reload costs, and what is known when it has ended.

use crate::postgres::{Node, as_postgres, clone_of, primary};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::core::decision::WantedConf;
use proto::core::seen::{JobEnd, Task, TaskResult};
use std::time::Duration;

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

/// A failover has three reloads of standbys, and writes wait for each login.
#[test]
fn a_reload_takes_one_login() {
    const RELOADS: i32 = 10;
    const SESSIONS: &str = "SELECT sum(sessions) FROM pg_stat_database";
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
        // The test's own count, too, and a session is counted a moment late.
        assert!((RELOADS / 2..2 * RELOADS).contains(&logins), "{logins}");
        let shown = b.query("SHOW synchronous_standby_names").await;
        assert_eq!(shown.as_deref(), Some("standby9"));
    });
}

/// Commits wait for standbys only when the checkpointer knows that there are names (S3). An idle session reads the files
/// with its next statement, so after somebody else's signal it has the new names before anybody else.
#[test]
fn the_first_names_of_a_standby_count_when_its_checkpointer_has_them() {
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
