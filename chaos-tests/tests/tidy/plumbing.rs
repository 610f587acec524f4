//! Checks that the shipped programs have each small piece of plumbing once.

use super::{files, read, root, shown};

/// The files that have such a function, once for each. Tests do not count.
fn files_with(is_it: impl Fn(&str) -> bool) -> Vec<String> {
    let mut found = Vec::new();
    for path in files(&["rs"]) {
        let name = shown(&path);
        let is_shipped = ["agent", "proto"]
            .iter()
            .any(|dir| path.starts_with(root().join(dir)));
        let is_test = |part| ["tests", "tests.rs", "benches", "sim"].contains(&part);
        if !is_shipped || name.split('/').any(is_test) {
            continue;
        }
        let text = read(&path);
        let code = text.split("#[cfg(test)]\nmod tests {").next();
        let functions = code.unwrap_or_default().split("fn ");
        found.extend(functions.filter(|code| is_it(code)).map(|_| name.clone()));
    }
    found
}

#[test]
fn one_function_writes_and_renames_a_file() {
    let writes = ["write_all(", "fs::write(", "io::copy(", " create("];
    let found = files_with(|code| {
        let before = code.rsplit_once("rename(").map_or("", |(before, _)| before);
        writes.iter().any(|call| before.contains(call))
    });
    assert_eq!(found, ["agent/client/src/durable.rs"]);
}

#[test]
fn one_function_formats_the_causes_of_an_error() {
    let found = files_with(|code| code.contains(".source();"));
    assert_eq!(found, ["proto/src/causes.rs"]);
}

#[test]
fn one_function_searches_for_programs() {
    let found = files_with(|code| code.contains("split_paths(") || code.contains("which::"));
    assert_eq!(found, ["agent/config/src/programs.rs"]);
}
