//! Checks the dependencies of two crates: `proto` must be pure, and the guardian must not use an async runtime.

use super::{files, none, read, root, shown, uses};
use std::collections::{BTreeMap, BTreeSet};

/// The allowed dependencies of `proto`: data formats, and a calendar to parse times.
const PROTO_DEPENDENCIES: [&str; 5] = [
    "jiff",
    "percent-encoding",
    "serde",
    "serde_json",
    "thiserror",
];
/// `proto` must not use these, because it gets all facts and the time from its caller.
const PROTO_FORBIDDEN: [&str; 15] = [
    "tokio",
    "std::fs",
    "std::net",
    "std::env",
    "std::process",
    "std::thread",
    "std::os",
    "Instant",
    "SystemTime",
    "Timestamp::now",
    "ZonedDateTime::now",
    "HashMap",
    "HashSet",
    "async fn",
    "rand::",
];
/// Async runtimes, and crates that need one.
const RUNTIMES: [&str; 6] = ["tokio", "async-std", "smol", "mio", "hyper", "futures-util"];

/// Names in the section `[dependencies]` of a crate's manifest.
fn dependencies(crate_dir: &str) -> BTreeSet<String> {
    let manifest = read(&root().join(crate_dir).join("Cargo.toml"));
    let mut sections = manifest.split("\n[");
    let section = sections.find_map(|part| part.strip_prefix("dependencies]"));
    let lines = section.unwrap_or_default().lines();
    let names = lines.filter_map(|line| line.split(['.', '=', ' ']).next());
    let names = names.filter(|name| !name.is_empty() && !name.starts_with('#'));
    names.map(str::to_owned).collect()
}

#[test]
fn proto_depends_on_plain_data_only() {
    let mut names = dependencies("proto");
    names.extend(dependencies("proto/backup"));
    names.extend(dependencies("proto/report"));
    names.remove("proto");
    names.remove("garden-backup");
    let more: Vec<String> = names
        .into_iter()
        .filter(|name| !PROTO_DEPENDENCIES.contains(&name.as_str()))
        .collect();
    none(&more, "proto depends on");
}

#[test]
fn proto_reads_no_clock_no_file_and_no_environment() {
    let mut found = Vec::new();
    let sources = ["proto/src", "proto/backup/src", "proto/report/src"].map(|dir| root().join(dir));
    let is_test = |part: &std::ffi::OsStr| part == "tests" || part == "tests.rs";
    for path in files(&["rs"]) {
        // Tests may use everything.
        if !sources.iter().any(|dir| path.starts_with(dir)) || path.iter().any(is_test) {
            continue;
        }
        let text = read(&path);
        let text = text.split("#[cfg(test)]").next().unwrap_or_default();
        for (number, line) in text.lines().enumerate() {
            let code = line.split("//").next().unwrap_or_default();
            for word in PROTO_FORBIDDEN.iter().filter(|word| uses(code, word)) {
                found.push(format!("{}:{}: {word}", shown(&path), number + 1));
            }
        }
    }
    none(&found, "proto must stay pure");
}

/// The guardian must end PostgreSQL at its deadline, so it must not depend on an async scheduler.
#[test]
fn the_guardian_has_no_async_runtime() {
    let lock = packages(&read(&root().join("Cargo.lock")));
    let mut pending: Vec<String> = dependencies("agent/guardian").into_iter().collect();
    assert!(!pending.is_empty(), "the guardian's manifest was not found");
    let mut all = BTreeSet::new();
    while let Some(name) = pending.pop() {
        // For a crate of the workspace, `Cargo.lock` also lists the dependencies of its tests, so read its manifest.
        let more = match name.as_str() {
            "proto" => dependencies("proto").into_iter().collect(),
            name => lock.get(name).cloned().unwrap_or_default(),
        };
        if all.insert(name) {
            pending.extend(more);
        }
    }
    let found: Vec<String> = RUNTIMES
        .iter()
        .filter(|runtime| all.contains(**runtime))
        .map(|runtime| (*runtime).to_owned())
        .collect();
    none(&found, "the guardian depends on");
}

/// The packages of `Cargo.lock`, with the names of what each depends on.
fn packages(lock: &str) -> BTreeMap<String, Vec<String>> {
    let quoted = |line: &str| line.split('"').nth(1).map(str::to_owned);
    let mut found: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for package in lock.split("[[package]]").skip(1) {
        let name = package.lines().find(|line| line.starts_with("name = "));
        let Some(name) = name.and_then(quoted) else {
            continue;
        };
        let names = package.lines().filter(|line| line.starts_with(" \""));
        let names = names.filter_map(quoted);
        // If there are several versions of a crate, the version follows its name.
        let names = names.filter_map(|name| name.split(' ').next().map(str::to_owned));
        found.entry(name).or_default().extend(names);
    }
    found
}
