//! The agent's own sessions, and its checks that PostgreSQL accepts new ones.

use crate::postgres::{LIMIT, Node, as_postgres, clone_of, order, primary, sql_of};
use garden_agent::postgres::{PgEvent, connect};
use proto::core::seen::{JobEnd, Sql, Task};
use std::time::Duration;

fn server_log(node: &Node) -> String {
    std::fs::read_to_string(node.data().join("log/server.log")).expect("a log")
}

async fn no_sessions(node: &mut Node, wanted: bool) {
    node.next(|event| match event {
        PgEvent::Health(health) if health.no_session_since.is_some() == wanted => Some(()),
        _ => None,
    })
    .await;
}

#[test]
fn defaults_for_applications_do_not_apply_to_the_agent() {
    as_postgres(async {
        let extra = "postgresql: {parameters: {default_transaction_isolation: serializable, \
            idle_session_timeout: 1h, idle_in_transaction_session_timeout: 1h, lock_timeout: 1h, exit_on_error: 'on'}}";
        let a = primary("a", 24300, extra).await;
        let mut b = Node::new("b", 24301, extra);
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        a.query("CREATE ROLE app; ALTER DATABASE postgres SET role = app")
            .await;
        a.query("ALTER DATABASE postgres SET default_transaction_read_only = on")
            .await;
        a.query("CREATE ROLE needs_a_writing_superuser").await;
        if a.ctx.major_version().await.expect("a version") >= 17 {
            a.query("ALTER DATABASE postgres SET transaction_timeout = '1h'")
                .await;
        }
        let inherited = "SELECT string_agg(name, ',') FROM pg_settings \
            WHERE name ~ '^(idle_.*|lock_timeout|transaction_timeout|exit_on_error)$' AND setting <> boot_val";
        assert_eq!(a.query(inherited).await, None);
    });
}

#[test]
fn the_monitoring_query_is_not_logged() {
    as_postgres(async {
        let extra = "postgresql: {parameters: {log_statement: all, log_min_duration_statement: 0}}";
        let mut a = primary("a", 24310, extra).await;
        a.sample(|pg| sql_of(pg).is_some()).await;
        while !server_log(&a).contains("another session") {
            a.query("SELECT 'another session'").await;
        }
        assert!(!server_log(&a).contains("pg_last_xact_replay_timestamp"));
    });
}

#[test]
fn a_setting_that_breaks_all_sessions_is_undone_by_a_reload() {
    as_postgres(async {
        let mut a = primary("a", 24320, "").await;
        let last = connect::superuser(&a.ctx).await.expect("a session");
        a.query("ALTER SYSTEM SET session_preload_libraries = missing")
            .await;
        a.query("SELECT pg_reload_conf()").await;
        let others = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
            WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()";
        last.batch_execute(others).await.expect("terminated");
        a.sample(|pg| pg.sql == Sql::Silent).await;
        last.batch_execute("ALTER SYSTEM RESET ALL")
            .await
            .expect("reset");
        a.driver.configure(order(7, None, true));
        a.task(Task::Configure).await;
        a.sample(|pg| sql_of(pg).is_some()).await;
    });
}

/// The postmaster sleeps while it opens a FIFO. The wait ends before the first periodic test connection.
#[test]
fn a_postmaster_that_hangs_in_a_sleep_is_detected() {
    as_postgres(async {
        let mut a = primary("a", 24330, "").await;
        let file = a.data().join("pg_ident.conf");
        std::fs::remove_file(&file).expect("removed");
        nix::unistd::mkfifo(&file, nix::sys::stat::Mode::S_IRWXU).expect("a FIFO");
        // The agent first learns how the healthy postmaster sleeps.
        tokio::time::sleep(Duration::from_secs(7)).await;
        a.query("SELECT pg_reload_conf()").await;
        let found = tokio::time::timeout(LIMIT / 2, no_sessions(&mut a, true));
        found.await.expect("detected");
        std::fs::write(&file, "").expect("released");
        no_sessions(&mut a, false).await;
    });
}

#[test]
fn a_wrong_password_is_no_failure_of_the_server() {
    as_postgres(async {
        let mut a = primary("a", 24340, "").await;
        a.sample(|pg| sql_of(pg).is_some()).await;
        a.query("ALTER ROLE postgres PASSWORD 'another'").await;
        let (mut fails, mut samples) = (false, 0);
        // A busy machine can delay a test connection, so only a lasting report counts.
        while samples < 20 || fails {
            match a.next(Some).await {
                PgEvent::Health(health) => fails = health.no_session_since.is_some(),
                _ => {
                    samples += u32::from(server_log(&a).contains("password authentication failed"))
                }
            }
        }
    });
}
