//! The WAL position of a standby after a crash, and the sampling of an idle primary.

use crate::postgres::{Node, TIMEOUT, as_postgres, clone_of, primary, sql_of};
use garden_agent::clock;
use garden_agent::postgres::PgEvent;
use proto::core::seen::{
    Failure, Job, JobEnd, Process, StopMode, StopReason, StoredGrant, Task, TaskResult, Upstream,
};
use proto::dcs::CutOffRecord;
use proto::ids::Epoch;
use proto::time::MonoTime;
use proto::wal::{Lsn, Timeline};
use std::time::Duration;

/// Settings that avoid checkpoints during the test, so that replay takes long after a crash.
const LONG_REPLAY: &str =
    "{postgresql: {parameters: {checkpoint_timeout: 30min, max_wal_size: 4GB}}}";

/// Kills all processes of the server at once, as in a power failure.
async fn crash(node: &mut Node) {
    node.guardian.fence().expect("told");
    node.sample(|pg| pg.process == Process::Gone).await;
}

/// Starts the server without an upstream. The driver may not know yet that the old one has ended, so this tries again.
async fn start_alone(node: &mut Node) {
    let alone = Job::StartStandby {
        follow: Upstream::None,
        timeout: TIMEOUT,
    };
    loop {
        match node.job(alone.clone()).await {
            JobEnd::Done => return,
            JobEnd::Failed(Failure::Other(why)) if why.contains("is already running") => {}
            other => panic!("{other:?}"),
        }
    }
}

/// Disconnects the standby from its leader and records that (a cut-off). During WAL replay this may need several
/// attempts.
async fn cut_off(node: &mut Node, epoch: Epoch) -> CutOffRecord {
    loop {
        node.driver.cut_off(epoch);
        match node.task(Task::CutOff).await {
            TaskResult::CutOff(cut_off) => return cut_off,
            TaskResult::Failed(why) => assert!(why.contains("not replayed to its end"), "{why}"),
            other => panic!("{other:?}"),
        }
    }
}

/// A standby accepts connections long before it has replayed all the WAL that it acknowledged before the crash. The LSN
/// that it reports when it disconnects from the leader (the cut-off) must include all of that WAL.
#[test]
fn a_cut_off_after_a_crash_reports_all_acknowledged_wal() {
    as_postgres(async {
        let a = primary("a", 21600, LONG_REPLAY).await;
        let mut b = Node::new("b", 21601, LONG_REPLAY);
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        a.query("CREATE TABLE t AS SELECT id, 0 AS n FROM generate_series(1, 300000) AS id")
            .await;
        for _ in 0..3 {
            a.query("UPDATE t SET n = n + 1").await;
        }
        let acknowledged = a.query("SELECT pg_current_wal_flush_lsn()").await;
        let acknowledged = acknowledged.expect("a position");
        let flushed =
            format!("SELECT count(*) FROM pg_stat_replication WHERE flush_lsn >= '{acknowledged}'");
        a.query_until(&flushed, "1").await;
        crash(&mut b).await;
        start_alone(&mut b).await;
        let cut_off = cut_off(&mut b, Epoch(4)).await;
        let acknowledged: Lsn = acknowledged.parse().expect("a position");
        assert!(
            cut_off.lsn >= acknowledged,
            "{} was acknowledged, and {} promised",
            acknowledged,
            cut_off.lsn
        );
        let known = b.sample(|pg| sql_of(pg).is_some_and(|sql| !sql.lower_bound));
        let known = known.await;
        let replayed = sql_of(&known).expect("just checked").replay_lsn;
        assert!(replayed >= acknowledged, "{replayed}");
    });
}

