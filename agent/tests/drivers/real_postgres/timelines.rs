//! An archive with a timeline that no leader had, because somebody has promoted a standby by hand.

use crate::postgres::{Node, TIMEOUT, as_postgres, clone_of, primary, sql_of};
use proto::core::seen::{Job, JobEnd, LocalPostgres, StopMode, StopReason, Upstream};
use proto::ids::Epoch;
use proto::wal::Timeline;

fn promote() -> Job {
    Job::Promote {
        epoch: Epoch(0),
        above: Timeline::FIRST,
        advance_past: None,
    }
}

fn start(follow: Upstream) -> Job {
    Job::StartStandby {
        follow,
        timeout: TIMEOUT,
    }
}

/// An archive for all servers of a test, and the settings with which they use it.
fn archive() -> (tempfile::TempDir, String) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let at = dir.path().display();
    let extra = format!(
        "postgresql: {{parameters: {{archive_mode: 'on', archive_command: 'test ! -f {at}/%f && cp %p {at}/%f'}}, \
         recovery_conf: {{restore_command: 'cp {at}/%f %p'}}}}"
    );
    (dir, extra)
}

/// A primary on timeline 1, and an archive with a timeline 2 from a manual promotion.
async fn primary_beside_a_stray_timeline(port: u16, extra: &str) -> Node {
    let a = primary("a", port, extra).await;
    let mut by_hand = Node::new("b", port + 1, extra);
    assert_eq!(by_hand.job(clone_of(&a)).await, JobEnd::Done);
    by_hand.streams_from(&a).await;
    assert_eq!(by_hand.job(promote()).await, JobEnd::Done);
    let waits = "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%y.ready'";
    by_hand.query_until(waits, "0").await;
    drop(by_hand);
    a.query("CREATE TABLE t AS SELECT 1 AS n").await;
    a.query("CHECKPOINT").await;
    a
}

/// The server's `recovery_target_timeline`, if it is a number.
fn bound(pg: &LocalPostgres) -> Option<Option<Timeline>> {
    sql_of(pg).map(|sql| sql.target_timeline)
}

/// PostgreSQL takes the highest timeline in the archive for the latest one.
#[test]
fn a_standby_is_started_for_the_leaders_timeline_and_not_for_the_latest_one() {
    as_postgres(async {
        let (dir, extra) = archive();
        let mut a = primary_beside_a_stray_timeline(23250, &extra).await;
        let mut c = Node::new("c", 23252, &extra);
        let latest = c.job(clone_of(&a)).await;
        assert!(matches!(latest, JobEnd::Failed(_)), "{latest:?}");

        c.driver.leaders_timeline(Some(Timeline(1)));
        assert_eq!(c.job(start(a.upstream())).await, JobEnd::Done);
        c.streams_from(&a).await;
        c.sample(|pg| bound(pg) == Some(Some(Timeline(1)))).await;
        // A reload must keep `recovery_target_timeline`, or the member would show a pending restart.
        let follow = Job::Follow {
            follow: a.upstream(),
        };
        assert_eq!(c.job(follow).await, JobEnd::Done);
        let pending = "SELECT count(*) FROM pg_settings WHERE pending_restart";
        assert_eq!(c.query(pending).await.as_deref(), Some("0"));

        // The next promotion creates a timeline above the stray one, so `latest` is the right target again.
        let stop = Job::Stop {
            mode: StopMode::Fast,
            checkpoint_first: true,
            timeout: Some(TIMEOUT),
            why: StopReason::Shutdown,
        };
        assert!(matches!(a.job(stop).await, JobEnd::Stopped { .. }));
        a.driver.leaders_timeline(Some(Timeline(1)));
        assert_eq!(a.job(start(Upstream::None)).await, JobEnd::Done);
        assert_eq!(a.job(promote()).await, JobEnd::Done);
        c.driver.leaders_timeline(Some(Timeline(3)));
        let restart = Job::Restart {
            timeout: TIMEOUT,
            request: None,
            follow: a.upstream(),
        };
        assert_eq!(c.job(restart).await, JobEnd::Done);
        let on_it = |pg: &LocalPostgres| {
            let receiver = sql_of(pg).and_then(|sql| sql.receiver.as_ref());
            receiver.and_then(|r| r.timeline) == Some(Timeline(3)) && bound(pg) == Some(None)
        };
        c.sample(on_it).await;
        drop(dir);
    });
}

#[test]
fn a_late_response_of_the_archive_still_keeps_a_standby_on_the_leaders_timeline() {
    as_postgres(async {
        let (_dir, extra) = archive();
        let a = primary_beside_a_stray_timeline(23254, &extra).await;
        let slow = "restore_command: 'case %f in *2.history) test ! -e slow || sleep 7;; esac; ";
        let mut c = Node::new("c", 23256, &extra.replace("restore_command: '", slow));
        assert!(matches!(c.job(clone_of(&a)).await, JobEnd::Failed(_)));
        // With the copy that the failed start has restored, the agent would not need the archive.
        std::fs::remove_file(c.data().join("pg_wal/00000002.history")).expect("removed");
        std::fs::write(c.data().join("slow"), "").expect("written");
        c.driver.leaders_timeline(Some(Timeline(1)));
        assert_eq!(c.job(start(a.upstream())).await, JobEnd::Done);
        c.streams_from(&a).await;
        c.sample(|pg| bound(pg) == Some(Some(Timeline(1)))).await;
    });
}
