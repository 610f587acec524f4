//! The settings of Patroni 5, and those that a migration would drop.

use super::{local, map};
use crate::CertificateCheck;
use serde_json::{Map, Value, json};

/// What is not applied, without the name of the temporary file.
fn unapplied(more: &str, env: &[(&str, &str)], dynamic: Value) -> Vec<String> {
    // The usual file of these tests has an option that no login takes.
    let file = format!("postgresql: {{authentication: {{superuser: {{options: null}}}}}}\n{more}");
    let file = if more.starts_with("postgresql") {
        more
    } else {
        &file
    };
    let found = local(file, env).unapplied(&map(dynamic)).expect("it loads");
    let short = |line: &String| line.rsplit("agent.yml: ").next().map(str::to_owned);
    found.iter().filter_map(short).collect()
}

#[test]
fn a_setting_of_a_later_patroni_is_named_wherever_it_is() {
    let file = "postgresql: {pg_later: {a: 1}, callbacks: {on_later: x}}\n\
                restapi: {max_request_body_size: 1, ciphers: HIGH}\nlog: {type: logfmt}\nlater: 1";
    let dynamic = json!({
        "later": true, "synchronous_cross_site": "nearest", "postgresql": {"later": 1},
        "standby_cluster": {"restore_command": "x", "later": 1},
    });
    let mut found = unapplied(file, &[("PATRONI_LATER", "1")], dynamic);
    found.sort();
    assert_eq!(
        found,
        [
            "dynamic configuration: later is unknown",
            "dynamic configuration: postgresql.later is unknown",
            "dynamic configuration: standby_cluster.later is unknown",
            "dynamic configuration: synchronous_cross_site: expected any or prefer_remote or remote_only or prefer_local or local_only or balanced",
            "later is unknown",
            "log.type is not plain or json",
            "postgresql.authentication.superuser.options is unknown",
            "postgresql.callbacks.on_later is unknown",
            "postgresql.pg_later is unknown",
            "restapi.ciphers has no effect",
            "restapi.max_request_body_size is unknown",
            "the variable PATRONI_LATER is unknown",
        ]
    );
}

#[test]
fn what_is_applied_or_what_patroni_ignores_too_is_not_named() {
    let file = "ttl: 30\ntags: {rack: 7}\nbootstrap: {dcs: {later: 1}}\nraft: {data_dir: x}\n\
                etcd: {hosts: a, verify_hostname: false}";
    let dynamic = json!({
        "manage_synchronized_standby_slots": true, "synchronous_cross_site": "balanced",
        "slots": {"a": {"type": "physical"}},
        "standby_cluster": {"host": "a,b", "port": "5432,5433", "application_name": "dr"},
        "postgresql": {
            "pg_hosts": ["* a.crt a.key"], "parameters": {"x.y": 1}, "mine": {"command": "x"},
            "create_replica_methods": ["other"], "other": {"no_leader": 1}, "listen": "ignored by both",
        },
    });
    let env = [("PATRONI_ETCD_VERIFY", "on"), ("PATRONI_SITE", "a")];
    assert_eq!(unapplied(file, &env, dynamic), [""; 0]);
}

#[test]
fn the_other_default_name_of_a_standby_leader_is_named() {
    let found = unapplied("", &[], json!({"standby_cluster": {"host": "a"}})).concat();
    assert!(
        found.contains("as standby_leader/postgres-0, not as postgres-0"),
        "{found}"
    );
}

#[test]
fn citus_is_refused_under_each_of_its_keys() {
    let variables = [
        ("PATRONI_CITUS_GROUP", "0"),
        ("PATRONI_CITUS_DATABASES", "a,b"),
    ];
    for local in [
        local("citus: {group: 0, database: a}", &[]),
        local("citus: {group: 0, databases: [a, b]}", &[]),
        local("{}", &variables),
    ] {
        let error = local.effective(&Map::new()).expect_err("refused").line();
        assert!(
            error.contains("Citus clusters are not supported"),
            "{error}"
        );
    }
}

#[test]
fn a_check_of_etcds_certificate_that_is_off_is_reported() {
    for (key, check, warns) in [
        ("verify", CertificateCheck::Nothing, true),
        ("verify_hostname", CertificateCheck::Chain, true),
        (
            "hostname_checks_common_name",
            CertificateCheck::AlternativeName,
            false,
        ),
    ] {
        let variable = format!("PATRONI_ETCD3_{}", key.to_uppercase());
        let in_file = local(&format!("etcd3: {{{key}: false}}"), &[]);
        for local in [in_file, local("{}", &[(&variable, "off")])] {
            assert_eq!(local.control().expect("valid").0.etcd.check, check);
            let notes = local.notes().concat();
            assert_eq!(
                notes.starts_with(&format!("etcd3.{key} is false")),
                warns,
                "{notes}"
            );
        }
    }
}

#[test]
fn the_source_of_a_standby_cluster_may_have_a_list_of_ports() {
    let is_valid = |port| {
        crate::dynamic::problems(&map(json!({"standby_cluster": {"port": port}}))).is_empty()
    };
    assert!(is_valid("5432, 5433") && is_valid("5432"));
    assert!(!is_valid("5432,0") && !is_valid("5432,65536") && !is_valid("5432,"));
}
