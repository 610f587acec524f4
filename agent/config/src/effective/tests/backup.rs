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
