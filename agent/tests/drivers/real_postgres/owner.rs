//! Data directories as they are found on real servers: with any mode, as a mount point, or with settings that do not
//! allow the agent to remove them.

use crate::postgres::{Node, TIMEOUT, as_postgres, clone_of, primary, sql_of};
use garden_agent::postgres::pgdata::{self, DurableState};
use proto::core::seen::{DataDir, Failure, Job, JobEnd, StopMode, StopReason, Upstream};
use proto::ids::Epoch;
use proto::wal::{Lsn, Timeline};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

fn mode(dir: &Path) -> u32 {
    fs::metadata(dir).expect("there").mode() & 0o777
}

fn said(end: &JobEnd) -> &str {
    match end {
        JobEnd::Failed(Failure::Place(why)) => why,
        other => panic!("should have failed: {other:?}"),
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

/// A volume or `install -d` has the mode 0755, with which PostgreSQL refuses to start. And if the group may read the
/// primary's directory, it must be able to read that of the standby, too.
#[test]
fn a_copy_has_the_directory_mode_of_its_source() {
    as_postgres(async {
        let group = "bootstrap: {initdb: [{encoding: UTF8}, no-sync, allow-group-access]}";
        for (names, port, extra, expected) in [
            (["a", "b"], 23700, "", 0o700),
            (["c", "d"], 23710, group, 0o750),
        ] {
            let a = primary(names[0], port, extra).await;
            assert_eq!(mode(&a.data()), expected);
            let mut b = Node::new(names[1], port + 1, "");
            fs::create_dir_all(b.data()).expect("made");
            fs::set_permissions(b.data(), Permissions::from_mode(0o755)).expect("set");
            let id = b.start(clone_of(&a));
            b.phase_of(id, "basebackup").await;
            assert_eq!(b.end_of(id).await, JobEnd::Done);
            assert_eq!(mode(&b.data()), expected);
            let told = format!("{expected:04o}");
            b.query_until("SHOW data_directory_mode", &told).await;
        }
    });
}

#[test]
fn a_directory_that_cannot_be_filled_is_reported_at_once() {
    as_postgres(async {
        let a = primary("a", 23720, "").await;
        let mut b = Node::new("b", 23721, "");
        fs::create_dir_all(b.data().join("lost+found")).expect("made");
        let below = format!("such as {}/data", b.data().display());
        for job in [clone_of(&a), Job::Bootstrap] {
            let end = b.job(job).await;
            assert!(said(&end).ends_with(&below), "{end:?}");
        }
        assert!(b.data().join("lost+found").exists());
    });
}

/// The agent must detect that it cannot clone before it stops PostgreSQL and removes the data.
#[test]
fn no_data_is_removed_if_the_copy_cannot_be_made_or_is_not_allowed() {
    as_postgres(async {
        let a = primary("a", 23730, "").await;
        let mut b = Node::new("b", 23731, "");
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        let again = |request| Job::Reinitialize {
            source: a.upstream(),
            follow: Upstream::None,
            basebackup_only: false,
            request,
            second_copies: Vec::new(),
        };
        let started = b.query("SELECT pg_postmaster_start_time()").await;
        let end = b.job(again(None)).await;
        assert!(
            said(&end).contains("remove_data_directory_on_rewind_failure is off"),
            "{end:?}"
        );
        fs::create_dir(b.data().join("lost+found")).expect("made");
        let end = b.job(again(Some(1))).await;
        assert!(said(&end).contains("root of a file system"), "{end:?}");
        assert_eq!(
            b.query("SELECT pg_postmaster_start_time()").await,
            started,
            "it was not even stopped"
        );
        // A standby without an upstream, which restores only from an archive, is copied from the leader all the same.
        fs::remove_dir(b.data().join("lost+found")).expect("removed");
        assert_eq!(b.job(again(Some(2))).await, JobEnd::Done);
    });
}

/// Without its control file, a data directory looks like an unfinished copy, but it may contain the only data.
#[test]
fn a_directory_without_a_control_file_is_removed_only_if_an_operator_asks() {
    as_postgres(async {
        let a = primary("a", 23740, "").await;
        let mut b = Node::new("b", 23741, "");
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        stop(&mut b).await;
        fs::remove_file(b.data().join("global/pg_control")).expect("removed");
        assert!(matches!(pgdata::look(&b.data()), DataDir::Unfinished(_)));
        for job in [Job::Bootstrap, clone_of(&a)] {
            let end = b.job(job).await;
            assert!(said(&end).contains("only its owner can tell"), "{end:?}");
            assert!(b.data().join("PG_VERSION").exists());
        }
        let asked = Job::Reinitialize {
            source: a.upstream(),
            follow: a.upstream(),
            basebackup_only: false,
            request: Some(1),
            second_copies: Vec::new(),
        };
        assert_eq!(b.job(asked).await, JobEnd::Done);
        b.streams_from(&a).await;
    });
}

/// A standby that has disconnected from the old leader (a cut-off) has an empty `restore_command`. `pg_rewind` still
/// needs the command to fetch WAL from the archive.
#[test]
fn a_rewind_can_use_the_archive_after_a_cut_off() {
    as_postgres(async {
        let archive = "postgresql: {recovery_conf: {restore_command: 'false'}}";
        let mut a = primary("a", 23750, archive).await;
        let mut b = Node::new("b", 23751, "");
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        let lsn = a.query("SELECT pg_current_wal_lsn()").await.expect("one");
        let lsn: Lsn = lsn.parse().expect("well formed");
        b.sample(|pg| sql_of(pg).is_some_and(|sql| sql.replay_lsn >= lsn))
            .await;
        let promote = Job::Promote {
            epoch: Epoch(0),
            above: Timeline::FIRST,
            advance_past: None,
        };
        assert_eq!(b.job(promote).await, JobEnd::Done);
        a.query("CREATE TABLE only_here()").await;
        stop(&mut a).await;
        let cut_off = DurableState {
            cut_off_epoch: Some(Epoch(3)),
            ..DurableState::default()
        };
        pgdata::save_state(&a.data(), &cut_off).expect("stored");
        let alone = Job::StartStandby {
            follow: Upstream::None,
            timeout: TIMEOUT,
        };
        assert_eq!(a.job(alone).await, JobEnd::Done);
        let command = a.query("SHOW restore_command").await;
        assert_eq!(command.as_deref(), Some(""), "the promise holds");
        let rewind = Job::Rewind {
            source: b.upstream(),
        };
        assert_eq!(a.job(rewind).await, JobEnd::Done);
    });
}

/// Debian keeps `postgresql.conf` outside the data directory, and the file contains the paths of both directories. A
/// clone copies the file to a member whose paths may differ.
#[test]
fn a_copy_starts_with_the_configuration_of_a_leader_that_keeps_it_elsewhere() {
    as_postgres(async {
        let etc = |name: &str| {
            let root = format!("garden-jobs-{}-{name}/etc", std::process::id());
            std::env::temp_dir().join(root)
        };
        let elsewhere = |name| format!("postgresql: {{config_dir: {}}}", etc(name).display());
        let mut a = Node::new("a", 23770, &elsewhere("a"));
        fs::create_dir_all(etc("a").join("conf.d")).expect("made");
        let settings = format!(
            "data_directory = '{}'\nhba_file = '{1}/pg_hba.conf'\nident_file = '{1}/pg_ident.conf'\n\
             include_dir = 'conf.d'\nwork_mem = 7MB\n",
            a.data().display(),
            etc("a").display()
        );
        fs::write(etc("a").join("postgresql.conf"), settings).expect("written");
        a.make_cluster().await;
        let mut own_file = Node::new("b", 23771, &elsewhere("b"));
        fs::create_dir(etc("b")).expect("made");
        fs::write(etc("b").join("postgresql.conf"), "work_mem = 9MB").expect("written");
        let mut without_directory = Node::new("c", 23772, &elsewhere("c"));
        let mut inside = Node::new("d", 23773, "");
        for copy in [&mut own_file, &mut without_directory, &mut inside] {
            assert_eq!(copy.job(clone_of(&a)).await, JobEnd::Done);
            let data = copy.data().display().to_string();
            assert_eq!(copy.query("SHOW data_directory").await, Some(data));
            assert_eq!(copy.query("SHOW work_mem").await.as_deref(), Some("7MB"));
            assert!(copy.query("SELECT pg_reload_conf()").await.is_some());
            let refused = "SELECT count(*) FROM pg_file_settings WHERE error IS NOT NULL";
            assert_eq!(copy.query(refused).await.as_deref(), Some("0"));
        }
        let kept = fs::read_to_string(etc("b").join("postgresql.conf.old"));
        assert_eq!(kept.expect("kept"), "work_mem = 9MB");
    });
}

/// With `clonefrom`, the data comes from a standby. The leader only has to confirm its system identifier.
#[test]
fn reinit_can_clone_from_a_standby() {
    as_postgres(async {
        let a = primary("a", 23780, "").await;
        let mut b = Node::new("b", 23781, "");
        let mut c = Node::new("c", 23782, "");
        for node in [&mut b, &mut c] {
            assert_eq!(node.job(clone_of(&a)).await, JobEnd::Done);
        }
        b.streams_from(&a).await;
        let again = Job::Reinitialize {
            source: b.upstream(),
            follow: a.upstream(),
            basebackup_only: false,
            request: Some(1),
            second_copies: Vec::new(),
        };
        assert_eq!(c.job(again).await, JobEnd::Done);
        c.streams_from(&a).await;
    });
}
