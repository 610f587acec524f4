//! A failure exits with 1 and keeps its text. A command with nothing to do exits with 0.

use super::commands::diagnosis::healthy;
use crate::ctl_support::{Outcome, Stage};
use serde_json::json;

async fn usual() -> Stage {
    let stage = Stage::start().await;
    stage.put(&stage.usual()).await;
    stage
}

/// Runs the command line, which must print `text` and exit with `code`.
#[track_caller]
pub(super) fn ends(stage: &Stage, line: &str, input: &str, code: i32, text: &str) -> Outcome {
    let outcome = stage.gardenctl(&Vec::from_iter(line.split(' ')), input);
    let says = outcome.stdout.contains(text) || outcome.stderr.contains(text);
    assert!(says && outcome.code == Some(code), "{line}: {outcome:?}");
    outcome
}

#[tokio::test]
async fn every_refusal_by_an_agent_exits_with_1() {
    let stage = usual().await;
    let begun = r#"{"leader":"gd-a","member":"gd-b"}"#;
    stage.put(&stage.usual_but(&[("failover", begun)])).await;
    for status in [401, 403, 503] {
        for (line, request) in [
            ("restart demo gd-b --force", "POST /restart"),
            (
                "restart demo --force --scheduled 2099-01-01",
                "POST /restart",
            ),
            ("reload demo --force", "POST /reload"),
            ("reinit demo gd-b --force --wait", "POST /reinitialize"),
            ("flush demo gd-c restart --force", "DELETE /restart"),
            ("flush demo switchover", "DELETE /switchover"),
            ("switchover --force", "POST /switchover"),
            ("failover --force --candidate gd-b", "POST /failover"),
            ("pause", "PATCH /config"),
        ] {
            stage.agents.forget_answers();
            stage.agents.answer("", request, status, "not for you");
            let outcome = ends(&stage, line, "", 1, "not for you");
            assert!(outcome.stdout.contains("ailed"), "{outcome:?}");
        }
    }
    let paused = stage.usual_but(&[("config", r#"{"pause":true}"#)]);
    stage.put(&paused).await;
    ends(&stage, "resume", "", 1, "Failed: resume cluster management");
}

#[tokio::test]
async fn a_request_that_is_carried_out_only_in_part_exits_with_1() {
    let stage = usual().await;
    stage.agents.answer("gd-a", "POST /reload", 401, "no");
    let other = r#"Switched over to "gd-c" instead of "gd-b""#;
    stage.agents.answer("", "POST /switchover", 200, other);
    for (line, text) in [
        ("reload demo --force", "No changes to apply on member gd-c"),
        (
            "restart demo gd-b gd-x --force",
            "Success: restart on member gd-b",
        ),
        ("reinit demo gd-a gd-b --force", "gd-a is not a replica"),
        ("switchover --force --candidate gd-b", other),
    ] {
        ends(&stage, line, "", 1, text);
    }
}

#[tokio::test]
async fn a_command_that_does_not_do_its_job_exits_with_1() {
    let stage = usual().await;
    let before = stage.value("config").await;
    for (line, input, text) in [
        ("edit-config --apply -", "ttl: 33\n", "Use --force option"),
        ("edit-config --replace -", "ttl: 33\n", "Use --force option"),
        ("edit-config -s ttl=33", "n\n", "Apply these changes?"),
        (
            "query -m gd-x -c select",
            "",
            "No connection to member gd-x",
        ),
        ("reinit demo --force", "", "nothing is done"),
        ("version demo", "", "gd-a: failed to get version"),
        ("version demo gd-x", "", "gd-x is not a member"),
    ] {
        ends(&stage, line, input, 1, text);
    }
    assert_eq!(stage.value("config").await, before);
}

#[tokio::test]
async fn query_refuses_an_unknown_format_and_too_much_sql_before_it_connects() {
    let stage = usual().await;
    let line = "query -m gd-x -c select --format xml";
    ends(&stage, line, "", 2, "is not one of pretty");
    let sql = format!("delete from t{}where false", " ".repeat(64 << 20));
    ends(
        &stage,
        "query -m gd-x -f -",
        &sql,
        2,
        "size limit of 64 MiB",
    );
}

#[tokio::test]
async fn a_command_with_nothing_to_do_exits_with_0() {
    let stage = usual().await;
    let unmet = "restart conditions are not satisfied";
    stage.agents.answer("", "POST /restart", 503, unmet);
    for (line, text) in [
        (
            "restart demo gd-a --pending --force",
            "no member has a pending",
        ),
        ("restart demo --pending --force", unmet),
        ("restart demo --pg-version 9.6.1 --force", unmet),
        ("reload demo gd-a gd-b -r replica --force", "No changes"),
        ("flush demo gd-a restart --force", "No scheduled restart"),
        ("flush demo switchover", "No pending scheduled switchover"),
        ("flush demo archive-gap --force", "No member reports a gap"),
        ("edit-config -s ttl=30", "Not changed"),
    ] {
        ends(&stage, line, "", 0, text);
    }
}

#[tokio::test]
async fn a_gap_is_accepted_only_on_the_named_members() {
    let stage = Stage::start().await;
    let mut keys = stage.usual();
    for (_, value) in keys
        .iter_mut()
        .filter(|(key, _)| key.starts_with("members/"))
    {
        value.insert_str(1, r#""garden":{"protocol":1,"record":true,"fence":true},"#);
    }
    stage.put(&keys).await;
    let report = r#"{"rule": "following", "archive_gap": "00000002.history is missing"}"#;
    stage.agents.answer("", "GET /garden", 200, report);
    stage.agents.answer("", "DELETE /garden/archive", 200, "");
    ends(&stage, "flush demo gd-x archive-gap --force", "", 1, "gd-x");
    ends(
        &stage,
        "flush demo gd-b archive-gap --force",
        "",
        0,
        "Success",
    );
    let mut asked = stage.agents.asked();
    asked.retain(|request| request.contains(" DELETE "));
    assert_eq!(asked, ["gd-b DELETE /garden/archive"]);
}

#[test]
fn a_switchover_through_etcd_succeeds_once_the_candidate_leads() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let stage = runtime.block_on(usual());
    let patient = ("config", r#"{"ttl":60,"loop_wait":10}"#);
    runtime.block_on(stage.put(&stage.usual_but(&[patient])));
    stage.agents.answer("gd-a", "POST /switchover", 0, "");
    let line = "switchover --force --candidate gd-b";
    std::thread::scope(|scope| {
        let command = scope.spawn(|| ends(&stage, line, "", 0, "gd-b is the new leader"));
        while runtime.block_on(stage.value("failover")).is_none() && !command.is_finished() {
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        runtime.block_on(stage.put(&stage.usual_but(&[("leader", "gd-b")])));
    });
}

#[tokio::test]
async fn doctor_gives_no_all_clear_while_a_check_is_refused_or_not_answered() {
    let stage = Stage::start().await;
    healthy(&stage);
    let config = r#"{"synchronous_mode":false,"garden":{"patience":"4s"}}"#;
    let mut keys = stage.usual_but(&[("config", config)]);
    for (_, value) in keys.iter_mut().filter(|(key, _)| key == "members/gd-b") {
        value.insert_str(1, r#""garden":{"protocol":1,"record":true,"fence":true},"#);
    }
    stage.put(&keys).await;
    let status = json!({"state": "running", "role": "replica", "timeline": 5, "replication_state": "streaming",
        "xlog": {"received_location": 67419744, "replayed_location": 67419744}});
    let report = json!({"rule": "following", "lost": [], "slots": [], "status": status});
    let profile = garden_report::rest::profile::Profile::default();
    let responses = [
        (
            "GET /garden/logins",
            json!({"refused": {}, "problems": [], "unreachable": {}}),
        ),
        ("GET /garden/profile", json!({"profile": profile})),
        ("GET /garden/restart", json!({"applied": true})),
        ("GET /backup", json!({"leads": false})),
        ("GET /garden/host", json!({"host": {"disks": []}})),
        ("GET /garden/notify", json!({"voice": {"is_watched": true}})),
    ];
    let answer = |request, status, body: &str| stage.agents.answer("gd-b", request, status, body);
    answer("GET /garden", 200, &report.to_string());
    for (request, body) in &responses {
        answer(request, 200, &body.to_string());
    }
    // The other two members run Patroni, which cannot have these checks.
    ends(&stage, "doctor", "", 0, "No problems found");
    for ((request, body), status) in responses.iter().zip([401, 0, 503, 500, 403, 401]) {
        answer(request, status, "no");
        let outcome = ends(&stage, "doctor", "", 1, "refused or not answered");
        let said = &outcome.stdout;
        assert!(
            !said.contains("No problems") && !said.contains("| FAIL"),
            "{said}"
        );
        ends(&stage, "doctor -f json", "", 1, r#""checked": false"#);
        answer(request, 200, &body.to_string());
    }
}
