//! `edit-config` and the settings that do not take effect.

use crate::ctl_support::Stage;

#[tokio::test]
async fn edit_config_names_the_members_whose_file_overrides_a_changed_setting() {
    let stage = Stage::start().await;
    stage.put(&stage.usual()).await;
    let local = r#"{"local_settings": ["postgresql.parameters.work_mem", "postgresql.pg_hba"]}"#;
    for name in ["gd-a", "gd-c"] {
        stage.agents.answer(name, "GET /garden", 200, local);
    }
    let edit = |option: &str, setting: &str| {
        stage.gardenctl(&["edit-config", "-q", "--force", option, setting], "")
    };
    let outcome = edit("-s", "postgresql.pg_hba=[hostssl all all all md5]");
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    let note = "the change of postgresql.pg_hba has no effect on gd-a, gd-c,";
    assert!(outcome.stderr.contains(note), "{outcome:?}");
    assert!(!outcome.stderr.contains("work_mem"), "{outcome:?}");
    assert_eq!(edit("-p", "jit=off").stderr, "");

    let outcome = edit("-s", "postgresql.pg_hba={a: b}");
    assert_eq!(outcome.code, Some(1), "{outcome:?}");
    let config = stage.value("config").await.unwrap_or_default();
    assert!(config.contains("hostssl"), "{config}");
}

#[tokio::test]
async fn edit_config_takes_a_parameter_that_is_not_yaml_as_text() {
    let stage = Stage::start().await;
    stage.put(&stage.usual()).await;
    for (option, name, value) in [
        ("-p", "log_line_prefix", "%m [%p] "),
        ("-p", "search_path", r#""$user", public"#),
        ("-p", "archive_command", "echo archived: %f"),
        ("-s", "postgresql.parameters.log_line_prefix", "[%p] %u"),
    ] {
        let setting = format!("{name}={value}");
        let outcome = stage.gardenctl(&["edit-config", "--force", option, &setting], "");
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
        let config = stage.value("config").await.unwrap_or_default();
        let config: serde_json::Value = serde_json::from_str(&config).expect("JSON");
        let name = name.rsplit('.').next().expect("a name");
        assert_eq!(config["postgresql"]["parameters"][name], value);
    }
    let outcome = stage.gardenctl(&["edit-config", "--force", "-s", "slots={a"], "");
    assert_eq!(outcome.code, Some(1), "{outcome:?}");
}

#[tokio::test]
async fn edit_config_corrects_the_numbers_that_postgresql_rejects() {
    let stage = Stage::start().await;
    stage.put(&stage.usual()).await;
    for (setting, note) in [
        ("statement_timeout=5m", "did you mean 5min or 5MB?"),
        ("lock_timeout=5sec", "its units are B, kB,"),
        ("max_connections=1,000", "did you mean 1000?"),
    ] {
        let outcome = stage.gardenctl(&["edit-config", "--force", "-p", setting], "");
        assert!(outcome.stderr.contains(note), "{outcome:?}");
    }
}
