//! The agent reports archive failures that otherwise appear only in PostgreSQL's log.

use crate::postgres::{TIMEOUT, as_postgres, primary};
use proto::core::seen::{Job, JobEnd, StopMode, StopReason, Upstream};
use std::time::{Duration, Instant};

/// The agent reports the problem after 15 s.
const TOLD_LIMIT: Duration = Duration::from_secs(60);

#[test]
fn wal_that_cannot_be_archived_is_reported() {
    as_postgres(async {
        let parameters = "postgresql: {parameters: {archive_mode: 'on', archive_command: 'false'}}";
        let node = primary("a", 23770, parameters).await;
        node.query("CREATE TABLE t()").await;
        node.query("SELECT pg_switch_wal()").await;
        let until = Instant::now() + TOLD_LIMIT;
        let told = loop {
            match node.ctx.archiving.trouble() {
                Some(told) => break told,
                None => assert!(Instant::now() < until, "nothing is told"),
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        };
        assert!(
            told.starts_with("archive_command fails: ") && told.contains("to be archived"),
            "{told}"
        );
    });
}

/// PostgreSQL treats exit status 1 as a file that is not in the archive, and continues. A command that does not
/// exist aborts recovery.
#[test]
fn a_missing_restore_command_is_named_when_a_start_fails() {
    as_postgres(async {
        let archive = "postgresql: {recovery_conf: {restore_command: '/nowhere/fetch %f %p'}}";
        let mut node = primary("a", 23771, archive).await;
        let stop = Job::Stop {
            mode: StopMode::Fast,
            checkpoint_first: false,
            timeout: Some(TIMEOUT),
            why: StopReason::Shutdown,
        };
        assert!(matches!(node.job(stop).await, JobEnd::Stopped { .. }));
        let alone = Job::StartStandby {
            follow: Upstream::None,
            timeout: TIMEOUT,
        };
        let end = node.job(alone).await;
        assert!(matches!(end, JobEnd::Failed(_)), "{end:?}");
        let told = node.ctx.failure.text().expect("a reason");
        assert!(told.contains("restore_command failed: "), "{told}");
    });
}
