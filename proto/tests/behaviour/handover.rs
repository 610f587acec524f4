//! Switchover and failover requests, with a lagging candidate or a stalled promotion.

use super::requests::{FAILOVER, SWITCHOVER, asked, running};
use crate::fixture::*;

const MB: u64 = 1 << 20;

/// node1 is `written` bytes ahead of its published position, and node2 has `received` bytes of these.
fn wrote(request: &str, written: u64, received: u64) -> Fixture {
    asked(request, json!({})).with(|scene| {
        if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
            sample.flush_lsn = Lsn(100 + written);
            sample.wal_senders = vec![WalSender {
                application_name: "node2".into(),
                flush_lsn: Lsn(100 + received),
                ..WalSender::default()
            }];
        }
    })
}

fn later(scene: Fixture, memory: Memory, after: Duration) -> Fixture {
    scene.with(|scene| {
        scene.m = memory;
        scene.o.now = NOW + after;
        scene.o.dcs.confirmed_at = scene.o.now;
    })
}

/// Otherwise the leader would stop, wait in vain for the candidate to receive all WAL, and start again.
#[test]
fn a_member_that_lags_is_refused_before_anything_is_stopped() {
    for request in [SWITCHOVER, FAILOVER] {
        let behind = wrote(request, 12 * MB, 0);
        let (decision, memory) = behind.decide();
        assert_eq!(decision.reason.rule(), "handover-prepare", "it may be busy");
        let (decision, memory) = later(behind, memory, Duration::from_secs(2)).decide();
        assert_eq!(decision.reason.rule(), "handover-refused");
        let why = &memory.leader_request.refused().expect("a reason").why;
        assert!(why.contains("node2 is 12 MB behind"), "{why}");
        // Under heavy writes, both the published position and node2's reported position are outdated.
        let (decision, memory) = wrote(request, 12 * MB, 12 * MB).decide();
        assert!(decision.reason.rule() == "handover-stop" || memory.preparation.is_some());
    }
}

#[test]
fn the_candidate_stays_configured_as_a_standby_until_it_has_the_lock() {
    let request = r#"{"leader": "node1", "member": "node2"}"#;
    let voters = r#"{"leader": "node1", "sync_standby": "node2,node3", "quorum": 1}"#;
    for dynamic in [json!({}), json!({"synchronous_mode": "quorum"})] {
        let scene = scene("node2", dynamic, json!({}))
            .key("failover", Some(request))
            .key("sync", Some(voters));
        let for_primary =
            |action: &Action| matches!(action, Action::Configure(conf) if conf.as_primary);
        assert!(!scene.decide().0.actions.iter().any(for_primary));
    }
}

