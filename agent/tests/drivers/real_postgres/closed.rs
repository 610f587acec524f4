//! A standby that is consistent and accepts no connection.

use crate::postgres::{Node, TIMEOUT, as_postgres, clone_of, primary, sql_of};
use proto::core::seen::{Job, JobEnd, StopMode, StopReason, Upstream};
use std::time::Duration;

/// The position from the disk must be the one that PostgreSQL would report, because elections compare the two.
#[test]
fn a_closed_standby_reports_the_end_of_its_wal_and_opens_with_an_upstream() {
    as_postgres(async {
        let a = primary("a", 23950, "").await;
        let mut b = Node::new("b", 23951, "");
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        a.query("CREATE TABLE t(n int)").await;
        for last in [
            "pg_logical_emit_message(true, '', repeat('x', 3000000))",
            "pg_switch_wal()",
        ] {
            let batch = a.session().await;
            let steps = "SAVEPOINT s; INSERT INTO t VALUES (0);".repeat(100);
            batch
                .batch_execute(&format!("BEGIN; {steps}"))
                .await
                .expect("the batch");
            a.query("CHECKPOINT").await;
            let written = a.query(&format!("SELECT {last}")).await.expect("a row");
            b.query_until(
                &format!("SELECT pg_last_wal_replay_lsn() >= '{written}'"),
                "t",
            )
            .await;
            let follow = Upstream::None;
            assert_eq!(b.job(Job::Follow { follow }).await, JobEnd::Done);
            let ended = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'RecoveryRetrieveRetryInterval'";
            b.query_until(ended, "1").await;
            b.query("CHECKPOINT").await;
            let replayed = b.query("SELECT pg_last_wal_replay_lsn()").await;
            b.job(Job::Stop {
                mode: StopMode::Immediate,
                checkpoint_first: false,
                timeout: Some(TIMEOUT),
                why: StopReason::TooSlow,
            })
            .await;

            let id = b.start(Job::StartStandby {
                follow: Upstream::None,
                timeout: TIMEOUT,
            });
            let pg = b
                .sample(|pg| sql_of(pg).is_some_and(|sql| sql.closed))
                .await;
            assert_eq!(sql_of(&pg).map(|sql| sql.replay_lsn.to_string()), replayed);
            b.driver.cancel(id);
            assert_eq!(b.end_of(id).await, JobEnd::StillStarting);
            hanging_receiver_is_replaced(&mut b).await;
            let follow = a.upstream();
            assert_eq!(b.job(Job::Follow { follow }).await, JobEnd::Done);
            batch.batch_execute("ROLLBACK").await.expect("its end");
            a.query("CHECKPOINT").await;
            b.sample(|pg| sql_of(pg).is_some_and(|sql| !sql.closed))
                .await;
        }
    });
}

/// Lets the standby follow a server that accepts connections and never responds.
async fn hanging_receiver_is_replaced(node: &mut Node) {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:23952")
        .await
        .expect("a port");
    let follow = Upstream::Member {
        name: "c".into(),
        conn_url: "postgres://127.0.0.1:23952/postgres".into(),
    };
    assert_eq!(node.job(Job::Follow { follow }).await, JobEnd::Done);
    let accept = || tokio::time::timeout(TIMEOUT, silent.accept());
    let _first = accept().await.expect("a receiver");
    let limit = Duration::from_secs(1);
    node.sample(|pg| sql_of(pg).is_some_and(|sql| sql.closed && sql.connecting >= Some(limit)))
        .await;
    node.driver.end_receiver(limit);
    accept().await.expect("another receiver").expect("accepted");
}
