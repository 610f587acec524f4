//! The local `garden` section and the `GARDEN_*` variables.

use super::{FILE, local};
use crate::secret::Secret;
use crate::{AgentConfig, GardenConfig, Loader};
use serde_json::Map;

fn effective(more: &str, env: &[(&str, &str)]) -> (AgentConfig, String) {
    let (config, notes) = local(more, env).effective(&Map::new()).expect("valid");
    (config, notes.join("\n"))
}

#[test]
fn a_variable_overrides_the_file_and_the_file_overrides_the_default() {
    let file = "garden: {compact_etcd: 'Off', pid_namespace: 0}";
    let (config, notes) = effective(file, &[("GARDEN_PID_NAMESPACE", "yes")]);
    assert!(config.garden.pid_namespace && !config.etcd.compact);
    assert_eq!(notes, "");
}

#[test]
fn an_invalid_value_is_ignored_with_a_warning_that_names_its_source() {
    let file = "garden: {compact_etcd: [hush], pid_namespace: true}";
    let (config, notes) = effective(file, &[("GARDEN_PID_NAMESPACE", "hush")]);
    assert!(config.garden.pid_namespace && config.garden.compact_etcd);
    assert!(notes.contains("agent.yml: garden.compact_etcd: expected true or false"));
    assert!(notes.contains("GARDEN_PID_NAMESPACE: garden.pid_namespace: expected"));
    assert!(!notes.contains("hush"), "{notes}");
}

#[test]
fn unrelated_variables_and_empty_values_have_no_effect() {
    let env = [
        ("GARDEN_NODE1", "a"),
        ("GARDEN_POOLER_AUTHENTICATION", "a"),
        ("GARDEN_COMPACT_ETCD", ""),
    ];
    let (config, notes) = effective("garden: {pid_namespace: null}", &env);
    assert_eq!(config.garden, GardenConfig::default());
    assert_eq!(notes, "");
}

#[test]
fn a_password_from_the_environment_is_used_verbatim_and_never_printed() {
    let file = "garden: {pooler_authentication: {username: 42, password: old}}";
    for password in ["00918273645", "1.50e3", "[hush]", " \"hush\" "] {
        let local = local(file, &[("GARDEN_POOLER_AUTHENTICATION_PASSWORD", password)]);
        let (config, notes) = local.effective(&Map::new()).expect("valid");
        assert!(!format!("{local:?} {config:?} {notes:?}").contains(password));
        let login = config.pooler_authentication;
        assert_eq!(login.username.as_deref(), Some("42"));
        assert_eq!(login.password, Some(Secret::new(password)));
    }
}

#[test]
fn invalid_credentials_are_an_error_that_does_not_quote_them() {
    let local = local(
        "garden: {pooler_authentication: {sslpassword: [hush]}}",
        &[],
    );
    let error = local.effective(&Map::new()).expect_err("a list").line();
    assert!(error.contains("agent.yml: garden.pooler_authentication.sslpassword: expected"));
    assert!(!error.contains("hush"), "{error}");
}

#[test]
fn garden_variables_also_override_patroni_configuration() {
    let env = [
        ("PATRONI_CONFIGURATION", FILE),
        ("GARDEN_COMPACT_ETCD", "off"),
    ];
    let env = env.map(|(name, text)| (name.to_owned(), text.to_owned()));
    let local = Loader::new(None, env.into()).and_then(|loader| loader.load());
    let (config, _) = local.expect("loads").effective(&Map::new()).expect("valid");
    assert!(!config.garden.compact_etcd);
}

#[test]
fn a_receiver_is_a_secret_and_a_mistaken_one_is_named() {
    let file = "garden: {notify: {webhook: 'example.org/hush', heartbeat: \"https://example.org/hush\\n\", comand: hush}}";
    let (config, notes) = effective(file, &[("GARDEN_NOTIFY_CHECK", "off")]);
    assert_eq!(
        config.notify.heartbeat,
        Some(Secret::new("https://example.org/hush"))
    );
    assert!(config.notify.webhook.is_none() && !config.notify.check);
    assert!(
        notes.contains("garden.notify.webhook: expected a URL"),
        "{notes}"
    );
    let unknown = local(file, &[]).notes().join("\n");
    assert!(unknown.contains("did you mean command?"), "{unknown}");
    assert!(!format!("{notes}{unknown}{config:?}").contains("hush"));
    assert!(
        effective("garden: {notify: 'https://example.org'}", &[])
            .1
            .contains("garden.notify: expected a mapping")
    );
}

#[test]
fn no_receiver_comes_from_etcd() {
    let dynamic = serde_json::json!({"garden": {"notify": {"command": "id"}}});
    let dynamic = dynamic.as_object().expect("an object");
    assert_eq!(
        local("", &[])
            .effective(dynamic)
            .expect("valid")
            .0
            .notify
            .command,
        None
    );
    assert_eq!(crate::dynamic::problems(dynamic).len(), 1);
}

#[test]
fn proxies_are_a_list_or_a_text() {
    let (listed, _) = effective("garden: {proxies: ['a:5000', '[::1]:6432']}", &[]);
    let (config, notes) = effective("", &[("GARDEN_PROXIES", "a:5000, [::1]:6432")]);
    assert_eq!(
        (config.proxies.len(), config.proxies, notes.as_str()),
        (2, listed.proxies, "")
    );
    assert!(
        effective("garden: {proxies: haproxy}", &[])
            .1
            .contains("expected addresses as host:port")
    );
}
