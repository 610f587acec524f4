//! What `init` writes.

use super::*;
use crate::args::{Cli, Command};
use clap::Parser;
use std::os::unix::fs::PermissionsExt;

fn run(dir: &Path, line: &str) -> CtlResult<()> {
    let dir = dir.to_string_lossy();
    typed(&format!("--dir {dir} {line}"))
}

fn typed(line: &str) -> CtlResult<()> {
    let words = ["gardenctl", "init"].into_iter().chain(line.split(' '));
    let Command::Init(args) = Cli::try_parse_from(words)?.command else {
        panic!("another command")
    };
    init(&args)
}

const HOSTS: &str = "a=10.0.0.1,b=10.0.0.2,c=10.0.0.3,d=10.0.0.4";

#[test]
fn a_server_without_tls_is_refused() {
    let temp = tempfile::tempdir().expect("a directory");
    let (dir, key) = (temp.path().join("garden"), temp.path().join("key"));
    std::fs::write(&key, "key").expect("written");
    let line = format!(
        "{HOSTS} --backup s3://b --s3-endpoint http://s3.example.org --s3-key-file {0} --s3-secret-file {0}",
        key.display()
    );
    let error = run(&dir, &line).expect_err("refused").to_string();
    assert!(error.contains("HTTPS") && !dir.exists(), "{error}");
}

#[test]
fn bundles_are_private_lack_the_authority_and_survive_a_repetition() {
    let temp = tempfile::tempdir().expect("a directory");
    let (dir, key) = (temp.path().join("garden"), temp.path().join("key"));
    std::fs::write(&key, "\u{feff}access-key\r\n").expect("written");
    let line = format!(
        "{HOSTS} --notify-webhook https://example.org/a --backup s3://b/p --s3-region r --s3-key-file {0} --s3-secret-file {0}",
        key.display()
    );
    run(&dir, &line).expect("made");
    let authority = files::read(dir.join("ca.key")).expect("read");
    let authority = authority.lines().nth(2).expect("a line");
    for path in files::entries(&dir).expect("listed") {
        assert_eq!(
            path.metadata().expect("there").permissions().mode() & 0o077,
            0,
            "{path:?}"
        );
        assert_eq!(
            files::read(&path).expect("read").contains(authority),
            path.ends_with("ca.key")
        );
    }
    let first = Bundle::read(&dir.join("a.bundle")).expect("a bundle");
    assert_eq!(first.files["s3.key"], "access-key\n");
    assert_eq!(
        first.config["garden"]["notify"],
        json!({"webhook": "https://example.org/a"})
    );
    let dynamic = first.config["bootstrap"]["dcs"]
        .as_object()
        .expect("an object");
    assert!(garden_config::dynamic::problems(dynamic).is_empty());
    assert!(garden_config::dynamic::unknown(dynamic).is_empty());
    assert_eq!(
        Bundle::read(&dir.join("d.bundle")).expect("a bundle").etcd,
        Etcd::Elsewhere
    );

    run(&dir, &line).expect("repeated");
    assert!(run(&dir, &format!("{HOSTS} --backup none")).is_err());
    assert_eq!(
        Bundle::read(&dir.join("a.bundle")).expect("a bundle").certs,
        first.certs
    );
}

#[test]
fn bad_arguments_write_nothing() {
    let temp = tempfile::tempdir().expect("a directory");
    for line in [
        HOSTS,
        "a=10.0.0.1,b=10.0.0.2 --backup none",
        "a=10.0.0.1 --backup relative",
        "a=10.0.0.1 --backup s3://b/p",
        "a=10.0.0.1 --backup none --s3-region r",
        "a=10.0.0.1 --backup none --name ../x",
        "a=10.0.0.1 --backup none --also db:5000",
        "a=10.0.0.1 --backup none --notify-webhook ntfy.example.org/topic",
    ] {
        assert!(run(&temp.path().join("garden"), line).is_err(), "{line}");
        assert!(
            files::entries(temp.path()).expect("listed").is_empty(),
            "{line}"
        );
    }
}

const NEW: &str = "a=10.0.1.1,e=10.0.1.2,f=10.0.1.3";

/// A kept directory of a cluster on S3, whose bundles are deleted, and its first bundle.
fn lost_cluster(temp: &Path) -> (PathBuf, Bundle) {
    let (dir, key) = (temp.join("garden"), temp.join("key"));
    std::fs::write(&key, "access-key").expect("written");
    let line = format!(
        "{HOSTS} --also db.example.org --notify-heartbeat https://example.org/a --backup s3://b/p --s3-key-file {0} --s3-secret-file {0}",
        key.display()
    );
    run(&dir, &line).expect("made");
    let first = Bundle::read(&dir.join("a.bundle")).expect("a bundle");
    for path in crate::setup::kept::bundles(&dir).expect("listed") {
        files::remove(path).expect("removed");
    }
    let error = run(&dir, &line).expect_err("it cannot write the same bundles");
    assert!(
        error
            .advice()
            .is_some_and(|it| it.contains("--restore-from"))
    );
    (dir, first)
}

