//! Files and guarantees that a comment mentions must exist, and no comment may say that something is unfinished.

use super::{files, is_a_rule, none, read, root, shown, uses};
use std::path::PathBuf;

/// The comment lines of a file, with their numbers.
fn comments(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text.lines().enumerate();
    lines.filter_map(|(at, line)| Some((at + 1, line.trim_start().strip_prefix("//")?)))
}

#[test]
fn nothing_is_left_to_do() {
    let marks = ["TODO", "FIXME", "XXX"];
    let mut found = Vec::new();
    for path in files(&["rs", "sh"]).iter().filter(|path| !is_a_rule(path)) {
        // Only comments count. A generated configuration contains FIXME for its owner.
        let is_rust = path.extension().is_some_and(|e| e == "rs");
        let comment = if is_rust { "//" } else { "#" };
        for (number, line) in read(path).lines().enumerate() {
            let remark = line.split_once(comment).map_or("", |(_, remark)| remark);
            if marks.iter().any(|mark| uses(remark, mark)) {
                found.push(format!("{}:{}: {}", shown(path), number + 1, line.trim()));
            }
        }
    }
    none(&found, "unfinished");
}

/// Patroni asks for a bug report in some situations that have an ordinary cause. Our messages name the cause.
#[test]
fn no_source_contains_patronis_request_for_a_bug_report() {
    let sources = files(&["rs"]).into_iter().filter(|path| !is_a_rule(path));
    let found = sources.filter(|path| read(path).contains("please report it as a BUG"));
    none(
        &found.map(|path| shown(&path)).collect::<Vec<_>>(),
        "name the cause instead",
    );
}

/// Comments refer to guarantees by number (S1, L10). One page defines them all.
#[test]
fn numbers_of_guarantees_are_defined() {
    let page = read(&root().join("docs/explanation/guarantees.md"));
    let defined = |id: &str| {
        let row = format!("| {id} |");
        page.lines().any(|line| line.starts_with(&row))
    };
    let mut used = 0;
    let mut unknown = Vec::new();
    for path in files(&["rs"]) {
        for (number, comment) in comments(&read(&path)) {
            let words = comment.split(|c: char| !c.is_ascii_alphanumeric());
            for id in words.filter(|word| is_number_of_a_guarantee(word)) {
                used += 1;
                if !defined(id) {
                    unknown.push(format!("{}:{number}: {id}", shown(&path)));
                }
            }
        }
    }
    none(&unknown, "not in guarantees.md");
    assert!(used > 100, "comments use the numbers: {used}");
}

fn is_number_of_a_guarantee(word: &str) -> bool {
    let digits = word.strip_prefix(['S', 'L']).unwrap_or_default();
    let digits = digits.strip_suffix('x').unwrap_or(digits);
    matches!(digits.len(), 1 | 2) && digits.bytes().all(|b| b.is_ascii_digit())
}

/// Every page or source file that a comment mentions must exist.
#[test]
fn files_that_are_named_exist() {
    let there = files(&["md", "rs"]);
    let exists = |name: &String| there.iter().any(|path| path.ends_with(name));
    let mut missing = Vec::new();
    for path in files(&["rs", "sh"]).iter().filter(|path| !is_a_rule(path)) {
        for (number, comment) in comments(&read(path)) {
            for name in names_of_files(comment).filter(|name| !exists(name)) {
                missing.push(format!("{}:{number}: {name}", shown(path)));
            }
        }
    }
    none(&missing, "no such files");
}

/// The paths of pages and source files in a comment. `{a,b}.rs` means two files.
fn names_of_files(comment: &str) -> impl Iterator<Item = String> {
    let words = comment.split('`').flat_map(str::split_whitespace);
    let ends = |word: &&str| word.ends_with(".md") || word.ends_with(".rs");
    let edges = |c: char| !c.is_ascii_alphanumeric() && c != '{';
    let words = words.map(move |word| word.trim_matches(edges)).filter(ends);
    words.flat_map(|word| match word.split_once('{') {
        Some((before, rest)) => {
            let (names, after) = rest.split_once('}').unwrap_or_default();
            let whole = |name: &str| format!("{before}{name}{after}");
            names.split(',').map(whole).collect()
        }
        None => vec![word.to_owned()],
    })
}

#[test]
fn names_with_braces_are_taken_apart() {
    let found: Vec<String> = names_of_files("see `a/{b,c}.rs`, d.md.").collect();
    assert_eq!(found, ["a/b.rs", "a/c.rs", "d.md"]);
    assert!(PathBuf::from("x/a/b.rs").ends_with("a/b.rs"));
}
