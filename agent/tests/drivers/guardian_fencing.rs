//! The guardian with a real PostgreSQL under load. Whatever happens to the agent or to the guardian itself, no process
//! of PostgreSQL may run longer than [`FENCE_BOUND`] after the deadline.

use crate::guardian::{Agent, Cluster, FENCE_BOUND, Load, as_postgres, kill};
use garden_agent::guardian::{GuardianError, GuardianEvent};
use nix::sys::signal::Signal;
use proto::time::MonoTime;
use std::time::{Duration, SystemTime};

/// A deadline that no test reaches. If PostgreSQL ends, the cause is something else.
const FAR: Duration = Duration::from_secs(3600);

/// Waits until all PostgreSQL processes have exited, and returns that time. The sessions of `load` never exit by
/// themselves. The delays since `from` are printed, not asserted.
fn wait_ended(what: &str, cluster: &Cluster, load: Load, from: MonoTime) -> MonoTime {
    let empty = cluster.wait_empty();
    let (acked, ended) = (millis(load.last_ack(), from), millis(empty, from));
    println!("{what}: last acknowledgement {acked:+.1} ms, last process {ended:+.1} ms");
    empty
}

/// Asserts that PostgreSQL is killed at the deadline. The upper bound tests a safety guarantee (S2), not speed: after
/// it, another member may be promoted. Only the clock, not the order of events, can reveal a late timer.
fn check_deadline(what: &str, cluster: &Cluster, load: Load, deadline: MonoTime) {
    let empty = wait_ended(what, cluster, load, deadline);
    // The kernel timer allows for a clock that runs 8 % fast, so it may fire early by 8 % of the lease.
    let early = Duration::from_millis(400);
    assert!(
        empty + early >= deadline,
        "PostgreSQL was stopped too early"
    );
    assert!(
        empty <= deadline + FENCE_BOUND,
        "processes outlived the bound"
    );
}

fn millis(at: MonoTime, from: MonoTime) -> f64 {
    (at.0 as f64 - from.0 as f64) / 1e6
}

#[test]
fn postgresql_is_ended_at_the_deadline_while_the_agent_is_silent() {
    as_postgres(|| {
        let cluster = Cluster::new("silent", 27010);
        let mut agent = cluster.agent();
        assert!(agent.hello.fit, "self-test took {:?}", agent.hello.measured);
        println!("self-test: {:?}", agent.hello.measured);
        cluster.start(&agent);
        let load = cluster.load(8, 8);
        let deadline = agent.arm(1, Duration::from_millis(1500));
        let seen = agent.wait_for(|event| *event == GuardianEvent::Empty);
        let reported = SystemTime::now();
        let took = seen.iter().find_map(|event| match event {
            GuardianEvent::Fenced { took, count } if *count > 0 => Some(*took),
            _ => None,
        });
        println!("guardian says: fenced within {took:?}");
        check_deadline("deadline, agent silent", &cluster, load, deadline);
        if seen.contains(&GuardianEvent::Lost) {
            // Without real-time priority, the load may starve the guardian. The kernel timer then kills the guardian,
            // and its helper process (the witness) kills PostgreSQL, so there is no report to check.
            return;
        }
        assert!(took.is_some(), "the guardian did not end it: {seen:?}");
        assert_eq!(agent.client.postmaster(), None);
        assert_eq!(agent.client.armed(), None);
        let last = cluster.last_commit(&agent);
        assert!(last < reported, "a commit followed the guardian's report");
    });
}

/// The log reports fencing only if a process was killed.
#[test]
fn a_deadline_after_a_clean_shutdown_kills_no_process() {
    as_postgres(|| {
        let cluster = Cluster::new("in-order", 27024);
        let mut agent = cluster.agent();
        agent.arm(1, Duration::from_millis(300));
        let seen = agent.wait_for(|event| matches!(event, GuardianEvent::Fenced { .. }));
        let last = seen.last();
        assert!(
            matches!(last, Some(GuardianEvent::Fenced { count: 0, .. })),
            "{seen:?}"
        );
    });
}

