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
