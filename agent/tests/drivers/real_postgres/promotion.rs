//! Promotions with a real PostgreSQL: the configuration before and after them, and what they write to the archive.

use crate::postgres::{Node, TIMEOUT, as_postgres, clone_of, order, primary, sql_of};
use garden_agent::postgres::{PgEvent, connect};
use proto::core::seen::{Job, JobEnd, Phase, StopMode, StopReason, Task, TaskResult, Upstream};
use proto::ids::Epoch;
use proto::wal::Timeline;
use std::path::Path;
use std::process::Command;
use support::programs::postgres_program;

fn promote(above: u32) -> Job {
    Job::Promote {
        epoch: Epoch(0),
        above: Timeline(above),
        advance_past: None,
    }
}

fn stop() -> Job {
    Job::Stop {
        mode: StopMode::Fast,
        checkpoint_first: true,
        timeout: Some(TIMEOUT),
        why: StopReason::Shutdown,
    }
}

fn add(file: &Path, line: &str) {
    let text = std::fs::read_to_string(file).expect("there");
    std::fs::write(file, format!("{text}\n{line}\n")).expect("write");
}

/// With an unknown setting, a syntax error or a missing file in any of its configuration files, PostgreSQL applies none
/// of them.
#[test]
fn a_bad_line_in_an_included_file_does_not_keep_our_settings_from_being_applied() {
    as_postgres(async {
        let mut a = primary("a", 23200, "").await;
        let base = a.data().join("postgresql.base.conf");
        add(&base, "work_mem = '5MB'");
        let wanted = |names: &str| order(7, Some(names), true);
        a.driver.configure(wanted("x"));
        assert_eq!(a.task(Task::Configure).await, TaskResult::Done);
        assert_eq!(a.query("SHOW work_mem").await.as_deref(), Some("5MB"));

        let good = std::fs::read_to_string(&base).expect("there");
        for (names, bad) in [("y", "work_men = '4MB'"), ("z", "work_mem = = 4MB")] {
            add(&base, bad);
            a.driver.configure(wanted(names));
            assert_eq!(a.task(Task::Configure).await, TaskResult::Done, "{bad}");
            let shown = a.query("SHOW synchronous_standby_names").await;
            assert_eq!(shown.as_deref(), Some(names));
            assert_eq!(
                a.query("SHOW work_mem").await.as_deref(),
                Some("5MB"),
                "{bad}"
            );
            std::fs::write(&base, &good).expect("write");
        }
        // After the line is corrected, PostgreSQL applies the file again.
        add(&base, "work_mem = '6MB'");
        a.driver.configure(wanted(""));
        assert_eq!(a.task(Task::Configure).await, TaskResult::Done);
        assert_eq!(a.query("SHOW work_mem").await.as_deref(), Some("6MB"));
    });
}

/// On a standby, `synchronous_standby_names` has a placeholder, so that it cannot acknowledge commits alone right after
/// its promotion. A copy of its data directory must not contain it, or a server that is started from the copy would
/// wait for ever in its first commit.
#[test]
fn a_copy_of_a_standby_does_not_wait_for_synchronous_standbys() {
    as_postgres(async {
        let a = primary("a", 23210, "").await;
        let mut b = Node::with_cluster("b", 23211, "", |cluster| {
            cluster.synchronous_mode = proto::config::SyncMode::Quorum;
        });
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        let shown = "SHOW synchronous_standby_names";
        let placeholder = proto::core::judge::standby_names::placeholder();
        assert_eq!(b.query(shown).await, Some(placeholder.clone()));

        // The placeholder also survives a reload that somebody else has triggered.
        b.query("SELECT pg_reload_conf()").await;
        b.driver.configure(order(7, None, false));
        assert_eq!(b.task(Task::Configure).await, TaskResult::Done);
        assert_eq!(b.query(shown).await, Some(placeholder.clone()));

        let copy = b.root.join("copy");
        copy_of(&b, &copy);
        assert_eq!(alone(&copy, 23212, "CREATE TABLE t(); SELECT 1"), "1");

        // The placeholder is still there when the standby stops following, as before a promotion.
        let follow = Job::Follow {
            follow: Upstream::None,
        };
        assert_eq!(b.job(follow).await, JobEnd::Done);
        assert_eq!(b.query(shown).await, Some(placeholder));
    });
}

