//! `gardenctl timeline`, `explain`, `doctor` and `version`: what a cluster does, and why.

use super::usual;
use crate::ctl_support::{Stage, keys};
use expect_test::expect;

#[tokio::test]
async fn timeline_uses_the_journals_that_it_can_read() {
    let stage = usual().await;
    let journal = [
        r#"{"seq":1,"wall_ms":1790000000000,"member":"gd-b","rule":"following","reason":"as ever"}"#,
        r#"{"seq":2,"wall_ms":1790000005000,"member":"gd-b","rule":"suspect","reason":"gd-a is silent"}"#,
        r#"{"seq":3,"wall_ms":1790000005040,"member":"gd-b","rule":"wait-promises","reason":"1 of 2"}"#,
        r#"{"seq":4,"wall_ms":1790000005060,"member":"gd-b","rule":"fenced-claim","reason":"taking over"}"#,
        r#"{"seq":5,"wall_ms":1790000005070,"member":"gd-b","rule":"promote","reason":"promoted"}"#,
        r#"{"seq":6,"wall_ms":1790000005130,"member":"gd-b","rule":"leading","reason":"I lead"}"#,
    ];
    stage
        .agents
        .answer("", "GET /garden/journal?limit=500", 404, "");
    stage.agents.answer(
        "gd-b",
        "GET /garden/journal?limit=500",
        200,
        &journal.join("\n"),
    );
    let outcome = stage.gardenctl(&["timeline"], "");
    expect![[r#"
        Cluster demo: gd-b took over in 130 ms, beginning at 2026-09-21 14:13:25.000
        +----------+--------+----------+--------+---------------+----------------+
        | Phase    | At, ms | Took, ms | Member | Rule          | Reason         |
        +----------+--------+----------+--------+---------------+----------------+
        | detected |      0 |        0 | gd-b   | suspect       | gd-a is silent |
        | fenced   |     40 |       40 | gd-b   | wait-promises | 1 of 2         |
        | elected  |     60 |       20 | gd-b   | fenced-claim  | taking over    |
        | promoted |     70 |       10 | gd-b   | promote       | promoted       |
        | routed   |    130 |       60 | gd-b   | leading       | I lead         |
        +----------+--------+----------+--------+---------------+----------------+
        Whether commits were lost is unknown: it is not known which members led before.
    "#]]
    .assert_eq(&outcome.stdout);
}

#[tokio::test]
async fn timeline_denies_a_change_only_if_it_has_read_a_journal() {
    let stage = usual().await;
    let (agents, route) = (&stage.agents, "GET /garden/journal?limit=500");
    agents.answer("", route, 404, "");
    let outcome = stage.gardenctl(&["timeline"], "");
    assert_eq!(outcome.stdout, "No journal of cluster demo could be read\n");
    assert_eq!(outcome.code, Some(1));
    agents.answer("gd-b", route, 200, "");
    let printed = stage.gardenctl(&["timeline"], "").stdout;
    assert!(printed.starts_with("No change of leadership"), "{printed}");
}

#[tokio::test]
async fn timeline_reports_how_long_a_failsafe_grant_delayed_the_new_leader() {
    let stage = usual().await;
    let journal = [
        r#"{"wall_ms":1000,"rule":"following","reason":"as ever"}"#,
        r#"{"wall_ms":2000,"rule":"race-not-allowed","reason":"following a different leader because I am not allowed to promote (I promised to wait)"}"#,
        r#"{"wall_ms":4900,"rule":"race-ask","reason":"asking"}"#,
        r#"{"wall_ms":4910,"rule":"race-claim","reason":"taking over"}"#,
        r#"{"wall_ms":4920,"rule":"promote","reason":"promoted"}"#,
        r#"{"wall_ms":5000,"rule":"leading","reason":"I lead"}"#,
    ];
    let (agents, route) = (&stage.agents, "GET /garden/journal?limit=500");
    agents.answer("", route, 404, "");
    agents.answer("gd-b", route, 200, &journal.join("\n"));
    let told = stage.gardenctl(&["timeline"], "").stdout;
    assert!(told.contains("gd-b took over in 3000 ms"), "{told}");
    let wait = "gd-b had to wait for 2900 ms: I am not allowed to promote (I promised to wait)";
    assert!(told.contains(wait), "{told}");
}

#[tokio::test]
async fn explain_asks_the_members_and_reads_etcd_for_the_others() {
    let stage = usual().await;
    stage.agents.answer("", "GET /garden", 404, "");
    let words = r#"{"rule": "following", "reason": "no action", "job": "clone"}"#;
    stage.agents.answer("gd-b", "GET /garden", 200, words);
    let outcome = stage.gardenctl(&["explain"], "");
    expect![[r#"
        gd-a: leads
            its agent is Patroni, which does not report its decisions: see its log
        gd-b: follows gd-a, and could take over
            no action [following]
            in progress: clone
        gd-c: should follow gd-a, and could not take over: its PostgreSQL is stopped
            its agent is Patroni, which does not report its decisions: see its log
        Failover: if gd-a is lost, gd-b can take over, within about 30 s and nothing is lost.
    "#]]
    .assert_eq(&outcome.stdout);
}

/// After etcd was wiped, no automatic failover happens, so the operator needs the command.
#[tokio::test]
async fn explain_suggests_a_manual_failover_after_etcd_was_wiped() {
    let stage = usual().await;
    let mut keys = stage.usual();
    keys.retain(|(key, _)| key.starts_with("members/"));
    stage.put(&keys).await;
    let outcome = stage.gardenctl(&["explain"], "");
    for line in [
        "start the last leader. If that is impossible, run `gardenctl failover demo --candidate gd-a`.",
        "etcd has forgotten this cluster. Only the last leader resumes by itself.",
    ] {
        assert!(outcome.stdout.contains(line), "{}", outcome.stdout);
    }
}

/// Makes the agents answer as in a healthy cluster.
pub fn healthy(stage: &Stage) {
    let ours = r#""patroni": {"version": "4.1.5"}"#;
    let leader = format!(
        r#"{{"state": "running", "role": "primary", "timeline": 5, "xlog": {{"location": 67419744}}, {ours}}}"#
    );
    stage.agents.answer("gd-a", "GET /patroni", 200, &leader);
    let standby = format!(
        r#"{{"state": "running", "role": "replica", "timeline": 5, "replication_state": "streaming",
            "xlog": {{"received_location": 67419744, "replayed_location": 67419744}}, {ours}}}"#
    );
    for name in ["gd-b", "gd-c"] {
        stage.agents.answer(name, "GET /patroni", 200, &standby);
    }
    stage.agents.answer("", "GET /garden", 503, &standby);
}

#[tokio::test]
async fn the_doctor_finds_nothing_in_a_healthy_cluster_and_fails_on_serious_problems() {
    let stage = usual().await;
    healthy(&stage);
    // Without this setting the doctor tells Patroni members what will change when garden-agent replaces them.
    let config = r#"{"synchronous_mode":false,"garden":{"patience":"4s"}}"#;
    stage.put(&stage.usual_but(&[("config", config)])).await;
    let outcome = stage.gardenctl(&["doctor"], "");
    let line = "No problems found in cluster demo (gd-a, gd-b, gd-c); --all shows what was checked";
    assert!(outcome.stdout.starts_with(line), "{outcome:?}");
    assert_eq!(outcome.code, Some(0));
    assert!(
        outcome.stdout.contains("| SKIP   | archive "),
        "Patroni does not report it"
    );
    // The output is not a terminal, so it includes the passed checks.
    assert_eq!(
        outcome.stdout.matches("all standbys are running").count(),
        1
    );
    for check in [
        "leader",
        "standbys",
        "synchronous commits",
        "pending restart",
    ] {
        let row = format!("| OK     | {check}  ");
        assert!(outcome.stdout.contains(&row), "{check}: {}", outcome.stdout);
    }

    let lowered = r#"{"state": "running", "role": "primary", "timeline": 5, "pending_restart": true,
        "pending_restart_reason": {"max_connections": {"old_value": "200", "new_value": "100"}}}"#;
    stage.agents.answer("gd-a", "GET /patroni", 200, lowered);
    let outcome = stage.gardenctl(&["doctor"], "");
    assert_eq!(outcome.code, Some(0), "{}", outcome.stdout);
    for warning in [
        "| WARN   | pending restart ",
        "| gd-a needs a restart for max_connections",
        "`gardenctl roll demo` restarts them one after the other, the leader first",
    ] {
        assert!(outcome.stdout.contains(warning), "{}", outcome.stdout);
    }

    let keys = keys(&[
        ("initialize", "7268616322854375442"),
        ("record", "nonsense"),
    ]);
    stage.put(&keys).await;
    let outcome = stage.gardenctl(&["doctor"], "");
    assert_eq!((outcome.code, outcome.stderr.as_str()), (Some(1), ""));
    for failure in [
        "/record: expected a lease record",
        "nobody leads",
        "has no members",
    ] {
        let line = outcome.stdout.lines().find(|line| line.contains(failure));
        assert!(
            line.is_some_and(|line| line.starts_with("| FAIL")),
            "{}",
            outcome.stdout
        );
    }
}

#[tokio::test]
async fn version_names_the_agent_of_each_member() {
    let stage = usual().await;
    healthy(&stage);
    let about = r#"{"rule": "leading", "version": "9.8.7"}"#;
    stage.agents.answer("gd-a", "GET /garden", 200, about);
    let ours = format!(
        r#"{{"api_url":"{}","state":"running","garden":{{"protocol":1,"record":true,"fence":true}}}}"#,
        stage.agents.api_url("gd-a")
    );
    stage
        .put(&stage.usual_but(&[("members/gd-a", &ours)]))
        .await;
    let outcome = stage.gardenctl(&["version", "demo"], "");
    assert!(
        outcome
            .stdout
            .contains("gd-a: Patroni 4.1.5 (garden-agent 9.8.7)\n"),
        "{outcome:?}"
    );
    assert!(
        outcome.stdout.contains("gd-b: Patroni 4.1.5\n"),
        "{outcome:?}"
    );
    let guardians = [
        ("9.8.7", "9.8.7)\n", false),
        ("9.8.6", "9.8.7) (guardian 9.8.6)\n", false),
        ("0.5.0 or older", "9.8.7) (guardian 0.5.0 or older)\n", true),
    ];
    for (guardian, shown, warns) in guardians {
        let about = about.replace('}', &format!(r#", "guardian_version": "{guardian}"}}"#));
        stage.agents.answer("gd-a", "GET /garden", 200, &about);
        let outcome = stage.gardenctl(&["version", "demo"], "");
        assert!(outcome.stdout.contains(shown), "{outcome:?}");
        let outcome = stage.gardenctl(&["doctor"], "");
        let warned = outcome.stdout.contains("the guardian of gd-a runs version");
        assert_eq!(warned, warns, "{outcome:?}");
    }
}

#[tokio::test]
async fn members_that_cannot_log_in_to_each_other_are_named() {
    let stage = usual().await;
    healthy(&stage);
    let refused = |name: &str| {
        format!(
            r#"{{"refused": {{"{name}": [{{"user": "rep", "for": "replication", "cause": "wrong-password",
                "reason": "password authentication failed for user \"rep\" (28P01)"}}]}}}}"#
        )
    };
    stage
        .agents
        .answer("gd-a", "GET /garden/logins", 200, r#"{"refused": {}}"#);
    stage
        .agents
        .answer("gd-b", "GET /garden/logins", 200, &refused("gd-a"));
    stage
        .agents
        .answer("gd-c", "GET /garden/logins", 401, "not authenticated");
    let outcome = stage.gardenctl(&["doctor"], "");
    let line = r#"gd-b cannot log in to gd-a as rep (for replication): password authentication failed for user "rep" (28P01). Write"#;
    assert!(outcome.stdout.contains(line), "{}", outcome.stdout);
    assert_eq!(outcome.code, Some(0), "clients notice nothing yet");
    // Failed logins to a stopped member are expected.
    stage.agents.answer(
        "gd-a",
        "GET /patroni",
        200,
        r#"{"state": "stopped", "role": "replica"}"#,
    );
    let outcome = stage.gardenctl(&["doctor"], "");
    assert!(
        !outcome.stdout.contains("cannot log in"),
        "{}",
        outcome.stdout
    );
}

