use super::*;

/// A temporary directory with these files. Its name ends with `suffix`.
fn directory(suffix: &str, files: &[(&str, &str)]) -> tempfile::TempDir {
    let dir = tempfile::TempDir::with_suffix(suffix).expect("directory");
    for (name, text) in files {
        fs::write(dir.path().join(name), text).expect("file");
    }
    dir
}

fn env(variables: &[(&str, &str)]) -> Captured {
    variables
        .iter()
        .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
        .collect()
}

fn doc(path: Option<&Path>, variables: &[(&str, &str)]) -> Result<String, ConfigError> {
    let local = Loader::new(path, env(variables))?.load()?;
    Ok(Value::Object(local.doc().clone()).to_string())
}

#[test]
fn files_of_a_directory_are_merged_in_name_order() {
    let dir = directory(
        "layers",
        &[
            (
                "b.yml",
                "tags: null\npostgresql: {pg_hba: [c], listen: x}\n",
            ),
            (
                "a.yml",
                "tags: {x: 1}\npostgresql: {pg_hba: [a, b], data_dir: d}\n",
            ),
            ("c.yaml", "name: c\n"),
            ("ignored.txt", "name: no\n"),
        ],
    );
    assert_eq!(
        doc(Some(dir.path()), &[]).expect("loads"),
        r#"{"postgresql":{"pg_hba":["c"],"data_dir":"d","listen":"x"},"name":"c"}"#
    );
}