/// An agent may hang in the middle of a restart. The guardian ends PostgreSQL at the deadline, and the restart then
/// starts it again. That new primary would have no deadline, so the guardian must refuse to start it.
#[test]
fn a_restart_does_not_start_a_primary_after_the_deadline() {
    as_postgres(|| {
        let cluster = Cluster::new("late", 27034);
        let mut agent = cluster.agent();
        cluster.start(&agent);
        agent.arm(1, Duration::from_millis(700));
        agent.wait_for(|event| *event == GuardianEvent::Empty);
        let mut late = cluster.try_start(&agent, true);
        if matches!(late, Err(GuardianError::Lost)) {
            // On a busy machine, the kernel timer kills a starved guardian. Its successor must refuse, too.
            agent.wait_for(|event| matches!(event, GuardianEvent::Attached(_)));
            late = cluster.try_start(&agent, true);
        }
        let refused = matches!(&late, Err(GuardianError::Refused(why)) if why.contains("deadline"));
        assert!(refused, "{late:?}");
        assert_eq!(cluster.alive(), 0);
        // A standby may start, because it needs no deadline.
        cluster.start(&agent);
        cluster.stop_by_hand("fast");
        agent.wait_for(|event| *event == GuardianEvent::Empty);
        agent.arm(2, Duration::from_secs(20));
        cluster.try_start(&agent, true).expect("a deadline stands");
    });
}

#[test]
fn postgresql_is_ended_at_the_deadline_when_the_agent_is_gone() {
    as_postgres(|| {
        let cluster = Cluster::new("gone", 27011);
        let mut agent = cluster.agent();
        cluster.start(&agent);
        let load = cluster.load(4, 4);
        let deadline = agent.arm(1, Duration::from_millis(1200));
        drop(agent);
        check_deadline("deadline, agent gone", &cluster, load, deadline);
    });
}

#[test]
fn renewals_move_the_deadline() {
    as_postgres(|| {
        let cluster = Cluster::new("renew", 27012);
        let mut agent = cluster.agent();
        cluster.start(&agent);
        let load = cluster.load(2, 1);
        let first = agent.arm(1, Duration::from_secs(3));
        let deadline = agent.arm(1, Duration::from_secs(5));
        assert!(deadline > first);
        check_deadline("end of renewals", &cluster, load, deadline);
    });
}

#[test]
fn a_kernel_timer_ends_postgresql_if_the_guardian_is_stopped() {
    as_postgres(|| {
        let cluster = Cluster::new("stopped", 27013);
        let mut agent = cluster.agent();
        cluster.start(&agent);
        let load = cluster.load(8, 8);
        let guardian = agent.hello.pid;
        let deadline = agent.arm(1, Duration::from_millis(1500));
        // With the agent gone and the guardian suspended, only the kernel timer and the guardian's helper process (the
        // witness) can still kill PostgreSQL.
        drop(agent);
        kill(guardian, Signal::SIGSTOP);
        check_deadline("guardian stopped, agent gone", &cluster, load, deadline);
    });
}

#[test]
fn postgresql_ends_when_the_guardian_is_killed() {
    as_postgres(|| {
        let cluster = Cluster::new("killed", 27014);
        let mut agent = cluster.agent();
        cluster.start(&agent);
        let load = cluster.load(8, 8);
        agent.arm(1, FAR);
        let guardian = agent.hello.pid;
        // The agent and the guardian end at the same time.
        drop(agent);
        let at = garden_agent::clock::now();
        kill(guardian, Signal::SIGKILL);
        wait_ended("guardian and agent killed", &cluster, load, at);
    });
}

#[test]
fn the_agent_replaces_a_killed_guardian() {
    as_postgres(|| {
        let cluster = Cluster::new("standin", 27015);
        let mut agent = cluster.agent();
        cluster.start(&agent);
        let load = cluster.load(4, 4);
        agent.arm(3, FAR);
        let before = agent.hello.clone();
        let at = garden_agent::clock::now();
        kill(before.pid, Signal::SIGKILL);
        agent.wait_for(|event| *event == GuardianEvent::Lost);
        agent.wait_for(|event| *event == GuardianEvent::Empty);
        wait_ended("guardian killed", &cluster, load, at);
        let seen = agent.wait_for(|event| matches!(event, GuardianEvent::Attached(_)));
        let Some(GuardianEvent::Attached(after)) = seen.last() else {
            panic!("{seen:?}")
        };
        assert_ne!(after.session, before.session);
        assert_eq!((after.postmaster, after.armed), (None, None));
        cluster.start(&agent);
    });
}

