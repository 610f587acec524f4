use super::*;
use crate::Loader;

const GOOD: &str = "
scope: a
name: b
restapi: {listen: '127.0.0.1:24908', connect_address: '10.0.0.1:8008'}
etcd3: {srv: foo}
postgresql:
  listen: 127.0.0.1:24932
  connect_address: 10.0.0.1
  authentication: {replication: {username: a}, superuser: {username: b}}
  data_dir: /nonexistent/data
";

/// The validation messages for the test configuration with `more` merged over it, except those about missing programs.
fn lines(more: &str) -> Vec<String> {
    problems(more, false)
}

fn problems(more: &str, startable: bool) -> Vec<String> {
    let about_programs = |line: &String| line.starts_with("postgresql.bin_dir  does not contain");
    let problems = found(more, startable).problems.into_iter();
    problems.filter(|line| !about_programs(line)).collect()
}

fn found(more: &str, startable: bool) -> Findings {
    let mut doc = yaml::from_str(GOOD).expect("valid");
    if let (Value::Object(doc), Ok(Value::Object(more))) = (&mut doc, yaml::from_str(more)) {
        crate::merge::patch(doc, &more);
    }
    let env = [(String::from("PATRONI_CONFIGURATION"), doc.to_string())]
        .into_iter()
        .collect();
    let local = Loader::new(None, env)
        .and_then(|l| l.load_any())
        .expect("loads");
    let options = ValidateOptions {
        ignore_listen_port: true,
        print: false,
        startable,
    };
    findings(&local, options)
}

/// Test cases: a configuration change, followed by the lines that Patroni 4.1 prints for it.
const MESSAGES: &str = r#"
{}
thread_pool_size: 3
    thread_pool_size 3 didn't pass validation: Wrong value
thread_pool_size: '6'
    thread_pool_size 6 is not an integer
log: {level: debug}
    log.level debug didn't pass validation: Wrong value
log: {format: []}
    log.format [] didn't pass validation: should contain at least one item
log: {mode: 600}
    log.mode 600 didn't pass validation: Wrong value
log: []
    log [] is not a dictionary
restapi: {connect_address: '127.0.0.1:8008'}
    restapi.connect_address 127.0.0.1:8008 didn't pass validation: must not contain "127.0.0.1", "0.0.0.0", "*", "::1", "localhost"
restapi: {authentication: {username: a}}
    restapi.authentication.password  is not defined.
restapi: {allowlist: [1]}
    restapi.allowlist.0 1 is not a string
restapi: {allowlist: []}
    restapi.allowlist [] is an empty list
bootstrap: {}
    bootstrap.dcs  is not defined.
bootstrap: {dcs: {ttl: 10}}
    bootstrap.dcs.ttl 10 didn't pass validation: Wrong value
bootstrap: {dcs: {ttl: '30', loop_wait: 1.5, synchronous_mode: Quorum, member_slots_ttl: 1h}}
bootstrap: {dcs: {standby_cluster: {}}}
    bootstrap.dcs.standby_cluster.host  is not defined.
    bootstrap.dcs.standby_cluster.port  is not defined.
    bootstrap.dcs.standby_cluster.restore_command  is not defined.
etcd3: {srv: null, host: '127.0.0.1:1'}
    etcd3.host 127.0.0.1:1 didn't pass validation: 127.0.0.1:1 is not reachable
etcd3: {hosts: ['x:y']}
    etcd3.hosts.0 x:y didn't pass validation: contains a wrong value
etcd3: {srv: null}
    etcd3.host  is not defined.
    etcd3.hosts  is not defined.
    etcd3.srv  is not defined.
    etcd3.srv_suffix  is not defined.
    etcd3.url  is not defined.
    etcd3.proxy  is not defined.
postgresql: {listen: '*,1.2.3.4:5432'}
    postgresql.listen *,1.2.3.4:5432 didn't pass validation: expecting '*' alone
