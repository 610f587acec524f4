//! What each release has stored must open whole. A folder here has the keys and files that one release, named by its
//! commit, has written. The test `upgrade::fixture` of `chaos-tests` records a new one. The secrets in `init` were made
//! for these tests, and protect nothing.

use garden_agent::journal::{Entry as JournalEntry, Shown};
use garden_agent::postgres::pgdata::{FoundState, read_cluster, read_state};
use garden_backup::ownership::{Claim, OwnerRecord};
use garden_backup::record::Record;
use garden_backup::{Catalog, Kind};
use garden_report::events::Log;
use garden_report::lost::Tail;
use proto::archive::Ledger;
use proto::dcs::{ClusterView, Entry, Snapshot};
use proto::ids::{LeaseId, Revision};
use proto::procedure::Procedure;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The formats 1 to 7.
const RELEASES: [&str; 7] = [
    "6a737b5", "27c19b9", "a743567", "9e67598", "0fb6b141", "46bd2a10", "94ee1563",
];

fn folders() -> impl Iterator<Item = PathBuf> {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/offline/stored");
    RELEASES.into_iter().map(move |commit| all.join(commit))
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap_or_else(|err| panic!("{}: {err}", dir.display()));
    let paths = entries.map(|entry| entry.expect("an entry").path());
    let below = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => vec![path],
    };
    paths.flat_map(below).collect()
}

fn text(path: &Path) -> String {
    fs::read_to_string(path).expect("a fixture")
}

fn document(text: &str) -> Value {
    serde_json::from_str(text).expect("JSON")
}

/// Asserts that each stored value is in what was read. A reader may add fields.
fn assert_kept(place: &str, stored: &Value, read: &Value) {
    match stored {
        Value::Object(fields) => {
            for (name, value) in fields {
                assert_kept(&format!("{place} {name}"), value, &read[name]);
            }
        }
        _ => assert_eq!(stored, read, "{place}"),
    }
}

fn read_as<T: DeserializeOwned>(place: &str, stored: &Value) -> T {
    serde_json::from_value(stored.clone()).unwrap_or_else(|err| panic!("{place}: {err}"))
}

fn assert_whole<T: DeserializeOwned + Serialize>(place: &str, stored: &Value) {
    assert_kept(place, stored, &json!(read_as::<T>(place, stored)));
}

fn snapshot(keys: &Path) -> Snapshot {
    let entry = |path: PathBuf| {
        let entry = Entry {
            value: text(&path),
            lease: LeaseId(0),
            created: Revision(1),
            modified: Revision(1),
        };
        let key = path.strip_prefix(keys).expect("a key");
        (key.display().to_string(), entry)
    };
    Snapshot {
        entries: files(keys).into_iter().map(entry).collect(),
        ..Snapshot::default()
    }
}

#[test]
fn the_keys_of_each_release_open_whole() {
    for folder in folders() {
        let (place, keys) = (folder.display().to_string(), folder.join("etcd"));
        let snapshot = snapshot(&keys);
        let view = ClusterView::read(&snapshot);
        assert!(view.garbled.is_empty(), "{place}: {:?}", view.garbled);
        assert_eq!(view.members.len(), 2, "{place}");
        let record = &view.record.as_ref().expect("/record").record;
        assert_eq!(Some(&record.owner), view.leader_name(), "{place}");
        assert_kept(
            &place,
            &document(&text(&keys.join("record"))),
            &json!(record),
        );
        if let Some(procedure) = Procedure::read(&snapshot).expect("/procedure") {
            let stored = document(&text(&keys.join("procedure")));
            assert_kept(&place, &stored, &json!(procedure));
        }
    }
}

#[test]
fn the_files_of_each_release_open_whole() {
    for folder in folders() {
        let data = folder.join("data");
        for path in [files(&data), files(&folder.join("data.garden"))].concat() {
            let (place, text) = (path.display().to_string(), text(&path));
            match path.file_name().and_then(|name| name.to_str()) {
                Some("garden.state") => match read_state(&data) {
                    FoundState::Known(state) => {
                        assert_kept(&place, &document(&text), &json!(state))
                    }
                    other => panic!("{place}: {other:?}"),
                },
                Some("garden.cluster") => {
                    assert_kept(&place, &document(&text), &json!(read_cluster(&data)));
                }
                Some("patroni.dynamic.json") => {
                    assert_eq!(
                        document(&text),
                        document(&self::text(&folder.join("etcd/config")))
                    );
                }
                // A unit test of its private type reads it.
                Some("garden.config-versions") => {}
                Some("tail.json") => assert_whole::<Tail>(&place, &document(&text)),
                Some("ledger.json") => assert_whole::<Ledger>(&place, &document(&text)["ledger"]),
                Some("journal.jsonl") => {
                    for entry in text.lines().map(document) {
                        assert_whole::<Shown>(&place, &entry["shown"]);
                        read_as::<JournalEntry>(&place, &entry);
                    }
                }
                _ => panic!("{place} has no reader"),
            }
        }
    }
}