#[test]
fn the_environment_wins_over_the_file() {
    let dir = directory("env", &[("a.yml", "name: file\nscope: s\n")]);
    let path = dir.path().join("a.yml");
    let with = doc(Some(&path), &[("PATRONI_NAME", "env")]).expect("loads");
    assert_eq!(with, r#"{"name":"env","scope":"s"}"#);
}

#[test]
fn patroni_configuration_disables_the_other_patroni_variables() {
    let variables = [("PATRONI_CONFIGURATION", "scope: s"), ("PATRONI_NAME", "n")];
    assert_eq!(doc(None, &variables).expect("loads"), r#"{"scope":"s"}"#);
    // PATRONI_CONFIGURATION is also used if the given file does not exist, but an existing file takes precedence.
    let missing = Path::new("/nonexistent/patroni.yml");
    assert_eq!(
        doc(Some(missing), &variables).expect("loads"),
        r#"{"scope":"s"}"#
    );
    let empty = [
        ("PATRONI_CONFIGURATION", "# nothing\n"),
        ("PATRONI_NAME", "n"),
    ];
    assert_eq!(doc(None, &empty).expect("loads"), r#"{"name":"n"}"#);
}

#[test]
fn an_empty_configuration_is_an_error_for_the_agent_but_not_for_gardenctl() {
    assert!(matches!(doc(None, &[]), Err(ConfigError::Empty)));
    let error = doc(Some(Path::new("/nowhere/a.yml")), &[]).expect_err("no file");
    assert!(error.to_string().ends_with("/nowhere/a.yml does not exist"));
    let loader = Loader::new(None, env(&[])).expect("a source");
    assert!(loader.load_any().is_ok());
}

#[test]
fn an_invalid_file_is_rejected_with_its_name() {
    for (text, expected) in [
        ("- a\n", "does not contain a mapping"),
        ("", "does not contain a mapping"),
        ("a: [\n", "line 2"),
        ("a: 1\n---\nb: 1\n", "single document"),
    ] {
        let dir = directory("bad", &[("a.yml", text)]);
        let error = doc(Some(dir.path()), &[]).expect_err("refused").to_string();
        assert!(
            error.contains("a.yml") && error.contains(expected),
            "{text:?}: {error}"
        );
    }
    assert!(matches!(
        doc(Some(Path::new("/dev/null")), &[]),
        Err(ConfigError::InvalidPath(_))
    ));
}

#[test]
fn the_source_of_each_key_is_recorded() {
    let dir = directory(
        "origins",
        &[
            ("a.yml", "name: x\nlog: {level: a}\n"),
            ("b.yml", "log: {level: b}\n"),
        ],
    );
    let loader =
        Loader::new(Some(dir.path()), env(&[("PATRONI_LOG_DIR", "/x")])).expect("a source");
    let local = loader.load().expect("loads");
    for (key, place) in [
        ("name", "a.yml"),
        ("log.level", "b.yml"),
        ("log.dir", "PATRONI_LOG_DIR"),
        ("nowhere", "origins"),
    ] {
        assert!(
            local.origins().of(key).ends_with(place),
            "{key}: {}",
            local.origins().of(key)
        );
    }
}

#[test]
fn a_reload_reads_the_file_again() {
    let dir = directory("reload", &[("a.yml", "scope: one\nttl: 1\n")]);
    let loader = Loader::new(Some(&dir.path().join("a.yml")), env(&[])).expect("a source");
    let before = loader.load().expect("loads");
    fs::write(dir.path().join("a.yml"), "ttl: '1'\nscope: one\n").expect("written");
    assert!(before.same(&loader.load().expect("loads")));
    fs::write(dir.path().join("a.yml"), "scope: two\n").expect("written");
    assert!(!before.same(&loader.load().expect("loads")));
}

#[test]
fn the_control_tools_file_must_exist_only_when_it_was_named() {
    let missing = Path::new("/nonexistent/ctl.yml");
    let error = Loader::for_control(Some(missing), env(&[])).expect_err("named");
    assert!(
        error.to_string().contains("not existing or no read rights"),
        "{error}"
    );
    assert!(Loader::for_control(None, env(&[])).is_ok());
    // An image names the agent's file, and the agent may be configured by variables alone.
    let (image, scope) = (
        ("PATRONICTL_CONFIG_FILE", "/nonexistent/ctl.yml"),
        ("PATRONI_SCOPE", "a"),
    );
    assert!(Loader::for_control(Some(missing), env(&[image, scope])).is_ok());
    for alone in [image, scope] {
        assert!(Loader::for_control(Some(missing), env(&[alone])).is_err());
    }
}

#[test]
fn a_store_on_the_command_line_replaces_the_configured_ones() {
    let text = "etcd: {host: a}\nconsul: {host: b}\nscope: s\n";
    let loader = Loader::new(None, env(&[("PATRONI_CONFIGURATION", text)])).expect("a source");
    for (url, endpoint, namespace) in [
        ("host:2379", "http://host:2379", "service"),
        ("etcd3://host", "http://host:2379", "service"),
        ("etcd://host:4001/ns", "http://host:4001", "ns"),
        ("host:2379/a/b", "http://host:2379", "a/b"),
        (":2380", "http://localhost:2380", "service"),
    ] {
        let mut local = loader.load().expect("loads");
        local.use_store(url).expect("a store");
        let (control, _) = local.control().expect("control");
        assert_eq!(control.etcd.endpoints, [endpoint], "{url}");
        assert_eq!(control.namespace, namespace, "{url}");
        assert_eq!(control.scope.as_deref(), Some("s"));
    }
    let mut local = loader.load().expect("loads");
    let unknown = local.use_store("foo://x").expect_err("unknown").to_string();
    assert_eq!(unknown, "Unknown dcs scheme: foo");
    assert!(local.use_store("consul://x").is_err());
}

#[test]
fn every_password_can_come_from_a_file_that_is_read_on_each_load() {
    let dir = directory("passwords", &[]);
    let (config, secret) = (dir.path().join("a.yml"), dir.path().join("secret"));
    let text = "{restapi: {authentication: LOGIN}, ctl: {authentication: LOGIN}, etcd: LOGIN, etcd3: LOGIN, \
        garden: {pooler_authentication: LOGIN}, postgresql: {authentication: {superuser: LOGIN, replication: LOGIN, rewind: LOGIN}}}";
    let login = format!("{{password_file: '{}'}}", secret.display());
    fs::write(&config, text.replace("LOGIN", &login)).expect("file");
    for (content, password) in [
        ("0123", "0123"),
        (" a: #b \n", " a: #b "),
        ("\u{feff}c\r\n", "c"),
    ] {
        fs::write(&secret, content).expect("file");
        let loaded = doc(Some(&config), &[]).expect("loads");
        let login = format!(r#"{{"password":"{password}"}}"#);
        assert_eq!(loaded.matches(&login).count(), 8, "{loaded}");
    }
}

#[test]
fn a_variable_can_name_the_file_and_overrides_the_configured_password() {
    let text = "{postgresql: {authentication: {superuser: {password: old}}}, etcd3: {host: h}}";
    let dir = directory("variable", &[("a.yml", text), ("secret", "new\n")]);
    let secret = dir.path().join("secret").display().to_string();
    let variables = env(&[
        ("PATRONI_SUPERUSER_PASSWORD_FILE", &secret),
        ("GARDEN_POOLER_AUTHENTICATION_PASSWORD_FILE", &secret),
    ]);
    let loader = Loader::new(Some(dir.path()), variables).expect("a source");
    let local = loader.load().expect("loads");
    let superuser = &local.doc()["postgresql"]["authentication"]["superuser"];
    assert_eq!(superuser.to_string(), r#"{"password":"new"}"#);
    let notes = local.notes().concat();
    assert!(
        notes.contains("PATRONI_SUPERUSER_PASSWORD_FILE overrides"),
        "{notes}"
    );
    let pooler = local.pooler_authentication().expect("valid").password;
    assert_eq!(pooler.expect("set").reveal(), "new");
}

#[test]
fn an_unusable_password_file_is_named_and_never_quoted() {
    let files = [("empty", "\n"), ("two", "hush\nhush\n"), ("good", "hush")];
    let dir = directory("unusable", &files);
    for (file, password, cause) in [
        ("missing", "", "missing cannot be read"),
        ("empty", "", "empty is empty"),
        ("two", "", "two is not one line"),
        (".", "", "is no regular file"),
        ("good", "hush", "both are set"),
    ] {
        let file = dir.path().join(file).display().to_string();
        let variables = [
            ("PATRONI_REPLICATION_PASSWORD_FILE", file.as_str()),
            ("PATRONI_REPLICATION_PASSWORD", password),
        ];
        let error = doc(None, &variables).expect_err(cause).line();
        assert!(
            error.starts_with("PATRONI_REPLICATION_PASSWORD_FILE"),
            "{error}"
        );
        assert!(error.contains(cause) && !error.contains("hush"), "{error}");
    }
}

/// `gardenctl list` must work for a user who may not read the superuser's password.
#[test]
fn gardenctl_needs_only_the_password_files_of_etcd_and_rest() {
    let load = |variable| Loader::new(None, env(&[(variable, "/nonexistent")]))?.load_any();
    let local = load("PATRONI_SUPERUSER_PASSWORD_FILE").expect("loads");
    assert!(local.notes().concat().contains("/nonexistent"));
    assert!(load("PATRONI_RESTAPI_PASSWORD_FILE").is_err());
}
