//! Generates two pages about the agent's decision rules from the source code. Users get each rule's meaning (the comment
//! on its variant); contributors get the functions that apply it, and the tests that mention it.

use super::{files, read, root};
use proto::core::reason::{ABOUT_RULES, Cause};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

/// How many tests the page names for one rule at most.
const TESTS_MAX: usize = 2;

/// One rule, as `reason/mod.rs` defines it.
struct Rule {
    id: String,
    variant: String,
    /// The comment above the variant.
    meaning: String,
}

/// The rules in groups, in the order of `reason/mod.rs`, which has a plain comment above each group.
fn groups(text: &str) -> Vec<(String, Vec<Rule>)> {
    let (_, list) = text
        .split_once("\nreasons! {")
        .expect("the list of the rules");
    let mut groups: Vec<(String, Vec<Rule>)> = Vec::new();
    let mut meaning = String::new();
    for line in list
        .lines()
        .map(str::trim)
        .filter(|line| !line.starts_with("#["))
    {
        if let Some(comment) = line.strip_prefix("/// ") {
            let space = if meaning.is_empty() { "" } else { " " };
            meaning = format!("{meaning}{space}{comment}");
        } else if let Some(title) = line.strip_prefix("// ") {
            groups.push((title.trim_end_matches('.').to_owned(), Vec::new()));
        } else if let Some((head, rest)) = line.split_once(" = \"") {
            let variant = head.split([' ', '{']).next().unwrap_or_default();
            let id = rest.split('"').next().unwrap_or_default();
            let (_, rules) = groups.last_mut().expect("a group before its first rule");
            rules.push(Rule {
                id: id.to_owned(),
                variant: variant.to_owned(),
                meaning: std::mem::take(&mut meaning),
            });
        }
    }
    groups
}

/// A function in the sources, with its text.
struct Function {
    file: String,
    name: String,
    is_test: bool,
    text: String,
}

/// The functions of a file. The text of each one ends where the next one begins, which is exact enough here.
fn functions(path: &Path, base: &Path) -> Vec<Function> {
    let file = path.strip_prefix(base).expect("a file below its base");
    let mut found: Vec<Function> = Vec::new();
    let mut attribute = false;
    for line in read(path).lines() {
        let words = line.trim_start();
        attribute |= words.starts_with("#[test]");
        let words = words.strip_prefix("pub").map_or(words, |rest| {
            rest.split_once("fn ")
                .map_or(rest, |(before, _)| &rest[before.len()..])
        });
        if let Some(rest) = words.strip_prefix("fn ") {
            let name = rest.split(['(', '<']).next().unwrap_or_default();
            found.push(Function {
                file: file.display().to_string(),
                name: name.to_owned(),
                is_test: std::mem::take(&mut attribute),
                text: String::new(),
            });
        }
        if let Some(function) = found.last_mut() {
            function.text.push_str(line);
            function.text.push('\n');
        }
    }
    found
}

/// Whether the text has `Reason::Variant` as a whole: neither `StopReason::…` nor a longer name.
fn builds(text: &str, variant: &str) -> bool {
    let name = format!("Reason::{variant}");
    let letter = |c: char| c.is_alphanumeric() || c == '_';
    text.match_indices(&name).any(|(at, _)| {
        let before = text[..at].chars().next_back();
        let after = text[at + name.len()..].chars().next();
        !before.is_some_and(letter) && !after.is_some_and(letter)
    })
}

/// The functions of all files below `dir`, by the names of the files.
fn functions_below(dir: &Path) -> Vec<Function> {
    let mut paths = files(dir, "rs");
    paths.sort();
    paths.retain(|path| !path.ends_with("reason/mod.rs") && !path.ends_with("reason/advice.rs"));
    paths.iter().flat_map(|path| functions(path, dir)).collect()
}

/// All rules of the code, in their groups.
fn all_groups() -> Vec<(String, Vec<Rule>)> {
    let sources = files(&root().join("proto/src/core"), "rs");
    let reason = sources.iter().find(|path| path.ends_with("reason/mod.rs"));
    groups(&read(reason.expect("the rules' own file")))
}

/// The tables for users, one for each group.
pub fn rules(sentences: &BTreeMap<&str, &str>) -> String {
    let mut text = String::new();
    for (title, rules) in all_groups() {
        let head = "| rule | sentence | meaning | what to do |\n|---|---|---|---|";
        writeln!(text, "\n## {title}\n\n{head}").expect("text");
        for Rule { id, meaning, .. } in rules {
            let sentence = sentences
                .get(id.as_str())
                .expect("each rule has a sentence");
            let (sentence, advice) = (sentence.replace('|', "\\|"), advice(&id));
            writeln!(text, "| `{id}` | {sentence} | {meaning} | {advice} |").expect("text");
        }
    }
    text
}

/// The table for contributors: where each rule is decided and tested.
pub fn sources() -> String {
    let dirs = ["proto/src/core", "proto/tests", "proto/sim/tests"];
    let all = dirs
        .iter()
        .flat_map(|dir| functions_below(&root().join(dir)));
    let all: Vec<Function> = all.collect();
    let mut text = String::from("| rule | decided in | test |\n|---|---|---|\n");
    for rule in all_groups().iter().flat_map(|(_, rules)| rules) {
        let (place, test) = (places(&all, rule), shown_by(&all, rule));
        writeln!(text, "| `{}` | {place} | {test} |", rule.id).expect("text");
    }
    text
}

/// The advice for an operator who sees this decision rule; empty if there is none.
fn advice(rule: &str) -> &'static str {
    let row = ABOUT_RULES.iter().find(|(of, _)| *of == rule);
    row.map_or("", |(_, advice)| *advice)
}

/// The causes of failures, and what to do about each.
pub fn about_servers() -> String {
    let mut text = String::from("| cause | meaning | what to do |\n|---|---|---|\n");
    for cause in Cause::ALL {
        let (id, meaning, advice) = (cause.id(), cause.meaning(), cause.advice());
        writeln!(text, "| `{id}` | {meaning} | {advice} |").expect("text");
    }
    text
}

/// The source files and functions that make a decision with this rule.
fn places(all: &[Function], rule: &Rule) -> String {
    let mut by_file: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for function in all {
        let test = function.is_test || function.file.contains("tests");
        if !test && builds(&function.text, &rule.variant) {
            by_file
                .entry(&function.file)
                .or_default()
                .push(format!("`{}`", function.name));
        }
    }
    assert!(!by_file.is_empty(), "nothing decides {}", rule.id);
    let places = by_file
        .iter()
        .map(|(file, names)| format!("{file}: {}", names.join(", ")));
    places.collect::<Vec<_>>().join("; ")
}

/// The tests that mention the rule. If there are none, a link to the simulator, which fails unless it reaches every
/// rule.
fn shown_by(all: &[Function], rule: &Rule) -> String {
    let id = format!("\"{}\"", rule.id);
    let named = all.iter().filter(|function| {
        function.is_test && (function.text.contains(&id) || builds(&function.text, &rule.variant))
    });
    let named = named.take(TESTS_MAX).map(|function| {
        let file = function.file.rsplit('/').next().unwrap_or_default();
        format!("`{file}::{}`", function.name)
    });
    let named: Vec<String> = named.collect();
    match named.is_empty() {
        true => "[simulator](simulator.md#coverage)".to_owned(),
        false => named.join(", "),
    }
}
