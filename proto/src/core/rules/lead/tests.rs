//! Single decisions of the leader about synchronous replication, recovery and timelines.

use super::promotion::highest_timeline;
use crate::core::decision::{Action, WantedConf};
use crate::core::rules::context::Context;
use crate::core::rules::decide::decide;
use crate::core::rules::fixture::{Fixture, NOW, candidate, leader, sender, settings};
use crate::core::rules::steps::epochs;
use crate::core::seen::*;
use crate::dcs::SyncRecord;
use crate::dcs::txn::TxnOutcome;
use crate::ids::{Epoch, JobId, Revision};
use crate::wal::Timeline;
use serde_json::json;
use std::time::Duration;

fn quorum() -> serde_json::Value {
    json!({"synchronous_mode": "quorum", "synchronous_node_count": 1})
}

fn committed() -> TxnOutcome {
    TxnOutcome::Committed(Revision(5))
}

fn unknown() -> TxnOutcome {
    TxnOutcome::Unknown("no answer".into())
}

fn standbys(key: Option<SyncRecord>) -> Option<(Vec<String>, u32)> {
    key.map(|key| (key.standbys, key.quorum))
}

/// Covers [`sync::unless_in_doubt`], without which `synchronous_standby_names` would be relaxed to match `/sync`.
#[test]
fn standby_names_change_only_when_the_outcome_of_the_last_sync_write_is_known() {
    let scene = || leader(quorum()).synchronous("a", "b,c", 1, "ANY 2 (b,c)");
    let both = Some((vec!["b".to_owned(), "c".to_owned()], 1));
    for (outcome, rewritten) in [
        (Some(committed()), false),
        // The key has changed, and the watch may not show that yet.
        (Some(TxnOutcome::Refused), true),
        (Some(unknown()), true),
        // A restarted agent does not know which writes were sent before the restart.
        (None, true),
    ] {
        let scene = match &outcome {
            Some(outcome) => scene().wrote_sync(outcome.clone()),
            None => scene(),
        };
        let (key, names) = scene.orders();
        let expected = if rewritten { both.clone() } else { None };
        assert_eq!(standbys(key), expected, "{outcome:?}");
        assert_eq!(names.is_none(), rewritten, "{outcome:?}: {names:?}");
    }
}

/// Covers [`prepare_sync`] in mode `quorum`.
#[test]
fn a_sync_key_from_before_an_agent_restart_is_rewritten_before_the_promotion() {
    let key = Some((vec!["b".to_owned(), "c".to_owned()], 1));
    let mine = || candidate(quorum()).synchronous("a", "b,c", 1, "");
    assert_eq!(standbys(mine().orders().0), key);
    assert_eq!(standbys(mine().wrote_sync(unknown()).orders().0), key);
    let (written, names) = mine().wrote_sync(committed()).orders();
    assert_eq!((standbys(written), names.is_some()), (None, true));
    // Another leader's key needs no rewrite, because no write of ours can be in flight.
    let (written, names) = candidate(quorum()).synchronous("b", "a,c", 1, "").orders();
    assert_eq!((standbys(written), names.is_some()), (None, true));
}

/// In mode `on`, `/sync` must name the new leader before the promotion.
#[test]
fn in_mode_on_the_key_names_the_new_primary_before_its_names_are_set() {
    let on = json!({"synchronous_mode": true, "synchronous_mode_strict": true});
    let scene = candidate(on.clone()).synchronous("b", "a", 0, "");
    let (written, names) = scene.orders();
    assert_eq!(standbys(written), Some((vec!["b".to_owned()], 0)));
    assert_eq!(names, None);
    let mine = || candidate(on.clone()).synchronous("a", "b", 0, "");
    let (written, names) = mine().wrote_sync(committed()).orders();
    assert_eq!((standbys(written), names), (None, Some("b".to_owned())));
    assert_eq!(
        standbys(mine().wrote_sync(unknown()).orders().0),
        Some((vec!["b".to_owned()], 0))
    );
}

/// Without strict mode, a member that is promoted again starts without synchronous standbys. A
/// standby left in `/sync` could take over without the acknowledged commits (guarantee S3).
#[test]
fn in_mode_on_stale_standbys_leave_our_sync_key_before_the_promotion() {
    let on = json!({"synchronous_mode": true});
    let scene = candidate(on.clone()).synchronous("a", "b", 0, "");
    let (written, names) = scene.wrote_sync(committed()).orders();
    assert_eq!((standbys(written), names), (Some((vec![], 0)), None));
    let alone = candidate(on).synchronous("a", "", 0, "b");
    let (written, names) = alone.wrote_sync(committed()).orders();
    assert_eq!((standbys(written), names), (None, Some(String::new())));
}

