//! Common quirks of real files: relative paths, `pg_hba` as a block of text, misplaced keys, and pasted characters.

use super::{FILE, local, map, warnings};
use crate::{ConfigError, Loader, LocalConfig};
use serde_json::{Map, json};
use std::path::{Path, PathBuf};

fn from_text(text: &str) -> Result<LocalConfig, ConfigError> {
    let env = [(String::from("PATRONI_CONFIGURATION"), text.to_owned())];
    Loader::new(None, env.into_iter().collect())?.load()
}

/// The problems that would prevent a bootstrap.
fn bootstrap_problems(more: &str) -> String {
    let local = local(more, &[]);
    let dcs = local.bootstrap_dcs().expect("a section");
    let (config, _) = local.effective(&dcs).expect("effective");
    config.bootstrap.expect("a section").problems.join("\n")
}

#[test]
fn relative_paths_are_resolved_against_the_working_directory() {
    let local = local(
        "log: {dir: src}
restapi: {certfile: a, keyfile: b, cafile: c}
ctl: {certfile: d}
etcd3: {cacert: e}
watchdog: {device: f}
postgresql:
  data_dir: ./data/postgresql0
  bin_dir: bin
  pgpass: g
  custom_conf: mine.conf
  authentication:
    superuser: {sslrootcert: system, sslcrldir: h}
    replication: {sslrootcert: i, sslmode: require}",
        &[],
    );
    let here = std::env::current_dir().expect("a working directory");
    let (config, _) = local.effective(&Map::new()).expect("effective");
    let (control, _) = local.control().expect("control");
    let (pg, tls) = (config.postgresql, config.restapi.tls.expect("TLS"));
    let option = |value: Option<&String>| value.map(PathBuf::from);
    for (found, written) in [
        (local.data_dir(), "data/postgresql0"),
        (Some(pg.data_dir), "data/postgresql0"),
        (Some(pg.config_dir), "data/postgresql0"),
        (pg.bin_dir, "bin"),
        (config.log.dir, "src"),
        (Some(tls.certfile), "a"),
        (tls.keyfile, "b"),
        (control.ctl.cacert, "c"),
        (control.ctl.certfile, "d"),
        (control.etcd.cacert, "e"),
        (Some(config.watchdog.device), "f"),
        (Some(pg.pgpass), "g"),
        (option(control.superuser.options.get("sslcrldir")), "h"),
        (option(pg.replication.options.get("sslrootcert")), "i"),
    ] {
        assert_eq!(found, Some(here.join(written)));
    }
    assert_eq!(pg.superuser.options["sslrootcert"], "system");
    assert_eq!(pg.replication.options["sslmode"], "require");
    // PostgreSQL resolves an included file against the including one.
    assert_eq!(pg.custom_conf.as_deref(), Some(Path::new("mine.conf")));
}

#[test]
fn an_unreadable_allowlist_admits_only_the_members() {
    let local = local("restapi: {allowlist: {a: b}}", &[]);
    let (config, _) = local.effective(&Map::new()).expect("effective");
    assert!(config.restapi.allowlist.is_empty() && config.restapi.allowlist_include_members);
    assert_eq!(config.unread_rules, ["restapi.allowlist"]);
}

#[test]
fn unreadable_access_rules_prevent_the_bootstrap_but_not_the_start() {
    for value in ["\"a\\nb\"", "{a: b}", "5", "true", "[a, {b: c}]", "[[a]]"] {
        for key in ["pg_hba", "pg_ident", "pg_hba_primary", "pg_ident_replica"] {
            let own = format!("postgresql: {{{key}: {value}}}");
            let (config, notes) = local(&own, &[]).effective(&Map::new()).expect(value);
            assert_eq!(config.unread_rules, [format!("postgresql.{key}")]);
            assert!(notes.concat().contains("NOT in force"), "{notes:?}");
            let pg = config.postgresql;
            assert_eq!((pg.pg_hba, pg.pg_ident), (None, None));
            let problems = bootstrap_problems(&format!("bootstrap: {{dcs: {{ttl: 30}}}}\n{own}"));
            assert!(problems.starts_with(&format!("postgresql.{key}: expected a list")));
            let shared = format!("bootstrap: {{dcs: {{postgresql: {{{key}: {value}}}}}}}");
            let expected = format!("bootstrap.dcs.postgresql.{key}: expected a list");
            assert!(bootstrap_problems(&shared).contains(&expected), "{shared}");
        }
        let problems = bootstrap_problems(&format!("bootstrap: {{pg_hba: {value}}}"));
        assert!(
            problems.contains("bootstrap.pg_hba: expected a list"),
            "{value}"
        );
    }
}

#[test]
fn no_cluster_is_created_if_its_only_access_rules_are_misplaced() {
    let misplaced = "bootstrap: {dcs: {pg_hba: [a]}}";
    assert!(bootstrap_problems(misplaced).contains("move it to bootstrap.dcs.postgresql.pg_hba"));
    let both = format!("{misplaced}\npostgresql: {{pg_hba: [b]}}");
    assert_eq!(bootstrap_problems(&both), "");
}

