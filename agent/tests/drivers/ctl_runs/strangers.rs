//! A member's REST address that leads to another member, to another cluster, or to some other server.

use crate::ctl_support::Stage;
use serde_json::json;

/// The requests since the last call that would have changed something.
fn changes(stage: &Stage) -> Vec<String> {
    let mut asked = stage.agents.asked();
    asked.retain(|request| !request.contains(" GET "));
    asked
}

fn status(scope: &str, name: &str) -> String {
    let patroni = json!({"version": "4.1.5", "scope": scope, "name": name});
    json!({"state": "running", "role": "replica", "patroni": patroni}).to_string()
}

#[tokio::test]
async fn no_command_changes_a_server_that_is_not_the_member() {
    let stage = Stage::start().await;
    stage.put(&stage.usual()).await;
    let others = [
        status("demo", "gd-a"),
        status("shop", "gd-c"),
        String::from("It works!"),
        // A test cluster has the same names.
        status("demo", "gd-c").replacen('{', r#"{"database_system_identifier":"7","scheduled_restart":{"schedule":"2030-01-01T00:00:00+00:00"},"#, 1),
    ];
    for other in &others {
        stage.agents.answer("gd-c", "GET /patroni", 200, other);
        for command in [
            "restart demo gd-c --force",
            "reload demo gd-c --force",
            "reinit demo gd-c --force",
            "flush demo gd-c restart --force",
        ] {
            let outcome = stage.gardenctl(&Vec::from_iter(command.split(' ')), "");
            assert_eq!(changes(&stage), [""; 0], "{command}: {other}");
            assert_eq!(outcome.code, Some(1), "{outcome:?}");
            let advises = outcome.stderr.contains("restapi.connect_address");
            assert!(advises, "{outcome:?}");
        }
    }
}

/// The address of a lost leader may have been given to another cluster, and that must not block the operator.
#[tokio::test]
async fn requests_for_the_cluster_bypass_a_stranger_at_the_leaders_address() {
    let stage = Stage::start().await;
    let scheduled = r#"{"leader":"gd-a","scheduled_at":"2031-01-01T00:00:00+00:00"}"#;
    let keys = stage.usual_but(&[("failover", scheduled)]);
    stage.put(&keys).await;
    let other = status("shop", "gd-a");
    stage.agents.answer("gd-a", "GET /patroni", 200, &other);
    for (command, expected) in [
        ("pause", &[r#"gd-b PATCH /config {"pause": true}"#][..]),
        ("flush demo switchover", &["gd-b DELETE /switchover"]),
        ("demote-cluster --host 127.0.0.1 --force", &[]),
        ("switchover --force", &[]),
        ("failover --candidate gd-b --force", &[]),
    ] {
        let outcome = stage.gardenctl(&Vec::from_iter(command.split(' ')), "");
        assert_eq!(changes(&stage), expected, "{command}: {outcome:?}");
        assert!(outcome.stderr.contains(r#"cluster "shop""#), "{outcome:?}");
    }
    let request = stage.value("failover").await.unwrap_or_default();
    assert!(request.contains("gd-b"), "{request}");
}

#[tokio::test]
async fn doctor_and_explain_name_the_address_of_a_member_that_reaches_a_stranger() {
    let stage = Stage::start().await;
    stage.put(&stage.usual()).await;
    for request in ["GET /patroni", "GET /garden"] {
        let other = status("demo", "gd-a");
        stage.agents.answer("gd-b", request, 200, &other);
    }
    for command in [&["doctor"][..], &["explain", "gd-b"]] {
        let said = stage.gardenctl(command, "").stdout;
        assert!(said.contains("restapi.connect_address"), "{said}");
    }
}
