//! Checks the layers of `proto/src/core`: no module imports from a higher layer, and the modules of one layer do not
//! import each other in a circle.

use super::{files, none, read, root, shown};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The layers, the lowest one first.
const LAYERS: [&str; 5] = ["seen", "judge", "reason", "decision", "rules"];

/// An import: the file, its module, and the path that it imports, both relative to `core`.
struct Import {
    file: String,
    from: Vec<String>,
    to: Vec<String>,
}

fn imports() -> Vec<Import> {
    let core = root().join("proto/src/core");
    let mut found = Vec::new();
    for path in files(&["rs"]) {
        let Ok(inside) = path.strip_prefix(&core) else {
            continue;
        };
        let from = module(inside);
        if from.is_empty() || from.iter().any(|part| part == "tests" || part == "fixture") {
            continue;
        }
        let text = read(&path);
        let text = text.split("#[cfg(test)]").next().unwrap_or_default();
        let code = text.lines().filter_map(|line| line.split("//").next());
        for named in paths(&code.collect::<Vec<_>>().join(" ")) {
            let file = shown(&path);
            let from = from.clone();
            let to = resolved(&from, &named);
            found.push(Import { file, from, to });
        }
    }
    assert!(found.len() > 50, "the imports were not found");
    found
}

/// `judge/election/verdict.rs` is `judge::election::verdict`, and `judge/mod.rs` is `judge`.
fn module(file: &Path) -> Vec<String> {
    let parts = file.with_extension("");
    let parts = parts.iter().map(|part| part.to_string_lossy().into_owned());
    parts.filter(|part| part != "mod").collect()
}

/// Turns a path that begins with `super` or `crate::core` into one that is relative to `core`.
fn resolved(from: &[String], named: &[String]) -> Vec<String> {
    if let [root, core, rest @ ..] = named
        && root == "crate"
        && core == "core"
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
    for start in ["super::", "crate::core::"] {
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
    let layer = |module: &[String]| {
        let first = module.first()?;
        LAYERS.iter().position(|layer| layer == first)
    };
    let upward = imports().into_iter().filter(|import| {
        let (from, to) = (layer(&import.from), layer(&import.to));
        from.zip(to).is_some_and(|(from, to)| to > from)
    });
    let upward = upward.map(|import| format!("{}: {}", import.file, import.to.join("::")));
    none(&upward.collect::<Vec<_>>(), "imports from a layer above");
}

#[test]
fn modules_import_each_other_in_no_circle() {
    let mut below: BTreeMap<(String, String), BTreeSet<(String, String)>> = BTreeMap::new();
    let names = |module: &[String]| Some((module.first()?.clone(), module.get(1)?.clone()));
    let all = imports();
    let known: BTreeSet<_> = all
        .iter()
        .filter_map(|import| names(&import.from))
        .collect();
    for import in &all {
        if let (Some(from), Some(to)) = (names(&import.from), names(&import.to))
            && from != to
            && known.contains(&to)
        {
            below.entry(from).or_default().insert(to);
        }
    }
    // Remove modules that import none of the remaining ones, until nothing is left, or only circles.
    while let Some(ground) = known_ground(&known, &below) {
        below.remove(&ground);
        below.values_mut().for_each(|modules| {
            modules.remove(&ground);
        });
        if below.is_empty() {
            return;
        }
    }
    let circles = below.iter().map(|((layer, module), others)| {
        let others: Vec<&str> = others.iter().map(|(_, other)| other.as_str()).collect();
        format!("{layer}/{module} needs {}", others.join(", "))
    });
    none(&circles.collect::<Vec<_>>(), "these need each other");
}

type Module = (String, String);

/// A module that others import, and that imports none of the remaining modules itself.
fn known_ground(
    known: &BTreeSet<Module>,
    below: &BTreeMap<Module, BTreeSet<Module>>,
) -> Option<Module> {
    let needed = |module: &&Module| below.values().any(|modules| modules.contains(*module));
    let free = |module: &&Module| below.get(*module).is_none_or(BTreeSet::is_empty);
    let mut ground = known.iter().filter(free);
    let ground = ground.find(|module| below.contains_key(*module) || needed(module));
    ground.cloned()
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
