//! How the guardian handles an agent that reconnects, an agent that exits, and requests that it must refuse.

use crate::guardian::{Agent, Cluster, as_postgres, kill};
use garden_agent::guardian::{Armed, Basis, GuardianError, GuardianEvent};
use nix::sys::signal::Signal;
use proto::ids::Epoch;
use std::time::Duration;

#[test]
fn a_new_agent_gets_the_epoch_and_the_postmaster_of_the_one_before() {
    as_postgres(|| {
        let cluster = Cluster::new("again", 27016);
        let mut agent = cluster.agent();
        let pid = cluster.start(&agent);
        let deadline = agent.arm(5, Duration::from_secs(20));
        agent
            .client
            .keep("session-1".into(), b"{\"seq\":7}".to_vec())
            .expect("keep");
        let busy = cluster.second_agent();
        assert!(matches!(busy, Err(GuardianError::Busy { .. })), "{busy:?}");
        let first = agent.hello.clone();
        drop(agent);

        let begin = garden_agent::clock::now();
        let agent = cluster.agent();
        println!(
            "attached again within {:?}",
            garden_agent::clock::now().since(begin)
        );
        assert_eq!(agent.hello.session, first.session);
        assert_eq!(agent.hello.postmaster, Some(pid));
        assert!(agent.hello.is_parent);
        assert_eq!(
            agent.hello.armed,
            Some(Armed {
                epoch: Epoch(5),
                deadline
            })
        );
        let kept = agent.hello.kept.clone().expect("kept");
        assert_eq!(
            (kept.session.as_str(), kept.blob.as_slice()),
            ("session-1", &b"{\"seq\":7}"[..])
        );
    });
}

#[test]
fn orders_for_another_epoch_or_without_a_reason_are_refused() {
    as_postgres(|| {
        let cluster = Cluster::new("refused", 27035);
        let mut agent = cluster.agent();
        let pid = cluster.start(&agent);
        let deadline = agent.arm(5, Duration::from_secs(20));
        refuses(&mut agent, |c| {
            c.arm(Epoch(4), deadline + Duration::from_secs(60))
        });
        refuses(&mut agent, |c| c.disarm(Epoch(5)));
        refuses(&mut agent, |c| {
            c.disarm_because(Epoch(4), Basis::InRecovery)
        });
        assert_eq!(
            agent.client.armed(),
            Some(Armed {
                epoch: Epoch(5),
                deadline
            })
        );
        agent
            .client
            .disarm_because(Epoch(5), Basis::InRecovery)
            .expect("disarm");
        agent.wait_for(|event| *event == GuardianEvent::Disarmed);
        agent.client.signal(Signal::SIGINT).expect("signal");
        let seen = agent.wait_for(|event| *event == GuardianEvent::Empty);
        assert!(
            seen.contains(&GuardianEvent::PostmasterExited {
                pid,
                status: Some(0)
            }),
            "{seen:?}"
        );
        assert!(
            !seen.iter().any(|e| matches!(e, GuardianEvent::Orphans(_))),
            "{seen:?}"
        );
    });
}

/// The agent's main loop repeats its request after each event. If every refusal by the guardian were an event, the loop
/// would spin and flood the log.
#[test]
fn a_refusal_that_repeats_at_once_is_no_new_event() {
    as_postgres(|| {
        let cluster = Cluster::new("refused-again", 27036);
        let mut agent = cluster.agent();
        cluster.start(&agent);
        agent.arm(5, Duration::from_secs(20));
        for _ in 0..20 {
            agent.client.disarm(Epoch(5)).expect("sent");
        }
        let last = agent.client.disarm_because(Epoch(5), Basis::InRecovery);
        last.expect("sent");
        let seen = agent.wait_for(|event| *event == GuardianEvent::Disarmed);
        let refused = |event: &&GuardianEvent| matches!(event, GuardianEvent::Refused(_));
        // More than one refusal is allowed, because a busy machine may stall between the requests.
        let count = seen.iter().filter(refused).count();
        assert!((1..=3).contains(&count), "{seen:?}");
    });
}

fn refuses(
    agent: &mut Agent,
    order: impl Fn(&garden_agent::guardian::GuardianClient) -> Result<(), GuardianError>,
) {
    order(&agent.client).expect("sent");
    agent.wait_for(|event| matches!(event, GuardianEvent::Refused(_)));
}