/// Somebody has changed the superuser's password only in the database, so PostgreSQL refuses every new login of the
/// agent, also on the standbys. A standby must still be able to take over when the primary is lost.
#[test]
fn a_standby_that_refuses_our_logins_can_still_be_promoted() {
    as_postgres(async {
        let mut a = primary("a", 23240, "").await;
        let mut b = Node::with_cluster("b", 23241, "", |cluster| {
            cluster.synchronous_mode = proto::config::SyncMode::On;
        });
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        a.query("ALTER USER postgres PASSWORD 'another'").await;
        let until = std::time::Instant::now() + TIMEOUT;
        while connect::superuser_to(&b.ctx, None, "test").await.is_ok() {
            assert!(std::time::Instant::now() < until, "it is not replayed");
        }
        let crash = Job::Stop {
            mode: StopMode::Immediate,
            checkpoint_first: false,
            timeout: Some(TIMEOUT),
            why: StopReason::TooSlow,
        };
        assert_eq!(a.job(crash).await, JobEnd::Stopped { shutdown: None });

        let wanted = |names: &str| order(7, Some(names), true);
        let shown = "SHOW synchronous_standby_names";
        b.driver.configure(wanted(""));
        assert_eq!(b.task(Task::Configure).await, TaskResult::Done);
        assert_eq!(b.query(shown).await.as_deref(), Some(""));
        assert_eq!(b.job(promote(1)).await, JobEnd::Done);
        b.query("CREATE TABLE t()").await;
        // The agent can still change `synchronous_standby_names`.
        b.driver.configure(wanted("nobody"));
        assert_eq!(b.task(Task::Configure).await, TaskResult::Done);
        assert_eq!(b.query(shown).await.as_deref(), Some("nobody"));
        let alone = connect::superuser(&b.ctx)
            .await
            .expect("the monitoring session");
        let alone = alone.simple_query("SET synchronous_commit = on; CREATE TABLE public.u()");
        let waits = tokio::time::timeout(std::time::Duration::from_secs(1), alone).await;
        assert!(
            waits.is_err(),
            "a commit was acknowledged that no other server has"
        );
    });
}