/// This folder of each release since the first that has it.
fn since_backups(name: &str) -> impl Iterator<Item = PathBuf> {
    let since = folders().skip_while(|folder| !folder.ends_with("94ee1563"));
    since.map(move |folder| folder.join(name))
}

#[test]
fn what_each_release_knows_of_its_backups_opens_whole() {
    for path in since_backups("backups").flat_map(|folder| files(&folder)) {
        let (place, text) = (path.display().to_string(), text(&path));
        let stored = document(&text);
        match path.file_name().and_then(|name| name.to_str()) {
            Some("backup") => assert_whole::<Record>(&place, &stored),
            Some("backup_token") => assert_whole::<Claim>(&place, &stored),
            Some("garden.json") => assert_whole::<OwnerRecord>(&place, &stored),
            // A unit test of its private type reads the rest.
            Some("backup_token.json") => assert_whole::<Claim>(&place, &stored["claim"]),
            Some("info.json") => {
                let catalog = Catalog::parse(&text).expect("a catalog");
                let kinds = Vec::from_iter(catalog.backups.iter().map(|backup| backup.kind));
                assert_eq!(kinds, [Kind::Full, Kind::Incremental], "{place}");
                for (index, backup) in catalog.backups.iter().enumerate() {
                    let listed = &stored[0]["backup"][index];
                    assert_eq!(listed["label"], backup.label, "{place}");
                    assert_eq!(listed["archive"]["start"], backup.first_segment, "{place}");
                    assert!(catalog.knows(backup.system), "{place}");
                }
            }
            _ => panic!("{place} has no reader"),
        }
    }
}

#[test]
fn the_events_and_requests_of_each_release_open_whole() {
    for keys in since_backups("operated/etcd") {
        let (place, snapshot) = (keys.display().to_string(), snapshot(&keys));
        let stored = |key: &str| document(&text(&keys.join(key)));
        let view = ClusterView::read(&snapshot);
        assert!(view.garbled.is_empty(), "{place}: {:?}", view.garbled);
        let joined = &view.joined.as_ref().expect("/joined").members;
        assert_kept(&place, &stored("joined"), &json!(joined));
        let standbys = &view.sync.standbys;
        assert_eq!(
            stored("sync")["sync_standby"],
            standbys.join(","),
            "{place}"
        );
        let request = view.failover.as_ref().expect("/failover");
        assert_eq!(
            stored("failover")["leader"],
            json!(request.leader),
            "{place}"
        );
        let events = Log::read(&snapshot).texts();
        assert_eq!(events.len(), files(&keys.join("events")).len(), "{place}");
        for (key, read) in events {
            assert_kept(&place, &stored(&key.to_string()), &document(&read));
        }
    }
}

/// A unit test of `gardenctl` reads the bundles.
#[test]
fn the_directory_of_init_is_recognized_and_issues_certificates() {
    for folder in since_backups("init") {
        let copy = tempfile::tempdir().expect("a directory");
        let copied = |path: &Path| copy.path().join(path.file_name().expect("a name"));
        for path in files(&folder) {
            fs::copy(&path, copied(&path)).expect("copied");
        }
        for words in [
            "init node1=192.0.2.1 --backup /mnt/backups --also db.example.org --dir .",
            "make-certs . node2=192.0.2.2",
        ] {
            let mut command = Command::new(env!("CARGO_BIN_EXE_gardenctl"));
            let output = command.args(words.split(' ')).current_dir(&copy).output();
            let output = output.expect("it runs");
            assert!(output.status.success(), "{words}: {output:?}");
        }
        assert!(copy.path().join("node2/server.crt").exists());
        for path in files(&folder) {
            assert_eq!(text(&copied(&path)), text(&path), "{}", path.display());
        }
    }
}
