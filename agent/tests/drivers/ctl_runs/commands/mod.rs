//! gardenctl as operators and scripts see it: exit codes, texts, its requests to the agents, and its changes in etcd.

mod advice;
pub mod diagnosis;
mod exposure;
mod sites;

use crate::ctl_support::{Stage, etcd};
use expect_test::expect;
use std::os::unix::fs::PermissionsExt;

async fn usual() -> Stage {
    let stage = Stage::start().await;
    stage.put(&stage.usual()).await;
    stage
}

#[tokio::test]
async fn list_prints_the_same_table_as_patronictl() {
    let stage = usual().await;
    let outcome = stage.gardenctl(&["list"], "");
    expect![[r#"
        + Cluster: demo (7268616322854375442) -----------+----+-------------+-----+------------+-----+-----------------+---------------------------+-----------------------------------------------+-----------------+
        | Member | Host       | Role         | State     | TL | Receive LSN | Lag | Replay LSN | Lag | Pending restart | Pending restart reason    | Scheduled restart                             | Tags            |
        +--------+------------+--------------+-----------+----+-------------+-----+------------+-----+-----------------+---------------------------+-----------------------------------------------+-----------------+
        | gd-a   | 192.0.2.11 | Leader       | running   |  5 |             |     |            |     |                 |                           |                                               |                 |
        | gd-b   | 192.0.2.12 | Sync Standby | streaming |  5 |   0/404BE60 |   0 |  0/3B4BE60 |   5 | *               | max_connections: 100->200 |                                               | clonefrom: true |
        | gd-c   | 192.0.2.13 | Replica      | stopped   |    |     unknown |     |    unknown |     |                 |                           | 2030-01-01T00:00:00+00:00 if version < 15.0.0 |                 |
        +--------+------------+--------------+-----------+----+-------------+-----+------------+-----+-----------------+---------------------------+-----------------------------------------------+-----------------+
    "#]]
    .assert_eq(&outcome.stdout);
    assert_eq!(outcome.code, Some(0));
}

/// The member key in etcd still says "streaming" for half a minute.
#[tokio::test]
async fn a_dead_member_is_shown_at_once() {
    let stage = usual().await;
    let nobody = etcd::free_port();
    let dead = format!(
        r#"{{"conn_url":"postgres://192.0.2.12:5432/postgres","api_url":"http://127.0.0.1:{nobody}/patroni","state":"running","replication_state":"streaming","receive_lsn":67419744,"timeline":5}}"#
    );
    stage
        .put(&stage.usual_but(&[("members/gd-b", &dead)]))
        .await;
    let list = |stage: &Stage| stage.gardenctl(&["list", "-f", "tsv"], "").stdout;
    let text = list(&stage);
    let row = "demo\tgd-b\t192.0.2.12\tSync Standby\tno answer\t\tunknown\t\tunknown\t";
    assert!(text.contains(row), "{text}");
    // The member's PostgreSQL keeps running without its agent, but cannot be promoted.
    let running = r#"{"state": "running", "role": "primary", "timeline": 5, "xlog": {"location": 67419744},
        "replication": [{"application_name": "gd-b", "state": "streaming"}]}"#;
    stage.agents.answer("gd-a", "GET /patroni", 200, running);
    let text = list(&stage);
    assert!(text.contains(row), "{text}");
    let note = "Note: gd-b: its agent does not answer, although its PostgreSQL seems to run. Start";
    let outcome = stage.gardenctl(&["list"], "");
    assert!(outcome.stderr.starts_with(note), "{outcome:?}");
    let outcome = stage.gardenctl(&["explain"], "");
    for line in [
        "gd-b: should follow gd-a, and could not take over: its agent does not answer",
        "Failover: if gd-a is lost, no member can take over",
    ] {
        assert!(outcome.stdout.contains(line), "{outcome:?}");
    }
}

#[tokio::test]
async fn without_etcd_the_members_are_asked() {
    let mut stage = usual().await;
    assert_eq!(
        stage.gardenctl(&["list"], "").code,
        Some(0),
        "now the members are known"
    );
    let records: std::collections::BTreeMap<_, _> = stage.usual().into_iter().collect();
    let document = serde_json::json!({"age_seconds": 40, "records": records}).to_string();
    stage
        .agents
        .answer("gd-b", "GET /garden/records", 200, &document);
    let status = |role: &str| format!(r#"{{"state": "running", "role": "{role}", "timeline": 6}}"#);
    stage
        .agents
        .answer("gd-a", "GET /patroni", 200, &status("replica"));
    stage
        .agents
        .answer("gd-b", "GET /patroni", 200, &status("primary"));
    for server in &mut stage.etcd.servers {
        server.kill();
    }
    let outcome = stage.gardenctl(&["list", "-f", "tsv"], "");
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    for row in [
        "demo\tgd-a\t192.0.2.11\tReplica\trunning\t6",
        "demo\tgd-b\t192.0.2.12\tLeader\trunning\t6",
        "demo\tgd-c\t192.0.2.13\tReplica\tstopped",
    ] {
        assert!(outcome.stdout.contains(row), "{outcome:?}");
    }
    assert!(
        outcome
            .stderr
            .contains("They last read etcd 40 s ago or earlier"),
        "{outcome:?}"
    );
    let outcome = stage.gardenctl(&["explain"], "");
    assert!(
        outcome
            .stdout
            .contains("Failover: impossible, because etcd does not answer"),
        "{outcome:?}"
    );
    let outcome = stage.gardenctl(&["doctor"], "");
    assert_eq!(outcome.code, Some(1));
    assert!(outcome.stdout.contains("| FAIL   | etcd "), "{outcome:?}");
    let outcome = stage.gardenctl(&["timeline"], "");
    let journal = String::from("gd-b GET /garden/journal?limit=500");
    assert!(stage.agents.asked().contains(&journal), "{outcome:?}");
    let outcome = stage.gardenctl(&["pause"], "");
    assert!(
        outcome.stderr.contains("Hint: check that etcd runs"),
        "{outcome:?}"
    );
}

#[tokio::test]
async fn a_refusal_is_printed_as_a_result_and_a_silent_agent_as_an_error() {
    let stage = usual().await;
    stage
        .agents
        .answer("gd-a", "POST /restart", 503, "still starting");
    let outcome = stage.gardenctl(&["restart", "demo", "gd-a", "--force"], "");
    let line = "Failed: restart for member gd-a, status code=503, (still starting)\n";
    assert!(outcome.stdout.ends_with(line), "{outcome:?}");
    assert_eq!(outcome.code, Some(1));

    stage.agents.answer("gd-a", "POST /restart", 0, "");
    let outcome = stage.gardenctl(&["restart", "demo", "--force"], "");
    assert_eq!(outcome.code, Some(1));
    assert!(
        outcome
            .stderr
            .starts_with("Error: member gd-a is not accessible: "),
        "{outcome:?}"
    );
    let lines: Vec<&str> = outcome.stderr.lines().collect();
    assert!(
        matches!(lines.as_slice(), [_, hint] if hint.starts_with("Hint: ")),
        "what to do next is said: {outcome:?}"
    );
}

#[tokio::test]
async fn a_reload_reaches_the_members_that_answer() {
    let stage = usual().await;
    stage.agents.answer("gd-a", "POST /reload", 0, "");
    stage
        .agents
        .answer("gd-b", "POST /reload", 202, "reload scheduled");
    stage
        .agents
        .answer("gd-c", "POST /reload", 200, "nothing changed");
    let outcome = stage.gardenctl(&["reload", "demo", "--force"], "");
    for line in [
        "Failed: reload for member gd-a, ",
        "Reload request received for member gd-b",
        "No changes to apply on member gd-c",
    ] {
        assert!(outcome.stdout.contains(line), "{outcome:?}");
    }
    assert_eq!(outcome.code, Some(1));
}

#[tokio::test]
async fn a_switchover_with_unknown_outcome_warns_against_repeating_it() {
    let stage = usual().await;
    let text = "Switchover status unknown after 20 seconds; operation may still be in progress";
    stage.agents.answer("gd-a", "POST /switchover", 503, text);
    let outcome = stage.gardenctl(&["switchover", "--force"], "");
    let line = format!("Switchover result unknown, details: 503, {text}\n");
    assert!(outcome.stdout.ends_with(&line), "{outcome:?}");
    assert!(
        outcome.stderr.contains("may still be executed"),
        "{outcome:?}"
    );
    assert_eq!(outcome.code, Some(1));
    let mut asked = stage.agents.asked();
    asked.retain(|request| !request.contains(" GET "));
    assert_eq!(
        asked,
        [r#"gd-a POST /switchover {"candidate": null, "leader": "gd-a"}"#]
    );
}

#[tokio::test]
async fn a_switchover_may_name_a_site() {
    let stage = usual().await;
    let mut keys = stage.usual();
    for (key, value) in &mut keys {
        let site = if key == "members/gd-a" {
            "east"
        } else {
            "west"
        };
        if key.starts_with("members/") {
            *value = value.replacen('{', &format!(r#"{{"site":"{site}","#), 1);
        }
    }
    stage.put(&keys).await;
    let outcome = stage.gardenctl(&["list"], "");
    for start in ["| Site | Member |", "| east | gd-a ", "| west | gd-b "] {
        let mut lines = outcome.stdout.lines();
        assert!(lines.any(|line| line.starts_with(start)), "{outcome:?}");
    }

    stage.agents.asked();
    let outcome = stage.gardenctl(&["switchover", "--force", "--site", "west"], "");
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    assert!(
        outcome.stderr.contains("the candidate is gd-b"),
        "{outcome:?}"
    );
    let outcome = stage.gardenctl(&["switchover", "--force", "--site", "north"], "");
    assert_eq!(outcome.code, Some(1), "{outcome:?}");
    let mut asked = stage.agents.asked();
    asked.retain(|request| !request.contains(" GET "));
    assert_eq!(
        asked,
        [r#"gd-a POST /switchover {"candidate": "gd-b", "leader": "gd-a"}"#]
    );
}

#[tokio::test]
async fn a_switchover_is_written_to_etcd_when_no_agent_answers() {
    let stage = usual().await;
    stage.agents.answer("gd-a", "POST /switchover", 0, "");
    let args = ["switchover", "--force", "--candidate", "gd-b"];
    let outcome = stage.gardenctl(&args, "");
    assert_eq!(outcome.code, Some(1), "the leader has not changed");
    let text = "Could not switchover using Patroni api, falling back to DCS";
    assert!(outcome.stdout.contains(text), "{outcome:?}");
    let key = stage.value("failover").await;
    assert_eq!(key.as_deref(), Some(r#"{"leader":"gd-a","member":"gd-b"}"#));
}

/// A cluster whose leader still has its keys, but does not respond.
async fn with_lost_leader(config: &str) -> Stage {
    let stage = Stage::start().await;
    let nobody = etcd::free_port();
    let lost = format!(
        r#"{{"conn_url":"postgres://192.0.2.11:5432/postgres","api_url":"http://127.0.0.1:{nobody}/patroni","state":"running","role":"primary","timeline":5}}"#
    );
    let changes = [("members/gd-a", lost.as_str()), ("config", config)];
    stage.put(&stage.usual_but(&changes)).await;
    stage
}

#[tokio::test]
async fn a_failover_from_a_lost_leader_is_requested_from_the_candidate() {
    let stage = with_lost_leader("{}").await;
    let done = r#"Successfully failed over to "gd-b""#;
    stage.agents.answer("gd-b", "POST /failover", 200, done);
    let outcome = stage.gardenctl(&["failover", "--force", "--candidate", "gd-b"], "");
    assert!(outcome.stdout.contains(done), "{outcome:?}");
    assert_eq!(stage.value("failover").await, None);
}

#[tokio::test]
async fn a_forced_failover_from_a_lost_leader_warns_only_if_commits_may_be_lost() {
    let stage = with_lost_leader(r#"{"synchronous_mode":true}"#).await;
    for (candidate, warns) in [("gd-b", false), ("gd-c", true)] {
        let outcome = stage.gardenctl(&["failover", "--force", "--candidate", candidate], "");
        let warned = outcome.stderr.contains("may lose the last commits");
        assert_eq!(warned, warns, "{outcome:?}");
    }
}

#[tokio::test]
async fn edit_config_does_not_overwrite_a_concurrent_change() {
    let stage = usual().await;
    // The editor in this test changes the file. Before that it runs gardenctl to make another change, as a second operator
    // would.
    let script = format!(
        "#!/bin/sh\nsed -i 's/^ttl: .*/ttl: 44/' \"$1\"\n\
         EDITOR=false {} edit-config -s loop_wait=2 --force >/dev/null\n",
        env!("CARGO_BIN_EXE_gardenctl")
    );
    let editor = stage.file("editor.sh");
    std::fs::write(&editor, script).expect("write the editor");
    std::fs::set_permissions(&editor, PermissionsExt::from_mode(0o755)).expect("make it a program");
    let wrapper = stage.file("gardenctl.sh");
    let program = env!("CARGO_BIN_EXE_gardenctl");
    let text = format!(
        "#!/bin/sh\nEDITOR={} exec {program} \"$@\"\n",
        editor.display()
    );
    std::fs::write(&wrapper, text).expect("write the wrapper");
    std::fs::set_permissions(&wrapper, PermissionsExt::from_mode(0o755))
        .expect("make it a program");
    let wrapper = wrapper.display().to_string();

    let outcome = stage.run(&wrapper, &["edit-config"], "y\n");
    assert_eq!(outcome.code, Some(1));
    let error = "Error: Config modification aborted due to concurrent changes\nHint: ";
    assert!(outcome.stderr.starts_with(error), "{outcome:?}");
    let config = stage.value("config").await.unwrap_or_default();
    assert!(
        config.contains(r#""loop_wait":2"#) && config.contains(r#""ttl":30"#),
        "{config}"
    );

    let outcome = stage.run(&wrapper, &["edit-config"], "y\n");
    assert_eq!(
        outcome.stdout.lines().last(),
        Some("Apply these changes? [y/N]: Configuration changed")
    );
}

#[tokio::test]
async fn edit_config_refuses_a_file_that_is_indented_with_no_break_spaces() {
    let stage = usual().await;
    let before = stage.value("config").await;
    for option in ["--apply", "--replace"] {
        for entry in ["use_slots: true", "pg_hba:"] {
            let file = format!("postgresql:\n\u{a0}\u{a0}{entry}\n");
            let outcome = stage.gardenctl(&["edit-config", "--force", option, "-"], &file);
            assert_eq!(outcome.code, Some(1), "{outcome:?}");
            assert!(outcome.stderr.contains("no-break space"), "{outcome:?}");
            assert_eq!(stage.value("config").await, before);
        }
    }
    // A stored key with such a character can be removed.
    let stored = [("config", "{\"ttl\": 30, \"\u{a0}ttl\": 40}")];
    stage.put(&stage.usual_but(&stored)).await;
    let apply = ["edit-config", "--force", "--apply", "-"];
    let outcome = stage.gardenctl(&apply, "\u{a0}ttl:\n");
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    assert_eq!(stage.value("config").await.unwrap(), r#"{"ttl":30}"#);
}

#[tokio::test]
async fn edit_config_refuses_invalid_values_and_warns_of_misspelt_keys() {
    let stage = usual().await;
    let maybe = ["edit-config", "-q", "-s", "synchronous_mode=maybe"];
    let outcome = stage.gardenctl(&maybe, "y\n");
    let line =
        "Error: synchronous_mode: expected true, false or quorum\nHint: nothing was changed.";
    assert!(outcome.stderr.starts_with(line), "{outcome:?}");
    assert_eq!(outcome.code, Some(1));
    let config = stage.value("config").await.unwrap_or_default();
    assert!(!config.contains("maybe"), "{config}");

    for setting in [
        "synchronous_mode_strict=ture",
        "ttl=3O",
        "postgresql.parameters.wal_level=logicl",
        "garden.patience=soon",
    ] {
        let outcome = stage.gardenctl(&["edit-config", "--force", "-s", setting], "");
        assert_eq!(outcome.code, Some(1), "{outcome:?}");
    }
    assert_eq!(stage.value("config").await.unwrap_or_default(), config);

    let outcome = stage.gardenctl(&[&maybe[..], &["--force", "--allow-invalid"]].concat(), "");
    let note = "Note: synchronous_mode: expected true, false or quorum";
    assert!(outcome.stderr.starts_with(note), "{outcome:?}");
    assert_eq!(outcome.code, Some(0));
    let listed = stage.gardenctl(&["list"], "");
    assert!(listed.stderr.contains(note), "{listed:?}");

    // An invalid value that was stored does not block later changes.
    let misspelt = ["edit-config", "-s", "maximum_lag_on_failver=5"];
    let outcome = stage.gardenctl(&misspelt, "y\n");
    let note = "Note: unknown key maximum_lag_on_failver is ignored; did you mean maximum_lag_on_failover?\n";
    assert_eq!((outcome.code, outcome.stderr.as_str()), (Some(0), note));
    let config = stage.value("config").await.unwrap_or_default();
    assert!(
        config.contains("failver") && config.contains("maybe"),
        "{config}"
    );

    let outcome = stage.gardenctl(&["doctor"], "");
    for slip in [
        "expected true, false or quorum",
        "did you mean maximum_lag_on_failover?",
    ] {
        assert!(outcome.stdout.contains(slip), "{}", outcome.stdout);
    }
}

#[tokio::test]
async fn end_of_input_aborts_a_command() {
    let stage = usual().await;
    for args in [
        &["restart", "demo"][..],
        &["remove", "demo"],
        &["switchover"],
    ] {
        let outcome = stage.gardenctl(args, "");
        assert_eq!(
            (outcome.code, outcome.stderr.as_str()),
            (Some(1), "Aborted!\n"),
            "{args:?}"
        );
    }
    let asked = stage.agents.asked();
    assert!(
        asked.iter().all(|request| request.contains(" GET ")),
        "{asked:?}"
    );
}

#[tokio::test]
async fn usage_errors_exit_with_2_and_a_missing_store_with_1() {
    let stage = usual().await;
    for args in [
        &["restart"][..],
        &["nothing"],
        &["list", "-f", "xml"],
        &["flush", "demo", "gd-c"],
        &["query", "-f", "/nowhere"],
        &["failover", "--leader", "gd-a"],
    ] {
        assert_eq!(stage.gardenctl(args, "").code, Some(2), "{args:?}");
    }
    std::fs::write(stage.file("empty.yml"), "scope: demo\n").expect("write");
    let empty = stage.file("empty.yml").display().to_string();
    let outcome = stage.gardenctl(&["-c", &empty, "list"], "");
    assert_eq!(outcome.code, Some(1));
    assert!(
        outcome
            .stderr
            .starts_with("Error: Can not find suitable configuration of")
    );
    // These names would remove all clusters below the namespace.
    for name in ["/", "", "demo/"] {
        let outcome = stage.gardenctl(&["remove", name], "/\nYes I am aware\n");
        assert!(
            outcome.stderr.contains("is not the name of a cluster"),
            "{outcome:?}"
        );
    }
    assert!(stage.value("initialize").await.is_some());
}

#[tokio::test]
async fn pause_names_the_members_that_have_not_confirmed_it() {
    let stage = usual().await;
    let outcome = stage.gardenctl(&["pause", "--wait"], "");
    // No member updates its key in this test, as if all agents hung.
    let is_named = outcome.stdout.contains("gd-a, gd-b, gd-c members didn't");
    assert!(is_named && outcome.code == Some(1), "{outcome:?}");
    let mut asked = stage.agents.asked();
    asked.retain(|request| !request.contains(" GET "));
    assert_eq!(asked, [r#"gd-a PATCH /config {"pause": true}"#]);
}

#[tokio::test]
async fn reinit_of_the_only_standby_says_that_strict_commits_wait() {
    let stage = usual().await;
    let strict = r#"{"synchronous_mode": true, "synchronous_mode_strict": true}"#;
    stage.put(&stage.usual_but(&[("config", strict)])).await;
    // gd-c is stopped.
    for (member, waits) in [("gd-c", false), ("gd-b", true)] {
        let outcome = stage.gardenctl(&["reinit", "demo", member, "--force"], "");
        assert_eq!(
            outcome.stderr.contains("commits wait"),
            waits,
            "{outcome:?}"
        );
    }
}

#[tokio::test]
async fn reinit_waits_until_the_clone_is_done() {
    let stage = usual().await;
    stage
        .agents
        .answer("gd-b", "GET /garden", 200, r#"{"state": "running"}"#);
    let args = [
        "reinit",
        "demo",
        "gd-b",
        "--force",
        "--from-leader",
        "--wait",
    ];
    let outcome = stage.gardenctl(&args, "");
    let lines: Vec<&str> = outcome.stdout.lines().rev().take(3).collect();
    assert_eq!(
        lines,
        [
            "Reinitialize is completed on: gd-b",
            "Waiting for reinitialize to complete on: gd-b",
            "Success: reinitialize for member gd-b",
        ]
    );
    let mut asked = stage.agents.asked();
    asked.retain(|request| !request.ends_with(" GET /patroni"));
    let looks = asked
        .iter()
        .filter(|request| request.contains("GET /garden"));
    assert!(looks.count() > 1, "the old data was taken for the new");
    asked.dedup();
    assert_eq!(
        asked,
        [
            r#"gd-b POST /reinitialize {"force": true, "from_leader": true}"#,
            "gd-b GET /garden"
        ]
    );
}

#[tokio::test]
async fn a_closed_pipe_ends_the_output_without_an_error() {
    let stage = usual().await;
    let program = env!("CARGO_BIN_EXE_gardenctl");
    let script = format!("{program} list -w 0.1 | head -n 1");
    let outcome = stage.run("sh", &["-c", &script], "");
    assert_eq!(outcome.stdout.lines().count(), 1);
    assert_eq!(outcome.stderr, "");
}
