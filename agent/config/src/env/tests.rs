use super::*;
use serde_json::json;

fn layer_of(variables: &[(&str, &str)]) -> (Value, Vec<String>) {
    let captured = variables
        .iter()
        .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
        .collect();
    let (doc, notes) = layer(&captured);
    (Value::Object(doc), notes)
}

/// Test cases: an environment variable with its value, and the resulting configuration.
const VARIABLES: &str = r#"
PATRONI_NAME=a -> {"name": "a"}
PATRONI_THREAD_POOL_SIZE=6 -> {"thread_pool_size": "6"}
PATRONI_LOG_FORMAT=%(message)s -> {"log": {"format": "%(message)s"}}
PATRONI_LOG_FORMAT=message, levelname -> {"log": {"format": ["message", "levelname"]}}
PATRONI_LOGLEVEL=DEBUG -> {"log": {"level": "DEBUG"}}
PATRONI_LOG_DATEFMT=%H -> {"log": {"dateformat": "%H"}}
PATRONI_LOG_LOGGERS=a: DEBUG, b.c: INFO -> {"log": {"loggers": {"a": "DEBUG", "b.c": "INFO"}}}
PATRONI_LOG_DEDUPLICATE_HEARTBEAT_LOGS=on -> {"log": {"deduplicate_heartbeat_logs": true}}
PATRONI_RESTAPI_USERNAME=u -> {"restapi": {"authentication": {"username": "u"}}}
PATRONI_CTL_INSECURE=on -> {"ctl": {"insecure": true}}
PATRONI_CTL_CACERT=/ca -> {"ctl": {"cacert": "/ca"}}
PATRONI_POSTGRESQL_DATA_DIR=/d -> {"postgresql": {"data_dir": "/d"}}
PATRONI_POSTGRESQL_BIN_PG_ISREADY=x -> {"postgresql": {"bin_name": {"pg_isready": "x"}}}
PATRONI_POSTGRESQL_BIN_IS_READY=x -> {}
PATRONI_POSTGRESQL_DATABASE=d -> {"postgresql": {"database": "d"}}
PATRONI_SUPERUSER_SSLMODE=require -> {"postgresql": {"authentication": {"superuser": {"sslmode": "require"}}}}
PATRONI_REWIND_CHANNEL_BINDING=x -> {"postgresql": {"authentication": {"rewind": {"channel_binding": "x"}}}}
PATRONI_ETCD3_HOSTS='a:1','b:2' -> {"etcd3": {"hosts": ["a:1", "b:2"]}}
PATRONI_ETCD3_HOSTS=a:1,b:1 -> {"etcd3": {"hosts": ["a:1", "b:1"]}}
PATRONI_ETCD3_HOSTS=10:20 -> {"etcd3": {"hosts": [620]}}
PATRONI_ETCD3_PORT=2379 -> {"etcd3": {"port": 2379}}
PATRONI_ETCD_HOSTS=a:1 -> {"etcd": {"hosts": ["a:1"]}}
PATRONI_ETCD3_USE_PROXIES=yes -> {"etcd3": {"use_proxies": true}}
PATRONI_CONSUL_HOST=h -> {"consul": {"host": "h"}}
PATRONI_KUBERNETES_LABELS={a: b} -> {"kubernetes": {"labels": {"a": "b"}}}
PATRONI_CITUS_GROUP=1 -> {"citus": {"group": 1}}
PATRONI_RESTAPI_THREAD_POOL_SIZE=9 -> {}
PATRONI_admin_PASSWORD=x -> {}
PATRONI_TAGS_NOFAILOVER=on -> {}
PATRONI_NAME= -> {}
patroni_name=x -> {}
"#;

#[test]
fn variables_set_their_keys() {
    for row in VARIABLES.trim().lines() {
        let (variable, expected) = row.split_once(" -> ").expect("a document");
        let (name, text) = variable.split_once('=').expect("a text");
        let expected: Value = serde_json::from_str(expected).expect("JSON");
        assert_eq!(layer_of(&[(name, text)]), (expected, Vec::new()), "{row}");
    }
}

#[test]
fn new_names_win_over_old_ones() {
    let (doc, _) = layer_of(&[("PATRONI_LOG_LEVEL", "INFO"), ("PATRONI_LOGLEVEL", "DEBUG")]);
    assert_eq!(doc, json!({"log": {"level": "INFO"}}));
}

#[test]
fn an_invalid_variable_is_ignored_and_reported_without_its_value() {
    let (doc, notes) = layer_of(&[
        ("PATRONI_ETCD3_PORT", "hush"),
        ("PATRONI_CTL_INSECURE", "hush"),
        ("PATRONI_LOG_LOGGERS", "[hush"),
    ]);
    assert_eq!(doc, json!({}));
    assert_eq!(notes.len(), 3, "{notes:?}");
    assert!(!notes.concat().contains("hush"));
}

#[test]
fn what_the_configuration_reads_is_hidden_from_children() {
    for (name, hidden) in [
        ("PATRONI_CONFIGURATION", true),
        ("PATRONI_SUPERUSER_PASSWORD", true),
        ("PATRONI_ETCD3_PASSWORD", true),
        ("PATRONI_RESTAPI_PASSWORD", true),
        ("GARDEN_POOLER_AUTHENTICATION_PASSWORD", true),
        ("GARDEN_POOLER_AUTHENTICATION_SSLPASSWORD", true),
        ("GARDEN_NODE1", false),
        ("PATRONI_SCRIPT_SETTING", false),
        ("PATH", false),
        ("PGPASSWORD", false),
    ] {
        assert_eq!(is_setting(name), hidden, "{name}");
    }
    assert!(child_env().iter().any(|(name, _)| name == "PATH"));
}

#[test]
fn the_reference_page_lists_every_variable() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/environment.md"
    );
    let page = std::fs::read_to_string(path).expect("the page");
    for name in keys::all().into_iter().filter_map(|key| key.variable) {
        assert!(page.contains(&format!("`{name}`")), "{name}");
    }
}
