//! `garden.backup`.

use super::{local, map};
use crate::backup::SecretSource;
use crate::secret::Secret;
use crate::{Backup, Keep};
use serde_json::{Value, json};

fn backup(file: &str, env: &[(&str, &str)], shared: Value) -> Backup {
    let dynamic = map(json!({"garden": {"backup": shared}}));
    let effective = local(file, env).effective(&dynamic);
    effective.expect("the agent starts").0.backup
}

#[test]
fn a_variable_wins_over_the_file_and_the_file_over_etcd() {
    let shared = json!({"repository": "/a/", "keep": 2, "stanza": "shared"});
    let env = [
        ("GARDEN_BACKUP_STANZA", "env"),
        ("GARDEN_BACKUP_S3_KEY", "0123"),
    ];
    let found = backup(
        "garden: {backup: {keep: 4w, stanza: file, full: off}}",
        &env,
        shared,
    );
    assert_eq!(found.problem, None);
    assert_eq!(found.repository.map(|it| it.to_string()), Some("/a".into()));
    assert_eq!((found.keep, &*found.stanza), (Some(Keep::Days(28)), "env"));
    assert_eq!(found.full.to_string(), "off");
    assert_eq!(found.s3.key, Some(SecretSource::Text(Secret::new("0123"))));
}

#[test]
fn a_passphrase_in_etcd_is_neither_used_nor_replaced_by_plain_backups() {
    for shared in [
        json!({"passphrase": "hush"}),
        json!({"passphrase": "***"}),
        json!({"passphrase_file": "/hush"}),
        json!({"pasphrase": "hush"}),
        json!({"options": {"repo1-cipher-pass": "hush"}}),
    ] {
        let stored = map(json!({"garden": {"backup": shared}}));
        let in_force = Value::Object(crate::accepted::accepted(&stored, &map(json!({}))).0);
        assert!(!in_force.to_string().contains("hush"), "{in_force}");
        let section = &in_force["garden"]["backup"];
        let found = backup("garden: {backup: {repository: /a}}", &[], section.clone());
        assert!(
            found.problem.is_some() && found.passphrase.is_none(),
            "{shared}"
        );
        let own = "garden: {backup: {repository: /a, passphrase_file: /own}}";
        assert_eq!(backup(own, &[], section.clone()).problem, None, "{shared}");
    }
}

#[test]
fn a_misspelt_secret_does_not_become_the_first_configuration() {
    for garden in [
        "{backup: {passphrse: hush}}",
        "{backup: {s3: {secert: hush}}}",
        "{backup: {s3.secret: hush}}",
        "{bakup: {passphrase: hush}}",
    ] {
        let file = format!("bootstrap: {{dcs: {{garden: {garden}}}}}");
        let initial = json!(local(&file, &[]).bootstrap_dcs());
        assert!(initial.get("garden").is_none(), "{initial}");
        let found = backup(&file, &[], json!({"repository": "/a"})).problem;
        assert!(found.is_some_and(|it| !it.contains("hush")), "{garden}");
    }
}

#[test]
fn a_passphrase_that_the_bootstrap_leaves_out_does_not_lead_to_plain_backups() {
    for key in ["passphrase", "passphrase_file"] {
        let file = format!("bootstrap: {{dcs: {{garden: {{backup: {{{key}: /hush}}}}}}}}");
        let found = backup(&file, &[], json!({"repository": "/a"}));
        let found = found.problem.unwrap_or_default();
        assert!(found.contains(key) && !found.contains("hush"), "{found}");
    }
}

#[test]
fn a_local_mistake_is_named_without_its_value() {
    for (section, problem) in [
        ("{keep: hush}", "garden.backup.keep: expected days"),
        ("{passphrse: hush}", "did you mean passphrase?"),
        ("{passphrase: 0123}", "put it in quotes"),
        ("{passphrase: \"hush\\nx=y\"}", "one line"),
        ("{passphrase: hush, passphrase_file: /a}", "remove one"),
        ("{repository: 's3://bucket'}", "needs garden.backup.s3.key"),
        ("{options: {'a=b': hush}}", "the name of an option"),
        ("{options: {repo1-cipher-pass: hush}}", "the agent controls"),
        ("hush", "expected a mapping"),
    ] {
        let found = backup(&format!("garden: {{backup: {section}}}"), &[], json!({}));
        let found = found.problem.unwrap_or_default();
        assert!(
            found.contains(problem) && !found.contains("hush"),
            "{section}: {found}"
        );
    }
}

fn with_options(settings: &str, options: &str) -> Backup {
    let file = format!("garden: {{backup: {{repository: /a, {settings} options: {{{options}}}}}}}");
    let found = backup(&file, &[], json!({}));
    assert_eq!(found.problem, None, "{options}");
    found
}

