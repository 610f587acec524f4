//! A security setting either takes effect as configured, or startup fails with a one-line error.

use super::{local, map, warnings};
use crate::{VerifyClient, WatchdogMode};
use serde_json::{Map, json};

/// The error message with which startup fails.
fn refused(more: &str) -> String {
    let error = local(more, &[]).effective(&Map::new());
    error.expect_err(more).to_string()
}

#[test]
fn incomplete_credentials_are_an_error_that_omits_the_password() {
    let error = local("restapi: {authentication: {password: hush}}", &[])
        .effective(&Map::new())
        .expect_err("half a login");
    let text = format!("{error} {error:?}");
    assert!(text.contains("restapi.authentication.username"), "{text}");
    assert!(text.contains("both username and password"), "{text}");
    assert!(!text.contains("hush"), "{text}");
}

#[test]
fn startup_fails_if_verify_client_cannot_take_effect() {
    for (restapi, expected) in [
        (
            "verify_client: on",
            "restapi.verify_client: expected none, optional or required",
        ),
        (
            "verify_client: requird",
            "restapi.verify_client: expected none, optional or required",
        ),
        ("verify_client: required", "restapi.certfile is not set"),
        (
            "{verify_client: optional, certfile: /c}",
            "restapi.cafile is not set",
        ),
    ] {
        let restapi = restapi.trim_matches(['{', '}']);
        let error = refused(&format!("restapi: {{{restapi}}}"));
        assert!(error.contains(expected), "{restapi}: {error}");
    }
    for (word, expected) in [
        ("off", VerifyClient::None),
        ("Optional", VerifyClient::Optional),
        ("required", VerifyClient::Required),
    ] {
        let more = format!("restapi: {{verify_client: {word}, certfile: /c, cafile: /a}}");
        let (config, _) = local(&more, &[]).effective(&Map::new()).expect("effective");
        let tls = config.restapi.tls.expect("TLS");
        assert_eq!(tls.verify_client, expected, "{word}");
    }
}

#[test]
fn an_unknown_watchdog_mode_is_an_error() {
    let error = refused("watchdog: {mode: requird}");
    assert!(
        error.contains("watchdog.mode: expected off, automatic or required"),
        "{error}"
    );
    for (word, expected) in [
        ("on", WatchdogMode::Automatic),
        ("off", WatchdogMode::Off),
        ("'off'", WatchdogMode::Off),
        ("Required", WatchdogMode::Required),
    ] {
        let (config, _) = local(&format!("watchdog: {{mode: {word}}}"), &[])
            .effective(&Map::new())
            .expect("effective");
        assert_eq!(config.watchdog.mode, expected, "{word}");
    }
}

/// `auth: user:password` also protects the API, and members and gardenctl send these credentials.
#[test]
fn auth_as_user_colon_password_is_equivalent_to_authentication() {
    for (more, name, password) in [
        ("restapi: {auth: 'admin:a:b'}", "admin", "a:b"),
        (
            "restapi: {authentication: {username: u, password: }}",
            "u",
            "",
        ),
        (
            "restapi: {authentication: {username: '', password: ''}}",
            "",
            "",
        ),
    ] {
        let (config, _) = local(more, &[]).effective(&Map::new()).expect("effective");
        for login in [config.restapi.authentication, config.ctl.authentication] {
            let login = login.expect(more);
            assert_eq!(
                (login.0.as_str(), login.1.reveal()),
                (name, password),
                "{more}"
            );
        }
    }
    let error = refused("restapi: {auth: hush}");
    assert!(
        error.contains("restapi.auth: expected user:password"),
        "{error}"
    );
    assert!(!error.contains("hush"), "{error}");
}

/// Configuration templates often quote every value, and Patroni reads the string "false" as true.
#[test]
fn a_quoted_false_tag_gets_a_warning_that_it_counts_as_true() {
    let notes = warnings(
        &local(
            "tags: {nofailover: 'false', clonefrom: 'true', nosync: no}",
            &[],
        ),
        json!({}),
    );
    assert_eq!(notes.len(), 1, "{notes:?}");
    assert!(
        notes
            .concat()
            .contains("tags.nofailover is the text \"false\", which counts as true"),
        "{notes:?}"
    );
}

#[test]
fn a_new_cluster_does_not_get_a_password_that_yaml_has_changed() {
    let text = "
scope: a
name: b
restapi: {listen: '127.0.0.1:1'}
etcd3: {host: x}
bootstrap: {dcs: {ttl: 30, loop_wait: 10, retry_timeout: 30}}
postgresql:
  listen: 127.0.0.1:2
  data_dir: /data/b//
  authentication:
    superuser: {username: s, password: 0123}
    replication: {username: r, password: '0123'}
";
    let env = [("PATRONI_CONFIGURATION", text), ("PATRONI_SITE", "unread")];
    let env = env.map(|(k, v)| (k.to_owned(), v.to_owned()));
    let local = crate::Loader::new(None, env.into_iter().collect()).and_then(|l| l.load());
    let local = local.expect("loads");
    let (config, notes) = local.effective(&map(json!({}))).expect("effective");
    let problems = config.bootstrap.expect("a section").problems;
    assert_eq!(
        problems,
        [
            "PATRONI_CONFIGURATION: line 11: YAML reads this password as a number or Boolean and alters it: put it in quotes"
        ]
    );
    // The configured value is adjusted with a warning.
    let adjusted = "Adjusting loop_wait from 10 to 1 and retry_timeout from 30 to 14";
    assert!(
        notes.iter().any(|note| note.contains(adjusted)),
        "{notes:?}"
    );
    assert_eq!(config.postgresql.data_dir.to_str(), Some("/data/b"));
    assert_eq!(
        local.data_dir().as_deref(),
        Some(config.postgresql.data_dir.as_path())
    );
}

#[test]
fn a_site_comes_from_the_file_or_the_environment() {
    let site = |more: &str, env: &[(&str, &str)]| {
        let (config, notes) = local(more, env).effective(&Map::new()).expect("effective");
        assert_eq!(notes, Vec::<String>::new());
        config.site
    };
    assert_eq!(site("", &[]), None);
    assert_eq!(site("site: 1", &[]).as_deref(), Some("1"));
    assert_eq!(
        site("site: a", &[("PATRONI_SITE", "b")]).as_deref(),
        Some("b")
    );
}
