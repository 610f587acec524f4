//! The jobs of the PostgreSQL driver against a real server, with a guardian of its own for each member.

use crate::postgres::{Node, TIMEOUT, as_postgres, clone_of, order, primary, sql_of};
use garden_agent::postgres::connect::lineage;
use garden_agent::postgres::pgdata::{self, DurableState, FoundState};
use proto::core::judge::remedy::divergence::{self, Divergence};
use proto::core::seen::{
    DataDir, Failure, Job, JobEnd, LocalPostgres, Process, StopMode, StopReason, Task, TaskResult,
    Upstream,
};
use proto::ids::Epoch;
use proto::wal::{Lsn, Timeline};
use std::time::{Duration, Instant};

fn stop(mode: StopMode) -> Job {
    Job::Stop {
        mode,
        checkpoint_first: true,
        timeout: Some(TIMEOUT),
        why: StopReason::Shutdown,
    }
}

fn standby_of(source: &Node) -> Job {
    Job::StartStandby {
        follow: source.upstream(),
        timeout: TIMEOUT,
    }
}

fn why(end: &JobEnd) -> String {
    match end {
        JobEnd::Failed(
            Failure::PrePromote(why)
            | Failure::SourceUnavailable(why)
            | Failure::HalfDone(why)
            | Failure::Place(why)
            | Failure::Other(why),
        ) => why.clone(),
        other => panic!("should have failed: {other:?}"),
    }
}

async fn done(node: &mut Node, job: Job) {
    assert_eq!(node.job(job).await, JobEnd::Done);
}

fn promote() -> Job {
    Job::Promote {
        epoch: Epoch(0),
        above: Timeline::FIRST,
        advance_past: None,
    }
}

fn follow(source: &Node) -> Job {
    Job::Follow {
        follow: source.upstream(),
    }
}

async fn standby(name: &'static str, port: u16, source: &Node) -> Node {
    let mut node = Node::new(name, port, "");
    assert_eq!(node.job(clone_of(source)).await, JobEnd::Done);
    node.streams_from(source).await;
    node
}

#[test]
fn a_bootstrapped_cluster_has_its_roles_and_survives_stop_and_start() {
    as_postgres(async {
        let mut a = primary("a", 23000, "").await;
        let roles = "SELECT string_agg(rolname || rolsuper || rolreplication, ',' ORDER BY 1) \
                     FROM pg_roles WHERE rolname !~ '^pg_'";
        assert_eq!(
            a.query(roles).await.as_deref(),
            Some("postgrestruetrue,replicatorfalsetrue,rewinderfalsefalse")
        );
        assert!(!a.data().join("garden.unfinished").exists());
        assert!(a.data().join("pg_hba.conf.backup").exists());

        let end = a.job(stop(StopMode::Fast)).await;
        let JobEnd::Stopped {
            shutdown: Some((timeline, lsn)),
        } = end
        else {
            panic!("{end:?}")
        };
        assert_eq!(timeline, Timeline(1));
        assert!(lsn > Lsn(0x0100_0000), "{lsn}");
        a.sample(|pg| pg.process == Process::Gone).await;
        assert_eq!(
            a.job(stop(StopMode::Fast)).await,
            end,
            "stopping twice gives the same position"
        );

        done(&mut a, Job::StartPrimary { timeout: TIMEOUT }).await;
        assert!(
            why(&a.job(Job::StartPrimary { timeout: TIMEOUT }).await)
                .contains("is already running")
        );
        let sample = a.sample(|pg| sql_of(pg).is_some()).await;
        assert!(!sql_of(&sample).expect("just checked").in_recovery);
        let restart = Job::Restart {
            timeout: TIMEOUT,
            request: None,
            follow: Upstream::None,
        };
        let before = a.query("SELECT pg_postmaster_start_time()").await;
        assert_eq!(a.job(restart).await, JobEnd::Done);
        assert_ne!(a.query("SELECT pg_postmaster_start_time()").await, before);
        assert_eq!(
            a.job(stop(StopMode::Immediate)).await,
            JobEnd::Stopped { shutdown: None },
            "an immediate stop has no shutdown position"
        );
    });
}