#[test]
fn orphans_of_a_killed_postmaster_are_ended_at_once() {
    as_postgres(|| {
        let cluster = Cluster::new("orphans", 27017);
        let mut agent = cluster.agent();
        let pid = cluster.start(&agent);
        let load = cluster.load(4, 8);
        agent.arm(1, FAR);
        let at = garden_agent::clock::now();
        kill(pid, Signal::SIGKILL);
        let seen = agent.wait_for(|event| *event == GuardianEvent::Empty);
        let empty = garden_agent::clock::now();
        println!(
            "postmaster killed: reported empty {:+.1} ms",
            millis(empty, at)
        );
        assert!(
            seen.contains(&GuardianEvent::PostmasterExited {
                pid,
                status: Some(9)
            }),
            "{seen:?}"
        );
        assert!(
            seen.iter()
                .any(|e| matches!(e, GuardianEvent::Orphans(n) if *n > 0)),
            "{seen:?}"
        );
        assert_eq!(cluster.alive(), 0, "empty means empty");
        wait_ended("postmaster killed", &cluster, load, at);
        assert!(
            agent.client.armed().is_some(),
            "the deadline is the agent's to give up"
        );
    });
}

#[test]
fn a_postmaster_that_others_started_is_taken_over() {
    as_postgres(|| {
        let cluster = Cluster::new("adopt", 27018);
        let pid = cluster.start_by_hand();
        let mut agent = cluster.agent();
        assert_eq!(agent.hello.postmaster, Some(pid), "found by itself");
        assert!(!agent.hello.is_parent);
        let adopt = |agent: &Agent, pid| cluster.runtime.block_on(agent.client.adopt(pid));
        let me = i32::try_from(std::process::id()).expect("pid");
        assert!(matches!(adopt(&agent, me), Err(GuardianError::Refused(_))));
        assert_eq!(
            adopt(&agent, pid).expect("adopt"),
            pid,
            "again is no mistake"
        );
        let load = cluster.load(4, 8);
        let deadline = agent.arm(1, Duration::from_millis(1000));
        agent.wait_for(|event| *event == GuardianEvent::Empty);
        check_deadline("adopted, deadline", &cluster, load, deadline);

        cluster.wait_reaped(pid);
        let pid = cluster.start_by_hand();
        adopt(&agent, pid).expect("adopt");
        let load = cluster.load(2, 4);
        let at = garden_agent::clock::now();
        kill(pid, Signal::SIGKILL);
        let seen = agent.wait_for(|event| *event == GuardianEvent::Empty);
        assert!(
            seen.contains(&GuardianEvent::PostmasterExited { pid, status: None }),
            "{seen:?}"
        );
        wait_ended("adopted, postmaster killed", &cluster, load, at);

        cluster.wait_reaped(pid);
        let pid = cluster.start_by_hand();
        agent.wait_for(|event| *event == GuardianEvent::PostmasterFound(pid));
        cluster.stop_by_hand("fast");
        agent.wait_for(|event| *event == GuardianEvent::PostmasterExited { pid, status: None });
        agent.wait_for(|event| *event == GuardianEvent::Empty);
    });
}

#[test]
fn a_new_guardian_ends_the_orphans_of_a_dead_postmaster() {
    as_postgres(|| {
        let cluster = Cluster::new("left", 27022);
        let pid = cluster.start_by_hand();
        let load = cluster.load(0, 4);
        kill(pid, Signal::SIGKILL);
        cluster.wait_reaped(pid);
        assert!(
            cluster.alive() >= 2,
            "backends that are busy outlive their postmaster"
        );
        let mut agent = cluster.agent();
        let at = garden_agent::clock::now();
        agent.wait_for(|event| *event == GuardianEvent::Empty);
        wait_ended("left behind", &cluster, load, at);
        cluster.start(&agent);
    });
}

