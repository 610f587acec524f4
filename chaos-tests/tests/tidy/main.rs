//! Checks rules of this repository. The tests read the sources as text, which `cargo fmt` has formatted.

mod changed;
mod comments;
mod crates;
mod layers;
mod pages;
mod places;
mod plumbing;
mod sizes;

use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent();
    workspace.expect("the workspace").to_path_buf()
}

/// All files of the repository with these extensions.
fn files(extensions: &[&str]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut pending = vec![root()];
    while let Some(dir) = pending.pop() {
        let entries = std::fs::read_dir(&dir).expect("a readable directory");
        for entry in entries.flatten() {
            let (path, name) = (entry.path(), entry.file_name());
            if path.is_dir() {
                if name != "target" && name != ".git" {
                    pending.push(path);
                }
            } else if let Some(extension) = path.extension()
                && extensions.iter().any(|wanted| extension == *wanted)
            {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

/// Whether this file is one of these repository checks, which must contain the words that they forbid.
fn is_a_rule(path: &Path) -> bool {
    path.starts_with(root().join("chaos-tests/tests/tidy"))
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn shown(path: &Path) -> String {
    let inside = path.strip_prefix(root()).unwrap_or(path);
    inside.display().to_string()
}

/// Whether the line contains this word, not only as a part of a longer one.
fn uses(line: &str, word: &str) -> bool {
    line.match_indices(word).any(|(at, _)| {
        let letter = |c: char| c.is_alphanumeric() || c == '_';
        let before = line.get(..at).and_then(|text| text.chars().next_back());
        let after = line.get(at + word.len()..);
        let after = after.and_then(|text| text.chars().next());
        !before.is_some_and(letter) && (word.ends_with(':') || !after.is_some_and(letter))
    })
}

/// Fails if the list is not empty, and prints it.
fn none(found: &[String], what: &str) {
    assert!(found.is_empty(), "{what}:\n{}", found.join("\n"));
}