fn contents(dir: &Path) -> Vec<(PathBuf, Option<String>)> {
    let paths = files::entries(dir).expect("listed").into_iter();
    Vec::from_iter(paths.map(|path| (path.clone(), files::read(path).ok())))
}

fn passwords(bundle: &Bundle) -> [Option<&str>; 4] {
    let logins = crate::setup::kept::Login::ALL;
    logins.map(|login| bundle.text(&format!("{}/password", login.section())))
}

#[test]
fn a_restore_keeps_every_secret_and_the_directory_serves_again() {
    let temp = tempfile::tempdir().expect("a directory");
    let (dir, first) = lost_cluster(temp.path());
    let restore = |hosts: &str, more: &str| {
        let line = format!(
            "{hosts} --restore-from {} --old-cluster-is-gone{more}",
            dir.display()
        );
        typed(&line).expect("restored");
        Bundle::read(&dir.join("a.bundle")).expect("a bundle")
    };
    let new = restore(NEW, " --to 2026-01-02T03:04:05+01:00");
    assert_eq!(new.certs["ca.crt"], first.certs["ca.crt"]);
    assert!((&new.files, passwords(&new)) == (&first.files, passwords(&first)));
    assert_eq!(new.config["garden"], first.config["garden"]);
    assert_eq!(
        new.config["bootstrap"]["backup"],
        json!({"to": "2026-01-02T02:04:05Z"})
    );
    assert!(!new.config.to_string().contains("10.0.0."));
    let names = crate::setup::authority::Certificate::from_pem(&new.certs["server.crt"]);
    assert!(
        names
            .expect("a certificate")
            .names
            .contains("db.example.org")
    );

    let corrected = restore(NEW, " --accept-short");
    assert_eq!(
        (&corrected.etcd, &corrected.origin),
        (&new.etcd, &new.origin)
    );
    let again = restore("a=10.0.2.1", "");
    assert_ne!(again.origin, new.origin);
    assert_eq!(again.config["bootstrap"]["backup"], json!({"to": "latest"}));
    assert!((&again.files, passwords(&again)) == (&first.files, passwords(&first)));
    assert!(!dir.join("e.bundle").exists());
}

#[test]
fn a_rehearsal_shares_only_the_keys_of_the_repository() {
    let temp = tempfile::tempdir().expect("a directory");
    let (dir, first) = lost_cluster(temp.path());
    let (before, own) = (contents(&dir), temp.path().join("rehearsal"));
    run(
        &own,
        &format!("{NEW} --restore-from {} --rehearsal", dir.display()),
    )
    .expect("made");
    assert!(contents(&dir) == before);
    let new = Bundle::read(&own.join("a.bundle")).expect("a bundle");
    assert_ne!(new.certs["ca.crt"], first.certs["ca.crt"]);
    assert!(
        passwords(&new)
            .iter()
            .all(|it| it.is_some() && !passwords(&first).contains(it))
    );
    assert_eq!(new.config["garden"]["notify"], json!({"check": false}));
    assert_eq!(
        new.config["bootstrap"]["dcs"]["garden"]["backup"],
        json!({"check": false})
    );
    let order = json!({"to": "latest", "from": "s3://b/p", "stanza": "garden", "staging": true});
    assert_eq!(new.config["bootstrap"]["backup"], order);

    assert!(
        run(
            &dir,
            &format!("{NEW} --restore-from {} --rehearsal", dir.display())
        )
        .is_err()
    );
    assert!(
        typed(&format!(
            "{NEW} --restore-from {} --old-cluster-is-gone",
            own.display()
        ))
        .is_err()
    );
    assert!(contents(&dir) == before);
}

#[test]
fn a_restore_that_is_refused_changes_nothing_and_makes_no_authority() {
    let temp = tempfile::tempdir().expect("a directory");
    let (dir, first) = lost_cluster(temp.path());
    let restore = format!("{NEW} --restore-from {}", dir.display());
    let refused = |line: &str, cause: &str| {
        let before = contents(&dir);
        let error = typed(line).expect_err(line).to_string();
        assert!(
            error.contains(cause) && contents(&dir) == before,
            "{line}: {error}"
        );
    };
    refused(&restore, "may still run");
    refused(
        &format!("{NEW} --backup none --old-cluster-is-gone"),
        "--restore-from",
    );
    let gone = format!("{restore} --old-cluster-is-gone");
    refused(&format!("{gone} --to 20260102-030405F"), "label");
    refused(&format!("{gone} --to 2999-01-01"), "future");
    refused(&format!("{gone} --backup none"), "--backup none");
    files::remove(dir.join("ca.key")).expect("removed");
    refused(&gone, "has no ca.key");

    let (own, passphrase) = (temp.path().join("new"), dir.join(PASSPHRASE));
    let line = format!(
        "{NEW} --backup /b --passphrase-file {} --old-cluster-is-gone",
        passphrase.display()
    );
    run(&own, &line).expect("made");
    let new = Bundle::read(&own.join("a.bundle")).expect("a bundle");
    assert_ne!(new.certs["ca.crt"], first.certs["ca.crt"]);
    assert!(new.files[PASSPHRASE] == first.files[PASSPHRASE]);
    files::remove(passphrase).expect("removed");
    refused(&gone, "has no backup.passphrase");
}