/// What is configured before a promotion; `None`: it is in force already.
fn configured(scene: &Fixture) -> Option<WantedConf> {
    let (decision, _) = scene.decide();
    decision
        .actions
        .into_iter()
        .find_map(|action| match action {
            Action::Configure(wanted) => Some(wanted),
            _ => None,
        })
}

/// An operator's `synchronous_standby_names` in `parameters` survive every promotion.
#[test]
fn without_synchronous_mode_the_operators_own_names_are_in_force_at_the_promotion() {
    let own = WantedConf::at_start(None, 1, &Default::default(), false);
    assert_eq!((own.sync_names(), own.as_primary), (None, true));
    let mut scene = candidate(json!({}));
    assert_eq!(configured(&scene), None, "they are");
    scene.seen.postgres.conf.get_or_insert_default().as_primary = false;
    assert_eq!(configured(&scene), Some(own.clone()));
    // A value left by synchronous mode is replaced, by a running primary as well.
    for mut scene in [candidate(json!({})), leader(json!({}))] {
        scene.seen.postgres.conf.get_or_insert_default().sync_names = "b".into();
        assert_eq!(configured(&scene), Some(own.clone()));
    }
}

// --- S9: after recovery, `/primary` returns 503 until enough standbys have the recovered WAL --------

/// A primary whose standbys do not have the recovered WAL yet.
fn behind() -> Fixture {
    let mut scene = leader(quorum())
        .synchronous("a", "b,c", 1, "ANY 1 (b,c)")
        .wrote_sync(committed());
    scene.sample().wal_senders = vec![sender("b", 90), sender("c", 90)];
    scene
}

#[test]
fn a_restart_of_the_primary_holds_clients_back_until_a_quorum_has_everything() {
    let job = Job::Restart {
        timeout: Duration::from_secs(60),
        request: None,
        follow: Upstream::None,
    };
    let mut during = behind();
    during.seen.job = Some(RunningJob {
        id: JobId(3),
        job: job.clone(),
        started: NOW,
        phase: "starting".into(),
        cancelled: false,
        ended: None,
    });
    assert!(during.unready().0.is_some(), "while it starts");
    for end in [JobEnd::Done, JobEnd::StillStarting, JobEnd::Cancelled] {
        let mut scene = behind();
        let job = job.clone();
        let (id, end) = (JobId(3), end);
        let at = NOW;
        scene.seen.finished = Some(Finished { id, job, end, at });
        let (held, memory) = scene.unready();
        assert!(held.is_some(), "{:?}", scene.seen.finished);
        scene.memory = memory;
        scene.sample().wal_senders = vec![sender("b", 100)];
        assert_eq!(scene.unready().0, None);
    }
}

#[test]
fn a_restarted_agent_holds_clients_back_until_a_quorum_has_the_wal() {
    let mut scene = behind();
    scene.memory = Memory::default();
    let (held, memory) = scene.unready();
    assert!(held.is_some());
    scene.memory = memory;
    scene.sample().wal_senders = vec![sender("c", 100)];
    assert_eq!(scene.unready().0, None);
    // An agent that was already leading knows that no recovery took place.
    assert_eq!(behind().unready().0, None);
    let mut alone = leader(json!({}));
    alone.memory = Memory::default();
    alone.sample().wal_senders.clear();
    assert_eq!(alone.unready().0, None, "asynchronous");
}

/// The agent was upgraded, or etcd replaced, in pause.
#[test]
fn in_pause_clients_are_admitted_once_a_quorum_has_the_recovered_wal() {
    let mut scene = behind();
    scene.settings = settings("a", json!({"synchronous_mode": "quorum", "pause": true}));
    scene.memory = Memory::default();
    let (held, memory) = scene.unready();
    assert!(held.is_some());
    scene.memory = memory;
    assert!(scene.unready().0.is_some(), "nobody has it yet");
    scene.sample().wal_senders = vec![sender("c", 100)];
    assert_eq!(scene.unready().0, None);
}

#[test]
fn an_agent_that_is_restarted_during_crash_recovery_holds_clients_back() {
    let mut scene = behind();
    scene.memory = Memory::default();
    let open = std::mem::replace(&mut scene.seen.postgres.sql, Sql::Rejecting);
    let (held, memory) = scene.unready();
    assert!(held.is_some(), "while it recovers");
    scene.memory = memory;
    scene.seen.postgres.sql = open;
    assert!(scene.unready().0.is_some(), "once it is open");
}