/// Until the next restartpoint, the control file still names the old timeline.
#[test]
fn a_standby_that_crashed_after_a_failover_is_on_the_new_timeline() {
    as_postgres(async {
        let mut a = primary("a", 21610, "").await;
        let mut b = Node::new("b", 21611, "");
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        let mut c = Node::new("c", 21612, "");
        assert_eq!(c.job(clone_of(&a)).await, JobEnd::Done);
        c.streams_from(&a).await;
        let stop = Job::Stop {
            mode: StopMode::Fast,
            checkpoint_first: true,
            timeout: Some(TIMEOUT),
            why: StopReason::Shutdown,
        };
        a.job(stop).await;
        let promote = Job::Promote {
            epoch: Epoch(1),
            above: Timeline(1),
            advance_past: None,
        };
        assert_eq!(b.job(promote).await, JobEnd::Done);
        let follow = Job::Follow {
            follow: b.upstream(),
        };
        assert_eq!(c.job(follow).await, JobEnd::Done);
        c.streams_from(&b).await;
        b.query("CREATE TABLE on_the_new_timeline()").await;
        c.query_until(
            "SELECT count(*) FROM pg_class WHERE relname = 'on_the_new_timeline'",
            "1",
        )
        .await;
        crash(&mut c).await;
        start_alone(&mut c).await;
        let known = c.sample(|pg| sql_of(pg).is_some_and(|sql| !sql.lower_bound));
        let known = known.await;
        let timeline = sql_of(&known).expect("just checked").timeline;
        assert_eq!(timeline, Some(Timeline(2)));
    });
}

#[test]
fn a_failsafe_grant_is_stored_on_disk_until_it_is_cleared() {
    as_postgres(async {
        let mut a = primary("a", 21620, "").await;
        a.sample(|pg| pg.stored_grant == StoredGrant::Unknown).await;
        let now = clock::now();
        a.driver.store_grant(now).await.expect("stored");
        // Each sample reads the time of the last failsafe grant from disk, as a restarted agent would.
        a.sample(|pg| pg.stored_grant == StoredGrant::At(now)).await;
        a.driver.forget_grant(now - Duration::from_secs(1));
        a.driver.forget_grant(now);
        a.sample(|pg| pg.stored_grant == StoredGrant::Nothing).await;
    });
}

/// An idle primary is queried this often.
const REST: Duration = Duration::from_secs(5);

/// Waits for a sample of PostgreSQL whose interval since the previous sample satisfies `fits`, and returns its time.
async fn sampled(node: &mut Node, mut last: MonoTime, fits: fn(Duration) -> bool) -> MonoTime {
    node.next(|event| match event {
        PgEvent::Sample(pg) => {
            let pause = pg.sql_at.since(std::mem::replace(&mut last, pg.sql_at));
            fits(pause).then_some(last)
        }
        _ => None,
    })
    .await
}

#[test]
fn an_idle_primary_is_rarely_queried_until_it_becomes_active() {
    as_postgres(async {
        let mut a = primary(
            "a",
            21630,
            "{postgresql: {parameters: {autovacuum: 'off'}}}",
        )
        .await;
        let client = a.session().await;
        client
            .batch_execute("SET statement_timeout = 0")
            .await
            .expect("set");
        a.driver.probe_every(Duration::from_millis(500));
        for sql in ["CREATE TABLE t ()", "SELECT pg_reload_conf()"] {
            let rested = sampled(&mut a, clock::now(), |pause| pause >= REST).await;
            client.batch_execute(sql).await.expect(sql);
            let next = sampled(&mut a, rested, |_| true).await;
            assert!(next.since(rested) < REST, "{sql} did not end the rest");
        }
    });
}

