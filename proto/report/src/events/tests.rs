//! Every change goes through the transaction, and is read back from the keys, as between two agents.

use super::*;
use crate::overview::change;
use crate::overview::receipt::Sources;
use crate::rest::MemberReport;
use proto::config::ClusterConfig;
use proto::dcs::{ClusterView, Key, Op, Snapshot, Txn};
use proto::ids::{LeaseId, MemberName, Revision};
use proto::wal::Timeline;
use serde_json::{Value, json};

const HOUR: i64 = 3_600_000;

struct Etcd(Snapshot);

impl Etcd {
    fn new() -> Self {
        let mut etcd = Self(Snapshot::default());
        etcd.put("leader", "b");
        etcd.put("initialize", "7268616322854375442");
        etcd
    }

    fn commit(&mut self, txn: &Txn) -> bool {
        let holds = txn.when.iter().all(|compare| self.0.holds(compare));
        if holds {
            let revision = Revision(self.0.revision.0 + 1);
            self.0.apply_own(txn, LeaseId(1), revision);
        }
        holds
    }

    fn put(&mut self, key: &str, value: impl ToString) {
        let put = Op::put(Key::parse(key).unwrap(), value.to_string());
        self.commit(&Txn::always(vec![put]));
    }

    fn plan(&self, change: impl FnOnce(&mut Log)) -> Option<Txn> {
        let stored = Log::read(&self.0);
        let mut log = stored.clone();
        change(&mut log);
        log.written_over(&stored)
    }

    /// Returns whether anything was written.
    fn update(&mut self, change: impl FnOnce(&mut Log)) -> bool {
        self.plan(change).is_some_and(|txn| self.commit(&txn))
    }

    fn survey(&mut self, timeline: u32, now: i64) -> bool {
        let snapshot = self.0.clone();
        self.update(|log| {
            log.survey(&Survey {
                snapshot: &snapshot,
                view: &ClusterView::read(&snapshot),
                config: &ClusterConfig::default(),
                timeline: Timeline(timeline),
                now: WallTime(now),
            });
        })
    }

    fn review(&mut self, journals: &[Line], documents: &[(&str, Value)]) -> bool {
        let line = |(ms, member, rule, evidence): &Line| {
            json!({"wall_ms": ms, "member": member, "rule": rule, "evidence": evidence}).to_string()
        };
        let text = Vec::from_iter(journals.iter().map(line)).join("\n");
        let documents = documents.iter();
        let documents =
            documents.map(|(name, d)| (MemberName::from(*name), MemberReport::parse(d)));
        let sources = Sources {
            view: &ClusterView::read(&self.0),
            entries: &change::parse(&text, ""),
            documents: &documents.collect(),
        };
        self.update(|log| log.review(&sources))
    }

    /// The events after the first `skip`.
    fn lines(&self, skip: usize) -> Vec<String> {
        let line = |e: &Event| format!("{}: {}", e.kind.name(), e.text(|at| at.0.to_string()));
        let log = Log::read(&self.0);
        log.events().into_iter().skip(skip).map(line).collect()
    }
}

type Line = (i64, &'static str, &'static str, Value);

/// A cluster in which `b` has taken over from `a` at LSN 1000.
fn after_takeover() -> Etcd {
    let mut etcd = Etcd::new();
    etcd.survey(1, 0);
    etcd.put(
        "history",
        json!([[1, 1000, "", "2030-01-01T00:00:00+00:00", "b"]]),
    );
    etcd
}

fn takeover(rule: &'static str, claim: Value) -> Vec<Line> {
    vec![
        (4000, "b", rule, claim),
        (4100, "b", "promote", json!({"promotes_to": 2})),
        (
            4300,
            "b",
            "leading",
            json!({"primary": true, "timeline": 2}),
        ),
    ]
}

