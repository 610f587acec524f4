//! What scripts and files that were written for Patroni rely on.

use crate::postgres::{LIMIT, Node, as_postgres, clone_of, primary};
use proto::config::ClusterConfig;
use proto::core::seen::{Failure, Job, JobEnd};
use proto::ids::Epoch;
use proto::wal::Timeline;
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use support::programs::postgres_dir;

/// The temporary directory of the test member with this name.
fn root_of(name: &str) -> PathBuf {
    std::env::temp_dir().join(format!("garden-jobs-{}-{name}", std::process::id()))
}

/// A command that runs this text in the directory of a member. `$0` is its first argument.
fn shell(name: &str, text: &str) -> String {
    let root = root_of(name);
    let bin = postgres_dir();
    format!(
        "/bin/sh -ec 'PATH={bin}:$PATH; cd {}; {text}'",
        root.display()
    )
}

fn read(node: &Node, file: &str) -> String {
    fs::read_to_string(node.root.join(file)).unwrap_or_default()
}

fn dynamic(document: &Value) -> ClusterConfig {
    ClusterConfig::parse(document.as_object().expect("a mapping"))
}

fn again_from(source: &Node) -> Job {
    Job::Reinitialize {
        source: source.upstream(),
        follow: source.upstream(),
        basebackup_only: false,
        request: Some(1),
        second_copies: Vec::new(),
    }
}

const RESTORE: &str = "initdb -D backup -U postgres -A trust --no-sync; mv backup data";

/// The agent must not create the data directory for a script: `mv` and `cp -r` would put the backup in a subdirectory
/// of it.
#[test]
fn scripts_make_the_data_directory_themselves() {
    as_postgres(async {
        let extra = json!({
            "bootstrap": {"method": "own", "own": {"command": shell("a", RESTORE)}},
            "postgresql": {"pg_hba": null},
        });
        let a = primary("a", 23800, &extra.to_string()).await;
        let rules = read(&a, "data/pg_hba.conf");
        assert!(
            rules.ends_with("host all all 127.0.0.1/32 scram-sha-256\n"),
            "bootstrap.pg_hba is added: {rules}"
        );
        let broken = "ls -d data >>seen || echo nothing >>seen; mkdir -p data/base; false";
        let copy = "pg_basebackup -D backup -d \"${3#*=}\" -c fast --no-sync; mv backup data";
        let extra = json!({"postgresql": {
            "create_replica_methods": ["broken", "copy"],
            "broken": {"command": shell("b", broken)},
            "copy": {"command": shell("b", copy)},
        }});
        let mut b = Node::new("b", 23801, &extra.to_string());
        // An empty data directory that the operator has created is left in place for the first clone.
        fs::create_dir(b.data()).expect("made");
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        assert_eq!(b.job(again_from(&a)).await, JobEnd::Done);
        assert_eq!(read(&b, "seen"), "data\nnothing\n");
    });
}

#[test]
fn a_restore_keeps_the_owners_hba_file_and_its_script_gets_the_options_of_tls() {
    as_postgres(async {
        let rules = root_of("a").join("rules");
        let extra = json!({
            "bootstrap": {
                "method": "own",
                "own": {"command": shell("a", RESTORE)},
                "post_bootstrap": shell("a", "echo $0 >argument; cp rules meanwhile"),
            },
            "postgresql": {
                "parameters": {"hba_file": rules},
                "authentication": {"superuser": {"sslmode": "disable"}},
            },
        });
        let mut a = Node::new("a", 23810, &extra.to_string());
        fs::write(&rules, "local all all trust\n").expect("written");
        a.make_cluster().await;
        for file in ["meanwhile", "rules"] {
            assert_eq!(read(&a, file), "local all all trust\n", "{file}");
        }
        let host = a.root.display();
        let bare =
            format!("dbname=postgres user=postgres host={host} port=23810 sslmode=disable\n");
        assert_eq!(read(&a, "argument"), bare);
    });
}

