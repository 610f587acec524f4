//! `reinit` repairs a damaged data directory.

use crate::postgres::{Node, as_postgres, as_postgres_on_a_mount, primary};
use garden_agent::postgres::pgdata;
use proto::core::seen::{Job, JobEnd, Process};
use std::path::Path;

/// Kills a standby with the settings `extra`, damages its data directory, and reinitializes it.
async fn is_repaired(port: u16, extra: &str, damage: impl FnOnce(&Path)) {
    let a = primary("a", port, "").await;
    let mut b = Node::new("b", port + 1, extra);
    let clone = Job::Clone {
        source: Some(a.upstream()),
        follow: a.upstream(),
        basebackup_only: true,
    };
    assert_eq!(b.job(clone).await, JobEnd::Done);
    b.streams_from(&a).await;
    b.guardian.fence().expect("killed");
    b.sample(|pg| pg.process == Process::Gone).await;
    damage(&b.data());
    let reinitialize = Job::Reinitialize {
        source: a.upstream(),
        follow: a.upstream(),
        basebackup_only: false,
        request: Some(1),
        second_copies: Vec::new(),
    };
    assert_eq!(b.job(reinitialize).await, JobEnd::Done);
    b.streams_from(&a).await;
}

#[test]
fn reinit_frees_a_full_disk() {
    let fill = |dir: &Path| {
        let mut filler = std::fs::File::create(dir.join("pg_wal/filler")).expect("create");
        let err = std::io::copy(&mut std::io::repeat(0), &mut filler).expect_err("a small disk");
        assert_eq!(err.kind(), std::io::ErrorKind::StorageFull);
    };
    as_postgres_on_a_mount("b", is_repaired(23440, "", fill));
}

#[test]
fn reinit_replaces_an_empty_control_file() {
    let truncate = |dir: &Path| std::fs::write(dir.join("global/pg_control"), "").expect("write");
    as_postgres(is_repaired(23442, "", truncate));
}

#[test]
fn a_delta_restore_repairs_a_half_rewound_directory() {
    let delta = "postgresql: {create_replica_methods: [delta], delta: {command: /bin/true, keep_data: true}}";
    let mark = |dir: &Path| pgdata::mark_rewinding(dir).expect("mark");
    as_postgres(is_repaired(23444, delta, mark));
}