#[test]
fn the_end_of_the_wal_of_a_stopped_or_rewound_standby_is_read() {
    async fn ends_at_minimum(node: &mut Node) -> bool {
        let gone = node.sample(|pg| pg.process == Process::Gone && pg.control.is_some());
        let control = gone.await.control.clone();
        control.is_some_and(|control| control.wal_ends_at_minimum)
    }
    as_postgres(async {
        let mut a = primary("a", 23490, "").await;
        let mut b = Node::new("b", 23491, "");
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        b.query("SELECT pg_wal_replay_pause()").await;
        b.query_until("SELECT pg_get_wal_replay_pause_state()", "paused")
            .await;
        a.query("CREATE TABLE t AS SELECT 1").await;
        let behind = "SELECT (pg_last_wal_receive_lsn() > pg_last_wal_replay_lsn())::text";
        b.query_until(behind, "true").await;
        crash(&mut b).await;
        assert!(!ends_at_minimum(&mut b).await, "it has not replayed all");

        start_alone(&mut b).await;
        let (epoch, above) = (Epoch(0), Timeline::FIRST);
        assert_eq!(
            b.job(Job::Promote {
                epoch,
                above,
                advance_past: None
            })
            .await,
            JobEnd::Done
        );
        a.query("CREATE TABLE diverged AS SELECT 1").await;
        let source = b.upstream();
        assert_eq!(a.job(Job::Rewind { source }).await, JobEnd::Done);
        a.sample(|pg| {
            pg.control
                .as_ref()
                .is_some_and(|c| c.min_recovery_timeline == Timeline(2))
        })
        .await;
        assert!(ends_at_minimum(&mut a).await);

        // Simulate a busy source server that has switched to a new WAL segment by the end of the copy.
        let name = "SELECT pg_walfile_name(pg_current_wal_insert_lsn())";
        let name = b.query(name).await.expect("a name");
        std::fs::remove_file(a.data().join("pg_wal").join(name)).expect("it was copied");
        let control = a.data().join("global/pg_control");
        let control = std::fs::File::options()
            .write(true)
            .open(control)
            .expect("open");
        control
            .set_modified(std::time::SystemTime::now())
            .expect("touch");
        let touched = clock::now();
        a.sample(|pg| pg.sql_at > touched).await;
        assert!(ends_at_minimum(&mut a).await);
    });
}

/// An empty archive whose `restore_command` takes longer than `wal_retrieve_retry_interval`, so PostgreSQL retries
/// without a pause. The command hangs for segment `NAME` while the data directory has a file `hold-NAME`. Prefetching
/// is off, so that replay reaches that segment.
const SLOW_ARCHIVE: &str = "{postgresql: {\
    recovery_conf: {restore_command: 'while test -e hold-%f; do sleep 0.1; done; sleep 0.3; exit 1'}, \
    parameters: {wal_retrieve_retry_interval: 1ms, recovery_prefetch: 'off'}}}";

#[test]
fn a_standby_with_a_slow_archive_finds_the_end_of_its_wal() {
    as_postgres(async {
        let a = primary("a", 21610, "").await;
        let mut b = Node::new("b", 21611, SLOW_ARCHIVE);
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        crash(&mut b).await;
        start_alone(&mut b).await;
        let interval = b.query("SHOW wal_retrieve_retry_interval").await;
        assert_eq!(interval.as_deref(), Some("1ms"));
        b.sample(|pg| sql_of(pg).is_some_and(|sql| !sql.lower_bound))
            .await;
        let follow = Job::Follow {
            follow: a.upstream(),
        };
        assert_eq!(b.job(follow).await, JobEnd::Done);
        b.streams_from(&a).await;
    });
}

/// PostgreSQL asks the archive for each segment before it reads its own copy.
#[test]
fn a_slow_archive_that_stalls_replay_at_a_segment_switch_is_not_the_end() {
    /// How long the archive blocks replay; long enough for the agent to inspect `pg_wal`.
    const HELD: Duration = Duration::from_secs(6);
    as_postgres(async {
        let a = primary("a", 21610, "").await;
        let mut b = Node::new("b", 21611, SLOW_ARCHIVE);
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        b.query("SELECT pg_wal_replay_pause()").await;
        a.query("CREATE TABLE before_the_switch ()").await;
        b.query_until("SELECT pg_get_wal_replay_pause_state()", "paused")
            .await;
        a.query("SELECT pg_switch_wal()").await;
        a.query("CREATE TABLE after_the_switch ()").await;
        let acknowledged = a.query("SELECT pg_current_wal_flush_lsn()").await;
        let acknowledged: Lsn = acknowledged.expect("a row").parse().expect("a position");
        let flushed = format!("SELECT (pg_last_wal_receive_lsn() >= '{acknowledged}')::text");
        b.query_until(&flushed, "true").await;
        crash(&mut b).await;
        let name = format!("SELECT pg_walfile_name('{acknowledged}')");
        let name = a.query(&name).await.expect("a name");
        let hold = b.data().join(format!("hold-{name}"));
        std::fs::write(&hold, "").expect("write");
        start_alone(&mut b).await;
        let started = clock::now();
        b.sample(|pg| {
            let sql = sql_of(pg).filter(|_| pg.sql_at > started);
            sql.is_some_and(|sql| {
                assert!(sql.lower_bound && sql.replay_lsn < acknowledged, "{sql:?}");
                pg.sql_at.since(started) >= HELD
            })
        })
        .await;
        std::fs::remove_file(hold).expect("remove");
        // A cut-off must see the startup process asleep, and on a busy machine it never is with an interval of 1 ms.
        b.query("ALTER SYSTEM SET wal_retrieve_retry_interval = '250ms'")
            .await;
        let published = cut_off(&mut b, Epoch(4)).await.lsn;
        assert!(published >= acknowledged, "{published} of {acknowledged}");
    });
}

