//! A member keeps its own files, its log and the place of its WAL when its data is replaced.

use crate::postgres::{LIMIT, Node, TIMEOUT, as_postgres, as_postgres_on_a_mount};
use crate::postgres::{clone_of, primary};
use garden_agent::postgres::pgdata;
use garden_agent::preflight;
use proto::core::seen::{DataDir, Failure, Job, JobEnd, StopMode, StopReason};
use proto::ids::Epoch;
use proto::wal::Timeline;
use serde_json::json;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};
use support::programs::postgres_dir;

pub(super) fn root_of(name: &str) -> PathBuf {
    std::env::temp_dir().join(format!("garden-jobs-{}-{name}", std::process::id()))
}

/// Runs a script in the member's data directory.
fn shell(node: &Node, script: &str) {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).env("me", node.name);
    let status = command.current_dir(node.data()).status().expect("a shell");
    assert!(status.success(), "{}: {script}", node.name);
}

/// Replaces a program of the member with a script, in which `$real` is that program.
pub(super) fn wrap(node: &Node, program: &str, script: &str) {
    let path = node.root.join(program);
    let text = format!("#!/bin/sh\nreal={}/{program}\n{script}\n", postgres_dir());
    fs::write(&path, text).expect("written");
    fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).expect("set");
}

fn furnish(node: &Node) {
    shell(
        node,
        "mkdir scripts; for f in server.crt ../linked.key scripts/backup log/$me.log log/same.log; do echo $me >$f; done
         ln -s ../linked.key server.key; chmod 700 scripts/backup; yes $me | head -c 2M >dump
         echo \"# of $me\" | tee -a pg_ident.conf postgresql.base.conf >>postgresql.auto.conf
         mkdir pg_vectors; echo $me >pg_vectors/index; touch only_on_$me",
    );
}

/// Checks that `node` has what [`furnish`] gave it, but the configuration and the extension's data of `source`.
fn has_own_files(node: &Node, source: &Node) {
    let other = source.name;
    for check in [
        "for f in server.crt server.key scripts/backup log/$me.log log/same.log; do test $(cat $f) = $me; done",
        "test -L server.key; test -x scripts/backup; yes $me | head -c 2M | cmp - dump; test -e only_on_$me",
        &format!("test ! -e log/{other}.log; test $(cat pg_vectors/index) = {other}"),
        &format!(
            "for f in pg_ident.conf postgresql.base.conf postgresql.auto.conf; do grep -qx '# of {other}' $f; done"
        ),
        "test ! -e ../data.garden/kept_files",
    ] {
        shell(node, check);
    }
}

async fn stop(node: &mut Node) {
    let stop = Job::Stop {
        mode: StopMode::Fast,
        checkpoint_first: false,
        timeout: Some(TIMEOUT),
        why: StopReason::Shutdown,
    };
    assert!(matches!(node.job(stop).await, JobEnd::Stopped { .. }));
}

fn rewind(source: &Node) -> Job {
    Job::Rewind {
        source: source.upstream(),
    }
}

fn reinit(source: &Node) -> Job {
    Job::Reinitialize {
        source: source.upstream(),
        follow: source.upstream(),
        basebackup_only: false,
        request: Some(1),
        second_copies: Vec::new(),
    }
}

fn standby_of(source: &Node) -> Job {
    Job::StartStandby {
        follow: source.upstream(),
        timeout: TIMEOUT,
    }
}

/// A primary, and a standby with the settings `extra`.
async fn pair(port: u16, of_primary: &str, extra: &str) -> (Node, Node) {
    let a = primary("a", port, of_primary).await;
    let mut b = Node::new("b", port + 1, extra);
    assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
    b.streams_from(&a).await;
    furnish(&a);
    furnish(&b);
    (a, b)
}

/// A stopped former primary with the settings `extra` and a diverged commit, and the new primary.
async fn diverged(port: u16, extra: &str) -> (Node, Node) {
    let (mut a, mut b) = pair(port, extra, "").await;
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
    a.query("CREATE TABLE only_here()").await;
    stop(&mut a).await;
    (a, b)
}

#[test]
fn a_rewind_keeps_them() {
    as_postgres(async {
        let (mut a, b) = diverged(24600, "").await;
        assert_eq!(a.job(rewind(&b)).await, JobEnd::Done);
        has_own_files(&a, &b);
        assert_eq!(a.job(standby_of(&b)).await, JobEnd::Done);
        a.streams_from(&b).await;
    });
}

#[test]
fn they_outlast_a_rewind_that_stops_halfway() {
    as_postgres(async {
        let extra =
            json!({"postgresql": {"bin_name": {"pg_rewind": root_of("a").join("pg_rewind")}}});
        let (mut a, b) = diverged(24602, &extra.to_string()).await;
        wrap(&a, "pg_rewind", "echo refused >&2; exit 1");
        assert!(matches!(a.job(rewind(&b)).await, JobEnd::Failed(_)));
        shell(&a, "test -L server.key; test -e log/a.log; test -e dump");
        wrap(&a, "pg_rewind", "$real \"$@\"; exit 1");
        let end = a.job(rewind(&b)).await;
        assert!(
            matches!(end, JobEnd::Failed(Failure::HalfDone(_))),
            "{end:?}"
        );
        assert_eq!(a.job(reinit(&b)).await, JobEnd::Done);
        has_own_files(&a, &b);
    });
}