/// The postmaster restarts its backends after a crash, without a job of the agent.
#[test]
fn a_primary_that_restarts_itself_holds_clients_back() {
    let mut scene = behind();
    let open = std::mem::replace(&mut scene.seen.postgres.sql, Sql::Rejecting);
    let (held, memory) = scene.unready();
    assert!(held.is_some(), "while it recovers");
    scene.memory = memory;
    scene.seen.postgres.sql = open;
    assert!(scene.unready().0.is_some(), "once it is open");
}

// --- who is told that we take writes -----------------------------------------------------------------

#[test]
fn a_server_takes_writes_while_it_is_out_of_recovery_and_not_told_to_stop() {
    let writable = |scene: &Fixture| scene.decide().0.standing.writable;
    assert!(writable(&leader(json!({}))));
    assert!(!writable(&candidate(json!({}))));
    for (sql, expected) in [
        (Sql::Silent, true),
        (Sql::Rejecting, false),
        (Sql::Refused, false),
    ] {
        let mut scene = leader(json!({}));
        scene.seen.postgres.sql = sql.clone();
        assert_eq!(writable(&scene), expected, "{sql:?}");
    }
    for (phase, expected) in [
        ("checkpoint", true),
        ("before_stop", true),
        ("stopping", false),
        ("stopping immediately", false),
        ("fencing", false),
    ] {
        let mut scene = leader(json!({}));
        scene.seen.job = Some(RunningJob {
            id: JobId(3),
            job: Job::Stop {
                mode: StopMode::Fast,
                checkpoint_first: true,
                timeout: None,
                why: StopReason::Switchover,
            },
            started: NOW,
            phase: phase.into(),
            cancelled: false,
            ended: None,
        });
        assert_eq!(writable(&scene), expected, "{phase}");
    }
}

// --- timelines ----------------------------------------------------------------------------------------

/// A timeline number counts as used if it is ours, or appears in a history file, a member key or a peer's response.
#[test]
fn the_next_timeline_is_above_every_number_that_is_known() {
    type Change = fn(&mut Fixture);
    let cases: [(Change, u32); 4] = [
        (|_| {}, 1),
        (
            |scene| {
                let file =
                    crate::wal::TimelineHistory::parse(Timeline(3), "1\t0/50\tx\n2\t0/60\tx\n");
                scene.seen.postgres.history = Some((file.expect("a history"), "then".into()));
            },
            3,
        ),
        (
            |scene| {
                let record = json!({"api_url": "http://b:8008/patroni", "timeline": 4});
                *scene = scene.clone().key("members/b", &record.to_string());
            },
            4,
        ),
        (
            |scene| {
                let status = PeerStatus {
                    timeline: Some(Timeline(5)),
                    ..PeerStatus::default()
                };
                let answer = PeerAnswer {
                    asked_at: NOW,
                    status: Some(status),
                    ..PeerAnswer::default()
                };
                scene.seen.peers.insert("c".into(), answer);
            },
            5,
        ),
    ];
    for (change, highest) in cases {
        let mut scene = leader(json!({}));
        change(&mut scene);
        scene.seen.dcs.view = Some(scene.view());
        let cx = Context::new(&scene.seen, &scene.memory, &scene.settings);
        assert_eq!(highest_timeline(&cx, Timeline(1)), Timeline(highest));
        assert_eq!(highest_timeline(&cx, Timeline(9)), Timeline(9));
    }
}

/// Guarantee S4: `/record` was deleted and every former leader was restarted, but the epoch
/// must still grow.
#[test]
fn a_known_epoch_is_never_reused() {
    let record = r#"{"v":1,"epoch":7,"owner":"b","session":"g","seq":1,"state":"released","l_ms":8000,"w_ms":9000,"members":["a","b","c"]}"#;
    let seen = leader(json!({})).key("record", record);
    let cut_off = r#"{"v":1,"epoch":6,"wal_epoch":6,"timeline":1,"lsn":9}"#;
    let disconnected = leader(json!({})).key("fence/c", cut_off);
    for (mut scene, highest) in [(seen, 7), (disconnected, 6)] {
        scene.seen.dcs.view = Some(scene.view());
        let (_, memory) = decide(&scene.seen, &scene.memory, &scene.settings);
        let mut later = leader(json!({}));
        (later.memory, later.seen.dcs.view) = (memory, Some(later.view()));
        let cx = Context::new(&later.seen, &later.memory, &later.settings);
        assert_eq!(epochs::claimant(&cx).highest, Epoch(highest));
    }
}

