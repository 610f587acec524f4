//! A standby seldom retries while there is no leader, and at once when its upstream returns.

use crate::postgres::{LIMIT, Node, TIMEOUT, as_postgres, clone_of, primary};
use proto::core::seen::{Job, JobEnd, Process};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// PostgreSQL runs this `restore_command` in each attempt.
const COUNTS: &str = "{postgresql: {parameters: {wal_retrieve_retry_interval: null}, \
    recovery_conf: {restore_command: 'echo >>../attempts; exit 1'}}}";

/// Whether the standby has made an attempt in a time in which it would usually make a dozen.
async fn retries(node: &Node) -> bool {
    let count = || {
        std::fs::read(node.root.join("attempts"))
            .expect("read")
            .len()
    };
    let before = count();
    sleep(Duration::from_secs(3)).await;
    count() > before
}

async fn becomes_quiet(node: &Node) {
    let until = Instant::now() + LIMIT;
    while retries(node).await {
        assert!(Instant::now() < until, "the standby keeps retrying");
    }
}

#[test]
fn a_standby_is_quiet_only_without_a_leader_and_an_upstream() {
    as_postgres(async {
        let mut a = primary("a", 24948, "").await;
        let mut b = Node::new("b", 24949, COUNTS);
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        a.guardian.fence().expect("killed");
        a.sample(|pg| pg.process == Process::Gone).await;
        b.driver.leaderless(true);
        becomes_quiet(&b).await;

        b.driver.leaderless(false);
        assert!(retries(&b).await, "a leader has not woken the standby");
        assert!(retries(&b).await, "the interval has stayed long");

        // An open port is enough, because a primary can return without its agent.
        b.driver.leaderless(true);
        becomes_quiet(&b).await;
        let port = std::net::TcpListener::bind(("127.0.0.1", a.port)).expect("bound");
        assert!(retries(&b).await, "the port has not woken the standby");
        drop(port);
        let start = Job::StartPrimary { timeout: TIMEOUT };
        assert_eq!(a.job(start).await, JobEnd::Done);
        b.streams_from(&a).await;
    });
}