/// garden-agent returns its status and its problems in one response; Patroni returns only its status.
#[tokio::test]
async fn list_asks_each_agent_once() {
    let stage = usual().await;
    healthy(&stage);
    let ours = |name: &str| {
        format!(
            r#"{{"api_url":"{}","state":"running","garden":{{"protocol":1,"record":true,"fence":true}}}}"#,
            stage.agents.api_url(name)
        )
    };
    let (a, b) = (ours("gd-a"), ours("gd-b"));
    let changes = [("members/gd-a", a.as_str()), ("members/gd-b", &b)];
    stage.put(&stage.usual_but(&changes)).await;
    let status = r#""status": {"state": "starting", "role": "replica"}"#;
    let words = r#""rule": "wait-start", "reason": "it does not start", "advice": "Look at it""#;
    let both = format!("{{{words}, {status}}}");
    stage.agents.answer("gd-a", "GET /garden", 200, &both);
    stage.agents.answer("gd-b", "GET /garden", 200, &both);
    stage.agents.asked();
    let outcome = stage.gardenctl(&["list"], "");
    let mut asked = stage.agents.asked();
    asked.sort();
    let once = ["gd-a GET /garden", "gd-b GET /garden", "gd-c GET /patroni"];
    assert_eq!(asked, once);
    assert!(outcome.stdout.contains("| starting "), "{outcome:?}");
    let remark = "gd-b: it does not start. Look at it";
    assert!(outcome.stderr.contains(remark), "{outcome:?}");
}