#[test]
fn a_wal_size_below_two_segments_prevents_the_bootstrap() {
    let problems = |size: &str| {
        bootstrap_problems(&format!(
            "bootstrap: {{initdb: [wal-segsize: 64], dcs: {{postgresql: {{parameters: {{min_wal_size: {size}}}}}}}}}"
        ))
    };
    assert!(problems("80MB").ends_with("set it to 128MB or more"));
    assert_eq!(problems("128"), "");
    assert_eq!(problems("1GB"), "");
}

#[test]
fn settings_that_fail_later_or_have_no_effect_get_a_warning() {
    let sockets = |dirs: &str, rewind: bool| {
        format!(
            "postgresql: {{use_pg_rewind: {rewind}, parameters: {{unix_socket_directories: '{dirs}'}}}}"
        )
    };
    let parameter = |pair: &str| format!("postgresql: {{pg_hba: [a], parameters: {{{pair}}}}}");
    for (more, expected) in [
        (sockets(".", true), "'.', which is inside data_dir"),
        (
            sockets("/tmp, /data/postgres-0/run", true),
            "inside data_dir",
        ),
        (sockets("..,/data/postgres-01,@a", true), ""),
        (sockets(".", false), ""),
        (
            parameter("seq_page_cost: '0,9'"),
            "seq_page_cost=0,9 has a comma",
        ),
        (parameter("datestyle: 'iso,mdy'"), ""),
        (
            parameter("hba_file: /etc/a"),
            "postgresql.pg_hba has no effect",
        ),
        (parameter("hba_file: /data/postgres-0/pg_hba.conf"), ""),
        ("basebackup: [a]".into(), "it belongs below postgresql"),
        (
            "create_replica_methods: [a]".into(),
            "it belongs below postgresql",
        ),
        ("nofailover: true".into(), "it belongs below tags"),
        (
            "postgresql: {authentication: {superuser: {sslcrl: /nonexistent}}}".into(),
            "revoked certificates are accepted",
        ),
    ] {
        let found = warnings(&local(&more, &[]), json!({})).concat();
        assert!(found.contains(expected), "{more}: {found}");
        assert_eq!(found.is_empty(), expected.is_empty(), "{more}: {found}");
    }
}

#[test]
fn credentials_in_the_dynamic_configuration_are_reported_as_ignored_and_exposed() {
    let dynamic = json!({"postgresql": {"authentication": {"superuser": {"password": "s3"}}}});
    let found = warnings(&local("", &[]), dynamic).concat();
    assert!(
        found.contains("postgresql.authentication has no effect"),
        "{found}"
    );
    assert!(
        found.contains("in plain text") && !found.contains("s3"),
        "{found}"
    );
}

/// `PATCH /config` stores a null parameter if the `parameters` section did not exist before.
#[test]
fn a_null_among_the_shared_parameters_means_the_default() {
    let dynamic = map(json!({"postgresql": {"parameters": {"max_connections": null}}}));
    let (config, notes) = local("", &[]).effective(&dynamic).expect("effective");
    assert_eq!(notes, Vec::<String>::new());
    assert_eq!(config.postgresql.parameters["max_connections"], 100);
}

#[test]
fn invisible_and_typographic_characters_are_reported_with_their_line() {
    let error = from_text("scope:\u{a0}a\nname: b\n").expect_err("not YAML");
    let expected =
        "line 1, column 7: found a no-break space (U+00A0): replace it with an ordinary space";
    assert!(error.line().ends_with(expected), "{}", error.line());
    let last = FILE.lines().count() + 2;
    for (more, name) in [
        ("tags:\n\u{a0}\u{a0}nofailover: true", "no-break space"),
        ("  pg_hba:\n  - host\u{a0}all all all md5", "no-break space"),
        (
            "  parameters:\n    work_mem: \u{2018}8MB\u{2019}",
            "typographic quote",
        ),
        (
            "ctl:\n  keyfile_password: \u{201c}s3\u{201d}",
            "typographic quote",
        ),
    ] {
        let local = from_text(&format!("{FILE}{more}")).expect("loads");
        let found = warnings(&local, json!({})).concat();
        assert!(found.contains(&format!("line {last}, column")), "{found}");
        assert!(found.contains(name) && !found.contains("s3"), "{found}");
    }
    let hidden = from_text(&FILE.replace("scope", "\u{200b}scope")).expect("loads");
    let error = hidden.effective(&Map::new()).expect_err("no scope").line();
    assert!(
        error.contains("scope is not set") && error.contains("U+200B"),
        "{error}"
    );
}

#[test]
fn the_control_tool_does_not_warn_of_a_section_etcd() {
    let (_, notes) = local("etcd: {host: a}", &[]).control().expect("control");
    assert_eq!(notes, Vec::<String>::new());
}

#[test]
fn a_shared_parameter_in_the_file_is_reported_if_another_value_is_in_force() {
    let local = local(
        "postgresql: {parameters: {Max_Connections: 300, wal_level: hot_standby, hot_standby: true, wal_keep_segments: 8}}",
        &[],
    );
    let with = |parameters| warnings(&local, json!({"postgresql": {"parameters": parameters}}));
    let found = with(json!({"wal_keep_size": 128}));
    assert_eq!(found.len(), 1, "{found:?}");
    for part in ["max_connections=300", "100", "edit-config"] {
        assert!(found[0].contains(part), "{found:?}");
    }
    assert_eq!(with(json!({"max_connections": "300"})), [""; 0]);
    assert_eq!(warnings(&local, json!({})), [""; 0], "not read yet");
}