#[test]
fn shutdown_position_reaches_the_standby() {
    as_postgres(async {
        let mut a = primary("a", 23010, "").await;
        let mut b = standby("b", 23011, &a).await;
        a.query("CREATE TABLE t AS SELECT generate_series(1, 1000)")
            .await;
        let started = Instant::now();
        let end = a.job(stop(StopMode::Fast)).await;
        println!("stop with checkpoint: {:?}", started.elapsed());
        let JobEnd::Stopped {
            shutdown: Some((_, lsn)),
        } = end
        else {
            panic!("{end:?}")
        };
        let sample = b
            .sample(|pg| sql_of(pg).is_some_and(|sql| sql.receive_lsn >= lsn))
            .await;
        assert_eq!(sql_of(&sample).expect("just checked").receive_lsn, lsn);

        let started = Instant::now();
        done(&mut b, promote()).await;
        println!("promotion: {:?}", started.elapsed());
        assert_eq!(
            b.query("SELECT count(*) FROM t").await.as_deref(),
            Some("1000")
        );
        // The stop was orderly, so no rewind is necessary.
        assert_eq!(a.job(standby_of(&b)).await, JobEnd::Done);
        a.streams_from(&b).await;
    });
}

/// If two members were promoted from the same timeline one after the other, both would choose the same number for the
/// new one, and their WAL could not be told apart (S4).
#[test]
fn a_promotion_skips_timelines_that_exist_and_others_can_follow() {
    as_postgres(async {
        let mut a = primary("a", 23080, "").await;
        let mut b = standby("b", 23081, &a).await;
        let mut c = standby("c", 23082, &a).await;
        a.query("CREATE TABLE t AS SELECT 1 AS n").await;
        assert!(matches!(
            a.job(stop(StopMode::Fast)).await,
            JobEnd::Stopped { .. }
        ));
        let promote = Job::Promote {
            epoch: Epoch(0),
            above: Timeline(3),
            advance_past: None,
        };
        assert_eq!(b.job(promote).await, JobEnd::Done);
        let timeline = "SELECT substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)";
        assert_eq!(b.query(timeline).await.as_deref(), Some("00000004"));

        done(&mut c, follow(&b)).await;
        c.streams_from(&b).await;
        b.query("UPDATE t SET n = 2").await;
        c.query_until("SELECT n::text FROM t", "2").await;
        // The old primary can follow, too, and also after a restart of both.
        assert_eq!(a.job(standby_of(&b)).await, JobEnd::Done);
        a.streams_from(&b).await;
        let restart = |follow| Job::Restart {
            timeout: TIMEOUT,
            request: None,
            follow,
        };
        assert_eq!(b.job(restart(Upstream::None)).await, JobEnd::Done);
        assert_eq!(c.job(restart(b.upstream())).await, JobEnd::Done);
        c.streams_from(&b).await;
    });
}

#[test]
fn a_diverged_primary_is_rewound_and_others_follow_by_reload() {
    as_postgres(async {
        let mut a = primary("a", 23020, "").await;
        let mut b = standby("b", 23021, &a).await;
        let mut c = standby("c", 23022, &a).await;
        a.query("CREATE TABLE t(who text)").await;
        let lsn = a
            .query("SELECT pg_current_wal_lsn()")
            .await
            .expect("a position");
        let lsn: Lsn = lsn.parse().expect("well formed");
        for node in [&mut b, &mut c] {
            node.sample(|pg| sql_of(pg).is_some_and(|sql| sql.replay_lsn >= lsn))
                .await;
        }
        done(&mut b, promote()).await;
        b.query("INSERT INTO t VALUES ('b')").await;

        let before = c.query("SELECT pg_postmaster_start_time()").await;
        done(&mut c, follow(&b)).await;
        c.streams_from(&b).await;
        c.query_until("SELECT string_agg(who, ',') FROM t", "b")
            .await;
        assert_eq!(
            c.query("SELECT pg_postmaster_start_time()").await,
            before,
            "no restart"
        );
        let sample = c.sample(|pg| *pg.upstream() == b.upstream()).await;
        assert!(!sample.conf.as_ref().expect("known").as_primary);

        // The old primary writes some more WAL, and is then killed without a shutdown checkpoint.
        a.query("INSERT INTO t VALUES ('a')").await;
        a.job(stop(StopMode::Immediate)).await;
        let rewind = |source: &Node| Job::Rewind {
            source: source.upstream(),
        };
        let end = a.job(rewind(&c)).await;
        assert!(
            matches!(end, JobEnd::Failed(Failure::SourceUnavailable(_))),
            "{end:?}"
        );
        done(&mut a, rewind(&b)).await;
        assert_eq!(pgdata::look(&a.data()), DataDir::Initialised);
        done(&mut a, standby_of(&b)).await;
        a.streams_from(&b).await;
        a.query_until("SELECT string_agg(who, ',') FROM t", "b")
            .await;

        let told = lineage::ask(&a.ctx, "b".into(), &b.upstream())
            .await
            .expect("an answer");
        assert!(told.is_primary);
        assert_eq!(told.history.timeline, Timeline(2));
        assert!(
            told.history
                .switch_point(Timeline(1))
                .is_some_and(|point| point >= lsn)
        );
        let told = lineage::ask(&a.ctx, "c".into(), &c.upstream())
            .await
            .expect("an answer");
        assert!(!told.is_primary);
    });
}

