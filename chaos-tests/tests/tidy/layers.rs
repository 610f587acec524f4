//! Checks the imports of the shipped crates: the layers of `proto/src/core`, and cycles.

use super::{files, none, read, root, shown};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;

/// The layers, the lowest one first.
const LAYERS: [&str; 5] = ["seen", "judge", "reason", "decision", "rules"];

const SHIPPED: [&str; 8] = [
    "proto/src",
    "proto/backup/src",
    "proto/report/src",
    "agent/src",
    "agent/client/src",
    "agent/config/src",
    "agent/ctl/src",
    "agent/guardian/src",
];

/// In these folders, single files must not form a cycle either.
const STRICT: [&str; 5] = [
    "proto/src/core/seen",
    "proto/src/core/judge",
    "proto/src/core/rules",
    "agent/config/src",
    "agent/config/src/effective",
];

/// An import: the file, its module, and the path that it imports, both relative to the crate.
struct Import {
    file: String,
    from: Vec<String>,
    to: Vec<String>,
}

fn imports(sources: &str) -> Vec<Import> {
    let sources = root().join(sources);
    let mut found = Vec::new();
    for path in files(&["rs"]) {
        let Ok(inside) = path.strip_prefix(&sources) else {
            continue;
        };
        let from = module(inside);
        if from.is_empty() || from.iter().any(|part| part == "tests" || part == "fixture") {
            continue;
        }
        let text = read(&path);
        let text = text
            .split("#[cfg(test)]\nmod tests {")
            .next()
            .unwrap_or_default();
        let code = text.lines().filter_map(|line| line.split("//").next());
        for named in paths(&code.collect::<Vec<_>>().join(" ")) {
            let file = shown(&path);
            let from = from.clone();
            let to = resolved(&from, &named);
            found.push(Import { file, from, to });
        }
    }
    assert!(found.len() > 10, "the imports were not found");
    found
}

/// `judge/election/verdict.rs` is `judge::election::verdict`, and `judge/mod.rs` is `judge`.
fn module(file: &Path) -> Vec<String> {
    let parts = file.with_extension("");
    let parts = parts.iter().map(|part| part.to_string_lossy().into_owned());
    parts.filter(|part| part != "mod").collect()
}

/// Turns a path that begins with `super` or `crate` into one that is relative to the crate.
fn resolved(from: &[String], named: &[String]) -> Vec<String> {
    if let [root, rest @ ..] = named
        && root == "crate"
    {
        return rest.to_vec();
    }
    let up = named.iter().take_while(|part| *part == "super").count();
    let stays = from.len().saturating_sub(up);
    let below = named.iter().skip(up);
    from.iter().take(stays).chain(below).cloned().collect()
}

/// All paths to other modules in the code. Paths in braces are listed one by one.
fn paths(code: &str) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    for start in ["super::", "crate::"] {
        for (at, _) in code.match_indices(start) {
            let before = code.get(..at).and_then(|text| text.chars().next_back());
            if !before.is_some_and(|c| c == ':' || c.is_alphanumeric() || c == '_') {
                take_paths(code.get(at..).unwrap_or_default(), &[], &mut found);
            }
        }
    }
    found
}

/// Reads one path or a group of them, and returns the text after it.
fn take_paths<'a>(mut code: &'a str, before: &[String], found: &mut Vec<Vec<String>>) -> &'a str {
    let mut path = before.to_vec();
    loop {
        code = code.trim_start();
        if let Some(group) = code.strip_prefix('{') {
            code = group;
            while !code.trim_start().starts_with('}') && !code.is_empty() {
                code = take_paths(code, &path, found).trim_start();
                code = code.strip_prefix(',').unwrap_or(code);
            }
            return code.trim_start().strip_prefix('}').unwrap_or_default();
        }
        let name = code.find(|c: char| !c.is_alphanumeric() && c != '_');
        let (name, rest) = code.split_at(name.unwrap_or(code.len()));
        path.push(name.to_owned());
        match rest.strip_prefix("::") {
            Some(rest) => code = rest,
            None => {
                found.push(path);
                // `as other`, or the rest of an expression.
                let end = rest.find([',', '}', ';']).unwrap_or(rest.len());
                return rest.get(end..).unwrap_or_default();
            }
        }
    }
}

#[test]
fn no_import_runs_upward() {
    let layer = |module: &[String]| match module {
        [core, name, ..] if core == "core" => LAYERS.iter().position(|layer| layer == name),
        _ => None,
    };
    let upward = imports("proto/src").into_iter().filter(|import| {
        let (from, to) = (layer(&import.from), layer(&import.to));
        from.zip(to).is_some_and(|(from, to)| to > from)
    });
    let upward = upward.map(|import| format!("{}: {}", import.file, import.to.join("::")));
    none(&upward.collect::<Vec<_>>(), "imports from a layer above");
}

#[test]
fn no_folder_is_part_of_an_import_cycle() {
    let mut found = Vec::new();
    for sources in SHIPPED {
        let graph = between_siblings(&imports(sources));
        for module in graph.keys() {
            let path = format!("{sources}/{module}");
            let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
            if (root().join(&path).is_dir() || STRICT.contains(&parent))
                && let Some(cycle) = cycle(&graph, module)
            {
                found.push(format!("{sources}: {cycle}"));
            }
        }
    }
    none(&found, "import cycles");
}

/// For each module, the modules with the same parent that it or its submodules import.
type Graph = BTreeMap<String, BTreeSet<String>>;

fn between_siblings(imports: &[Import]) -> Graph {
    let mut graph = Graph::new();
    for Import { from, to, .. } in imports {
        if let Some(at) = from.iter().zip(to).position(|(a, b)| a != b) {
            let imported = graph.entry(from[..=at].join("/")).or_default();
            imported.insert(to[..=at].join("/"));
        }
    }
    graph
}

/// The shortest chain of imports from `start` back to itself.
fn cycle(graph: &Graph, start: &str) -> Option<String> {
    let mut seen = BTreeSet::new();
    let mut pending = VecDeque::from([(start, start.to_owned())]);
    while let Some((module, chain)) = pending.pop_front() {
        for next in graph.get(module).into_iter().flatten() {
            let chain = format!("{chain} -> {next}");
            if next == start {
                return Some(chain);
            }
            if seen.insert(next) {
                pending.push_back((next, chain));
            }
        }
    }
    None
}

#[test]
fn a_cycle_through_submodules_is_found() {
    let pairs = [("a/x", "b/y/Item"), ("b/z", "a/w"), ("c", "a/x")];
    let graph = between_siblings(&pairs.map(|(from, to)| Import {
        file: String::new(),
        from: module(Path::new(from)),
        to: module(Path::new(to)),
    }));
    assert_eq!(cycle(&graph, "a").as_deref(), Some("a -> b -> a"));
    assert_eq!(cycle(&graph, "c"), None);
}

#[test]
fn paths_are_read_one_by_one() {
    let found = paths("use super::{a::B, c::{self, D as E}}; x(crate::core::seen::F(1))");
    let found: Vec<String> = found.iter().map(|path| path.join("::")).collect();
    let wanted = [
        "super::a::B",
        "super::c::self",
        "super::c::D",
        "crate::core::seen::F",
    ];
    assert_eq!(found, wanted);
    let from = ["judge", "election"].map(str::to_owned);
    let to = ["super", "lag", "x"].map(str::to_owned);
    assert_eq!(resolved(&from, &to), ["judge", "lag", "x"]);
}