postgresql: {data_dir: ''}
    postgresql.data_dir  didn't pass validation: is an empty string
postgresql: {bin_dir: /nonexistent}
    postgresql.bin_dir  Directory '/nonexistent' does not exist.
watchdog: {mode: auto}
    watchdog.mode auto didn't pass validation: Wrong value
watchdog: {mode: off}
tags: {nofailover: true, failover_priority: 1, clonefrom: 1}
    tags  Multiple of ('nofailover', 'failover_priority') provided
    tags.clonefrom 1 is not a boolean
"#;

#[test]
fn messages_are_patronis() {
    let mut rows: Vec<(&str, Vec<&str>)> = Vec::new();
    for line in MESSAGES.trim().lines() {
        match (line.strip_prefix("    "), rows.last_mut()) {
            (Some(message), Some((_, expected))) => expected.push(message),
            _ => rows.push((line, Vec::new())),
        }
    }
    assert!(rows.len() > 20, "{} rows", rows.len());
    for (more, expected) in rows {
        assert_eq!(lines(more), expected, "{more}");
    }
}

/// The demo and most first trials run all members on one machine.
#[test]
fn loopback_addresses_pass_if_the_cluster_is_on_one_machine() {
    let address = "restapi: {connect_address: '127.0.0.1:8008'}";
    for (etcd, refused) in [
        ("{url: 'http://localhost:2379/'}", 0),
        ("{url: 'http://10.0.0.1:2379'}", 1),
        ("{srv: foo}", 1),
    ] {
        let lines = lines(&format!("{address}\netcd3: {etcd}"));
        assert_eq!(lines.len(), refused, "{etcd}: {lines:?}");
    }
}

#[test]
fn validation_rejects_a_file_that_the_agent_cannot_start_with() {
    for (more, word) in [
        ("restapi: {listen: '127.0.0.1'}", "restapi.listen"),
        ("name: ''", "name"),
    ] {
        let lines = lines(more);
        assert!(
            lines.len() == 1 && lines.concat().contains(word),
            "{more}: {lines:?}"
        );
    }
}

#[test]
fn a_password_of_the_wrong_type_is_not_shown() {
    let lines = lines("postgresql: {authentication: {superuser: {password: 123456}}}");
    assert_eq!(
        lines,
        ["postgresql.authentication.superuser.password *** is not a string"]
    );
}

/// Debian's `pg_createconfig_patroni` writes keys without values.
#[test]
fn optional_keys_without_a_value_pass() {
    let more = "bootstrap: {dcs: {postgresql: {parameters: }}}
postgresql: {authentication: {rewind: {username: w, password: }}}";
    assert_eq!(lines(more), Vec::<String>::new());
}

#[test]
fn the_check_for_an_upgrade_refuses_only_what_cannot_start() {
    // Use `sh` as a dummy for PostgreSQL's programs, because problems in `bootstrap` are errors
    // only if all other checks pass.
    let bootstrap = "bootstrap: {dcs: {ttl: 30}, pg_hba: 5}
postgresql:
  bin_name: {pg_ctl: sh, initdb: sh, pg_controldata: sh, pg_basebackup: sh, postgres: sh, pg_isready: sh}";
    for (more, starts) in [
        ("log: {level: debug}", true),
        ("postgresql: {connect_address: null, pg_hba: a}", true),
        ("tags: {nofailover: true, failover_priority: 0}", true),
        (bootstrap, true),
        ("postgresql: {pg_hba: {a: b}}", true),
        ("restapi: {allowlist: {a: b}}", true),
        ("postgresql: {data_dir: null}", false),
        ("postgresql: {bin_dir: /nonexistent}", false),
        ("etcd3: {srv: null, host: '127.0.0.1:1'}", false),
    ] {
        assert!(!lines(more).is_empty(), "{more}");
        assert_eq!(problems(more, true).is_empty(), starts, "{more}");
    }
}

