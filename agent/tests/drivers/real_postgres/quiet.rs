//! A standby seldom retries while there is no leader, and at once when its upstream returns.

use crate::postgres::{LIMIT, Node, TIMEOUT, as_postgres, clone_of, primary};
use garden_agent::postgres::{PgContext, Postgres};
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

#[test]
fn a_restarted_agent_wakes_a_quiet_standby_without_a_leader() {
    as_postgres(async {
        let mut a = primary("a", 24950, "").await;
        let mut b = Node::new("b", 24951, COUNTS);
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        a.guardian.fence().expect("killed");
        a.sample(|pg| pg.process == Process::Gone).await;
        b.driver.leaderless(true);
        becomes_quiet(&b).await;

        // The first driver does nothing more, because nothing changes for it.
        let ctx = PgContext::new(b.ctx.config.clone(), b.ctx.cluster.clone());
        let (restarted, _events) = Postgres::spawn(ctx, b.guardian.clone());
        restarted.leaderless(true);
        let until = Instant::now() + LIMIT;
        // A single attempt may be the end of a long interval.
        let mut in_a_row = 0;
        while in_a_row < 2 {
            assert!(Instant::now() < until, "the interval has stayed long");
            in_a_row = if retries(&b).await { in_a_row + 1 } else { 0 };
        }
    });
}
