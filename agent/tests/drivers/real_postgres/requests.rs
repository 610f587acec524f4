//! Stops, restarts and reinitializations that an operator requests, with a real PostgreSQL, also if a standby or an archive
//! hangs.

use crate::postgres::{Node, TIMEOUT, as_postgres, clone_of, primary};
use garden_agent::postgres::{PgEvent, pgdata};
use garden_agent::postgres::{connect::lineage, logins};
use proto::core::seen::{Job, JobEnd, Sql, StopMode, StopReason, Upstream};
use std::path::PathBuf;
use std::time::Duration;

/// The temporary directory of the test member with this name.
fn root_of(name: &str) -> PathBuf {
    std::env::temp_dir().join(format!("garden-jobs-{}-{name}", std::process::id()))
}

fn stop(why: StopReason) -> Job {
    Job::Stop {
        mode: StopMode::Fast,
        checkpoint_first: false,
        timeout: None,
        why,
    }
}

/// An `archive_command` that waits while the file `hold` exists.
fn archives(root: &std::path::Path) -> String {
    let root = root.display();
    format!(
        "postgresql: {{parameters: {{archive_mode: 'on', archive_command: \
         'while test -e {root}/hold; do sleep 0.1; done; mkdir -p {root}/archive && cp %p {root}/archive/%f'}}}}"
    )
}

/// In a shutdown, PostgreSQL ends its sessions, writes the shutdown checkpoint, and then archives the rest of its WAL.
/// The agent must know where the WAL ends before the archiver has finished.
#[test]
fn a_stop_says_where_the_wal_ends_before_all_of_it_is_archived() {
    as_postgres(async {
        let root = root_of("a");
        let mut a = primary("a", 23700, &archives(&root)).await;
        std::fs::write(root.join("hold"), "").expect("write");
        a.query("CREATE TABLE t AS SELECT 1 AS n").await;
        let id = a.start(stop(StopReason::Switchover));
        let end = a
            .next(|event| match event {
                PgEvent::WalEnded { id: of, end } if of == id => Some(end),
                PgEvent::JobEnded(finished) => panic!("nobody was told: {finished:?}"),
                _ => None,
            })
            .await;
        assert!(
            pgdata::running_postmaster(&a.data()).is_some(),
            "its archiver is behind"
        );
        std::fs::remove_file(root.join("hold")).expect("remove");
        let shutdown = Some(end);
        assert_eq!(a.end_of(id).await, JobEnd::Stopped { shutdown });
    });
}

/// In a shutdown, PostgreSQL itself does not archive the last segment, which has the shutdown checkpoint.
#[test]
fn a_primary_that_will_follow_another_cluster_archives_the_end_of_its_wal() {
    as_postgres(async {
        let root = root_of("a");
        let mut a = primary("a", 23702, &archives(&root)).await;
        a.query("CREATE TABLE t AS SELECT 1 AS n").await;
        let end = a.job(stop(StopReason::DemoteCluster)).await;
        let JobEnd::Stopped {
            shutdown: Some((_, end)),
        } = end
        else {
            panic!("{end:?}");
        };
        let last = format!("{:08X}{:08X}{:08X}", 1, end.0 >> 32, (end.0 >> 24) & 0xff);
        let archived = std::fs::read(root.join("archive").join(&last)).expect("archived");
        let written = std::fs::read(a.data().join("pg_wal").join(&last)).expect("there");
        assert_eq!(archived, written);
        let done = format!("pg_wal/archive_status/{last}.done");
        assert!(a.data().join(done).exists(), "it is not archived twice");
    });
}

/// With an error in a file, a running server keeps its old settings, but a stopped one does not start any more.
#[test]
fn a_restart_with_broken_configuration_does_not_stop_the_server() {
    as_postgres(async {
        // The operator may also have edited pg_hba.conf.
        let mut a = primary("a", 23708, "postgresql: {pg_hba: null}").await;
        let started = "SELECT pg_postmaster_start_time()";
        let before = a.query(started).await;
        let restart = || Job::Restart {
            timeout: TIMEOUT,
            request: Some(1),
            follow: Upstream::None,
        };
        for (file, line) in [
            ("postgresql.base.conf", "work_men = '4MB'"),
            ("postgresql.base.conf", "shared_buffers = 'much'"),
            ("pg_hba.conf", "host all all 300.0.0.1/32 trust"),
        ] {
            let path = a.data().join(file);
            let good = std::fs::read_to_string(&path).expect("there");
            let number = good.lines().count() + 1;
            std::fs::write(&path, format!("{good}{line}\n")).expect("write");
            let JobEnd::Failed(why) = a.job(restart()).await else {
                panic!("{line}: it was restarted");
            };
            let place = format!("{}\" line {number}", path.display());
            assert!(why.to_string().contains(&place), "{line}: {why}");
            assert_eq!(a.query(started).await, before, "{line}");
            std::fs::write(&path, good).expect("write");
        }
        assert_eq!(a.job(restart()).await, JobEnd::Done);
        assert_ne!(a.query(started).await, before);
    });
}