#[test]
fn a_restarted_agent_that_cannot_reload_keeps_the_synchronous_standbys() {
    for (strict, standbys, names) in [
        (false, "b", "b"),
        (true, "", crate::ids::STRICT_PLACEHOLDER),
    ] {
        let mut scene =
            leader(json!({"synchronous_mode": true, "synchronous_mode_strict": strict}))
                .synchronous("a", standbys, 0, names)
                .wrote_sync(committed());
        scene.seen.postgres.conf = None;
        let pause = Duration::from_secs(3);
        scene.memory.sync.rewrite_is_due(NOW - pause, pause);
        assert_eq!(scene.orders().1.as_deref(), Some(names));
    }
}

#[test]
fn any_standby_confirms_recovered_wal_if_the_names_are_an_asterisk() {
    let mut scene = leader(json!({}));
    scene.sample().synchronous_standby_names = "*".into();
    scene.memory.recovered.begin();
    scene
        .memory
        .recovered
        .target(crate::wal::Lsn(100), scene.seen.now);
    assert_eq!(scene.unready().0, None);
}

#[test]
fn a_promotion_waits_until_the_checkpointer_has_loaded_the_names() {
    let scene = candidate(json!({"synchronous_mode": "quorum"}));
    let mut scene = scene.synchronous("b", "a,c", 1, "ANY 1 (b,c)");
    for wait in [CommitWait::Pending, CommitWait::Unknown, CommitWait::Proved] {
        scene.sample().commit_wait = wait;
        assert_eq!(
            scene.decide().0.reason.rule() == "promote",
            wait == CommitWait::Proved
        );
    }
}

#[test]
fn waiting_for_standbys_after_a_promotion_is_not_blamed_on_strict_mode() {
    let scene = leader(json!({"synchronous_mode": "quorum"}));
    let mut scene = scene.synchronous("a", "b,c", 1, "ANY 1 (b,c)");
    scene.sample().wal_senders.clear();
    scene.memory.sync.took_key(NOW);
    scene.memory = scene.decide().1;
    scene.seen.now = NOW + Duration::from_millis(2200);
    let actions = format!("{:?}", scene.decide().0.actions);
    assert!(!actions.contains("strict is requested"), "{actions}");
}

#[test]
fn a_restart_keeps_the_standbys_of_a_sync_key_that_is_not_deleted_yet() {
    let mut scene = leader(json!({})).synchronous("a", "b", 0, "b");
    scene.seen.requests.restart = serde_json::from_value(json!({"id": 1})).expect("a request");
    let restarts = |scene: &Fixture| {
        scene
            .decide()
            .0
            .actions
            .iter()
            .any(|action| matches!(action, Action::Start(_) | Action::CheckpointBeforeStop))
    };
    assert!(restarts(&scene));
    scene.seen.postgres.conf = None;
    assert!(!restarts(&scene));
    assert_eq!(scene.orders().1.as_deref(), Some("b"));
}

#[test]
fn a_recovery_between_two_samples_fails_the_health_check() {
    let mut scene = leader(json!({"synchronous_mode": true})).synchronous("a", "b", 0, "b");
    scene.sample().wal_senders.clear();
    for (pid, fails) in [(8, false), (8, false), (9, true)] {
        scene.sample().checkpointer = Some(pid);
        let (why, memory) = scene.unready();
        assert_eq!(why.is_some(), fails, "{pid}");
        scene.memory = memory;
    }
}

/// Otherwise the outcome would stay in doubt, and one silent voter would stop the primary in an outage of etcd.
#[test]
fn a_refused_write_of_the_sync_key_is_followed_by_one_that_commits() {
    let settled = leader(quorum()).synchronous("a", "b,c", 1, "ANY 1 (b,c)");
    let written = |outcome| standbys(settled.clone().wrote_sync(outcome).orders().0);
    assert_eq!(written(committed()), None);
    let unchanged = (vec!["b".to_owned(), "c".to_owned()], 1);
    assert_eq!(written(TxnOutcome::Refused), Some(unchanged));
}

/// A write of the previous agent may still list a standby, for which the started primary would not wait.
#[test]
fn a_restarted_agent_rewrites_the_sync_key_before_it_starts_the_primary() {
    let mut scene = leader(quorum()).synchronous("a", "", 0, "");
    let postgres = &mut scene.seen.postgres;
    (postgres.process, postgres.sql, postgres.conf) = (Process::Gone, Sql::None, None);
    let (key, names) = scene.orders();
    assert_eq!((standbys(key), names), (Some((Vec::new(), 0)), None));
    let (key, names) = scene.wrote_sync(committed()).orders();
    assert_eq!((key, names.as_deref()), (None, Some("")));
}