#[test]
fn a_standby_with_a_slow_archive_finds_the_end_of_its_wal_without_pg_waldump() {
    const INTERVAL: &str = "SHOW wal_retrieve_retry_interval";
    as_postgres(async {
        let extra = "{postgresql: {bin_name: {pg_waldump: missing}, \
            recovery_conf: {restore_command: 'sleep 0.3; exit 1'}, \
            parameters: {wal_retrieve_retry_interval: null}}}";
        let a = primary("a", 21640, "").await;
        let mut b = Node::new("b", 21641, extra);
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        assert_eq!(b.query(INTERVAL).await.as_deref(), Some("250ms"));
        crash(&mut b).await;
        start_alone(&mut b).await;
        assert_eq!(b.query(INTERVAL).await.as_deref(), Some("5s"));
        b.sample(|pg| sql_of(pg).is_some_and(|sql| !sql.lower_bound))
            .await;
        cut_off(&mut b, Epoch(4)).await;
        assert_eq!(b.query(INTERVAL).await.as_deref(), Some("250ms"));
    });
}

#[test]
fn a_late_result_of_pg_waldump_is_used() {
    as_postgres(async {
        use std::os::unix::fs::PermissionsExt;
        let mut a = primary("a", 23995, "").await;
        let slow = a.data().with_file_name("slow_waldump");
        let script = format!(
            "#!/bin/sh\nsleep 3\nexec {} \"$@\"\n",
            a.ctx.bin("pg_waldump").display()
        );
        std::fs::write(&slow, script).expect("write");
        std::fs::set_permissions(&slow, std::fs::Permissions::from_mode(0o755)).expect("chmod");
        let extra = format!(
            "postgresql: {{bin_name: {{pg_waldump: {}}}}}",
            slow.display()
        );
        let mut b = Node::new("b", 23996, &extra);
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        let stop = Job::Stop {
            mode: StopMode::Fast,
            checkpoint_first: false,
            timeout: Some(TIMEOUT),
            why: StopReason::Shutdown,
        };
        a.job(stop.clone()).await;
        b.query_until(
            "SELECT (pg_last_wal_receive_lsn() = pg_last_wal_replay_lsn())::text",
            "true",
        )
        .await;
        // The first restartpoint uses the shutdown checkpoint. One without a new checkpoint records the replayed position.
        b.query("CHECKPOINT").await;
        b.job(stop).await;
        b.sample(|pg| {
            pg.process == Process::Gone
                && pg.control.as_ref().is_some_and(|c| c.wal_ends_at_minimum)
        })
        .await;
        // The rules act on the first sample of a stopped server, so from now on that sample must wait for the result.
        start_alone(&mut b).await;
        b.sample(|pg| sql_of(pg).is_some()).await;
        crash(&mut b).await;
        let first = b.sample(|pg| pg.process == Process::Gone).await;
        assert!(
            first
                .control
                .as_ref()
                .is_some_and(|c| c.wal_ends_at_minimum)
        );
    });
}
