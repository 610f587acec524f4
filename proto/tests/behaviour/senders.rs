//! WAL senders that use a member's name. node1 leads, and its commits wait for node2 or node3.

use super::requests::{FAILOVER, SWITCHOVER, asked};
use crate::fixture::*;
use proto::core::judge::senders::barred;

const OWN: i32 = 2;
const OTHER: i32 = 9;
const STEP: Duration = Duration::from_millis(250);

fn sender(pid: i32, name: &str, slot: &str) -> WalSender {
    WalSender {
        pid,
        application_name: name.into(),
        client_addr: Some("192.0.2.2".into()),
        state: "streaming".into(),
        sync_state: "quorum".into(),
        flush_lsn: Lsn(100),
        slot: Some(slot.into()),
        ..WalSender::default()
    }
}

fn sample(scene: &mut Fixture) -> &mut SqlSample {
    match &mut scene.o.postgres.sql {
        Sql::Sample(sample) => sample,
        other => panic!("{other:?}"),
    }
}

/// What node2 responds.
#[derive(Clone, Copy)]
enum Report {
    Silent,
    /// It has all WAL.
    Current,
    /// It has received nothing since the test began.
    Stuck {
        streaming: bool,
    },
    /// As `Stuck`, but sampled before the test began.
    Old,
}

struct Run {
    scene: Fixture,
    terminated: Vec<i32>,
    names: Option<String>,
}

impl Run {
    /// The leader has seen node2's own connection, and now has `senders` beside node3's.
    fn new(use_slots: bool, senders: Vec<WalSender>) -> Self {
        let dynamic = json!({"synchronous_mode": "quorum", "postgresql": {"use_slots": use_slots}});
        let voters = r#"{"leader": "node1", "sync_standby": "node2,node3", "quorum": 1}"#;
        let mut scene = scene("node1", dynamic, json!({})).key("sync", Some(voters));
        let names = "ANY 1 (node2,node3)";
        sample(&mut scene).synchronous_standby_names = names.into();
        scene.o.postgres.conf.get_or_insert_default().sync_names = names.into();
        let written = Outcome {
            at: NOW,
            result: TaskResult::Txn(TxnOutcome::Committed(Revision(5))),
        };
        scene.o.outcomes.insert(Task::Sync, written);
        let (terminated, names) = (Vec::new(), None);
        let mut run = Self {
            scene,
            terminated,
            names,
        };
        let slot = |name| if use_slots { name } else { "" };
        let third = sender(3, "node3", slot("node3"));
        run.key("node2", true).key("node3", true);
        sample(&mut run.scene).wal_senders =
            vec![third.clone(), sender(OWN, "node2", slot("node2"))];
        run.steps(1, &[], Report::Silent);
        sample(&mut run.scene).wal_senders = [vec![third], senders].concat();
        run
    }

    fn key(&mut self, name: &str, streams: bool) -> &mut Self {
        let (key, value) = member(name, "replica");
        let mut value: Value = serde_json::from_str(&value).expect("a record");
        value["replication_state"] = json!(streams.then_some("streaming"));
        self.scene = self.scene.clone().key(&key, Some(&value.to_string()));
        self
    }

    /// Decides `count` times. If `alive` has pids, the primary writes, and these senders confirm.
    fn steps(&mut self, count: u32, alive: &[i32], report: Report) -> &mut Self {
        for _ in 0..count {
            let scene = &mut self.scene;
            let now = scene.o.now + STEP;
            (
                scene.o.now,
                scene.o.postgres.sql_at,
                scene.o.dcs.confirmed_at,
            ) = (now, now, now);
            scene.o.dcs.session.iter_mut().for_each(|s| s.sent_at = now);
            scene.o.guardian.armed = Some(Armed {
                epoch: Epoch(0),
                deadline: now + Duration::from_secs(29),
            });
            let written = Lsn(sample(scene).flush_lsn.0 + 8 * alive.len() as u64);
            sample(scene).flush_lsn = written;
            for sender in &mut sample(scene).wal_senders {
                if sender.pid == 3 || alive.contains(&sender.pid) {
                    sender.flush_lsn = written;
                }
            }
            let (decision, memory) = scene.decide();
            scene.m = memory;
            self.names = None;
            for action in decision.actions {
                match action {
                    Action::EndSenders(pids) => self.terminated.extend(pids),
                    Action::Configure(conf) => self.names = conf.sync_names().map(Into::into),
                    Action::AskPeers { .. } => {
                        scene
                            .o
                            .peers
                            .insert("node2".into(), answer(now, written, report));
                    }
                    _ => {}
                }
            }
        }
        self.terminated.dedup();
        self
    }