/// Shows why a standby's WAL must be compared with a leader's history before the standby connects (S3). If its WAL
/// extends past the start of the leader's timeline, PostgreSQL considers it ahead, and acknowledges commits that the
/// standby does not have.
#[test]
fn a_diverged_standby_acknowledges_what_it_does_not_have() {
    as_postgres(async {
        let mut a = primary("a", 23130, "").await;
        let mut b = standby("b", 23131, &a).await;
        // Write something, so that the new timeline does not begin exactly at the beginning of a WAL segment.
        a.query("CREATE TABLE first AS SELECT 1 AS one").await;
        b.query_until("SELECT to_regclass('first') IS NOT NULL", "t")
            .await;
        let alone = Job::Follow {
            follow: Upstream::None,
        };
        assert_eq!(b.job(alone).await, JobEnd::Done);
        a.query("CREATE TABLE more AS SELECT g FROM generate_series(1, 100000) g")
            .await;
        a.job(stop(StopMode::Immediate)).await;
        let promote = Job::Promote {
            epoch: Epoch(1),
            above: Timeline::FIRST,
            advance_past: None,
        };
        assert_eq!(b.job(promote).await, JobEnd::Done);
        b.query("CREATE TABLE only_here(i int)").await;
        b.query("SELECT pg_create_physical_replication_slot('a')")
            .await;
        b.driver.configure(order(7, Some("a"), true));
        assert_eq!(b.task(Task::Configure).await, TaskResult::Done);
        b.query_until("SHOW synchronous_standby_names", "a").await;

        // Rejoin the crashed primary as the agent would: start it without an upstream, then compare its WAL with the
        // leader's.
        let start = Job::StartStandby {
            follow: Upstream::None,
            timeout: TIMEOUT,
        };
        assert_eq!(a.job(start).await, JobEnd::Done);
        let lineage = lineage::ask(&a.ctx, "b".into(), &b.upstream())
            .await
            .expect("an answer");
        let beyond =
            |pg: &LocalPostgres| matches!(divergence::check(pg, &lineage), Divergence::Need { .. });
        a.sample(beyond).await;
        let client = b.session().await;
        let commit = tokio::spawn(async move {
            client
                .simple_query("INSERT INTO only_here VALUES (1)")
                .await
        });
        let waiting = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        while b.query(waiting).await.is_none() && !commit.is_finished() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert!(!commit.is_finished(), "no standby has connected yet");

        done(&mut a, follow(&b)).await;
        let returned = tokio::time::timeout(TIMEOUT, commit).await;
        assert!(
            matches!(returned, Ok(Ok(Ok(_)))),
            "if PostgreSQL now compares by itself, `may_be_ahead` is not needed any more"
        );
        let there = a.query("SELECT to_regclass('only_here') IS NULL").await;
        assert_eq!(there.as_deref(), Some("t"));
    });
}

#[test]
fn a_clone_requests_a_fast_checkpoint() {
    as_postgres(async {
        let logged = "postgresql: {parameters: {log_replication_commands: on}}";
        let a = primary("a", 23034, logged).await;
        let _b = standby("b", 23035, &a).await;
        let log = std::fs::read_to_string(a.data().join("log/server.log")).expect("a log");
        let command = log.lines().find(|line| line.contains("BASE_BACKUP"));
        let command = command.expect("a base backup").to_lowercase();
        assert!(command.contains("fast"), "{command}");
    });
}

#[test]
fn a_cancelled_clone_restarts_from_scratch() {
    as_postgres(async {
        let a = primary("a", 23030, "").await;
        let slow = "postgresql: {basebackup: [{max-rate: 8M}]}";
        let mut b = Node::new("b", 23031, slow);
        let id = b.start(clone_of(&a));
        b.phase_of(id, "basebackup").await;
        b.sample(|pg| matches!(pg.data_dir, DataDir::Unfinished(_)))
            .await;
        b.driver.cancel(id);
        assert_eq!(b.end_of(id).await, JobEnd::Cancelled);
        assert!(b.data().join("garden.unfinished").exists());
        assert!(matches!(pgdata::look(&b.data()), DataDir::Unfinished(_)));
        let end = b.job(standby_of(&a)).await;
        assert!(
            matches!(end, JobEnd::Failed(Failure::HalfDone(_))),
            "{end:?}"
        );
        a.query_until("SELECT count(*) FROM pg_stat_replication", "0")
            .await;

        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        assert!(!b.data().join("garden.unfinished").exists());
    });
}

