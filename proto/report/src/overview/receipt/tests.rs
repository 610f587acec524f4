//! In these tests, member `a` was the leader on timeline 1, and `b` took over at LSN 1000.

use super::*;
use proto::dcs::HistoryRecord;
use serde_json::json;

type Line = (&'static str, &'static str, Value);

fn led() -> Line {
    ("a", "leading", json!({"primary": true, "timeline": 1}))
}

fn takeover(synchronous: bool) -> Vec<Line> {
    vec![
        (
            "b",
            "race-claim",
            json!({"leader": "a", "synchronous": synchronous}),
        ),
        ("b", "promote", json!({"promotes_to": 2})),
        ("b", "leading", json!({"primary": true, "timeline": 2})),
    ]
}

fn tail(member: &str, commits: u64) -> Value {
    json!({"member": member, "timeline": 1, "end_timeline": 1, "fork": 1000, "commits": commits, "complete": true})
}

fn back(tails: &[Value]) -> Value {
    json!({"lost": tails, "status": {"replication_state": "streaming", "timeline": 2}})
}

fn receipts(lines: &[Line], documents: &[(&str, Value)]) -> Vec<Receipt> {
    let history = r#"[[1, 1000, "", "2030-01-01T00:00:00+00:00", "b"]]"#;
    receipts_with(history, lines, documents)
}

fn receipts_with(history: &str, lines: &[Line], documents: &[(&str, Value)]) -> Vec<Receipt> {
    let line = |(member, rule, evidence): &Line| {
        json!({"wall_ms": 0, "member": member, "rule": rule, "evidence": evidence}).to_string()
    };
    let text: Vec<String> = lines.iter().map(line).collect();
    let view = ClusterView {
        history: HistoryRecord::parse(history).unwrap(),
        ..ClusterView::default()
    };
    let documents = documents
        .iter()
        .map(|(name, d)| (MemberName::from(*name), MemberReport::parse(d)));
    all(&Sources {
        view: &view,
        entries: &change::parse(&text.join("\n"), ""),
        documents: &documents.collect(),
    })
}

fn receipt(old: &[Line], synchronous: bool, documents: &[(&str, Value)]) -> Receipt {
    receipts(&[old, &takeover(synchronous)].concat(), documents)
        .pop()
        .unwrap()
}

#[test]
fn nothing_lost_needs_positive_evidence() {
    let stopped = |end: u64| {
        (
            "a",
            "releasing",
            json!({"shutdown": [1, end], "timeline": 1}),
        )
    };
    let started = ("a", "wait-first-look", json!({"agent_started": true}));
    let on = |timeline: u32| ("a", "start-standby", json!({"timeline": timeline}));
    let again = ("a", "recover-primary", json!({"timeline": 1}));
    let rewind = ("a", "rewind", json!({"discards": true, "timeline": 1}));
    let older = ("a", "following", Value::Null);
    let cases = [
        (vec![led(), stopped(1000)], Basis::CleanShutdown, true),
        (vec![led(), started.clone(), on(1)], Basis::Rejoined, true),
        (
            vec![led(), stopped(500), rewind.clone()],
            Basis::NoRecord,
            false,
        ),
        (
            vec![led(), stopped(2000), rewind.clone()],
            Basis::NoRecord,
            false,
        ),
        (
            vec![led(), stopped(1000), again, rewind],
            Basis::NoRecord,
            false,
        ),
        (vec![led(), started.clone(), on(2)], Basis::NoJournal, false),
        (vec![started, on(2)], Basis::NoJournal, false),
        (vec![led(), older], Basis::NoJournal, false),
    ];
    for (old, basis, nothing) in cases {
        let receipt = receipt(&old, false, &[("a", back(&[]))]);
        assert_eq!(
            (receipt.basis, receipt.lost()),
            (basis, nothing.then_some(0)),
            "{old:?}"
        );
    }
    let released = receipt(&[], false, &[("a", json!({"rule": "following"}))]);
    assert_eq!(released.basis, Basis::OtherSoftware);
}