#[test]
fn with_a_pid_namespace_postgresql_ends_even_if_every_process_is_stopped() {
    as_postgres(|| {
        let cluster = Cluster::new("strict", 27020);
        let mut agent = cluster.strict_agent();
        assert!(
            agent.hello.fit,
            "this test needs unprivileged PID namespaces"
        );
        assert_eq!(agent.hello.method, "namespace");
        let pid = cluster.start(&agent);
        assert_eq!(cluster.pid_in_file(), pid, "the same pid on both sides");
        let load = cluster.load(8, 8);
        let deadline = agent.arm(1, Duration::from_millis(1500));
        let guardian = agent.hello.pid;
        drop(agent);
        // Suspend all processes: the guardian, its helper (the witness), the postmaster and the backends.
        let stopped = Stopped::all(|| cluster.everybody(guardian));
        assert!(stopped.0.len() > 18, "{:?}", stopped.0);
        check_deadline("strict, everything stopped", &cluster, load, deadline);
        drop(stopped);
    });
}

/// Processes that stay suspended (`SIGSTOP`) until this value is dropped.
struct Stopped(Vec<i32>);

impl Stopped {
    /// Suspends all listed processes, and repeats until no new process appears. Some may exit before the signal
    /// arrives.
    fn all(everybody: impl Fn() -> Vec<i32>) -> Self {
        let mut stopped = Self(Vec::new());
        loop {
            let found = everybody().into_iter();
            let new: Vec<i32> = found.filter(|pid| !stopped.0.contains(pid)).collect();
            if new.is_empty() {
                return stopped;
            }
            for pid in new {
                let at = nix::unistd::Pid::from_raw(pid);
                match nix::sys::signal::kill(at, Signal::SIGSTOP) {
                    Ok(()) => stopped.0.push(pid),
                    Err(nix::errno::Errno::ESRCH) => {}
                    Err(error) => panic!("stop {pid}: {error}"),
                }
            }
        }
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        for pid in &self.0 {
            let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(*pid), Signal::SIGCONT);
        }
    }
}

#[test]
fn with_a_pid_namespace_exits_and_orphans_are_reported_as_without() {
    as_postgres(|| {
        let cluster = Cluster::new("strictend", 27021);
        let mut agent = cluster.strict_agent();
        assert!(
            agent.hello.fit,
            "this test needs unprivileged PID namespaces"
        );
        let pid = cluster.start(&agent);
        cluster.stop_by_hand("fast");
        let seen = agent.wait_for(|event| *event == GuardianEvent::Empty);
        assert!(
            seen.contains(&GuardianEvent::PostmasterExited {
                pid,
                status: Some(0)
            }),
            "{seen:?}"
        );

        let pid = cluster.start(&agent);
        let load = cluster.load(4, 8);
        let at = garden_agent::clock::now();
        kill(pid, Signal::SIGKILL);
        let seen = agent.wait_for(|event| *event == GuardianEvent::Empty);
        assert!(
            seen.contains(&GuardianEvent::PostmasterExited {
                pid,
                status: Some(9)
            }),
            "{seen:?}"
        );
        wait_ended("strict, postmaster killed", &cluster, load, at);

        let pid = cluster.start(&agent);
        let load = cluster.load(4, 8);
        let deadline = agent.arm(1, Duration::from_millis(800));
        agent.wait_for(|event| *event == GuardianEvent::Empty);
        assert!(garden_guardian::proc::Process::read(pid).is_none_or(|p| !p.is_alive()));
        check_deadline("strict, deadline", &cluster, load, deadline);
    });
}

#[test]
fn an_idle_guardian_is_small_and_single_threaded() {
    as_postgres(|| {
        let cluster = Cluster::new("small", 27023);
        let mut agent = cluster.agent();
        cluster.start(&agent);
        for _ in 0..5 {
            agent.arm(1, Duration::from_secs(8));
        }
        let of = |name: &str| {
            let status = std::fs::read_to_string(format!("/proc/{}/status", agent.hello.pid));
            let status = status.expect("status");
            let line = status
                .lines()
                .find(|line| line.starts_with(name))
                .unwrap_or_default();
            line.split_whitespace()
                .nth(1)
                .and_then(|n| n.parse::<u64>().ok())
                .expect("number")
        };
        println!(
            "guardian: {} kB, of them {} kB its own",
            of("VmRSS:"),
            of("RssAnon:")
        );
        assert_eq!(of("Threads:"), 1);
        assert!(of("RssAnon:") < 4096);
    });
}