#[test]
fn reinit_keeps_them_and_the_place_of_the_wal() {
    as_postgres(async {
        let (a, mut b) = pair(24604, "", "").await;
        stop(&mut b).await;
        shell(&b, "mv pg_wal ../wal; ln -s $(realpath ../wal) pg_wal");
        // `pg_basebackup` cannot write its WAL to the root of a file system.
        for before in ["true", "mkdir ../wal/lost+found"] {
            shell(&b, before);
            assert_eq!(b.job(reinit(&a)).await, JobEnd::Done);
            b.streams_from(&a).await;
            has_own_files(&b, &a);
            shell(&b, "test $(readlink pg_wal) = $(realpath ../wal)");
        }
    });
}

#[test]
fn a_delta_restore_keeps_them_and_the_place_of_the_wal() {
    as_postgres(async {
        let script = root_of("b").join("pg_basebackup");
        let extra = json!({"postgresql": {
            "create_replica_methods": ["delta", "basebackup"], "delta": {"command": script, "keep_data": true},
        }});
        let (a, mut b) = pair(24606, "", &extra.to_string()).await;
        // As pgBackRest does, it overwrites files in place, and replaces links.
        wrap(
            &b,
            "pg_basebackup",
            "set -e; cd $(dirname $0); for last; do :; done
             $real -D new -d \"${last#*=}\" -c fast --no-sync; rm data/pg_wal; cp -a new/. data; touch done",
        );
        stop(&mut b).await;
        shell(&b, "mv pg_wal ../wal; ln -s $(realpath ../wal) pg_wal");
        assert_eq!(b.job(reinit(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        has_own_files(&b, &a);
        shell(
            &b,
            "test -e ../done; test $(readlink pg_wal) = $(realpath ../wal)",
        );
    });
}

/// `DATA_DIR.garden` is then on another file system, which a container loses.
#[test]
fn a_mount_point_keeps_them_and_doctor_warns_of_it() {
    as_postgres_on_a_mount("b", async {
        let (a, mut b) = pair(24608, "", "").await;
        assert_eq!(b.job(reinit(&a)).await, JobEnd::Done);
        has_own_files(&b, &a);
        assert!(problems(&b).await.contains("on another file system"));
        assert!(!problems(&a).await.contains("on another file system"));
    });
}

async fn problems(node: &Node) -> String {
    format!(
        "{:?}",
        preflight::problems(&node.ctx, &Default::default()).await
    )
}

#[test]
fn an_unreadable_file_of_the_source_is_named_before_anything_is_changed() {
    as_postgres(async {
        let (mut a, b) = diverged(24610, "").await;
        shell(&b, "echo x >scripts/old.bak; chmod 0 scripts/old.bak");
        for job in [rewind(&b), reinit(&b)] {
            let end = a.job(job).await;
            // Any other failure would count towards removing the data.
            let is_named = matches!(&end, JobEnd::Failed(Failure::SourceUnavailable(why)) if why.contains("scripts/old.bak"));
            assert!(is_named, "{end:?}");
            assert_eq!(pgdata::look(&a.data()), DataDir::Initialised);
        }
        assert!(problems(&b).await.contains("scripts/old.bak"));
        shell(&b, "rm -f scripts/old.bak");
        // The member's own unreadable file is no obstacle.
        shell(&a, "echo x >mine.bak; chmod 0 mine.bak");
        assert_eq!(a.job(rewind(&b)).await, JobEnd::Done);
        shell(&a, "test -e mine.bak");
    });
}

#[test]
fn a_directory_that_cannot_be_emptied_is_named_before_postgresql_is_stopped() {
    as_postgres(async {
        let (a, mut b) = pair(24612, "", "").await;
        shell(&b, "chmod 500 scripts");
        let end = b.job(reinit(&a)).await;
        let is_named =
            matches!(&end, JobEnd::Failed(Failure::Place(why)) if why.contains("data/scripts"));
        assert!(is_named, "{end:?}");
        b.query_until("SELECT pg_is_in_recovery()", "t").await;
        assert!(problems(&b).await.contains("data/scripts"));
        shell(&b, "chmod 700 scripts");
    });
}

#[test]
fn an_interrupted_clone_leaves_nothing_in_the_way_in_a_tablespace() {
    as_postgres(async {
        let a = primary("a", 24614, "").await;
        let (theirs, ours) = (a.root.join("space"), root_of("b").join("space"));
        fs::create_dir(&theirs).expect("created");
        let create = format!("CREATE TABLESPACE s LOCATION '{}'", theirs.display());
        a.query(&create).await;
        a.query("CREATE TABLE t TABLESPACE s AS SELECT generate_series(1, 100000) AS n")
            .await;
        let mapping = format!("{}={}", theirs.display(), ours.display());
        let extra = json!({"postgresql": {
            "basebackup": ["no-sync", {"tablespace-mapping": mapping}],
            "bin_name": {"pg_basebackup": root_of("b").join("pg_basebackup")},
        }});
        let mut b = Node::new("b", 24615, &extra.to_string());
        wrap(&b, "pg_basebackup", "exec $real --max-rate=32k \"$@\"");
        let id = b.start(clone_of(&a));
        let until = Instant::now() + LIMIT;
        while !fs::read_dir(&ours).is_ok_and(|mut entries| entries.next().is_some()) {
            assert!(Instant::now() < until, "the copy has not begun");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        b.driver.cancel(id);
        assert_eq!(b.end_of(id).await, JobEnd::Cancelled);
        wrap(&b, "pg_basebackup", "exec $real \"$@\"");
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.query_until("SELECT count(*) FROM t", "100000").await;
        // The tablespace of a complete clone belongs to its data directory, even if an operator moves that away.
        stop(&mut b).await;
        fs::rename(b.data(), b.root.join("moved")).expect("moved");
        assert!(matches!(b.job(clone_of(&a)).await, JobEnd::Failed(_)));
        assert_eq!(fs::read_dir(&ours).expect("listed").count(), 1);
    });
}