/// A member goes back to Patroni while its PostgreSQL runs. The guardian stays as the parent of that server. When
/// Patroni restarts PostgreSQL, the guardian must not mistake the new server for processes that the old one has left.
#[test]
fn a_guardian_without_an_agent_leaves_the_next_server_alone() {
    as_postgres(|| {
        let cluster = Cluster::new("handed-over", 27031);
        let agent = cluster.agent();
        let first = cluster.start(&agent);
        drop(agent);
        cluster.stop_by_hand("fast");
        cluster.wait_reaped(first);
        let second = cluster.start_by_hand();
        // Wait twice as long as the guardian waits for the first server's log writer to exit.
        std::thread::sleep(Duration::from_millis(500));
        assert_eq!(cluster.pid_in_file(), second);
        assert!(cluster.alive() > 0, "the second server runs");
        cluster.stop_by_hand("fast");
    });
}

#[test]
fn a_program_that_cannot_be_executed_is_reported_as_an_exit() {
    as_postgres(|| {
        let cluster = Cluster::new("noexec", 27019);
        let mut agent = cluster.agent();
        let start =
            agent
                .client
                .start_postmaster(vec!["/nowhere/postgres".into()], vec![], None, false);
        let pid = cluster.runtime.block_on(start).expect("a pid");
        let seen = agent.wait_for(|event| *event == GuardianEvent::Empty);
        let exit = GuardianEvent::PostmasterExited {
            pid,
            status: Some(127 << 8),
        };
        assert!(seen.contains(&exit), "{seen:?}");
        agent.client.leave().expect("leave");
        let guardian = agent.hello.pid;
        drop(agent);
        ends(guardian);
    });
}

/// Asserts that this guardian exits soon. A guardian that has missed its agent's `Leave` would wait 15 s for another
/// agent.
fn ends(guardian: i32) {
    let begin = std::time::Instant::now();
    while garden_guardian::proc::Process::read(guardian).is_some_and(|p| p.is_alive()) {
        assert!(begin.elapsed() < Duration::from_secs(8), "it did not end");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// A leader's agent is stopped for good, and Patroni starts there at once. The old guardian must not wait until its
/// deadline, because it would then end the PostgreSQL of Patroni.
#[test]
fn a_guardian_whose_agent_has_left_does_not_wait_for_the_deadline() {
    as_postgres(|| {
        let cluster = Cluster::new("left-armed", 27032);
        let mut agent = cluster.agent();
        cluster.start(&agent);
        agent.arm(1, Duration::from_secs(60));
        cluster.stop_by_hand("fast");
        agent.wait_for(|event| *event == GuardianEvent::Empty);
        agent.client.leave().expect("leave");
        let guardian = agent.hello.pid;
        drop(agent);
        ends(guardian);
    });
}

/// On a busy machine the guardian may read the last requests of an agent only after that agent has ended.
#[test]
fn the_last_requests_of_an_agent_are_carried_out() {
    as_postgres(|| {
        let cluster = Cluster::new("late", 27033);
        let agent = cluster.agent();
        let guardian = agent.hello.pid;
        kill(guardian, Signal::SIGSTOP);
        agent.client.disarm(proto::ids::Epoch(0)).expect("disarm");
        agent.client.leave().expect("leave");
        drop(agent);
        std::thread::sleep(Duration::from_secs(1));
        kill(guardian, Signal::SIGCONT);
        ends(guardian);
    });
}

/// No machine kills processes within a millisecond, so this guardian repeats its self-test.
#[test]
fn a_guardian_that_was_too_slow_measures_again_and_leaves_postgres_alone() {
    as_postgres(|| {
        let cluster = Cluster::new("unfit", 27090);
        let agent = cluster.agent_with(|options| options.fence_bound = Duration::from_millis(1));
        let pid = cluster.start(&agent);
        let session = cluster
            .runtime
            .block_on(cluster.connect())
            .expect("a session");
        let (before, began) = (agent.client.hello().measured, std::time::Instant::now());
        while agent.client.hello().measured == before {
            assert!(
                began.elapsed() < Duration::from_secs(40),
                "never measured again"
            );
            std::thread::sleep(Duration::from_millis(50));
        }
        let hello = agent.client.hello();
        assert!(
            !hello.fit && hello.fencing > Some(hello.measured),
            "{hello:?}"
        );
        assert_eq!(agent.client.postmaster(), Some(pid));
        cluster
            .runtime
            .block_on(session.batch_execute("SELECT 1"))
            .expect("the session lives");
    });
}
