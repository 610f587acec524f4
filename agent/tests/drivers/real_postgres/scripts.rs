//! The operator's scripts (callbacks, `pre_promote`, custom bootstraps): their arguments, and what happens when one
//! fails.

use crate::postgres::{Node, TIMEOUT, as_postgres, clone_of, order, primary};
use garden_agent::postgres::pgdata;
use proto::core::seen::{
    DataDir, Failure, Job, JobEnd, Process, StopMode, StopReason, Task, TaskResult,
};
use proto::ids::{Epoch, SystemId};
use proto::wal::Timeline;
use std::path::Path;
use std::time::{Duration, Instant};
use support::programs::postgres_dir;

fn stop(mode: StopMode) -> Job {
    Job::Stop {
        mode,
        checkpoint_first: true,
        timeout: Some(TIMEOUT),
        why: StopReason::Shutdown,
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

#[test]
fn pre_promote_can_refuse_and_a_slow_one_can_be_cancelled() {
    as_postgres(async {
        let a = primary("a", 23070, "").await;
        let refuse = "postgresql: {pre_promote: \"/bin/sh -c 'echo not today >&2; exit 1'\"}";
        let mut b = Node::new("b", 23071, refuse);
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        let end = b
            .job(Job::Promote {
                epoch: Epoch(1),
                above: Timeline::FIRST,
                advance_past: None,
            })
            .await;
        assert!(
            matches!(&end, JobEnd::Failed(Failure::PrePromote(why)) if why.contains("not today"))
        );
        assert_eq!(
            b.query("SELECT pg_is_in_recovery()").await.as_deref(),
            Some("t")
        );
        drop(b);

        let mut c = Node::new("c", 23072, "postgresql: {pre_promote: sleep 60}");
        assert_eq!(c.job(clone_of(&a)).await, JobEnd::Done);
        let id = c.start(Job::Promote {
            epoch: Epoch(1),
            above: Timeline::FIRST,
            advance_past: None,
        });
        c.phase_of(id, "pre_promote").await;
        let second = c.job(Job::Bootstrap).await;
        assert!(why(&second).contains("is still running"), "{second:?}");
        c.driver.cancel(id);
        assert_eq!(c.end_of(id).await, JobEnd::Cancelled);
        assert_eq!(
            c.query("SELECT pg_is_in_recovery()").await.as_deref(),
            Some("t")
        );
    });
}

#[test]
fn the_data_of_a_failed_bootstrap_is_kept() {
    as_postgres(async {
        let mut a = Node::new("a", 23090, "bootstrap: {post_bootstrap: /bin/false}");
        assert!(why(&a.job(Job::Bootstrap).await).contains("false failed"));
        assert_eq!(pgdata::look(&a.data()), DataDir::Empty);
        let aside = a.root.join("data.failed");
        assert!(matches!(pgdata::look(&aside), DataDir::Unfinished(_)));
        a.sample(|pg| pg.process == Process::Gone && pg.data_dir == DataDir::Empty)
            .await;
    });
}

/// A script that restores a backup may start PostgreSQL to load something, and stop it again. The backup may come from
/// a server with a higher `max_connections`.
#[test]
fn a_bootstrap_script_may_start_and_stop_postgresql() {
    as_postgres(async {
        let extra = "bootstrap: {method: own, own: {command: '/bin/sh ROOT/boot.sh', \
                     recovery_conf: {restore_command: /bin/false}}}";
        let root = std::env::temp_dir().join(format!("garden-jobs-{}-a", std::process::id()));
        let at = root.display();
        let mut a = Node::new("a", 23140, &extra.replace("ROOT", &at.to_string()));
        let bin = postgres_dir();
        let script = format!(
            "set -e; bin={bin}; data={at}/data\n\
             $bin/initdb -D $data -U postgres -A trust --no-sync >/dev/null\n\
             $bin/pg_ctl -D $data -w -l {at}/own.log -o '-p 23141 -c listen_addresses= -k {at} -c max_connections=150' start\n\
             $bin/psql -h {at} -p 23141 -U postgres -c 'CREATE TABLE t AS SELECT 1 AS n'\n\
             $bin/pg_ctl -D $data -W stop; while [ -e $data/postmaster.pid ]; do :; done\n"
        );
        std::fs::write(root.join("boot.sh"), script).expect("write");
        a.make_cluster().await;
        assert_eq!(a.query("SELECT n FROM t").await.as_deref(), Some("1"));
    });
}

/// Debian's `pg_clonecluster_patroni` creates a cluster, removes its directory and then runs `pg_basebackup`.
#[test]
fn a_replica_method_has_the_data_directory_to_itself() {
    as_postgres(async {
        let a = primary("a", 23146, "").await;
        let root = std::env::temp_dir().join(format!("garden-jobs-{}-b", std::process::id()));
        let at = root.display();
        let extra = format!(
            "postgresql: {{create_replica_methods: [own], own: {{command: '/bin/sh {at}/copy.sh'}}}}"
        );
        let mut b = Node::new("b", 23147, &extra);
        let bin = postgres_dir();
        let script = format!(
            "set -e; data={at}/data; mkdir -p $data; touch $data/PG_VERSION; sleep 0.3\n\
             test -e $data.garden/garden.unfinished; rm $data/PG_VERSION; rmdir $data\n\
             {bin}/pg_basebackup -D $data -c fast --no-sync -d \"${{4#--connstring=}}\"\n"
        );
        std::fs::write(root.join("copy.sh"), script).expect("write");
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        assert!(!root.join("data.garden/garden.unfinished").exists());
    });
}

/// In the backup, the superuser has another name than in the configuration, so it makes no sense to wait for a login.
#[test]
fn a_bootstrap_that_does_not_let_the_superuser_in_fails_and_names_the_role() {
    as_postgres(async {
        let extra = "{bootstrap: {method: other, other: {no_params: true, command: \
                'PROGRAMS/initdb -D DATA -U somebody -A trust --no-sync'}}}";
        let root = std::env::temp_dir().join(format!("garden-jobs-{}-a", std::process::id()));
        let data = root.join("data").display().to_string();
        let extra = extra.replace("PROGRAMS", &postgres_dir());
        let mut a = Node::new("a", 23142, &extra.replace("DATA", &data));
        let end = a.job(Job::Bootstrap).await;
        assert!(
            why(&end).contains("rejects the login of postgres"),
            "{end:?}"
        );
        assert!(a.root.join("data.failed").exists());
    });
}

/// Debian's packages keep the configuration outside of the data directory.
#[test]
fn a_bootstrap_writes_its_access_rules_to_the_file_that_postgresql_reads() {
    as_postgres(async {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let etc = temp.path().to_path_buf();
        let extra = format!(
            "postgresql: {{pg_hba: null, config_dir: {}}}",
            etc.display()
        );
        let mut a = Node::new("a", 23143, &extra);
        a.make_cluster().await;
        let file = a.query("SHOW hba_file").await.expect("a file");
        let rules = std::fs::read_to_string(&file).expect("there");
        assert!(file.starts_with(&etc.display().to_string()), "{file}");
        assert!(
            rules.ends_with("host all all 127.0.0.1/32 scram-sha-256\n"),
            "{rules}"
        );
    });
}

/// A script that moves an IP address needs the right role. A script that reports changes must not be called when
/// nothing has changed.
#[test]
fn on_reload_gets_the_role_and_runs_only_after_a_change() {
    as_postgres(async {
        let calls = Path::new("/tmp/garden-calls-23144");
        let _ = std::fs::remove_file(calls);
        let script = format!("/bin/sh -c 'echo $0 $1 >> {}'", calls.display());
        let extra = format!("postgresql: {{callbacks: {{on_reload: \"{script}\"}}}}");
        let a = primary("a", 23144, "").await;
        let mut b = Node::new("b", 23145, &extra);
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        let configure = |b: &Node, generation, names: &str| {
            b.driver.operator_has_changed(generation);
            b.driver.configure(order(generation, Some(names), true));
        };
        // The standby is configured for a promotion, but is still a replica. A new `generation` means that the
        // operator's settings have changed, and new `names` change the files. `on_reload` runs only if both change.
        for (generation, names) in [(7, "x"), (7, "y"), (8, "y"), (8, "x"), (9, "z")] {
            configure(&b, generation, names);
            assert_eq!(b.task(Task::Configure).await, TaskResult::Done);
        }
        wait_for(|| lines(calls).len() == 2).await;
        assert_eq!(lines(calls), ["on_reload replica", "on_reload replica"]);
        let promote = Job::Promote {
            epoch: Epoch(1),
            above: Timeline::FIRST,
            advance_past: None,
        };
        assert_eq!(b.job(promote).await, JobEnd::Done);
        configure(&b, 10, "");
        assert_eq!(b.task(Task::Configure).await, TaskResult::Done);
        wait_for(|| lines(calls).len() == 3).await;
        assert_eq!(lines(calls)[2], "on_reload primary");
        let _ = std::fs::remove_file(calls);
    });
}

/// A data directory is moved aside only if it is marked as an unfinished bootstrap, or has the system identifier that
/// the job names (S7).
#[test]
fn the_data_of_a_bootstrap_is_kept_when_another_member_was_faster() {
    as_postgres(async {
        let mut a = Node::new("a", 23120, "");
        let set_aside = |system| Job::SetAside { system };
        a.make_cluster().await;
        let sample = a.sample(|pg| pg.control.is_some()).await;
        let system = sample.control.as_ref().expect("just seen").system_id;
        assert!(why(&a.job(set_aside(None)).await).contains("not made by a bootstrap"));
        let other = Some(SystemId(system.0 + 1));
        assert!(why(&a.job(set_aside(other)).await).contains("holds the cluster"));
        assert_eq!(a.job(set_aside(Some(system))).await, JobEnd::Done);
        assert_eq!(pgdata::look(&a.data()), DataDir::Empty);
        a.sample(|pg| pg.process == Process::Gone).await;

        assert_eq!(a.job(Job::Bootstrap).await, JobEnd::Done);
        assert_eq!(a.job(set_aside(None)).await, JobEnd::Done);
        assert_eq!(pgdata::look(&a.data()), DataDir::Empty);
        assert!(pgdata::look(&a.root.join("data.failed")).abandoned());
        assert!(
            !a.root.join("data.failed.1").exists(),
            "the last one is kept"
        );
    });
}

#[test]
fn a_custom_bootstrap_recovers_to_its_target_and_gets_the_real_rules_back() {
    as_postgres(async {
        let mut a = primary("a", 23110, "").await;
        a.query("CREATE TABLE t AS SELECT 1 AS n").await;
        a.job(stop(StopMode::Fast)).await;
        // The recovery target is the end of the copied WAL.
        let copy = format!(
            "bootstrap: {{method: copy, copy: {{command: \"/bin/sh -c 'cp -a {}/. $PGCOPY'\", \
             no_params: true, recovery_conf: {{restore_command: /bin/false, \
             recovery_target_action: promote}}}}}}",
            a.data().display()
        );
        let target =
            std::env::temp_dir().join(format!("garden-jobs-{}-b/data", std::process::id()));
        let copy = copy.replace("$PGCOPY", &target.display().to_string());
        let mut b = Node::new("b", 23111, &copy);
        b.make_cluster().await;
        assert_eq!(b.query("SELECT n FROM t").await.as_deref(), Some("1"));
        let segment = b
            .query("SELECT pg_walfile_name(pg_current_wal_lsn())")
            .await;
        assert!(
            segment.is_some_and(|name| name.starts_with("00000002")),
            "promoted"
        );
        let rules = std::fs::read_to_string(b.data().join("pg_hba.conf")).expect("there");
        assert!(
            rules.contains("scram-sha-256") && !rules.contains("trust"),
            "{rules}"
        );
        assert_eq!(b.query("SHOW hot_standby").await.as_deref(), Some("on"));
    });
}

#[test]
fn a_new_callback_ends_the_older_one_and_its_child_processes() {
    as_postgres(async {
        let script = "/bin/sh -c 'echo $0 $1 $2 >> /tmp/garden-calls-23100; sleep 77 & wait'";
        let extra =
            format!("postgresql: {{callbacks: {{on_start: \"{script}\", on_stop: \"{script}\"}}}}");
        let calls = Path::new("/tmp/garden-calls-23100");
        let _ = std::fs::remove_file(calls);
        let a = Node::new("a", 23100, &extra);
        a.driver.callback("on_start", "promoted");
        wait_for(|| lines(calls) == ["on_start primary batman"]).await;
        wait_for(|| sleepers() == 1).await;
        a.driver.callback("on_stop", "replica");
        wait_for(|| lines(calls).len() == 2).await;
        assert_eq!(lines(calls)[1], "on_stop replica batman");
        wait_for(|| sleepers() == 1).await;
        // An event for which no callback is configured does not kill the running callback.
        a.driver.callback("on_restart", "replica");
        a.driver.callback("on_start", "demoted");
        wait_for(|| lines(calls).len() == 3).await;
        let script = Path::new("/proc");
        for pid in pids_of_sleepers(script) {
            let _ = nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL);
        }
        let _ = std::fs::remove_file(calls);
    });
}

fn lines(file: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

fn sleepers() -> usize {
    pids_of_sleepers(Path::new("/proc")).len()
}

/// The processes `sleep 77`. Only this test starts them.
fn pids_of_sleepers(proc: &Path) -> Vec<nix::unistd::Pid> {
    let entries = std::fs::read_dir(proc).expect("proc");
    entries
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<i32>().ok())
        .filter(|pid| {
            std::fs::read(proc.join(format!("{pid}/cmdline"))).is_ok_and(|c| c == b"sleep\x0077\0")
        })
        .map(nix::unistd::Pid::from_raw)
        .collect()
}

async fn wait_for(mut condition: impl FnMut() -> bool) {
    let until = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < until, "it never came true");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