fn has_discarded(commits: u64) -> [(&'static str, Value); 1] {
    let tail = json!({"member": "a", "timeline": 1, "end_timeline": 1, "fork": 1000, "commits": commits, "complete": true});
    [("a", json!({"lost": [tail]}))]
}

#[test]
fn a_loss_is_unknown_until_the_old_leader_is_back_and_then_stays() {
    let mut etcd = after_takeover();
    let journal = takeover("race-claim", json!({"leader": "a", "leader_seen": 1000}));
    etcd.review(&journal, &[]);
    assert_eq!(
        etcd.lines(1),
        ["failover: a -> b, pause 3.3 s, loss unknown"]
    );
    assert!(!etcd.review(&journal, &[]) && Log::read(&etcd.0).has_open_changes());
    etcd.review(&journal, &has_discarded(7));
    assert_eq!(
        etcd.lines(1),
        ["failover: a -> b, pause 3.3 s, 7 commits lost"]
    );
    assert!(!etcd.review(&[], &[]) && !Log::read(&etcd.0).has_open_changes());
}

#[test]
fn unconfirmed_commits_do_not_become_a_loss_when_the_new_leaders_journal_is_gone() {
    let mut etcd = after_takeover();
    let claim = json!({"leader": "a", "synchronous": true});
    etcd.review(&takeover("fenced-claim", claim), &[]);
    etcd.review(&[], &has_discarded(2));
    assert_eq!(
        etcd.lines(1),
        ["failover: a -> b, pause unknown, no synchronous commit lost, 2 unconfirmed discarded"]
    );
}

#[test]
fn the_request_decides_between_switchover_and_failover() {
    let led = (0, "a", "leading", json!({"primary": true, "timeline": 1}));
    let aside = (3000, "a", "step-aside", json!({}));
    for (request, old, expected) in [
        (
            json!({"switchover": true, "by": "me"}),
            vec![],
            "switchover: a -> b, by me,",
        ),
        (json!({"by": "me"}), vec![], "failover: a -> b, by me,"),
        (json!({"switchover": true}), vec![], "leader: a -> b,"),
        (Value::Null, vec![], "leader: a -> b,"),
        (
            json!({"switchover": true}),
            vec![led.clone()],
            "switchover: a -> b,",
        ),
        (
            json!({"switchover": true}),
            vec![led, aside],
            "failover: a -> b (the primary could",
        ),
    ] {
        let mut etcd = after_takeover();
        let new = takeover("race-candidate", json!({"leader": "a", "request": request}));
        etcd.review(&[old, new].concat(), &[]);
        assert!(
            etcd.lines(1)[0].starts_with(expected),
            "{:?}",
            etcd.lines(1)
        );
    }
}

#[test]
fn two_changes_of_leader_in_one_review_each_get_their_own_pause() {
    let mut etcd = after_takeover();
    etcd.put(
        "history",
        json!([[1, 1000, "", null, "b"], [2, 2000, "", null, "c"]]),
    );
    let mut journals = takeover("race-claim", json!({"leader": "a", "leader_seen": 1000}));
    journals.extend([
        (
            9000,
            "c",
            "race-claim",
            json!({"leader": "b", "leader_seen": 8000}),
        ),
        (9100, "c", "promote", json!({"promotes_to": 3})),
        (9500, "c", "leading", json!({})),
    ]);
    etcd.review(&journals, &[]);
    let expected = ["a -> b, pause 3.3 s", "b -> c, pause 1.5 s"];
    assert_eq!(
        etcd.lines(1),
        expected.map(|it| format!("failover: {it}, loss unknown"))
    );
}

#[test]
fn the_timeline_of_a_restore_is_no_failover() {
    let mut etcd = after_takeover();
    let mut procedure = json!({
        "id": 1, "run": 1, "goal": {"restore": 60_000_000}, "stage": "start", "back": false, "members": {},
        "origin": "b", "leader": "b", "eligible": [], "reserves": [], "system": 1, "poolers": null, "committed": 5,
    });
    etcd.put("procedure", &procedure);
    assert!(etcd.survey(2, 10) && !etcd.survey(2, 11) && !etcd.review(&[], &[]));
    procedure["abandoned"] = json!(2);
    etcd.put("procedure", &procedure);
    etcd.survey(3, 20);
    let expected = [
        "has replaced the data",
        "was undone: the old data is in use again",
    ];
    let line = |end| format!("restore: the restore to 1970-01-01 00:01:00 UTC {end}");
    assert_eq!(etcd.lines(1), expected.map(line));
}

#[test]
fn members_join_leave_return_move_and_are_forgotten() {
    let mut etcd = Etcd::new();
    let leave = Txn::always(vec![Op::Delete(Key::Member("a".into()))]);
    etcd.survey(1, 0);
    etcd.put("forgotten", json!({"a": 1}));
    for (round, url) in [(1, "http://a"), (2, "http://a"), (3, "http://new")] {
        etcd.put("members/a", json!({"api_url": url}));
        etcd.survey(1, round * 10);
        etcd.commit(&leave);
        etcd.survey(1, round * 10 + 1);
    }
    etcd.put("forgotten", json!({"a": 2}));
    assert!(etcd.survey(1, 50) && !etcd.survey(1, 60));
    let expected = [
        "members: a joined the cluster",
        "left: a is gone: it has no key in etcd (3 times, last at 31)",
        "returned: a is back",
        "members: a has a new address",
        "members: a was forgotten",
    ];
    assert_eq!(etcd.lines(1), expected);
}

#[test]
fn an_event_is_stored_once_whoever_reports_it_and_how_often() {
    let mut etcd = Etcd::new();
    let keys = ["pause".to_owned(), "ttl".to_owned()];
    let seen_at = |at| of_settings(Revision(9), WallTime(at), Some(true), &keys).unwrap();
    let late = etcd.plan(|log| log.add(seen_at(2))).unwrap();
    assert!(etcd.update(|log| log.add(seen_at(1))));
    assert!(!etcd.commit(&late) && !etcd.update(|log| log.add(seen_at(2))));
    let crash = |at| Event::new(Kind::Crash, WallTime(at), Some("a"), "crashed");
    let outbox = |log: &mut Log| {
        [5, 6, 2 * HOUR]
            .into_iter()
            .for_each(|at| log.add(crash(at)))
    };
    assert!(etcd.update(outbox) && !etcd.update(outbox));
    let expected = [
        "pause: automatic failover was paused; changed ttl",
        "crash: crashed (2 times, last at 6)",
        "crash: crashed",
    ];
    assert_eq!(etcd.lines(0), expected);
}

#[test]
fn a_flood_stays_within_the_limits_and_displaces_no_failover() {
    let mut etcd = after_takeover();
    etcd.review(&takeover("race-claim", json!({"leader": "a"})), &[]);
    let long = "\u{1}\"名".repeat(500);
    let event = |kind, n: i64| Event::new(kind, WallTime(n * 2 * HOUR), Some(&long), &long);
    let kinds = [
        Kind::Backup,
        Kind::Crash,
        Kind::Left,
        Kind::Settings,
        Kind::Switchover,
    ];
    for (n, kind) in (1..70).flat_map(|n| kinds.map(|kind| (n, kind))) {
        let txn = etcd.plan(|log| log.add(event(kind, n))).unwrap();
        assert!(txn.then.len() == 1 && etcd.commit(&txn));
    }
    let keys = etcd
        .0
        .entries
        .iter()
        .filter(|(key, _)| key.starts_with("events/"));
    let sizes = Vec::from_iter(keys.map(|(_, entry)| entry.value.len()));
    assert!(
        sizes.len() == 22 && sizes.iter().all(|size| *size < 5000),
        "{sizes:?}"
    );
    let log = Log::read(&etcd.0);
    assert_eq!(log.dropped().count(), kinds.len());
    let latest = log.latest(12);
    assert_eq!((latest.len(), latest[0].at), (12, WallTime(138 * HOUR)));
    assert_eq!(latest[11].kind, Kind::Failover);
    assert!(
        !etcd.update(|log| log.add(event(Kind::Backup, 1))),
        "it was dropped"
    );
}

#[test]
fn a_damaged_key_is_reported_and_overwritten_and_nothing_is_written_without_a_leader() {
    let mut etcd = Etcd::new();
    let crash = |at| Event::new(Kind::Crash, WallTime(at), None, "crashed");
    etcd.put("events/repairs-0", "{");
    assert_eq!(Log::read(&etcd.0).unreadable.len(), 1);
    assert!(etcd.update(|log| log.add(crash(1))));
    assert!(Log::read(&etcd.0).unreadable.is_empty());
    etcd.commit(&Txn::always(vec![Op::Delete(Key::Leader)]));
    assert!(!etcd.update(|log| log.add(crash(2))));
}
