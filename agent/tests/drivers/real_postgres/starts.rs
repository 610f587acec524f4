//! What a start repairs by itself, and that its prediction has the same conditions.

use crate::postgres::{Node, TIMEOUT, as_postgres, primary};
use garden_agent::postgres::pgdata;
use proto::core::seen::{Job, JobEnd, Process, Upstream};
use std::fs;
use std::process::Command;

const STARTED: &str = "SELECT pg_postmaster_start_time()";

fn restart() -> Job {
    Job::Restart {
        timeout: TIMEOUT,
        request: Some(1),
        follow: Upstream::None,
    }
}

fn shell(node: &Node, script: &str) {
    let mut command = Command::new("sh");
    let command = command.args(["-ec", script]).current_dir(node.data());
    assert!(command.status().expect("a shell").success(), "{script}");
}

/// Kubernetes does that to a volume with `fsGroup`.
#[test]
fn a_volume_that_was_opened_to_its_group_is_repaired() {
    as_postgres(async {
        let mut a = primary("a", 24620, "").await;
        shell(
            &a,
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a -keyout server.key -out server.crt
             echo 'ssl = on' >>postgresql.auto.conf; chmod -R g+rwX .; chmod g+s .",
        );
        assert_eq!(a.job(restart()).await, JobEnd::Done);
        assert_eq!(a.query("SHOW ssl").await.as_deref(), Some("on"));
        shell(&a, "test $(stat -c %a .) = 2750");
    });
}

#[test]
fn a_server_is_not_stopped_if_the_agent_would_refuse_to_start_it() {
    as_postgres(async {
        let mut a = primary("a", 24621, "").await;
        let before = a.query(STARTED).await;
        pgdata::mark_unfinished(&a.data(), "clone by hand").expect("marked");
        let end = a.job(restart()).await;
        assert!(format!("{end:?}").contains("was not stopped"), "{end:?}");
        assert_eq!(a.query(STARTED).await, before);
    });
}

/// A power cut can keep the names of new files, but lose their contents.
#[test]
fn empty_lock_files_do_not_prevent_a_start() {
    as_postgres(async {
        let mut a = primary("a", 24622, "").await;
        for content in ["", "\0\0\0\0"] {
            a.guardian.fence().expect("killed");
            a.sample(|pg| pg.process == Process::Gone).await;
            let lock = a.root.join(".s.PGSQL.24622.lock");
            for file in [a.data().join("postmaster.pid"), lock] {
                fs::write(file, content).expect("written");
            }
            let start = Job::StartPrimary { timeout: TIMEOUT };
            assert_eq!(a.job(start).await, JobEnd::Done);
        }
    });
}
