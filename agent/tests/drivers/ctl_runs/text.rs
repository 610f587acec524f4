//! Names and values stay text: they add no line to gardenctl's output, and send no command to the terminal.

use crate::ctl_support::Stage;
use garden_report::rest::profile::Profile;
use serde_json::json;

/// A line break, the colour "conceal", and a return to the first column; each with its escaped form.
const HOSTILE: [(&str, &str); 3] = [
    ("x\nFORGED", r"x\nFORGED"),
    ("x\x1b[8mFORGED", r"x\x1b[8mFORGED"),
    ("x\r\u{202e}FORGED", r"x\r\u202eFORGED"),
];

/// Runs the command, which must show the value, and only in its escaped form.
#[track_caller]
fn stays_text(stage: &Stage, args: &[&str], shown: &str) {
    let outcome = stage.gardenctl(args, "");
    let said = outcome.stdout + &outcome.stderr;
    let count = said.matches(shown).count();
    assert!(count > 0, "{args:?}: {said:?}");
    assert_eq!(said.matches("FORGED").count(), count, "{args:?}: {said:?}");
}

#[tokio::test]
async fn the_names_of_tables_stay_text_in_a_switchover() {
    let stage = Stage::start().await;
    let mut keys = stage.usual();
    for (_, value) in keys.iter_mut().filter(|(key, _)| key == "members/gd-a") {
        value.insert_str(1, r#""garden":{"protocol":1,"record":true,"fence":true},"#);
    }
    stage.put(&keys).await;
    let agents = &stage.agents;
    agents.answer("gd-a", "GET /garden", 200, r#"{"rule": "leading"}"#);
    for (value, shown) in HOSTILE {
        let profile = Profile {
            unlogged_tables: [value.to_owned()].into(),
            ..Profile::default()
        };
        let body = json!({ "profile": profile }).to_string();
        agents.answer("gd-a", "GET /garden/profile?databases=0", 200, &body);
        stays_text(&stage, &["switchover", "--force"], shown);
    }
}

#[tokio::test]
async fn the_names_and_tags_of_members_stay_text() {
    let stage = Stage::start().await;
    for (value, shown) in HOSTILE {
        let member = json!({"state": "running", "site": value, "tags": {"note": value}, "pending_restart": true,
            "pending_restart_reason": {"a": {"old_value": "1", "new_value": value}}});
        let (key, member) = (format!("members/{value}"), member.to_string());
        let changes = [(&*key, &*member), ("leader", value)];
        stage.put(&stage.usual_but(&changes)).await;
        for args in [
            &["list"][..],
            &["explain"],
            &["doctor"],
            // A prompt, and a hint.
            &["switchover"],
            &["restart", "demo", "gd-x"],
        ] {
            stays_text(&stage, args, shown);
        }
        // Here the tags have YAML's escapes.
        for (args, lines) in [(&["list", "-f", "tsv"][..], 5), (&["topology"], 8)] {
            let rows = stage.gardenctl(args, "").stdout;
            assert_eq!(rows.lines().count(), lines, "{rows:?}");
            assert!(!rows.contains(['\x1b', '\r', '\u{202e}']), "{rows:?}");
        }
    }
}

#[tokio::test]
async fn the_response_of_an_agent_stays_text() {
    let stage = Stage::start().await;
    stage.put(&stage.usual()).await;
    for (value, shown) in HOSTILE {
        for (request, line) in [
            ("POST /restart", "restart demo gd-b --force"),
            ("POST /switchover", "switchover --force"),
            ("POST /garden/lost", "lost --approve gd-b"),
        ] {
            stage.agents.answer("", request, 503, value);
            stays_text(&stage, &Vec::from_iter(line.split(' ')), shown);
        }
    }
}
