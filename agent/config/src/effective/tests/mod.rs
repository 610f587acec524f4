mod backup;
mod etcd;
mod garden;
mod guards;
mod habits;
mod migration;
mod values;

use super::methods;
use crate::{ConfRole, Loader, LocalConfig, ReplicaMethod, WatchdogMode};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const FILE: &str = "
scope: batman
name: postgres-0
restapi:
  listen: 127.0.0.1:8008
  connect_address: 127.0.0.1:8008
etcd3:
  hosts: 127.0.0.1:2379,b
postgresql:
  listen: 127.0.0.1:5433
  connect_address: 127.0.0.1:5433
  data_dir: /data/postgres-0
  pgpass: /tmp/pgpass_postgres-0
  authentication:
    replication: {username: replicator, password: rep-pass}
    superuser: {username: postgres, password: zalando, sslmode: verify-ca, options: -c x=1}
";

/// Loads `FILE` with the YAML in `more` merged over it, and with these environment variables.
fn local(more: &str, env: &[(&str, &str)]) -> LocalConfig {
    let mut doc = crate::yaml::from_str(FILE).expect("valid");
    let extra = crate::yaml::from_str(more).expect("valid");
    if let (Value::Object(doc), Value::Object(extra)) = (&mut doc, &extra) {
        crate::merge::patch(doc, extra);
    }
    let dir = tempfile::tempdir().expect("directory");
    let path = dir.path().join("agent.yml");
    std::fs::write(&path, doc.to_string()).expect("file");
    let env: BTreeMap<String, String> = env
        .iter()
        .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
        .collect();
    Loader::new(Some(&path), env)
        .and_then(|l| l.load())
        .expect("loads")
}

fn map(value: Value) -> Map<String, Value> {
    value.as_object().cloned().unwrap_or_default()
}

fn warnings(local: &LocalConfig, dynamic: Value) -> Vec<String> {
    local.effective(&map(dynamic)).expect("effective").1
}