/// `pg_basebackup` refuses a WAL directory that is not empty, so a stray file must be reported before the data is
/// removed.
#[test]
fn a_foreign_file_beside_the_wal_is_named_before_any_data_is_removed() {
    as_postgres(async {
        let a = primary("a", 23820, "").await;
        let wal = root_of("b").join("wal");
        let extra = json!({"postgresql": {"basebackup": ["no-sync", {"waldir": wal}]}});
        let mut b = Node::new("b", 23821, &extra.to_string());
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        fs::write(wal.join("notes.txt"), "").expect("written");
        let end = b.job(again_from(&a)).await;
        let named = |why: &str| why.ends_with("wal/notes.txt away");
        assert!(
            matches!(&end, JobEnd::Failed(Failure::Place(why)) if named(why)),
            "{end:?}"
        );
        b.query_until("SELECT pg_is_in_recovery()", "t").await;
        fs::remove_file(wal.join("notes.txt")).expect("removed");
        assert_eq!(b.job(again_from(&a)).await, JobEnd::Done);
    });
}

#[test]
fn every_member_of_a_standby_cluster_is_copied_by_the_methods_of_that_section() {
    as_postgres(async {
        let leader = Node::new("a", 23830, "");
        let extra = json!({"postgresql": {
            "create_replica_methods": ["own"],
            "own": {"command": shell("b", "echo own >>called; false")},
            "shared": {"command": shell("b", "echo shared >>called; false")},
        }});
        let section =
            json!({"host": "127.0.0.1", "port": 23832, "create_replica_methods": ["shared"]});
        let mut b = Node::with_cluster("b", 23831, &extra.to_string(), |cluster| {
            *cluster = dynamic(&json!({"standby_cluster": section}));
        });
        assert!(matches!(b.job(clone_of(&leader)).await, JobEnd::Failed(_)));
        assert_eq!(read(&b, "called"), "shared\n");
    });
}

/// With `hot_standby_feedback`, long queries delay vacuum on the primary. Only a standby that may be promoted needs it
/// for logical slots.
#[test]
fn a_nofailover_standby_keeps_feedback_off_and_runs_on_reload_for_a_new_upstream() {
    as_postgres(async {
        let node = |name, port, nofailover: bool| {
            let extra = json!({"tags": {"nofailover": nofailover}, "postgresql": {
                "parameters": {"hot_standby_feedback": "off"},
                "callbacks": {"on_reload": shell(name, "echo $0 $1 >>called")},
            }});
            let slot = json!({"type": "logical", "database": "postgres", "plugin": "pgoutput"});
            Node::with_cluster(name, port, &extra.to_string(), |cluster| {
                cluster.slots = dynamic(&json!({"slots": {"changes": slot}})).slots;
            })
        };
        let a = primary("a", 23840, "").await;
        let (mut b, mut c) = (node("b", 23841, false), node("c", 23842, true));
        for (standby, feedback) in [(&mut b, "on"), (&mut c, "off")] {
            assert_eq!(standby.job(clone_of(&a)).await, JobEnd::Done);
            standby
                .query_until("SHOW hot_standby_feedback", feedback)
                .await;
        }
        assert_eq!(read(&c, "called"), "");
        let follow = b.upstream();
        assert_eq!(c.job(Job::Follow { follow }).await, JobEnd::Done);
        let until = Instant::now() + LIMIT;
        while read(&c, "called") != "on_reload replica\n" {
            assert!(Instant::now() < until, "{}", read(&c, "called"));
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
}

#[test]
fn a_rewind_may_use_the_restore_command_of_a_file_that_the_owner_includes() {
    as_postgres(async {
        let (own, wrapper) = (root_of("a").join("own.conf"), root_of("a").join("rewind"));
        let extra = json!({"postgresql": {"custom_conf": own, "bin_name": {"pg_rewind": wrapper}}});
        let mut a = Node::new("a", 23850, &extra.to_string());
        fs::write(&own, "restore_command = 'false'\n").expect("written");
        let bin = postgres_dir();
        let text = format!("#!/bin/sh\necho \"$@\" >>$0.called\nexec {bin}/pg_rewind \"$@\"\n");
        fs::write(&wrapper, text).expect("written");
        fs::set_permissions(&wrapper, PermissionsExt::from_mode(0o755)).expect("set");
        a.make_cluster().await;
        let mut b = Node::new("b", 23851, "");
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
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
        let source = b.upstream();
        assert_eq!(a.job(Job::Rewind { source }).await, JobEnd::Done);
        let called = read(&a, "rewind.called");
        assert!(called.contains("--restore-target-wal"), "{called}");
    });
}