/// Often only the replication user may log in over the network. That is enough to stream from a server, to copy it, and
/// to compare with it. The agent reports which other users cannot log in.
#[test]
fn a_standby_needs_only_the_replication_user() {
    as_postgres(async {
        let rules = "postgresql: {use_pg_rewind: true, pg_hba: ['local all all scram-sha-256', \
                     'local replication all scram-sha-256', \
                     'host replication replicator 127.0.0.1/32 scram-sha-256']}";
        let a = primary("a", 23710, rules).await;
        let mut b = Node::new("b", 23711, rules);
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        let told = lineage::ask(&b.ctx, "a".into(), &a.upstream()).await;
        assert!(told.expect("an answer").is_primary);
        let copy = Job::Reinitialize {
            source: a.upstream(),
            follow: a.upstream(),
            basebackup_only: false,
            request: Some(1),
            second_copies: Vec::new(),
        };
        assert_eq!(b.job(copy).await, JobEnd::Done);
        b.streams_from(&a).await;
        let Upstream::Member { name, conn_url } = a.upstream() else {
            panic!("a member")
        };
        let refused = logins(&b.ctx, &[(name.clone(), conn_url)].into()).await;
        assert_eq!(refused.len(), 1, "{refused:?}");
        let [refusal] = refused[&name].as_slice() else {
            panic!("{refused:?}")
        };
        assert_eq!(
            (refusal.user.as_str(), refusal.purpose),
            ("rewinder", "pg_rewind")
        );
        assert!(
            refusal.reason.starts_with("no pg_hba.conf entry for host"),
            "{refusal:?}"
        );
    });
}

/// Somebody has started the agent by hand, in a shell in which `psql` was used before.
#[test]
fn an_inherited_pgpassword_is_not_used_for_replication() {
    if std::env::var_os("PGPASSWORD").is_none() {
        let mut again = std::process::Command::new(std::env::current_exe().expect("this program"));
        again.args([&crate::again::this_test(), "--exact", "--nocapture"]);
        let status = again.env("PGPASSWORD", "of-a-shell").status();
        return assert!(status.expect("run again").success());
    }
    as_postgres(async {
        let a = primary("a", 23712, "").await;
        let mut b = Node::new("b", 23713, "");
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
    });
}

/// The archive does not answer, so `restore_command` never returns.
#[test]
fn a_standby_that_hangs_in_its_start_can_be_restarted_and_copied_again() {
    as_postgres(async {
        let a = primary("a", 23704, "").await;
        let root = root_of("b");
        let hangs = format!(
            "postgresql: {{recovery_conf: {{restore_command: ': %f; test ! -e {0}/hang || sleep 600; false'}}}}",
            root.display()
        );
        let mut b = Node::new("b", 23705, &hangs);
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        let restart = |timeout| Job::Restart {
            timeout,
            request: Some(1),
            follow: a.upstream(),
        };
        std::fs::write(root.join("hang"), "").expect("write");
        let end = b.job(restart(Duration::from_secs(1))).await;
        assert_eq!(end, JobEnd::StillStarting);
        b.sample(|pg| matches!(pg.sql, Sql::Rejecting)).await;
        let waits = b.next(|event| match event {
            PgEvent::Waiting(waiting) => waiting,
            _ => None,
        });
        assert!(
            waits.await.file.is_some(),
            "it is told which file is waited for"
        );
        std::fs::remove_file(root.join("hang")).expect("remove");
        assert_eq!(b.job(restart(TIMEOUT)).await, JobEnd::Done);
        b.streams_from(&a).await;
        std::fs::write(root.join("hang"), "").expect("write");
        let end = b.job(restart(Duration::from_secs(1))).await;
        assert_eq!(end, JobEnd::StillStarting);
        std::fs::remove_file(root.join("hang")).expect("remove");
        let copy = Job::Reinitialize {
            source: a.upstream(),
            follow: a.upstream(),
            basebackup_only: false,
            request: Some(2),
            second_copies: Vec::new(),
        };
        assert_eq!(b.job(copy).await, JobEnd::Done);
        b.streams_from(&a).await;
    });
}