#[test]
fn an_option_that_an_earlier_release_has_accepted_is_left_out_and_stops_no_backups() {
    let retention = "repo1-retention-full repo1-retention-archive repo1-retention-archive-type repo1-retention-diff \
        repo1-retention-history retention-full retention-archive repo-retention-full expire-auto no-expire-auto";
    let others = "archive-check checksum-page checksum-page-error dry-run online type set target target-timeline \
        exclude db-include db-path db2-host pg2-path repo5-path repo-path archive-queue-max link-all tablespace-map";
    for (names, is_retention) in [(retention, true), (others, false)] {
        for name in names.split_whitespace() {
            let found = with_options("", &format!("{name}: [4, 5], process-max: 3"));
            assert_eq!(found.options, [("process-max".into(), Secret::new("3"))]);
            let [(ignored, advice)] = &*found.ignored_options else {
                panic!("{name}: {:?}", found.ignored_options);
            };
            assert_eq!(
                (&**ignored, found.has_retention_options),
                (name, is_retention)
            );
            assert_eq!(
                advice.contains("garden.backup.keep"),
                is_retention,
                "{name}"
            );
        }
    }
}

#[test]
fn options_that_tune_pgbackrest_or_open_an_existing_repository_stay_in_force() {
    let names = "db-timeout pg-version-force compress-type compress-level repo1-block repo1-s3-key-type \
        repo1-storage-host archive-async archive-mode-check repo-cipher-type repo-cipher-pass repo-type";
    for name in names.split_whitespace() {
        let found = with_options("", &format!("{name}: x"));
        assert_eq!(found.options, [(name.into(), Secret::new("x"))]);
        assert!(found.ignored_options.is_empty(), "{name}");
    }
}

#[test]
fn the_former_retention_combines_the_options_with_keep() {
    let (number, kind) = ("repo1-retention-full", "repo1-retention-full-type");
    for (keep, options, expected) in [
        ("", format!("{number}: 4"), Some(Keep::Days(4))),
        ("keep: 2,", format!("{number}: '9'"), Some(Keep::Full(9))),
        ("keep: 2w,", format!("{kind}: count"), Some(Keep::Full(14))),
        ("keep: 3,", format!("{kind}: time"), Some(Keep::Days(3))),
        (
            "",
            format!("{number}: 4, {kind}: count"),
            Some(Keep::Full(4)),
        ),
        ("", format!("{number}: many"), None),
        ("keep: 3,", "repo1-retention-diff: 7".into(), None),
    ] {
        assert_eq!(
            with_options(keep, &options).former_keep,
            expected,
            "{keep} {options}"
        );
    }
}

#[test]
fn values_are_read_as_people_type_them() {
    let found = with_options(
        "keep: 30 days, wal_limit: 16gb, incremental: mon-sat 03:00, full: sun 02:00 UTC,",
        "",
    );
    assert_eq!(
        (found.keep, found.wal_limit),
        (Some(Keep::Days(30)), Some(16 << 30))
    );
}

#[test]
fn archive_timeout_is_read_with_its_unit() {
    for (text, seconds) in [
        ("5m", "300"),
        ("2H", "7200"),
        ("1500ms", "2"),
        ("0.5", "1"),
        ("90", "90"),
    ] {
        let found = with_options("", &format!("archive-timeout: {text}"));
        assert_eq!(
            found.options,
            [("archive-timeout".into(), Secret::new(seconds))]
        );
    }
    for text in ["soon", "0", "1w", "-5"] {
        let found = with_options("", &format!("archive-timeout: {text}"));
        assert!(
            found.options.is_empty() && found.ignored_options.len() == 1,
            "{text}"
        );
    }
}

#[test]
fn a_server_without_tls_is_neither_used_nor_replaced_by_amazon() {
    let file = |options: &str| {
        format!(
            "garden: {{backup: {{repository: 's3://b', s3: {{key: k, secret: s}}, options: {{{options}}}}}}}"
        )
    };
    for (endpoint, options, is_refused) in [
        ("http://s3.example.org", "", true),
        ("HTTP://s3.example.org:9000", "", true),
        (
            "s3.example.org",
            "repo1-s3-endpoint: 'http://s3.example.org'",
            true,
        ),
        (
            "s3.example.org",
            "repo1-storage-host: 'http://s3.example.org'",
            true,
        ),
        ("https://s3.example.org", "", false),
    ] {
        let stored = map(json!({"garden": {"backup": {"s3": {"endpoint": endpoint}}}}));
        let in_force = Value::Object(crate::accepted::accepted(&stored, &Default::default()).0);
        let found = backup(&file(options), &[], in_force["garden"]["backup"].clone());
        let names_tls = found.problem.map(|it| it.contains("HTTPS"));
        assert_eq!(
            names_tls,
            is_refused.then_some(true),
            "{endpoint} {options}"
        );
    }
}