fn run(mut command: Command) -> String {
    let output = command.output().expect("it runs");
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{command:?}: {errors}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Makes a base backup with `pg_basebackup`.
fn copy_of(node: &Node, to: &Path) {
    let mut backup = Command::new(postgres_program("pg_basebackup"));
    backup.args(["-c", "fast", "--no-sync", "-X", "stream", "-D"]);
    backup.arg(to).arg("-d");
    backup.arg(format!(
        "host=127.0.0.1 port={} user=replicator password=rep",
        node.port
    ));
    run(backup);
}

/// Starts a copy without an agent, runs a query on it, and stops it.
fn alone(dir: &Path, port: u16, sql: &str) -> String {
    for signal in ["standby.signal", "recovery.signal"] {
        let _ = std::fs::remove_file(dir.join(signal));
    }
    asked(dir, port, sql)
}

fn asked(dir: &Path, port: u16, sql: &str) -> String {
    let socket = dir.parent().expect("a parent");
    let rules = dir.join("pg_hba.conf");
    std::fs::write(&rules, "local all all trust\n").expect("write");
    let ctl = |what: &str| {
        let mut ctl = Command::new(postgres_program("pg_ctl"));
        ctl.arg("-D").arg(dir).args(["-w", "-t", "60", "-l"]);
        ctl.arg(dir.join("by-hand.log")).arg(what);
        ctl.stdout(std::process::Stdio::null());
        ctl
    };
    let mut start = ctl("start");
    start.arg("-o").arg(format!(
        "-p {port} -c listen_addresses='' -c unix_socket_directories='{}' -c hba_file='{}' -c archive_mode=off -c logging_collector=off",
        socket.display(),
        rules.display()
    ));
    let started = start.status().expect("it runs");
    let log = std::fs::read_to_string(dir.join("by-hand.log")).unwrap_or_default();
    assert!(started.success(), "{log}");
    let ask = || {
        let mut psql = Command::new(postgres_program("psql"));
        psql.args(["-XAtq", "-U", "postgres", "-d", "postgres", "-p"]);
        psql.arg(port.to_string()).arg("-h").arg(socket);
        psql.env("PGOPTIONS", "-c statement_timeout=20s");
        psql.args(["-c", sql]).output().expect("it runs")
    };
    // For pg_ctl, a server in recovery that accepts no connections counts as started.
    let until = std::time::Instant::now() + TIMEOUT;
    let mut answer = ask();
    while !answer.status.success() && std::time::Instant::now() < until {
        std::thread::sleep(std::time::Duration::from_millis(50));
        answer = ask();
    }
    let mut end = ctl("stop");
    end.args(["-m", "immediate"]);
    let _ = end.status();
    let errors = String::from_utf8_lossy(&answer.stderr);
    assert!(answer.status.success(), "{errors}\n{log}");
    String::from_utf8_lossy(&answer.stdout).trim().to_owned()
}

/// The archive does not answer, so a promotion waits for `restore_command`. The agent says so, and the server can be
/// stopped all the same.
#[test]
fn a_promotion_names_the_command_it_waits_for_and_can_be_cancelled() {
    as_postgres(async {
        let a = primary("a", 23230, "").await;
        let flag = a.root.join("hang");
        let extra = format!(
            "postgresql: {{recovery_conf: {{restore_command: 'test -e {} && sleep 300; false'}}}}",
            flag.display()
        );
        let mut b = Node::new("b", 23231, &extra);
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        std::fs::write(&flag, "").expect("write");
        let id = b.start(promote(1));
        let told = b
            .next(|event| match event {
                PgEvent::JobPhase {
                    phase: Phase::Promoting(delay),
                    ..
                } => delay,
                _ => None,
            })
            .await;
        assert!(
            told.contains("restore_command has been running for"),
            "{told}"
        );
        b.driver.cancel(id);
        assert_eq!(b.end_of(id).await, JobEnd::Cancelled);
        let stop = Job::Stop {
            mode: StopMode::Immediate,
            checkpoint_first: false,
            timeout: Some(TIMEOUT),
            why: StopReason::TooSlow,
        };
        assert_eq!(b.job(stop).await, JobEnd::Stopped { shutdown: None });
        // The server is a standby again, as before.
        std::fs::remove_file(&flag).expect("there");
        let start = Job::StartStandby {
            follow: a.upstream(),
            timeout: TIMEOUT,
        };
        assert_eq!(b.job(start).await, JobEnd::Done);
        b.streams_from(&a).await;
    });
}

/// The rows of `t` in this backup after a recovery to the latest timeline, up to a restore point if one is named.
fn restored(root: &Path, backup: &Path, restore: &str, target: &str) -> String {
    let dir = root.join(format!("restored{target}"));
    let _ = std::fs::remove_dir_all(&dir);
    let mut copy = Command::new("cp");
    copy.arg("-a").arg(backup).arg(&dir);
    run(copy);
    let target = match target {
        "" => String::new(),
        name => format!("recovery_target_name = '{name}'\nrecovery_target_action = 'promote'\n"),
    };
    // No connections are possible before the recovery has ended.
    let recovery = format!(
        "restore_command = '{restore}'\nrecovery_target_timeline = 'latest'\nhot_standby = 'off'\n{target}"
    );
    add(&dir.join("postgresql.conf"), &recovery);
    std::fs::write(dir.join("recovery.signal"), "").expect("write");
    let rows = asked(&dir, 23221, "SELECT count(*) FROM t");
    println!("restored to {target:?}: {rows} rows");
    rows
}

#[test]
fn configuration_reaches_new_sessions_before_the_task_ends() {
    as_postgres(async {
        let mut a = primary("a", 23080, "").await;
        let wanted = |names: &str| order(7, Some(names), true);
        for names in ["x", "ANY 1 (x,y)", ""] {
            a.driver.configure(wanted(names));
            assert_eq!(a.task(Task::Configure).await, TaskResult::Done);
            let shown = a.query("SHOW synchronous_standby_names").await;
            assert_eq!(shown.as_deref(), Some(names));
        }
        let sample = a
            .sample(|pg| pg.conf.as_ref().is_some_and(|conf| conf.generation == 7))
            .await;
        assert!(sample.conf.as_ref().expect("known").as_primary);
        a.driver.checkpoint();
        assert_eq!(a.task(Task::Checkpoint).await, TaskResult::Done);
        a.driver.lineage("a".into(), a.upstream());
        let told = a
            .next(|event| match event {
                PgEvent::Lineage(lineage) => Some(lineage),
                _ => None,
            })
            .await;
        assert_eq!(told.history.timeline, Timeline(1));
    });
}

/// A server goes through a promotion that fails and through three failovers, each of which skips a timeline number.
#[test]
fn a_backup_can_be_restored_across_skipped_timelines() {
    as_postgres(async {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let archive = temp.path().to_path_buf();
        let at = archive.display();
        let restore = format!("cp {at}/%f %p");
        let extra = format!(
            "postgresql: {{parameters: {{archive_mode: 'on', archive_command: 'test ! -f {at}/%f && cp %p {at}/%f'}}, \
                 recovery_conf: {{restore_command: '{restore}'}}}}"
        );
        let mut a = primary("a", 23220, &extra).await;
        a.query("CREATE TABLE t(n int)").await;
        let backup = a.root.join("backup");
        copy_of(&a, &backup);
        let standby = || Job::StartStandby {
            follow: Upstream::None,
            timeout: TIMEOUT,
        };
        // The numbers 2, 4 and 6 were taken by members whose promotions failed.
        for (failover, taken) in [(1, 2), (2, 4), (3, 6)] {
            let insert = format!("INSERT INTO t VALUES ({failover})");
            a.query(&insert).await;
            assert!(matches!(a.job(stop()).await, JobEnd::Stopped { .. }));
            assert_eq!(a.job(standby()).await, JobEnd::Done);
            assert_eq!(a.job(promote(taken)).await, JobEnd::Done);
            a.query(&insert).await;
            a.query(&format!(
                "SELECT pg_create_restore_point('after_{failover}')"
            ))
            .await;
        }
        a.query("SELECT pg_switch_wal()").await;
        a.query_until(
            "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%ready'",
            "0",
        )
        .await;
        a.sample(|pg| sql_of(pg).is_some()).await;
        let there = |number: u32| archive.join(format!("{number:08X}.history")).exists();
        let until = std::time::Instant::now() + TIMEOUT;
        while !(2..=7).all(there) {
            assert!(
                std::time::Instant::now() < until,
                "{:?}",
                (2..=7).map(there).collect::<Vec<_>>()
            );
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        let rows = |target| restored(&a.root, &backup, &restore, target);
        for (target, expected) in [
            ("", "6"),
            ("after_1", "2"),
            ("after_2", "4"),
            ("after_3", "6"),
        ] {
            assert_eq!(rows(target), expected, "{target}");
        }
        // This shows why the archive needs a history file for a skipped number: without it, recovery stops there.
        std::fs::remove_file(archive.join("00000004.history")).expect("there");
        assert_eq!(rows(""), "3", "up to the second failover, and no error");
    });
}

/// The primary is lost when the standbys have only the first part of a record that continues in the next segment, as
/// when it had no space for that segment. Nobody writes to its successor.
#[test]
fn a_standby_with_a_torn_record_follows_an_idle_successor() {
    as_postgres(async {
        let mut a = primary("a", 23260, "").await;
        let (mut b, mut c) = (Node::new("b", 23261, ""), Node::new("c", 23262, ""));
        for standby in [&mut b, &mut c] {
            assert_eq!(standby.job(clone_of(&a)).await, JobEnd::Done);
            standby.streams_from(&a).await;
        }
        a.query("SELECT pg_switch_wal()").await;
        let next = "SELECT pg_walfile_name(pg_current_wal_insert_lsn() + 16777216)";
        let next = a.query(next).await.expect("a name");
        let obstacles = [&b, &c].map(|standby| standby.data().join("pg_wal").join(&next));
        for obstacle in &obstacles {
            std::fs::create_dir(obstacle).expect("a segment that cannot be written");
        }
        let message =
            |size| format!("SELECT pg_logical_emit_message(true, '', repeat('x', {size}))");
        a.query(&message(16_400_000)).await;
        a.query(&message(1_000_000)).await;
        for standby in [&b, &c] {
            let offset = "SELECT (pg_last_wal_receive_lsn() - pg_last_wal_replay_lsn() < 1000000 \
                          AND pg_last_wal_receive_lsn() > pg_last_wal_replay_lsn() \
                          AND (pg_last_wal_receive_lsn() - '0/0') % 16777216 = 0)::text";
            standby.query_until(offset, "true").await;
        }
        let crash = Job::Stop {
            mode: StopMode::Immediate,
            checkpoint_first: false,
            timeout: Some(TIMEOUT),
            why: StopReason::TooSlow,
        };
        assert_eq!(a.job(crash).await, JobEnd::Stopped { shutdown: None });
        for obstacle in &obstacles {
            std::fs::remove_dir(obstacle).expect("there");
        }

        assert_eq!(b.job(promote(1)).await, JobEnd::Done);
        let follow = b.upstream();
        assert_eq!(c.job(Job::Follow { follow }).await, JobEnd::Done);
        let follows =
            "SELECT count(*) FROM pg_stat_replication WHERE replay_lsn = pg_current_wal_lsn()";
        let until = std::time::Instant::now() + TIMEOUT;
        while b.query(follows).await.as_deref() != Some("1") {
            assert!(std::time::Instant::now() < until, "c does not follow");
            // PostgreSQL may panic when it gives up the record. The HA rules then start it again.
            if c.guardian.postmaster().is_none() {
                let (follow, timeout) = (b.upstream(), TIMEOUT);
                c.job(Job::StartStandby { follow, timeout }).await;
            }
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    });
}
