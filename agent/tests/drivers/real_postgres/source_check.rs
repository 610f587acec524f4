//! No data is removed before its clone is known to be possible.

use crate::postgres::{Node, as_postgres, clone_of, primary};
use garden_agent::postgres::connect::{self, Role};
use garden_agent::postgres::pgdata;
use proto::core::seen::{Failure, Job, JobEnd, LeftoverKind, Process};
use std::fs;
use std::os::unix::fs::FileExt;

fn reinit(source: &Node, request: Option<u64>) -> Job {
    Job::Reinitialize {
        source: source.upstream(),
        follow: source.upstream(),
        basebackup_only: false,
        request,
        second_copies: Vec::new(),
    }
}

/// A standby of `a` with the settings `extra`, and with a file that no clone brings back.
async fn standby(a: &Node, extra: &str) -> Node {
    let mut b = Node::new("b", a.port + 1, extra);
    let clone = Job::Clone {
        source: Some(a.upstream()),
        follow: a.upstream(),
        basebackup_only: true,
    };
    assert_eq!(b.job(clone).await, JobEnd::Done);
    b.streams_from(a).await;
    fs::write(b.data().join("base/token"), "").expect("written");
    b
}

async fn is_refused(node: &mut Node, job: Job, cause: &str) {
    let end = node.job(job).await;
    let is_named =
        matches!(&end, JobEnd::Failed(Failure::SourceUnavailable(why)) if why.contains(cause));
    assert!(is_named, "{end:?}");
    assert!(node.data().join("base/token").exists());
}

/// Creates a table with this clause, and damages it. Returns its file's name.
pub(super) async fn damage(node: &Node, clause: &str) -> String {
    let create = format!("CREATE TABLE t WITH (autovacuum_enabled = off) {clause} AS SELECT 1 n");
    node.query(&create).await;
    node.query("CHECKPOINT").await;
    let path = node.query("SELECT pg_relation_filepath('t')").await;
    let path = path.expect("a path");
    let file = fs::File::options()
        .write(true)
        .open(node.data().join(&path));
    let written = file.expect("opened").write_all_at(b"damage", 4000);
    written.expect("written");
    path.rsplit('/').next().expect("a name").to_owned()
}

#[test]
fn a_damaged_source_prevents_every_kind_of_removal() {
    as_postgres(async {
        let a = primary("a", 24900, "").await;
        let extra = "postgresql: {remove_data_directory_on_rewind_failure: true, \
            create_replica_methods: [delta], delta: {command: /bin/true, keep_data: true, no_leader: true}}";
        let mut b = standby(&a, extra).await;
        let file = damage(&a, "").await;
        is_refused(&mut b, reinit(&a, Some(1)), &file).await;
        is_refused(&mut b, reinit(&a, None), &file).await;
        b.streams_from(&a).await;

        b.guardian.fence().expect("killed");
        b.sample(|pg| pg.process == Process::Gone).await;
        let what = LeftoverKind::Overwrite.text("after a cancelled pg_rewind");
        pgdata::mark_unfinished(&b.data(), &what).expect("marked");
        is_refused(&mut b, clone_of(&a), &file).await;
        let without_source = Job::Clone {
            source: None,
            follow: a.upstream(),
            basebackup_only: false,
        };
        is_refused(&mut b, without_source, &file).await;

        b.driver.skip_source_check(2);
        is_refused(&mut b, reinit(&a, Some(3)), &file).await;
        assert_eq!(b.job(reinit(&a, Some(2))).await, JobEnd::Done);
    });
}

/// PostgreSQL 14 needs a directory for such a trial.
#[test]
fn a_tablespace_of_the_source_is_read_too() {
    as_postgres(async {
        let a = primary("a", 24902, "").await;
        let (theirs, ours) = (a.root.join("theirs"), a.root.join("ours"));
        fs::create_dir(&theirs).expect("created");
        let (theirs, ours) = (theirs.display(), ours.display());
        a.query(&format!("CREATE TABLESPACE s LOCATION '{theirs}'"))
            .await;
        let extra =
            format!("postgresql: {{basebackup: {{tablespace-mapping: '{theirs}={ours}'}}}}");
        let mut b = standby(&a, &extra).await;
        let file = damage(&a, "TABLESPACE s").await;
        is_refused(&mut b, reinit(&a, Some(1)), &file).await;
        a.query("DROP TABLE t").await;
        assert_eq!(b.job(reinit(&a, Some(2))).await, JobEnd::Done);
        assert!(!b.root.join("data.garden/trial_backup").exists());
    });
}

#[test]
fn a_clone_needs_a_slot_and_two_wal_senders() {
    as_postgres(async {
        let a = primary("a", 24904, "").await;
        let mut b = standby(&a, "").await;
        let fill = "SELECT count(pg_create_physical_replication_slot('other_' || n)) FROM generate_series(1, 10) n";
        a.query(fill).await;
        is_refused(&mut b, reinit(&a, Some(1)), "slots are in use").await;
        a.query("SELECT pg_drop_replication_slot('other_1')").await;

        // One of the ten senders is the standby's own, and one stays free.
        let mut sessions = Vec::new();
        let senders = "SELECT count(*) FROM pg_stat_replication";
        a.query_until(senders, "1").await;
        for _ in 0..8 {
            let session = connect::replication(&b.ctx, &a.upstream(), Role::Replication).await;
            sessions.push(session.expect("a free sender"));
        }
        assert_eq!(b.job(reinit(&a, Some(2))).await, JobEnd::Done);
        fs::write(b.data().join("base/token"), "").expect("written");
        b.guardian.fence().expect("killed");
        b.sample(|pg| pg.process == Process::Gone).await;
        a.query_until(senders, "8").await;
        let last = connect::replication(&b.ctx, &a.upstream(), Role::Replication).await;
        sessions.push(last.expect("a free sender"));
        is_refused(&mut b, reinit(&a, Some(3)), "two WAL senders").await;
    });
}

#[test]
fn a_replica_method_without_its_program_removes_nothing() {
    as_postgres(async {
        let a = primary("a", 24906, "").await;
        let extra =
            "postgresql: {create_replica_methods: [gone], gone: {command: /nowhere/restore}}";
        let mut b = standby(&a, extra).await;
        is_refused(&mut b, reinit(&a, Some(1)), "create_replica_methods").await;
    });
}

#[test]
fn a_mistyped_option_of_pg_basebackup_removes_nothing() {
    as_postgres(async {
        let a = primary("a", 24908, "").await;
        let mut b = standby(&a, "").await;
        for name in ["compress", "labl"] {
            b.clones_with(&format!("--{name}=server-nonee"));
            is_refused(&mut b, reinit(&a, Some(1)), name).await;
        }
        b.clones_with("--label=x");
        assert_eq!(b.job(reinit(&a, Some(2))).await, JobEnd::Done);
    });
}