#[test]
fn a_plain_file_has_all_defaults() {
    let (config, warnings) = local("", &[]).effective(&Map::new()).expect("effective");
    assert_eq!(warnings, Vec::<String>::new());
    assert_eq!(config.name, "postgres-0");
    assert_eq!(config.namespace, "service");
    assert_eq!(
        config.etcd.endpoints,
        ["http://127.0.0.1:2379", "http://b:2379"]
    );
    assert_eq!(config.watchdog.mode, WatchdogMode::Automatic);
    assert!(config.bootstrap.is_none());
    let pg = config.postgresql;
    assert_eq!(pg.config_dir, pg.data_dir);
    assert_eq!(pg.create_replica_methods, [ReplicaMethod::Basebackup]);
    assert_eq!(
        pg.superuser.options.get("sslmode").map(String::as_str),
        Some("verify-ca")
    );
    assert!(!pg.superuser.options.contains_key("options"));
    assert_eq!(pg.pg_ctl_timeout.as_secs(), 60);
    let shown: Vec<String> = pg
        .parameters
        .iter()
        .map(|(k, v)| format!("{k}={v}"))
        .collect();
    expect_test::expect![[r#"
        cluster_name="batman"
        hot_standby="on"
        listen_addresses="127.0.0.1"
        max_connections=100
        max_prepared_transactions=0
        max_replication_slots=10
        max_wal_senders=10
        max_worker_processes=8
        port=5433
        track_commit_timestamp="off"
        wal_keep_size="128MB"
        wal_level="replica"
        wal_log_hints="on""#]]
    .assert_eq(&shown.join("\n"));
}

/// Cluster-wide parameters such as `max_connections` are ignored in a member's file, as in Patroni.
#[test]
fn controlled_parameters_come_from_the_dynamic_document_alone() {
    let parameter = |more: &str, dynamic: Value, name: &str| {
        let dynamic = map(json!({"postgresql": {"parameters": dynamic}}));
        let (config, warnings) = local(more, &[]).effective(&dynamic).expect("effective");
        (config.postgresql.parameters.get(name).cloned(), warnings)
    };
    let (value, warnings) = parameter("{}", json!({"max_connections": 5}), "max_connections");
    assert_eq!(value, Some(json!(100)));
    assert_eq!(
        warnings,
        ["postgresql parameter max_connections=5 failed validation, defaulting to 100"]
    );
    let file = "postgresql: {parameters: {max_connections: 50, WORK_MEM: 8MB}}";
    let dynamic = json!({"MAX_connections": "300", "work_mem": "4MB"});
    assert_eq!(
        parameter(file, dynamic.clone(), "max_connections").0,
        Some(json!(300))
    );
    assert_eq!(parameter(file, dynamic, "work_mem").0, Some(json!("8MB")));
    let wal_level = json!({"wal_level": "HOT_STANDBY"});
    assert_eq!(
        parameter("{}", wal_level, "wal_level").0,
        Some(json!("replica"))
    );
    let segments = json!({"wal_keep_segments": 64});
    assert_eq!(
        parameter("{}", segments.clone(), "wal_keep_size").0,
        Some(json!("1024MB"))
    );
    assert_eq!(parameter("{}", segments, "wal_keep_segments").0, None);
    let unit = json!({"max_connections": "100kB"});
    assert_eq!(parameter("{}", unit, "max_connections").0, Some(json!(100)));
}

#[test]
fn an_invalid_dynamic_value_is_reported_and_ignored() {
    let local = local("ttl: 55", &[]);
    let dynamic = json!({"ttl": "30s", "postgresql": {"parameters": "x", "use_unix_socket": true}});
    let (config, notes) = local.effective(&map(dynamic)).expect("effective");
    assert!(config.postgresql.use_unix_socket);
    for expected in [
        "dynamic configuration: ttl: expected a whole number",
        "dynamic configuration: postgresql.parameters: expected a mapping",
        "ttl is ignored here",
    ] {
        assert!(notes.iter().any(|n| n.contains(expected)), "{notes:?}");
    }
}

#[test]
fn lists_and_octal_modes_from_the_environment() {
    let env = [
        ("PATRONI_RESTAPI_ALLOWLIST", "10.0.0.0/8, host1"),
        ("PATRONI_LOG_MODE", "0644"),
    ];
    let (config, _) = local("", &env).effective(&Map::new()).expect("effective");
    assert_eq!(config.restapi.allowlist, ["10.0.0.0/8", "host1"]);
    assert_eq!(config.log.mode, Some(420));
    let (config, _) = local("log: {mode: 0644}", &[])
        .effective(&Map::new())
        .expect("effective");
    assert_eq!(config.log.mode, Some(420));
}

/// Operators search their logs for these Patroni messages.
#[test]
fn conflicting_tags_are_reported_with_patronis_message() {
    for (tags, expected) in [
        (
            "{nofailover: true, failover_priority: 1}",
            Some(
                "Conflicting configuration between nofailover: True and failover_priority: 1. Defaulting to nofailover: True",
            ),
        ),
        (
            "{nofailover: false, failover_priority: 0}",
            Some(
                "Conflicting configuration between nofailover: False and failover_priority: 0. Defaulting to nofailover: False",
            ),
        ),
        (
            "{nosync: true, sync_priority: 2}",
            Some(
                "Conflicting configuration between nosync: True and sync_priority: 2. Defaulting to nosync: True",
            ),
        ),
        (
            "{nosync: false, sync_priority: 0}",
            Some(
                "Conflicting configuration between nosync: False and sync_priority: 0. Defaulting to nosync: False",
            ),
        ),
        ("{nofailover: true, failover_priority: 0}", None),
        (
            "{nofailover: false, failover_priority: 2, nosync: true}",
            None,
        ),
    ] {
        let notes = warnings(&local(&format!("tags: {tags}"), &[]), json!({}));
        assert_eq!(notes.first().map(String::as_str), expected, "{tags}");
    }
}

#[test]
fn tags_keep_the_order_of_the_file() {
    let (config, _) = local("tags: {z: 1, a: 2, nofailover: false}", &[])
        .effective(&Map::new())
        .expect("ok");
    assert_eq!(
        config.tags.0.keys().collect::<Vec<_>>(),
        ["z", "a", "nofailover"]
    );
}

#[test]
fn errors_name_file_key_and_expectation() {
    let error = local("restapi: {listen: nowhere}", &[])
        .effective(&Map::new())
        .expect_err("no port");
    let text = error.to_string();
    assert!(text.contains("agent.yml"), "{text}");
    assert!(
        text.contains("restapi.listen: expected host:port"),
        "{text}"
    );
    let env = [("PATRONI_RESTAPI_LISTEN", "nowhere")];
    let text = local("", &env)
        .effective(&Map::new())
        .expect_err("no port")
        .to_string();
    assert!(text.starts_with("PATRONI_RESTAPI_LISTEN: "), "{text}");
}

#[test]
fn a_local_key_replaces_the_dynamic_one_but_never_the_reverse() {
    let dynamic = map(json!({"postgresql": {
        "pg_hba": ["dynamic"], "data_dir": "/elsewhere", "listen": "x:1", "use_unix_socket": true,
        "authentication": {"superuser": {"username": "evil"}}, "callbacks": {"on_start": "cb"},
    }}));
    let (config, _) = local("postgresql: {pg_hba: [a, b]}", &[])
        .effective(&dynamic)
        .expect("effective");
    let pg = config.postgresql;
    assert_eq!(pg.pg_hba, Some(vec![String::from("a"), String::from("b")]));
    assert_eq!(pg.data_dir.to_str(), Some("/data/postgres-0"));
    assert_eq!(pg.superuser.username.as_deref(), Some("postgres"));
    assert!(pg.use_unix_socket);
    assert_eq!(pg.callbacks.get("on_start").map(String::as_str), Some("cb"));
}

#[test]
fn methods_keep_their_keys_in_order() {
    let more = "
postgresql:
  create_replica_methods: [barman, no_leader_bootstrap, basebackup]
  barman: {command: 'python a.py --x \"b c\"', z: 1, a: true, no_leader: true}
  no_leader_bootstrap: {command: c, no_params: true, keep_data: 1, q: 2}
  basebackup: [{checkpoint: fast}, verbose, {gzip: '1'}, {max-rate: 5}]
bootstrap:
  method: custom
  custom: {command: /bin/clone --flag, scope: x, up: 1, keep_existing_recovery_conf: true}
  initdb: [{encoding: UTF8}, data-checksums, {wal-segsize: 64}]
  dcs: {ttl: 20}
";
    let (config, notes) = local(more, &[]).effective(&Map::new()).expect("effective");
    let [
        ReplicaMethod::Custom(barman),
        ReplicaMethod::Custom(other),
        ReplicaMethod::Basebackup,
    ] = config.postgresql.create_replica_methods.as_slice()
    else {
        panic!(
            "three methods: {:?}",
            config.postgresql.create_replica_methods
        )
    };
    assert_eq!(barman.command, ["python", "a.py", "--x", "b c"]);
    let pairs = |m: &[(String, String)]| {
        m.iter()
            .map(|(k, v)| format!("{k}={v}"))
            .collect::<Vec<_>>()
            .join(" ")
    };
    assert_eq!(pairs(&barman.extra), "z=1 a=True no_leader=True");
    assert_eq!(pairs(&other.extra), "q=2");
    assert!(barman.no_leader && other.keep_data && other.no_params);
    assert_eq!(
        config.postgresql.basebackup_options,
        ["--checkpoint=fast", "--verbose", "--max-rate=5"]
    );
    assert_eq!(notes.len(), 2, "{notes:?}");
    let bootstrap = config.bootstrap.expect("a bootstrap section");
    let initdb = ["--encoding=UTF8", "--data-checksums", "--wal-segsize=64"];
    assert_eq!(bootstrap.initdb, initdb);
    assert_eq!(bootstrap.problems, Vec::<String>::new());
    let method = bootstrap.method.expect("a custom method");
    assert_eq!(method.command, ["/bin/clone", "--flag"]);
    assert_eq!(pairs(&method.extra), "up=1");
    // The timeouts are adjusted before they are written to etcd.
    assert_eq!(
        Value::Object(bootstrap.dcs),
        json!({"ttl": 20, "loop_wait": 1, "retry_timeout": 9})
    );
}

#[test]
fn program_options_are_accepted_in_all_common_spellings() {
    for (written, arguments) in [
        (
            json!({"verbose": null, "progress": true, "no-sync": false}),
            vec!["--progress", "--verbose"],
        ),
        (
            json!([{"max-rate": 100}, {"verbose": true}]),
            vec!["--max-rate=100", "--verbose"],
        ),
        (
            json!(["--checkpoint=fast", "-v", {"c": "fast"}]),
            vec!["--checkpoint=fast", "-v", "-cfast"],
        ),
        (json!([["nested"], 5]), vec![]),
        (json!(["--pgdata=/x", {"host": "h"}]), vec![]),
    ] {
        let items = written.as_array().map_or(0, Vec::len);
        let (mut found, problems) =
            methods::options("pg_basebackup", Some(&written), &methods::BASEBACKUP);
        found.sort_by_key(|argument| arguments.iter().position(|wanted| wanted == argument));
        assert_eq!(found, arguments, "{written}");
        assert_eq!(
            problems.len(),
            if arguments.is_empty() { items } else { 0 },
            "{problems:?}"
        );
    }
}

#[test]
fn recovery_settings_among_the_parameters_become_recovery_conf() {
    let dynamic = map(json!({"postgresql": {
        "parameters": {"restore_command": "cp x", "recovery_target_time": "now"},
        "recovery_conf": {"archive_cleanup_command": "rm"},
    }}));
    let (config, _) = local("", &[]).effective(&dynamic).expect("effective");
    assert_eq!(
        Value::Object(config.postgresql.recovery_conf),
        json!({"restore_command": "cp x"})
    );
    assert!(!config.postgresql.parameters.contains_key("restore_command"));
}

/// `--validate-config`, agent startup and a change of the dynamic configuration all print these
/// warnings.
#[test]
fn a_misspelt_recovery_setting_is_reported_with_a_suggestion() {
    let typo = "recovery_conf: {restore_comand: x, Recovery_End_Command: y}";
    let dynamic = json!({"postgresql": {"recovery_conf": {"restore_comand": "x"}}});
    for (section, more, dynamic) in [
        ("postgresql", format!("postgresql: {{{typo}}}"), json!({})),
        ("postgresql", String::new(), dynamic),
        (
            "bootstrap.own",
            format!("bootstrap: {{method: own, own: {{command: x, {typo}}}}}"),
            json!({}),
        ),
    ] {
        let told = format!(
            "{section}.recovery_conf: restore_comand is not a recovery setting and is ignored; \
             did you mean restore_command?"
        );
        assert_eq!(warnings(&local(&more, &[]), dynamic), [told]);
    }
}

#[test]
fn role_specific_parameters_cannot_override_controlled_parameters() {
    let more =
        "postgresql: {parameters_replica: {max_connections: 5, Work_Mem: 1MB}, pg_hba_primary: []}";
    let (config, notes) = local(more, &[]).effective(&Map::new()).expect("effective");
    let replica = config.postgresql.parameters_by_role.get(&ConfRole::Replica);
    assert_eq!(
        replica.map(|p| p.keys().map(String::as_str).collect()),
        Some(vec!["work_mem"])
    );
    assert_eq!(
        config.postgresql.pg_hba_by_role.get(&ConfRole::Primary),
        Some(&Vec::new())
    );
    assert_eq!(
        notes,
        ["Role-based config attempted to override protected parameter 'max_connections', ignoring"]
    );
}

#[test]
fn legacy_keys_still_work() {
    let more = "
name: null
postgresql:
  name: old
  authentication: null
  replication: {username: r}
  superuser: {username: s}
  pg_rewind: {username: w}
  create_replica_method: [wal_e]
";
    let (config, _) = local(more, &[]).effective(&Map::new()).expect("effective");
    assert_eq!(config.name, "old");
    assert_eq!(config.postgresql.replication.username.as_deref(), Some("r"));
    assert!(config.postgresql.use_pg_rewind);
    assert_eq!(config.postgresql.create_replica_methods.len(), 1);
}

#[test]
fn secrets_stay_out_of_debug() {
    let local = local(
        "restapi: {authentication: {username: u, password: hush}}",
        &[],
    );
    let (config, _) = local.effective(&Map::new()).expect("effective");
    let shown = format!("{local:?} {config:?}");
    assert!(
        !shown.contains("zalando")
            && !shown.contains("hush")
            && !shown.contains("from-env")
            && !shown.contains("rep-pass")
    );
}
