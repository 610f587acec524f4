//! The causes of real failures, and what the agent says about them.

use crate::postgres::{Node, TIMEOUT, as_postgres, clone_of, primary};
use garden_agent::postgres::connect::source;
use garden_agent::postgres::pgdata::{self, controldata};
use proto::core::reason::{Cause, Diagnosis};
use proto::core::seen::{DataDir, Job, JobEnd, StopMode, StopReason};
use proto::ids::Epoch;
use proto::wal::Timeline;
use std::io::Write;

async fn stop(node: &mut Node) -> JobEnd {
    let stop = Job::Stop {
        mode: StopMode::Fast,
        checkpoint_first: false,
        timeout: Some(TIMEOUT),
        why: StopReason::Shutdown,
    };
    node.job(stop).await
}

async fn failure(node: &mut Node, job: Job) -> Diagnosis {
    let end = node.job(job).await;
    assert!(matches!(end, JobEnd::Failed(_)), "{end:?}");
    node.ctx.failure.diagnosis().expect("a reason")
}

fn rewind(source: &Node) -> Job {
    Job::Rewind {
        source: source.upstream(),
    }
}

/// Returns a stopped former primary that has a diverged commit, and the new primary.
async fn diverged(port: u16, old: &str, new: &str) -> (Node, Node) {
    let mut a = primary("a", port, old).await;
    let mut b = Node::new("b", port + 1, new);
    assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
    b.streams_from(&a).await;
    let promote = Job::Promote {
        epoch: Epoch(0),
        above: Timeline::FIRST,
        advance_past: None,
    };
    assert_eq!(b.job(promote).await, JobEnd::Done);
    a.query("SELECT pg_switch_wal()").await;
    a.query("CREATE TABLE only_here()").await;
    stop(&mut a).await;
    (a, b)
}

/// PostgreSQL reports these startup errors before its logging collector runs, so they are not in its log files.
#[test]
fn a_server_that_does_not_start_is_reported_with_its_reason() {
    as_postgres(async {
        let mut a = primary("a", 24300, "").await;
        stop(&mut a).await;
        let start = Job::StartPrimary { timeout: TIMEOUT };
        let auto = a.data().join("postgresql.auto.conf");
        for (line, cause, named) in [
            (
                "shared_preload_libraries = 'absent'",
                Cause::MissingLibrary,
                "\"absent\"",
            ),
            ("work_men = 1", Cause::BadConfiguration, "work_men"),
            (
                "shared_buffers = '8000GB'",
                Cause::OutOfMemory,
                "MB of shared memory",
            ),
        ] {
            let mut file = std::fs::File::create(&auto).expect("create");
            writeln!(file, "{line}").expect("write");
            let why = failure(&mut a, start.clone()).await;
            // PostgreSQL 14 loads libraries only in a real start, so the agent can only refer to the log.
            if cause == Cause::MissingLibrary
                && a.ctx.major_version().await.expect("a version") == 14
            {
                assert!(why.text.contains("see the last FATAL line"), "{why:?}");
                continue;
            }
            assert!(
                why.cause == Some(cause) && why.text.contains(named),
                "{why:?}"
            );
        }
        std::fs::write(&auto, "").expect("write");
        let other = std::net::TcpListener::bind(("127.0.0.1", a.port)).expect("free");
        let why = failure(&mut a, start.clone()).await;
        assert_eq!(why.cause, Some(Cause::PortInUse), "{why:?}");
        drop(other);
        assert_eq!(a.job(start).await, JobEnd::Done);
        assert_eq!(a.ctx.failure.diagnosis(), None);
    });
}

#[test]
fn a_failed_clone_names_the_tablespace_that_is_not_empty() {
    as_postgres(async {
        let a = primary("a", 24302, "").await;
        let space = a.root.join("space");
        std::fs::create_dir(&space).expect("create");
        let space = space.display().to_string();
        a.query(&format!("CREATE TABLESPACE s LOCATION '{space}'"))
            .await;
        let mut b = Node::new("b", 24303, "");
        let why = failure(&mut b, clone_of(&a)).await;
        assert_eq!(why.cause, Some(Cause::DirectoryNotEmpty), "{why:?}");
        assert!(why.text.contains(&space), "{why:?}");
    });
}