#[test]
fn the_last_copy_of_the_data_is_never_removed() {
    as_postgres(async {
        let mut a = primary("a", 23040, "").await;
        let mut b = standby("b", 23041, &a).await;
        let from = |node: &Node| Job::Reinitialize {
            source: node.upstream(),
            follow: node.upstream(),
            basebackup_only: true,
            request: Some(2),
            second_copies: Vec::new(),
        };
        assert!(
            why(&a.job(from(&b)).await).contains("last copy"),
            "a standby is no proof"
        );
        a.query("CREATE TABLE t()").await;

        let again = Job::Reinitialize {
            source: a.upstream(),
            follow: a.upstream(),
            basebackup_only: true,
            request: Some(1),
            second_copies: Vec::new(),
        };
        let before = std::fs::metadata(b.data().join("PG_VERSION"))
            .expect("there")
            .modified()
            .ok();
        assert_eq!(b.job(again.clone()).await, JobEnd::Done);
        b.streams_from(&a).await;
        let after = std::fs::metadata(b.data().join("PG_VERSION"))
            .expect("there")
            .modified()
            .ok();
        assert_ne!(before, after);

        // A recent response of the leader does not prove that the leader is still running.
        b.driver.lineage("a".into(), a.upstream());
        assert_eq!(b.task(Task::Lineage).await, TaskResult::Done);

        a.job(stop(StopMode::Fast)).await;
        assert!(why(&a.job(from(&b)).await).contains("last copy"));
        let end = b.job(again).await;
        assert!(
            matches!(end, JobEnd::Failed(Failure::SourceUnavailable(_))),
            "{end:?}"
        );
        assert!(why(&b.job(from(&b)).await).contains("last copy"));
        for node in [&a, &b] {
            assert_eq!(pgdata::look(&node.data()), DataDir::Initialised);
        }
    });
}

#[test]
fn a_standby_receives_no_wal_until_its_cut_off_is_withdrawn() {
    as_postgres(async {
        let a = primary("a", 23050, "").await;
        let mut b = standby("b", 23051, &a).await;
        b.driver.note_wal_epoch(Epoch(4));
        b.sample(|pg| pg.wal_epoch == Epoch(4)).await;
        let started = Instant::now();
        b.driver.cut_off(Epoch(4));
        let TaskResult::CutOff(cut_off) = b.task(Task::CutOff).await else {
            panic!("this server is a primary")
        };
        println!("promise: {:?}", started.elapsed());
        assert_eq!((cut_off.epoch, cut_off.wal_epoch), (Epoch(4), Epoch(4)));
        assert_eq!(cut_off.timeline, Timeline(1));
        let stored = DurableState {
            cut_off_epoch: Some(Epoch(4)),
            wal_epoch: Epoch(4),
            ..DurableState::default()
        };
        assert_eq!(pgdata::read_state(&b.data()), FoundState::Known(stored));

        a.query("CREATE TABLE after_the_promise()").await;
        a.query_until("SELECT count(*) FROM pg_stat_replication", "0")
            .await;
        done(&mut b, follow(&a)).await;
        let restart = Job::Restart {
            timeout: TIMEOUT,
            request: None,
            follow: a.upstream(),
        };
        done(&mut b, restart).await;
        let sample = b.sample(|pg| sql_of(pg).is_some()).await;
        let sql = sql_of(&sample).expect("just checked");
        assert_eq!(sql.receiver, None);
        assert!(
            sql.replay_lsn <= cut_off.lsn,
            "{} > {}",
            sql.replay_lsn,
            cut_off.lsn
        );
        assert_eq!(sample.cut_off_epoch, Some(Epoch(4)));

        b.driver.withdraw(Epoch(3));
        assert_eq!(b.task(Task::CutOff).await, TaskResult::Done);
        assert_eq!(
            pgdata::read_state(&b.data()),
            FoundState::Known(stored),
            "an earlier epoch"
        );
        b.driver.withdraw(Epoch(4));
        assert_eq!(b.task(Task::CutOff).await, TaskResult::Done);
        done(&mut b, follow(&a)).await;
        b.streams_from(&a).await;
        b.query_until(
            "SELECT count(*) FROM pg_class WHERE relname = 'after_the_promise'",
            "1",
        )
        .await;
    });
}

#[test]
fn an_interrupted_rewind_is_never_started() {
    as_postgres(async {
        let mut a = primary("a", 23060, "").await;
        a.job(stop(StopMode::Fast)).await;
        pgdata::mark_rewinding(&a.data()).expect("mark");
        let end = a.job(Job::StartPrimary { timeout: TIMEOUT }).await;
        assert!(
            matches!(end, JobEnd::Failed(Failure::HalfDone(_))),
            "{end:?}"
        );
        pgdata::clear_rewinding(&a.data()).expect("clear");
        done(&mut a, Job::StartPrimary { timeout: TIMEOUT }).await;
    });
}
