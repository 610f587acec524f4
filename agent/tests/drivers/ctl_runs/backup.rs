//! `gardenctl backup` against agents whose responses the test chooses.

use super::exit_status::ends;
use crate::ctl_support::Stage;
use serde_json::{Value, json};

/// All members run garden-agent, and this one leads.
async fn lead(stage: &Stage, leader: &str) {
    let mut keys = stage.usual_but(&[("leader", leader)]);
    for (_, value) in keys
        .iter_mut()
        .filter(|(key, _)| key.starts_with("members/"))
    {
        value.insert_str(1, r#""garden":{"protocol":1,"record":false,"fence":true},"#);
    }
    stage.put(&keys).await;
}

/// The member reports a usable repository without backups, with these changes.
fn reports(stage: &Stage, name: &str, changes: &Value) {
    let mut state =
        json!({"leads": true, "check": true, "repository": "/r", "access": "writes", "read_at": 1});
    let fields = state.as_object_mut().expect("an object");
    fields.extend(changes.as_object().expect("an object").clone());
    for request in ["GET /backup", "GET /backup?fresh=1"] {
        stage.agents.answer(name, request, 200, &state.to_string());
    }
}

async fn accepting() -> Stage {
    let stage = Stage::start().await;
    lead(&stage, "gd-a").await;
    reports(&stage, "", &json!({"leads": false}));
    for request in [
        "POST /backup",
        "POST /backup/verify",
        "POST /backup/take-over",
    ] {
        stage.agents.answer("", request, 202, r#"{"id": 7}"#);
    }
    stage
}

#[tokio::test]
async fn what_prevents_a_backup_is_named_with_its_remedy_and_nothing_is_requested() {
    let stage = accepting().await;
    for (changes, text) in [
        (
            json!({"repository": null}),
            "`gardenctl edit-config -s garden.backup.repository=",
        ),
        (json!({"awaits_restart": true}), "`gardenctl roll`"),
        (
            json!({"access": {"reads": {"owner": "shop"}}}),
            "another cluster, named shop",
        ),
        (
            json!({"error": "bad\u{1b}[8m key"}),
            r"gd-a cannot use the repository /r: bad\x1b[8m key",
        ),
    ] {
        reports(&stage, "gd-a", &changes);
        ends(&stage, "backup now", "", 1, text);
    }
    // An unreadable repository is not an empty one.
    assert_eq!(
        ends(&stage, "backup list -f json", "", 1, "cannot use").stdout,
        ""
    );
    ends(
        &stage,
        "backup verify --member nobody",
        "",
        1,
        "nobody is not a member",
    );
    stage
        .agents
        .answer("gd-a", "GET /backup", 200, r#"{"state": "running"}"#);
    ends(
        &stage,
        "backup verify",
        "",
        1,
        "the leader gd-a runs an older agent",
    );
    stage.put(&stage.usual()).await;
    ends(&stage, "backup list", "", 1, "the leader gd-a runs Patroni");
    let asked = stage.agents.asked();
    assert!(!asked.iter().any(|one| one.contains("POST")), "{asked:?}");
}

#[tokio::test]
async fn only_a_checked_result_is_a_success() {
    let stage = accepting().await;
    let attempt = |error: Value| json!({"last_backup_attempt": {"id": 7, "at": 1, "backup": "L", "error": error}});
    let trial = |error: Value| json!({"last_trial": {"id": 7, "member": "gd-b", "at": 1, "backup": "L", "seconds": 3, "error": error}});
    for (changes, line, code, text) in [
        (
            attempt(json!("disk full")),
            "backup now",
            1,
            "has failed: disk full",
        ),
        (attempt(Value::Null), "backup now", 1, "does not list it"),
        (trial(json!("bad page")), "backup verify", 1, "bad page"),
        (
            trial(Value::Null),
            "backup verify",
            0,
            "gd-b has restored backup L",
        ),
        (json!({}), "backup list", 0, "nothing is restorable"),
        (json!({}), "backup list --check", 1, "has no backup"),
        (
            json!({"check": false}),
            "backup list --check",
            0,
            "never proved",
        ),
        (json!({}), "backup take-over", 0, "already writes"),
    ] {
        reports(&stage, "gd-a", &changes);
        ends(&stage, line, "", code, text);
    }
    stage.agents.answer("gd-a", "POST /backup", 401, "no");
    ends(&stage, "backup now", "", 1, "needs the credentials");
    reports(
        &stage,
        "gd-a",
        &json!({"access": {"reads": {"owner": "shop"}}}),
    );
    stage.agents.asked();
    ends(&stage, "backup take-over", "n\n", 1, "was not taken over");
    assert!(!stage.agents.asked().iter().any(|one| one.contains("POST")));
}

/// The old leader has only the result of an earlier request.
#[test]
fn the_result_comes_from_the_next_leader() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let stage = runtime.block_on(accepting());
    let attempt =
        |id: u64, error: &str| json!({"last_backup_attempt": {"id": id, "at": 1, "error": error}});
    reports(&stage, "gd-a", &attempt(6, "earlier"));
    reports(&stage, "gd-b", &attempt(7, "on gd-b"));
    std::thread::scope(|scope| {
        let command =
            scope.spawn(|| ends(&stage, "backup now --full", "", 1, "has failed: on gd-b"));
        let is_request = |one: &String| one == r#"gd-a POST /backup {"kind":"full"}"#;
        while !command.is_finished() && !stage.agents.asked().iter().any(is_request) {
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        runtime.block_on(lead(&stage, "gd-b"));
    });
}

#[test]
fn a_leader_that_doubts_its_role_for_a_moment_is_asked_again() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let stage = runtime.block_on(accepting());
    reports(&stage, "gd-a", &json!({}));
    let doubt = json!({"leads": false, "check": true}).to_string();
    stage
        .agents
        .answer("gd-a", "GET /backup?fresh=1", 200, &doubt);
    std::thread::scope(|scope| {
        let command = scope.spawn(|| ends(&stage, "backup list", "", 0, "nothing is restorable"));
        let mut times = 0;
        while !command.is_finished() && times < 2 {
            let asked = stage.agents.asked();
            times += asked.iter().filter(|one| one.contains("fresh=1")).count();
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        reports(&stage, "gd-a", &json!({}));
    });
}

#[test]
fn a_backup_does_not_show_the_progress_of_a_trial() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let stage = runtime.block_on(accepting());
    let trial = json!({"id": 6, "what": "trial", "member": "gd-b", "since": 1, "activity": "checking the copy", "done_bytes": 0});
    reports(&stage, "gd-a", &json!({"running": trial}));
    std::thread::scope(|scope| {
        let command = scope.spawn(|| ends(&stage, "backup now", "", 1, "has failed: at last"));
        let mut asked = Vec::new();
        // The second question after the request shows that the command has seen the trial.
        let since_request =
            |asked: &[String]| asked.iter().skip_while(|one| !one.contains("POST")).count();
        while !command.is_finished() && since_request(&asked) < 3 {
            asked.extend(stage.agents.asked());
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        let attempt = json!({"id": 7, "at": 1, "error": "at last"});
        reports(&stage, "gd-a", &json!({"last_backup_attempt": attempt}));
        let outcome = command.join().expect("the command has ended");
        assert!(!outcome.stdout.contains("checking the copy"), "{outcome:?}");
    });
}