#[test]
fn a_delayed_standby_is_said_to_wait_for_its_delay() {
    as_postgres(async {
        let a = primary("a", 24304, "").await;
        let delayed = "postgresql: {recovery_conf: {recovery_min_apply_delay: 1h}}";
        let mut b = Node::new("b", 24305, delayed);
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        let idle = source::trouble(&b.ctx, &a.upstream()).await;
        assert_eq!(idle.cause, Some(Cause::DelayedNotStreaming), "{idle:?}");
        a.query("CREATE TABLE t()").await;
        let waits = "SELECT wait_event FROM pg_stat_activity WHERE backend_type = 'startup'";
        b.query_until(waits, "RecoveryApplyDelay").await;
        let why = source::trouble(&b.ctx, &a.upstream()).await;
        assert_eq!(why.cause, Some(Cause::ApplyDelay), "{why:?}");
        assert!(
            why.text.ends_with("recovery_min_apply_delay of 1h"),
            "{why:?}"
        );
    });
}

#[test]
fn a_socket_in_the_source_is_named_before_a_rewind_changes_anything() {
    as_postgres(async {
        let inside =
            "postgresql: {use_unix_socket: false, parameters: {unix_socket_directories: '.'}}";
        let (mut a, b) = diverged(24306, "", inside).await;
        if a.ctx.major_version().await.expect("a version") == 14 {
            // This version's pg_rewind copes with the socket, so the agent must not refuse.
            assert_eq!(a.job(rewind(&b)).await, JobEnd::Done);
            return;
        }
        let why = failure(&mut a, rewind(&b)).await;
        assert_eq!(why.cause, Some(Cause::SocketInDataDir), "{why:?}");
        assert!(why.text.contains(".s.PGSQL.24307"), "{why:?}");
        assert_eq!(pgdata::look(&a.data()), DataDir::Initialised);
    });
}

fn remove_wal(node: &Node) {
    let wal = std::fs::read_dir(node.data().join("pg_wal")).expect("listed");
    for entry in wal.flatten().filter(|entry| entry.file_name().len() == 24) {
        std::fs::remove_file(entry.path()).expect("remove");
    }
}

#[test]
fn a_rewind_that_cannot_start_leaves_the_data_usable() {
    as_postgres(async {
        let absent = "postgresql: {bin_name: {pg_rewind: absent}}";
        let (mut a, b) = diverged(24330, absent, "").await;
        let why = failure(&mut a, rewind(&b)).await.text;
        assert!(why.contains("absent"), "{why}");
        assert_eq!(pgdata::look(&a.data()), DataDir::Initialised);
    });
}

#[test]
fn a_rewind_that_is_cancelled_before_its_first_change_leaves_the_data_usable() {
    as_postgres(async {
        let dir = tempfile::tempdir().expect("a directory");
        let waiting = dir.path().join("waiting");
        let setting = format!(
            "{{restore_command: 'touch {}; sleep 600'}}",
            waiting.display()
        );
        let archive = format!("postgresql: {{parameters: {setting}, recovery_conf: {setting}}}");
        let (mut a, b) = diverged(24332, &archive, "").await;
        remove_wal(&a);
        let id = a.start(rewind(&b));
        a.phase_of(id, "pg_rewind").await;
        while !waiting.exists() {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        a.driver.cancel(id);
        assert_eq!(a.end_of(id).await, JobEnd::Cancelled);
        assert!(pgdata::has_signal_file(&a.data()));
        assert_eq!(pgdata::look(&a.data()), DataDir::Initialised);
    });
}

#[test]
fn a_rewind_that_lacks_wal_does_not_show_the_restore_command() {
    as_postgres(async {
        let archive = "postgresql: {parameters: {restore_command: 'ACCESS_KEY=planted /bin/false %f'}, \
                       recovery_conf: {restore_command: 'ACCESS_KEY=planted /bin/false %f'}}";
        let (mut a, b) = diverged(24308, archive, "").await;
        remove_wal(&a);
        let why = failure(&mut a, rewind(&b)).await.text;
        assert!(
            why.contains("restore_command") && !why.contains("planted"),
            "{why}"
        );
    });
}

/// The end of the old primary's WAL is needed in a switchover, which waits until the candidate has received all of it.
#[test]
fn the_end_of_the_wal_is_known_without_pg_waldump() {
    as_postgres(async {
        let mut a = primary("a", 24310, "").await;
        let mut b = Node::new("b", 24311, "");
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        stop(&mut a).await;
        let data = a.data();
        let without = format!(
            "postgresql: {{data_dir: {}, bin_name: {{pg_waldump: absent}}}}",
            data.display()
        );
        let c = Node::new("c", 24312, &without);
        assert!(!c.ctx.bin("pg_waldump").exists());
        let control = controldata::read(&c.ctx).await.expect("a control file");
        let end = control.checkpoint_end.expect("calculated").to_string();
        b.query_until("SELECT pg_last_wal_receive_lsn()", &end)
            .await;
    });
}