#[test]
fn in_a_switchover_other_standbys_drop_their_upstream_when_the_stream_ends() {
    let record = json!({"v": 1, "owner": "node1", "epoch": 3, "state": "held", "seq": 3, "session": "other",
        "members": ["node1", "node2", "node3"], "l_ms": 5000, "w_ms": 5600});
    let job_while = |state: &str, request: Option<&str>, streams: bool, source: Upstream| {
        let scene = scene("node2", json!({"synchronous_mode": "quorum"}), json!({}))
            .key("record", Some(&record.to_string()))
            .key(
                "members/node1",
                Some(&member("node1", "primary").1.replace("running", state)),
            )
            .key("failover", request)
            .with(|scene| {
                scene.o.postgres.conf.get_or_insert_default().upstream = source;
                if let (Sql::Sample(sample), false) = (&mut scene.o.postgres.sql, streams) {
                    sample.receiver = None;
                }
            });
        scene.job().1
    };
    let other = Some(r#"{"leader": "node1", "member": "node3"}"#);
    assert_eq!(
        job_while("running", other, false, follows("node1")),
        None,
        "the leader only prepares"
    );
    let job = |request, streams, source| job_while("stopping", request, streams, source);
    let us = Some(r#"{"leader": "node1", "member": "node2"}"#);
    let follow = Upstream::None;
    let lets_go = Some(Job::Follow { follow });
    assert_eq!(job(other, false, follows("node1")), lets_go);
    assert_eq!(job(other, false, Upstream::None), None, "and stays away");
    assert_eq!(job(other, true, follows("node1")), None);
    assert_eq!(job(us, false, follows("node1")), None);
    assert_eq!(job(None, false, follows("node1")), None);
}

/// node1 was told to become the primary, and its `restore_command` has hung since then.
fn promotion_hangs(request: Option<&str>, seconds: u64) -> Fixture {
    asked(request.unwrap_or("{}"), json!({})).with(|scene| {
        let since = NOW - Duration::from_secs(seconds);
        if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
            sample.in_recovery = true;
            sample.replay_lsn = Lsn(100);
        }
        let job = Job::Promote {
            epoch: Epoch(0),
            above: Timeline(1),
            advance_past: None,
        };
        scene.o.job = Some(RunningJob {
            phase: "promoting".into(),
            ..running(job, since)
        });
        scene.m.promotion = Some(Promotion::new(since, Lsn(100)));
    })
}

#[test]
fn a_failover_request_aborts_a_stalled_promotion() {
    assert_eq!(promotion_hangs(None, 10).job().0, "job-running");
    let (decision, memory) = promotion_hangs(Some(FAILOVER), 10).decide();
    assert_eq!(decision.reason.rule(), "promotion-stuck");
    assert!(decision.actions.contains(&Action::Cancel(JobId(3))));
    assert!(memory.stepping_down.is_some(), "the lock goes next");
    // A promotion that has just begun is not aborted.
    let (rule, _) = promotion_hangs(Some(FAILOVER), 0).job();
    assert_eq!(rule, "job-running");
    // The promotion is not aborted for a candidate that cannot lead either.
    let silent = promotion_hangs(Some(FAILOVER), 10).with(|scene| {
        let answer = scene.o.peers.get_mut(&"node2".into()).expect("answered");
        answer.status = None;
    });
    let (decision, memory) = silent.decide();
    assert_eq!(decision.reason.rule(), "job-running");
    let why = &memory.leader_request.refused().expect("a reason").why;
    assert!(why.contains("node2 does not answer"), "{why}");
}

#[test]
fn a_distant_member_that_lags_is_not_refused_while_its_next_response_is_due() {
    let behind = wrote(SWITCHOVER, 12 * MB, 0);
    let memory = behind.decide().1;
    let asked_again = later(behind, memory, Duration::from_secs(2)).with(|scene| {
        let answer = scene.o.peers.get_mut(&"node2".into()).expect("given");
        *answer = PeerAnswer {
            asked_at: NOW + Duration::from_secs(1),
            open: true,
            previous: Some(Box::new(answer.clone())),
            ..PeerAnswer::default()
        };
    });
    assert_eq!(asked_again.decide().0.reason.rule(), "handover-prepare");
}

#[test]
fn only_a_switchover_waits_for_as_long_as_the_lag_shrinks() {
    for (request, rule) in [
        (SWITCHOVER, "handover-prepare"),
        (FAILOVER, "handover-refused"),
    ] {
        let memory = wrote(request, 12 * MB, 0).decide().1;
        let (decision, memory) =
            later(wrote(request, 12 * MB, MB), memory, Duration::from_secs(12)).decide();
        assert_eq!(decision.reason.rule(), rule);
        assert_eq!(
            memory.leader_request.refused().is_some(),
            request == FAILOVER
        );
    }
}

#[test]
fn only_the_first_request_for_an_acceptable_failover_waits_for_a_checkpoint() {
    let fresh = |written| wrote(FAILOVER, written, 0).with(|scene| scene.o.outcomes.clear());
    let (lagging, _) = fresh(12 * MB).decide();
    assert!(!lagging.actions.contains(&Action::CheckpointBeforeStop));
    let (first, mut memory) = fresh(0).decide();
    assert!(first.actions.contains(&Action::CheckpointBeforeStop));
    memory.handover.as_mut().expect("begun").request.0 += 1;
    let (repeated, _) = later(fresh(0), memory, Duration::ZERO).decide();
    assert_eq!(repeated.reason.rule(), "handover-stop");
}

/// node1 and node2 are in site a, and node3 is in site b.
fn to_site(site: &str) -> Fixture {
    let request = json!({"leader": "node1", "site": site}).to_string();
    let members = [("node1", "a"), ("node2", "a"), ("node3", "b")];
    asked(&request, json!({})).with(|scene| {
        for (name, site) in members {
            let is_its = |(key, _): &&mut (String, String)| *key == format!("members/{name}");
            let (_, value) = scene.keys.iter_mut().find(is_its).expect("a member");
            *value = value.replacen('{', &format!(r#"{{"site":"{site}","#), 1);
        }
        if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
            let sender = |name: &str| WalSender {
                application_name: name.into(),
                flush_lsn: Lsn(100),
                ..WalSender::default()
            };
            sample.wal_senders = vec![sender("node2"), sender("node3")];
        }
    })
}

#[test]
fn a_switchover_to_a_site_names_a_member_of_that_site() {
    let (_, memory) = to_site("b").decide();
    assert_eq!(memory.candidate(), Some(&"node3".into()));
}

#[test]
fn a_switchover_to_a_site_without_a_candidate_is_refused_before_anything_is_stopped() {
    let (decision, memory) = to_site("c").decide();
    assert_eq!(decision.reason.rule(), "handover-refused");
    let why = &memory.leader_request.refused().expect("a reason").why;
    assert!(why.contains("node3 is not in site c"), "{why}");
}
