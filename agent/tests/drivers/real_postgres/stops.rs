//! Restarts and stops whose shutdown is slow or blocked.

use crate::postgres::{Node, TIMEOUT, as_postgres, clone_of, primary};
use garden_agent::postgres::PgEvent;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::core::seen::{Job, JobEnd, Phase, StopMode, StopReason, Upstream};
use proto::ids::JobId;

fn restart(node: &mut Node) -> JobId {
    node.start(Job::Restart {
        timeout: TIMEOUT,
        request: None,
        follow: Upstream::None,
    })
}

/// The remaining phases of the running job, and its result.
async fn rest_of_job(node: &mut Node) -> (Vec<Phase>, JobEnd) {
    let mut phases = Vec::new();
    let events = async {
        loop {
            match node.next(Some).await {
                PgEvent::JobPhase { phase, .. } => phases.push(phase),
                PgEvent::JobEnded(finished) => return finished.end,
                _ => {}
            }
        }
    };
    let end = tokio::time::timeout(2 * TIMEOUT, events).await;
    (phases, end.expect("the job ends"))
}

/// A primary with five segments that wait for this `archive_command`.
async fn with_backlog(port: u16, command: &str) -> Node {
    let extra = format!(
        "postgresql: {{pg_ctl_timeout: 10, parameters: {{archive_mode: 'on', archive_command: '{command}'}}}}"
    );
    let a = primary("a", port, &extra).await;
    for _ in 0..5 {
        a.query("SELECT pg_logical_emit_message(false, '', ''), pg_switch_wal()")
            .await;
    }
    a
}

/// Whether its restart becomes an immediate shutdown.
async fn escalates(port: u16, command: &str) -> bool {
    let mut a = with_backlog(port, command).await;
    restart(&mut a);
    let (phases, end) = rest_of_job(&mut a).await;
    assert_eq!(end, JobEnd::Done);
    phases.contains(&Phase::StoppingImmediately)
}

#[test]
fn a_restart_waits_for_an_archiver_that_advances() {
    as_postgres(async { assert!(!escalates(24350, "sleep 3").await) });
}

#[test]
fn a_restart_does_not_wait_for_an_archiver_that_hangs() {
    as_postgres(async { assert!(escalates(24360, "sleep 600").await) });
}

/// As pgBackRest does while S3 answers with errors.
#[test]
fn a_restart_does_not_wait_for_an_archiver_that_retries() {
    as_postgres(async { assert!(escalates(24355, "while sleep 1; do true; done").await) });
}

#[test]
fn a_replaced_leader_does_not_wait_for_an_archiver_that_hangs() {
    as_postgres(async {
        let mut a = with_backlog(24365, "sleep 600").await;
        a.start(Job::Stop {
            mode: StopMode::Fast,
            checkpoint_first: false,
            timeout: None,
            why: StopReason::Switchover,
        });
        let (phases, end) = rest_of_job(&mut a).await;
        assert!(phases.contains(&Phase::StoppingImmediately), "{phases:?}");
        assert!(
            matches!(end, JobEnd::Stopped { shutdown: Some(_) }),
            "{end:?}"
        );
    });
}

/// A suspended postmaster blocks the check of the configuration, the checkpoint and the shutdown.
#[test]
fn a_restart_ends_in_the_phase_in_which_it_is_cancelled() {
    as_postgres(async {
        // Only a standby's restart has a checkpoint; that of a primary is prepared.
        let a = primary("a", 24370, "").await;
        let mut b = Node::new("b", 24371, "");
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        let postmaster = b.guardian.postmaster().expect("running");
        kill(Pid::from_raw(postmaster), Signal::SIGSTOP).expect("suspended");
        for phase in [
            None,
            Some("checkpoint".into()),
            Some(Phase::Stopping.to_string()),
        ] {
            let id = restart(&mut b);
            if let Some(phase) = &phase {
                b.phase_of(id, phase).await;
            }
            b.driver.cancel(id);
            assert_eq!(
                rest_of_job(&mut b).await,
                (Vec::new(), JobEnd::Cancelled),
                "{phase:?}"
            );
        }
    });
}
