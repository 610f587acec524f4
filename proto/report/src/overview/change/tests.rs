//! Tests with the decision logs (journals) of typical changes of leader.

use super::*;
use proptest::prelude::*;
use proto::core::Reason;

fn entries(lines: &[(i64, &str, &str)]) -> Vec<Entry> {
    let entry = |(wall_ms, member, rule): &(i64, &str, &str)| Entry {
        wall_ms: *wall_ms,
        member: (*member).to_owned(),
        rule: (*rule).to_owned(),
        reason: String::new(),
        evidence: None,
    };
    lines.iter().map(entry).collect()
}

fn told(lines: &[(i64, &str, &str)]) -> (Option<String>, String, Vec<(&'static str, i64)>) {
    let change = last_change(entries(lines)).expect("a change of leadership");
    let steps = change
        .steps
        .iter()
        .map(|(step, entry)| (step.name(), entry.wall_ms));
    (change.from.clone(), change.to.clone(), steps.collect())
}

#[test]
fn a_failover_by_cut_off_is_reconstructed_from_the_standbys_journals() {
    let (from, to, steps) = told(&[
        (0, "b", "following"),
        (0, "c", "following"),
        (500, "b", "suspect"),
        (510, "b", "withdraw"),
        (520, "b", "following"),
        (9_000, "c", "suspect"),
        (9_010, "b", "suspect"),
        (9_040, "b", "wait-promises"),
        (9_060, "b", "fenced-claim"),
        (9_070, "b", "promote"),
        (9_071, "b", "job-running"),
        (9_150, "b", "leading"),
        (9_160, "c", "following"),
    ]);
    assert_eq!((from, to.as_str()), (None, "b"));
    assert_eq!(
        steps,
        [
            ("detected", 9_000),
            ("fenced", 9_040),
            ("elected", 9_060),
            ("promoted", 9_070),
            ("routed", 9_150)
        ]
    );
}

/// The machine of the last leader is lost, and so is its decision log.
#[test]
fn an_earlier_leader_is_not_mistaken_for_the_last_leader() {
    let (from, to, _) = told(&[
        (0, "a", "leading"),
        (0, "b", "following"),
        (100, "a", "recover-primary"),
        (900, "a", "following"),
        (9_010, "b", "suspect"),
        (9_040, "b", "wait-promises"),
        (9_060, "b", "fenced-claim"),
        (9_070, "b", "promote"),
        (9_150, "b", "leading"),
    ]);
    assert_eq!((from, to.as_str()), (None, "b"));
}

#[test]
fn a_switchover_begins_with_the_old_leader() {
    let (from, _, steps) = told(&[
        (0, "a", "leading"),
        (0, "b", "following"),
        (100, "a", "handover-prepare"),
        (150, "a", "handover-stop"),
        (260, "a", "handover-wait"),
        (270, "a", "releasing"),
        (275, "b", "race-candidate"),
        // A decision of the uninvolved standby `c` must not be reported as the step `fenced`.
        (277, "c", "race-ask"),
        (280, "b", "promote"),
        (340, "b", "leading"),
        (900, "a", "start-standby"),
    ]);
    assert_eq!(from.as_deref(), Some("a"));
    assert_eq!(steps.first(), Some(&("detected", 150)));
    assert_eq!(steps.get(1), Some(&("fenced", 270)));
    assert_eq!(steps.last(), Some(&("routed", 340)));
}

#[test]
fn a_failover_from_a_stalled_primary_begins_with_its_request() {
    let (_, _, steps) = told(&[
        (0, "a", "leading"),
        (100, "a", "step-aside"),
        (150, "a", "handover-stop"),
        (160, "a", "handover-kill"),
        (700, "b", "promote"),
    ]);
    assert_eq!(steps[..2], [("detected", 100), ("fenced", 160)]);
}

#[test]
fn a_stable_cluster_has_no_change_of_leader() {
    assert_eq!(
        last_change(entries(&[(0, "a", "leading"), (0, "b", "following")])),
        None
    );
    assert_eq!(last_change(Vec::new()), None);
}

#[test]
fn lines_of_other_versions_are_understood_or_left_out() {
    let text = "{\"wall_ms\": 5, \"rule\": \"leading\", \"detail\": \"x\", \"new\": [1]}\n\nnonsense\n{\"rule\": \"x\"}\n";
    let read = parse(text, "a");
    assert_eq!(read.len(), 1);
    assert_eq!(
        (read[0].member.as_str(), read[0].reason.as_str()),
        ("a", "x")
    );
}

#[test]
fn clients_wait_from_the_last_evidence_that_the_old_primary_worked() {
    let waited = |before: &[(i64, &str, &str, &str)]| {
        let end = [(9_000, "b", "promote", "{}"), (9_100, "b", "leading", "{}")];
        let lines = before.iter().chain(&end).map(|(at, member, rule, evidence)| {
            format!(r#"{{"wall_ms":{at},"member":"{member}","rule":"{rule}","evidence":{evidence}}}"#)
        });
        last_change(parse(&lines.collect::<Vec<_>>().join("\n"), ""))?.waited()
    };
    let about = |time: &str| Some(format!("Clients waited about {time} s."));
    let suspect = (8_900, "b", "suspect", r#"{"leader_seen":4000}"#);
    assert_eq!(waited(&[suspect]), about("5.1"));
    let serving = r#"{"primary":true}"#;
    let switchover = [
        (1_000, "a", "handover-prepare", serving),
        (8_800, "a", "handover-stop", serving),
    ];
    assert_eq!(waited(&switchover), about("0.3"));
    let blind = (6_000, "a", "leading-blind", serving);
    let spent = (8_500, "a", "lease-spent", serving);
    assert_eq!(waited(&[blind, spent, suspect]), about("5.1"));
    assert_eq!(waited(&[blind, spent]), about("3.1"));
    let stalled = (
        8_000,
        "a",
        "step-aside",
        r#"{"primary":true,"stalled_since":-20000}"#,
    );
    assert_eq!(waited(&[stalled]), about("29"));
    let crash = [
        (7_000, "a", "crash-ask", "{}"),
        (8_900, "b", "race-ask", r#"{"leader_seen":8800}"#),
    ];
    assert_eq!(waited(&crash), about("2.1"));
    assert_eq!(waited(&[(8_900, "b", "race-ask", "null")]), None);
}

proptest! {
    #[test]
    fn the_steps_of_any_journal_are_in_chronological_order(
        lines in proptest::collection::vec((0..50i64, 0..3usize, 0..Reason::RULES.len()), 0..60),
    ) {
        let entries = lines.iter().map(|(at, member, rule)| Entry {
            wall_ms: *at,
            member: format!("m{member}"),
            rule: Reason::RULES[*rule].0.to_owned(),
            reason: String::new(),
            evidence: None,
        });
        if let Some(change) = last_change(entries.collect()) {
            let times: Vec<i64> = change.steps.iter().map(|(_, e)| e.wall_ms).collect();
            prop_assert!(times.is_sorted());
            prop_assert!(change.took_ms() >= 0);
        }
    }
}