    /// Whether node2's name is barred, and the senders that were terminated.
    fn result(&self) -> (bool, &[i32]) {
        let is_barred = barred(&self.scene.m.senders).contains_key(&"node2".into());
        (is_barred, &self.terminated)
    }
}

fn answer(asked_at: MonoTime, written: Lsn, report: Report) -> PeerAnswer {
    let status = |position, streaming, age| PeerStatus {
        position,
        streaming,
        age: Duration::from_secs(age),
        ..PeerStatus::default()
    };
    PeerAnswer {
        asked_at,
        status: match report {
            Report::Silent => None,
            Report::Current => Some(status(written, true, 0)),
            Report::Stuck { streaming } => Some(status(Lsn(100), streaming, 0)),
            Report::Old => Some(status(Lsn(100), false, 600)),
        },
        ..PeerAnswer::default()
    }
}

fn elsewhere(slot: &str) -> WalSender {
    WalSender {
        client_addr: Some("198.51.100.7".into()),
        ..sender(OTHER, "node2", slot)
    }
}

#[test]
fn a_sender_beside_the_holder_of_the_slot_is_terminated_and_its_name_no_longer_confirms() {
    for (name, slot) in [("node2", ""), ("NODE2", ""), ("node2", "site_b")] {
        let both = vec![sender(OWN, "node2", "node2"), sender(OTHER, name, slot)];
        let mut run = Run::new(true, both);
        run.steps(3, &[], Report::Silent);
        assert_eq!(run.result(), (true, &[OTHER][..]), "{name} {slot}");
        assert_eq!(run.names.as_deref(), Some("ANY 1 (node3)"));
        // The client may reconnect at any time.
        sample(&mut run.scene).wal_senders.pop();
        assert!(run.steps(110, &[OWN], Report::Current).result().0);
        assert!(!run.steps(12, &[OWN], Report::Current).result().0);
    }
}

#[test]
fn a_copy_that_holds_the_slot_is_found_by_the_members_reports() {
    let stuck = |streaming| Report::Stuck { streaming };
    for (copy, key_streams, report) in [
        (sender(OTHER, "node2", "node2"), false, stuck(false)),
        (elsewhere("node2"), true, stuck(false)),
        // The member has not noticed that its connection is broken.
        (elsewhere("node2"), true, stuck(true)),
    ] {
        let mut run = Run::new(true, vec![copy]);
        run.key("node2", key_streams).steps(14, &[OTHER], report);
        assert_eq!(run.result(), (true, &[OTHER][..]));
    }
}

#[test]
fn no_sender_is_terminated_on_a_missing_or_old_report() {
    for report in [Report::Silent, Report::Old, Report::Current] {
        let mut run = Run::new(true, vec![sender(OWN, "node2", "node2")]);
        run.key("node2", false).steps(60, &[OWN], report);
        assert_eq!(run.result(), (false, &[][..]));
        // At a new address, only the member's word makes a sender count.
        let mut run = Run::new(true, vec![elsewhere("node2")]);
        run.steps(60, &[OTHER], report);
        let is_vouched = matches!(report, Report::Current);
        assert_eq!(run.result(), (!is_vouched, &[][..]));
    }
}