#[test]
fn the_printed_document_has_a_bin_dir() {
    let doc = yaml::from_str("postgresql: {listen: x}").expect("valid");
    let text = yaml::to_string(&Value::Object(printed(doc.as_object().expect("mapping"))));
    assert_eq!(text, "postgresql:\n  bin_dir: ''\n  listen: x\n");
}

#[test]
fn secrets_are_hidden_in_what_is_printed() {
    let doc = yaml::from_str(
        "restapi: {auth: 'a:s1', authentication: {username: b, password: s2}, keyfile_password: s3}\n\
         etcd3: {url: 'http://c:s4@s7@d:2379', hosts: ['http://e:2379']}\n\
         postgresql: {authentication: {superuser: {username: f, password: s5, sslpassword: s6}}}",
    );
    let Ok(Value::Object(doc)) = doc else {
        panic!("{doc:?}")
    };
    let text = yaml::to_string(&Value::Object(printed(&doc)));
    for secret in ["s1", "s2", "s3", "s4", "s5", "s6", "s7"] {
        assert!(!text.contains(secret), "{secret} in {text}");
    }
    for shown in ["username: b", "url: '***'", "http://e:2379", "username: f"] {
        assert!(text.contains(shown), "{shown} in {text}");
    }
}

#[test]
fn the_user_who_can_write_the_data_directory_must_be_able_to_write_pgpass() {
    let dir = tempfile::tempdir().expect("a directory");
    // Not even root may create files in `/proc/sys`.
    let (open, closed) = (
        dir.path().join("new"),
        std::path::Path::new("/proc/sys/new"),
    );
    let found = |data_dir: &std::path::Path, pgpass: &std::path::Path| {
        let login = serde_json::json!({"replication": {"password": "x"}});
        let section = serde_json::json!({"data_dir": data_dir, "pgpass": pgpass.join("pgpass"), "authentication": login});
        lines(&serde_json::json!({"postgresql": section}).to_string()).join("\n")
    };
    assert!(found(&open, closed).starts_with("postgresql.pgpass"));
    assert_eq!(found(&open, &open), "");
    assert_eq!(found(closed, closed), "", "this is not the agent's user");
}

#[test]
fn initial_settings_are_not_taken_for_those_of_an_existing_cluster() {
    let dir = tempfile::tempdir().expect("a directory");
    let more = format!(
        "{{bootstrap: {{dcs: {{postgresql: {{parameters: {{max_connections: 150}}}}}}}},
          postgresql: {{data_dir: '{}', parameters: {{max_connections: 200}}}}}}",
        dir.path().display()
    );
    let remark = || {
        let mut remarks = found(&more, false).remarks.into_iter();
        let remark = remarks.find(|line| line.contains("150 applies"));
        remark.expect("a remark")
    };
    assert!(!remark().contains("bootstrap.dcs"));
    std::fs::write(dir.path().join("PG_VERSION"), "15\n").expect("written");
    assert!(remark().contains("bootstrap.dcs"), "{}", remark());
}

#[test]
fn an_option_that_changes_the_meaning_of_a_backup_setting_is_refused_but_prevents_no_start() {
    for (option, advice) in [
        ("repo1-retention-full: 4", "set garden.backup.keep instead"),
        ("exclude: [a, b]", "the whole cluster"),
        ("repo-cipher-pass: hush", "set garden.backup.passphrase"),
        ("archive-timeout: soon", "such as 90s"),
    ] {
        let more = format!("garden: {{backup: {{repository: /a, options: {{{option}}}}}}}");
        let refused = lines(&more);
        assert!(
            matches!(&*refused, [one] if one.contains(advice)),
            "{refused:?}"
        );
        assert!(problems(&more, true).is_empty(), "{option}");
        let remarks = found(&more, true).remarks.into_iter();
        assert_eq!(remarks.filter(|it| it.contains(advice)).count(), 1);
    }
}
