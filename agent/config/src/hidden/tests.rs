use super::*;
use crate::dynamic;
use proto::config::ClusterConfig;
use serde_json::json;

fn map(value: Value) -> Map<String, Value> {
    value.as_object().cloned().expect("a mapping")
}

fn stored() -> Map<String, Value> {
    map(json!({
        "ttl": 30, "synchronous_mode": "quorum", "member_slots_ttl": "30min", "own_key": "s3cr3t",
        "slots": {"cdc": {"type": "logical", "database": "shop", "plugin": "pgoutput"}},
        "standby_cluster": {"host": "u:s3cr3t@far", "port": 5432, "restore_command": "get s3cr3t"},
        "postgresql": {
            "pg_hba": ["local all all peer", "host all all all ldap ldapbindpasswd=s3cr3t"],
            "callbacks": {"on_start": "/bin/tell s3cr3t"},
            "wal_g": {"command": "fetch", "url": "s3cr3t", "retries": 2, "access_key": 4711},
            "parameters": {
                "archive_command": "KEY=s3cr3t push %p", "app.jwt_secret": "4711", "app.other": "s3cr3t",
                "Work_Mem": "8 MB", "wal_level": "logical", "log_line_prefix": "%u@%d ", "ssl": "on",
                "random_page_cost": "1.1", "archive_library": "",
            },
        },
    }))
}

#[test]
fn free_text_is_hidden_and_numbers_and_listed_keys_are_shown() {
    let shown = Value::Object(hide(&stored()));
    let text = shown.to_string();
    assert!(!text.contains("s3cr3t") && !text.contains("4711"), "{text}");
    let stored = Value::Object(stored());
    for key in [
        "/ttl",
        "/synchronous_mode",
        "/member_slots_ttl",
        "/slots",
        "/standby_cluster/port",
        "/postgresql/wal_g/retries",
        "/postgresql/parameters/Work_Mem",
        "/postgresql/parameters/wal_level",
        "/postgresql/parameters/log_line_prefix",
        "/postgresql/parameters/ssl",
        "/postgresql/parameters/random_page_cost",
        "/postgresql/parameters/archive_library",
    ] {
        assert_eq!(shown.pointer(key), stored.pointer(key), "{key}");
    }
    assert_eq!(shown["postgresql"]["pg_hba"], json!([HIDDEN, HIDDEN]));
    assert_eq!(hide(&map(shown.clone())), map(shown));
}

#[test]
fn a_hidden_document_that_is_written_back_keeps_every_value() {
    let mut wanted = hide(&stored());
    assert_eq!(keep(&stored(), &mut wanted), Ok(()));
    assert_eq!(wanted, stored());

    let mut wanted = map(json!({"postgresql": {"pg_hba": ["first", HIDDEN, HIDDEN, "last"]}}));
    assert_eq!(keep(&stored(), &mut wanted), Ok(()));
    let old = &stored()["postgresql"]["pg_hba"];
    assert_eq!(
        wanted["postgresql"]["pg_hba"],
        json!(["first", old[0], old[1], "last"])
    );
}

#[test]
fn a_hidden_value_without_a_certain_meaning_is_refused() {
    for (section, key) in [
        (json!({"pg_hba": [HIDDEN]}), "postgresql.pg_hba:"),
        (json!({"pg_hba": [HIDDEN, "new"]}), "postgresql.pg_hba:"),
        (json!({"pg_ident": [HIDDEN]}), "postgresql.pg_ident:"),
        (json!({"callbacks": {"on_stop": HIDDEN}}), "on_stop:"),
    ] {
        let refused = keep(&stored(), &mut map(json!({"postgresql": section})));
        assert!(refused.is_err_and(|why| why.contains(key)), "{section}");
    }
    let damaged = hide(&stored());
    assert_eq!(keep(&damaged, &mut damaged.clone()), Ok(()));
}

#[test]
fn a_hidden_value_in_etcd_is_never_applied() {
    let mut damaged = hide(&stored());
    damaged.insert("ttl".into(), json!(40));
    let (usable, problems) = dynamic::usable(&damaged, &stored());
    let mut expected = stored();
    expected.insert("ttl".into(), json!(40));
    assert_eq!(usable, expected);
    let keys: Vec<&str> = problems.iter().map(|problem| &*problem.key).collect();
    assert!(keys.contains(&"postgresql.pg_hba"), "{keys:?}");

    // A member that has never seen the values.
    let (usable, _) = dynamic::usable(&damaged, &Map::new());
    assert!(!has_hidden(&Value::Object(usable)));
    let archive_only = map(json!({"standby_cluster": {"restore_command": HIDDEN}}));
    let (usable, _) = dynamic::usable(&archive_only, &Map::new());
    assert!(ClusterConfig::parse(&usable).standby_cluster.is_some());
}