/// Writes hang, although there is a leader and PostgreSQL runs.
#[tokio::test]
async fn commits_that_wait_for_a_lost_standby_are_reported() {
    let stage = usual().await;
    healthy(&stage);
    for (strict, stream, waits) in [
        (true, "streaming", false),
        (true, "in archive recovery", true),
        (false, "in archive recovery", false),
    ] {
        let config = format!(r#"{{"synchronous_mode":true,"synchronous_mode_strict":{strict}}}"#);
        stage.put(&stage.usual_but(&[("config", &config)])).await;
        let standby = format!(
            r#"{{"state": "running", "role": "replica", "timeline": 5, "replication_state": "{stream}"}}"#
        );
        stage.agents.answer("gd-b", "GET /patroni", 200, &standby);
        for tool in ["list", "explain", "doctor"] {
            let outcome = stage.gardenctl(&[tool], "");
            let said = outcome.stdout + &outcome.stderr;
            let line = "commits wait, because synchronous_mode_strict is on";
            assert_eq!(
                said.contains(line),
                waits,
                "{tool}, {strict}, {stream}: {said}"
            );
        }
    }

    // If the leader's PostgreSQL is stopped, no commits are waiting, even in strict mode.
    let config = r#"{"synchronous_mode":true,"synchronous_mode_strict":true}"#;
    stage.put(&stage.usual_but(&[("config", config)])).await;
    let stopped = r#"{"state": "stopped", "role": "primary"}"#;
    stage.agents.answer("gd-a", "GET /patroni", 200, stopped);
    let outcome = stage.gardenctl(&["list"], "");
    assert!(!outcome.stderr.contains("commits wait"), "{outcome:?}");
}

/// In quorum mode, an asynchronous standby takes part in elections, but cannot win with less WAL than the others.
#[tokio::test]
async fn a_standby_that_is_behind_and_not_synchronous_could_not_take_over() {
    let stage = usual().await;
    healthy(&stage);
    let config = r#"{"synchronous_mode":"quorum"}"#;
    let sync = r#"{"leader":"gd-a","sync_standby":"gd-b","quorum":0}"#;
    let url = stage.agents.api_url("gd-c");
    let behind = format!(
        r#"{{"api_url":"{url}","state":"running","role":"replica","timeline":5,"xlog_location":67319744}}"#
    );
    let keys = [
        ("config", config),
        ("sync", sync),
        ("members/gd-c", &behind),
    ];
    stage.put(&stage.usual_but(&keys)).await;
    let answer = r#"{"state": "running", "role": "replica", "timeline": 5, "xlog": {"received_location": 67319744, "replayed_location": 67319744}}"#;
    stage.agents.answer("gd-c", "GET /patroni", 200, answer);
    let outcome = stage.gardenctl(&["explain"], "");
    for line in [
        "gd-c: does not stream from gd-a, and could not take over: it is not a synchronous standby",
        "Failover: if gd-a is lost, gd-b can take over",
    ] {
        assert!(outcome.stdout.contains(line), "{line}: {outcome:?}");
    }
}

/// The key of a dead member expires after `ttl`, so operators easily overlook that the member is missing.
#[tokio::test]
async fn doctor_reports_a_missing_member() {
    let stage = usual().await;
    healthy(&stage);
    for (slots, told) in [
        (r#"["gd_a","gd_b","gd_c"]"#, false),
        (r#"["gd_a","gd_d"]"#, true),
    ] {
        let status = format!(r#"{{"optime":67419744,"retain_slots":{slots}}}"#);
        stage.put(&stage.usual_but(&[("status", &status)])).await;
        let outcome = stage.gardenctl(&["doctor"], "");
        let line = "the member with the replication slot gd_d is gone";
        assert_eq!(outcome.stdout.contains(line), told, "{outcome:?}");
    }
}

/// A mistyped name looks like a cluster that has lost everything.
#[tokio::test]
async fn an_unknown_cluster_is_reported_instead_of_shown_as_empty() {
    let stage = usual().await;
    let outcome = stage.gardenctl(&["list", "dmeo"], "");
    assert!(
        outcome.stderr.contains("etcd knows no cluster dmeo"),
        "{outcome:?}"
    );
    let outcome = stage.gardenctl(&["list"], "");
    assert!(!outcome.stderr.contains("etcd knows no"), "{outcome:?}");
    // `explain` expects a member name, but also accepts the name of the cluster.
    let outcome = stage.gardenctl(&["explain", "demo"], "");
    assert!(outcome.stdout.contains("Failover: "), "{outcome:?}");
}

/// If writes failed for ten seconds, the output must not suggest that the failover took half a second.
#[tokio::test]
async fn timeline_says_that_a_lease_had_to_end_before_the_lock_was_free() {
    let stage = usual().await;
    let journal = |first: &str| {
        let entry = |ms: u64, rule: &str| {
            format!(r#"{{"seq":{ms},"wall_ms":{ms},"member":"gd-b","rule":"{rule}","reason":"x"}}"#)
        };
        [
            entry(1, "following"),
            entry(5, first),
            entry(6, "promote"),
            entry(7, "leading"),
        ]
        .join("\n")
    };
    let line = "If the old leader was lost and not stopped, the standbys first had to detect the loss, which takes about 30 s.";
    for (first, told) in [("race-ask", true), ("suspect", false)] {
        let request = "GET /garden/journal?limit=500";
        stage.agents.answer("gd-b", request, 200, &journal(first));
        let outcome = stage.gardenctl(&["timeline"], "");
        assert!(
            outcome.stdout.contains("gd-b took over in 2 ms"),
            "{outcome:?}"
        );
        assert_eq!(outcome.stdout.contains(line), told, "{outcome:?}");
    }
}

/// The leader is replaced once its lease record in etcd has been unchanged for the time that the record specifies.
#[tokio::test]
async fn explain_names_the_time_until_a_failover() {
    let stage = usual().await;
    healthy(&stage);
    let record = |wait: &str| {
        format!(
            r#"{{"v":1,"epoch":3,"owner":"gd-a","session":"s","seq":7,"state":"held","l_ms":5000,{wait},
                "members":["gd-a","gd-b","gd-c"]}}"#
        )
    };
    for (kind, wait, seconds) in [
        ("visible", r#""w_ms":5600"#, 6),
        ("quiet", r#""w_ms":71000,"challenge_ms":5600"#, 6),
        (
            "challenged",
            r#""w_ms":5600,"challenge_ms":5600,"challenger":"gd-b""#,
            6,
        ),
        // Without `/record`, a failover waits for the leader key to expire, which takes `ttl`.
        ("without", "", 30),
    ] {
        let mut keys = stage.usual_but(&[("record", &record(wait))]);
        keys.retain(|(key, _)| !wait.is_empty() || key != "record");
        stage.put(&keys).await;
        let outcome = stage.gardenctl(&["explain"], "");
        let line = format!(" can take over, within about {seconds} s");
        assert!(outcome.stdout.contains(&line), "{kind}: {outcome:?}");
    }

    // Commits are synchronous, and all members support the faster failover in which standbys disconnect from a lost
    // leader.
    let ours = |name: &str| {
        format!(
            r#"{{"api_url":"{}","state":"running","garden":{{"protocol":1,"record":true,"fence":true}}}}"#,
            stage.agents.api_url(name)
        )
    };
    let members = ["gd-a", "gd-b", "gd-c"].map(|name| (format!("members/{name}"), ours(name)));
    let mut keys = stage.usual_but(&[("record", &record(r#""w_ms":5600"#))]);
    keys.retain(|(key, _)| !key.starts_with("members/"));
    keys.extend(members);
    stage.put(&keys).await;
    let outcome = stage.gardenctl(&["explain"], "");
    let line = "if gd-a is lost, gd-b can take over, within about 5 s and nothing is lost";
    assert!(outcome.stdout.contains(line), "{outcome:?}");
}