#[test]
fn without_slots_only_a_second_live_sender_bars_the_name() {
    let both = || vec![sender(OWN, "node2", ""), sender(OTHER, "node2", "")];
    let mut reconnected = Run::new(false, both());
    reconnected.steps(60, &[OTHER], Report::Current);
    assert_eq!(reconnected.result(), (false, &[][..]));
    let mut twins = Run::new(false, both());
    twins.steps(3, &[OWN, OTHER], Report::Silent);
    assert_eq!(twins.result(), (true, &[][..]));
    let mut overtaken = Run::new(false, both());
    overtaken.steps(14, &[OTHER], Report::Stuck { streaming: true });
    assert_eq!(overtaken.result(), (true, &[OTHER][..]));
}

#[test]
fn the_sender_of_a_broken_connection_is_terminated_after_patience_and_bars_nothing() {
    let mut run = Run::new(true, vec![sender(OWN, "node2", "node2")]);
    let report = Report::Stuck { streaming: false };
    run.key("node2", false).steps(14, &[3], report);
    assert_eq!(run.result(), (false, &[][..]));
    assert_eq!(run.steps(14, &[3], report).result(), (false, &[OWN][..]));
}

#[test]
fn a_backup_under_a_members_name_is_left_alone() {
    for state in ["backup", "startup", "streaming"] {
        let backup = WalSender {
            state: state.into(),
            flush_lsn: Lsn::NONE,
            ..elsewhere("")
        };
        let mut run = Run::new(true, vec![sender(OWN, "node2", "node2"), backup]);
        run.steps(30, &[OWN], Report::Current);
        assert_eq!(run.result(), (false, &[][..]), "{state}");
    }
}

/// The request in a cluster in which only these standbys are connected. The others still report that they stream.
fn connected(request: &str, names: &[&str]) -> Fixture {
    asked(request, json!({})).with(|scene| {
        let senders = &mut sample(scene).wal_senders;
        senders.retain(|sender| names.contains(&sender.application_name.as_str()));
        let statuses = scene.o.peers.values_mut().flat_map(|a| &mut a.status);
        statuses.for_each(|status| status.streaming = true);
    })
}

#[test]
fn a_handover_waits_for_a_limited_time_until_its_candidate_streams() {
    let begins = |(decision, memory): (Decision, Memory)| {
        decision.reason.rule() == "handover-stop" || memory.preparation.is_some()
    };
    for request in [SWITCHOVER, FAILOVER] {
        let (decision, memory) = connected(request, &["node3"]).decide();
        let reason = decision.reason.to_string();
        assert!(reason.contains("waiting until node2 streams"), "{reason}");
        let after = |seconds, names: &[&str]| {
            let scene = connected(request, names).with(|scene| {
                scene.m = memory.clone();
                scene.o.now = NOW + Duration::from_secs(seconds);
                scene.o.dcs.confirmed_at = scene.o.now;
            });
            scene.decide()
        };
        assert!(!begins(after(6, &["node3"])));
        assert!(begins(after(6, &["node2"])));
        let given_up = after(7, &["node3"]);
        let refusal = given_up.1.leader_request.refused().map(|r| r.why.clone());
        let is_refused = refusal.is_some_and(|why| why.contains("node2 does not stream"));
        let expected = (request == SWITCHOVER, request == FAILOVER);
        assert_eq!((is_refused, begins(given_up)), expected);
    }
}

#[test]
fn a_switchover_without_a_candidate_chooses_a_standby_that_streams() {
    for name in ["node2", "node3"] {
        let (decision, _) = connected(r#"{"leader":"node1"}"#, &[name]).decide();
        let reason = decision.reason.to_string();
        assert!(reason.contains(&format!("writing {name}")), "{reason}");
    }
}

#[test]
fn a_cascading_candidate_streams_if_its_source_does() {
    let (key, value) = member("node2", "replica");
    let value = value.replacen('{', r#"{"tags":{"replicatefrom":"node3"},"#, 1);
    for (names, waits) in [(&["node3"][..], false), (&[][..], true)] {
        let scene = connected(SWITCHOVER, names).key(&key, Some(&value));
        let reason = scene.decide().0.reason.to_string();
        assert_eq!(reason.contains("until node2 streams"), waits, "{reason}");
    }
}