/// A restore writes `/history` again, from PostgreSQL's file, which names no members.
#[test]
fn a_history_without_leaders_does_not_change_what_was_lost() {
    for synchronous in [true, false] {
        let journals = [vec![led()], takeover(synchronous)].concat();
        let documents = [("a", back(&[tail("a", 1)]))];
        let found = receipts_with(r#"[[1, 1000, ""]]"#, &journals, &documents);
        let lost = u64::from(!synchronous);
        assert_eq!(found[0].lost(), Some(lost), "{found:?}");
        assert_eq!(found[0].to.as_deref(), Some("b"));
    }
}

#[test]
fn the_loss_is_unknown_until_the_old_leader_is_back() {
    let text = "Whether commits were lost is unknown until a is back.";
    assert_eq!(receipt(&[], false, &[]).sentence(), text);
    let starting = json!({"lost": [], "status": {"role": "replica", "timeline": 1}});
    assert_eq!(
        receipt(&[led()], false, &[("a", starting)]).sentence(),
        text
    );
}

#[test]
fn commits_that_two_members_discard_count_once() {
    let standby = ("c", back(&[tail("c", 4)]));
    assert_eq!(
        receipt(&[], false, std::slice::from_ref(&standby)).sentence(),
        "At least 4 commits were lost. There may be more: a is not back yet."
    );
    let both = receipt(&[], false, &[("a", back(&[tail("a", 9)])), standby]);
    assert_eq!(both.sentence(), "9 commits were lost.");
}

#[test]
fn only_wal_that_was_read_to_its_end_proves_that_it_has_no_commit() {
    let mut empty = tail("a", 0);
    let state =
        |tail: &Value| receipt(&[], false, &[("a", back(std::slice::from_ref(tail)))]).state();
    assert_eq!(state(&empty), State::NothingLost);
    empty["complete"] = json!(false);
    assert_eq!(state(&empty), State::Unknown);
}

#[test]
fn a_synchronous_failover_discards_only_unconfirmed_commits() {
    assert_eq!(receipt(&[], true, &[]).lost(), Some(0));
    let receipt = receipt(&[], true, &[("a", back(&[tail("a", 3)]))]);
    assert_eq!((receipt.lost(), receipt.discarded()), (Some(0), 3));
    assert!(
        receipt
            .sentence()
            .contains("3 commits that no standby had confirmed")
    );
}

#[test]
fn discarded_wal_without_a_line_in_the_history_is_reported() {
    let mut other = tail("c", 5);
    other["fork"] = json!(700);
    let lost: Vec<_> = receipts(&[], &[("c", back(&[other]))])
        .iter()
        .map(Receipt::lost)
        .collect();
    assert_eq!(lost, [Some(5), None]);
}

#[test]
fn a_manual_repair_does_not_prove_that_nothing_was_lost() {
    let old = |rule: &'static str| ("a", rule, json!({"timeline": 1}));
    let restored = (
        "a",
        "start-standby",
        json!({"agent_started": true, "timeline": 1}),
    );
    let follows = ("a", "following", json!({"streaming": true, "timeline": 2}));
    for (repair, basis) in [
        (vec![old("diverged"), old("paused-down")], Basis::NoRecord),
        (vec![old("diverged"), restored], Basis::NoRecord),
        (vec![old("paused-down")], Basis::NoJournal),
    ] {
        for end in [vec![], vec![follows.clone()]] {
            let lines = [vec![led()], repair.clone(), end].concat();
            let found = receipt(&lines, false, &[("a", back(&[]))]);
            assert_eq!((found.basis, found.lost()), (basis, None), "{lines:?}");
        }
    }
    let waiting = json!({"lost": [], "status": {"role": "replica", "timeline": 1}});
    let found = receipt(&[led(), old("diverged")], false, &[("a", waiting)]);
    assert_eq!((found.basis, found.lost()), (Basis::Diverged, None));
}

#[test]
fn discarded_prepared_transactions_rule_out_nothing_lost() {
    for (commits, synchronous, state) in [
        (0, false, State::Unknown),
        (3, true, State::Unknown),
        (3, false, State::Lost),
    ] {
        let mut discarded = tail("a", commits);
        discarded["prepared"] = json!(2);
        let found = receipt(&[], synchronous, &[("a", back(&[discarded]))]);
        let text = found.sentence();
        assert_eq!(found.state(), state, "{text}");
        assert!(
            text.contains("2 prepared transactions") && !text.contains("Nothing"),
            "{text}"
        );
    }
}
