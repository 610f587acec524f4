//! Each decision about leadership is made in one place. The agent and the models need these actions and transactions,
//! so Rust's privacy cannot keep other rules from using them. Likewise, each part of `Memory` has one owner.

use super::{files, none, read, root, shown, uses};
use std::path::PathBuf;

/// Code without white space, and the only paths below `rules/` that may contain it. Nothing in `judge/` may.
const PLACES: &[(&[&str], &[&str])] = &[
    (
        &["Action::Arm", "Action::Disarm"],
        &["steps/fence/deadline.rs"],
    ),
    (
        &["Reason::LostLock{", "Reason::NoLock", "StopReason::Offline"],
        &["steps/fence/mod.rs"],
    ),
    (
        &["stop_for("],
        &[
            "steps/fence/mod.rs",
            "steps/stop.rs",
            "steps/release.rs",
            "rejoin.rs",
        ],
    ),
    (&["seen.peers", "Action::AskPeers"], &["steps/peers.rs"]),
    (&["successor::search("], &["give_way/mod.rs"]),
    (
        &["transactions::release(", "stepping_down=Some"],
        &["steps/release.rs"],
    ),
    (
        &[
            "transactions::claim(",
            "transactions::fenced_claim(",
            "transactions::inherit(",
            "transactions::finish_bootstrap(",
        ],
        &["steps/claim/mod.rs"],
    ),
    (
        &["start(Job::Stop", "stop::abort(", "Action::Fence"],
        &[
            "steps/fence/mod.rs",
            "steps/stop.rs",
            "steps/release.rs",
            "handover",
            "shutdown.rs",
            "empty.rs",
            "finished.rs",
            "reverted.rs",
            "lead/standby_cluster.rs",
        ],
    ),
    (&["start(Job::Rewind"], &["rejoin.rs"]),
    (&["memory.handover"], &["handover"]),
    (&["Action::Configure"], &["steps/configure.rs"]),
    (
        &[
            "start(Job::StartStandby",
            "start(Job::Follow",
            "start(Job::Restart",
            "start(Job::CopySlots",
            "start(Job::Clone",
            "start(Job::Reinitialize",
        ],
        &["steps/upstream.rs"],
    ),
];

/// The parts of `Memory` that several rules change. Their fields are private, and no rule may replace them as a whole.
const OWN_THEMSELVES: &[&str] = &[
    "bootstrap",
    "candidacy",
    "doubt",
    "etcd",
    "leader_request",
    "leading",
    "logical_slots",
    "own_wal",
    "race",
    "recovered",
    "rejoin",
    "requests",
    "role",
    "server",
    "stalls",
    "starts",
    "stream",
    "suspicion",
    "sync",
];

/// The other parts of `Memory`, and the one path below `rules/` that may change each.
const OWNERS: &[(&str, &str)] = &[
    ("aborts", "give_way"),
    ("began", "decide.rs"),
    ("by_hand", "steps/by_hand.rs"),
    ("checkpoint", "housekeeping/mod.rs"),
    ("epoch_seen", "steps/epochs.rs"),
    ("fencing", "steps/fence"),
    ("handover", "handover"),
    ("hold", "hold"),
    ("housekeeping", "housekeeping"),
    ("last_rule", "decide.rs"),
    ("leader_failed_at", "give_way/crash.rs"),
    ("leaving_sync", "shutdown.rs"),
    ("paused_at", "decide.rs"),
    ("preparation", "preparation"),
    ("promotion", "lead/promotion"),
    ("reads", "steps/reads.rs"),
    ("seen_job", "finished.rs"),
    ("senders", "steps/senders.rs"),
    ("stepping_down", "steps/release.rs"),
    ("trouble", "health.rs"),
    ("was_paused", "decide.rs"),
    ("without_etcd_at", "steps/doubt.rs"),
];

/// The parts that only the methods of `Memory` itself change.
const OWNED_BY_MEMORY: &[&str] = &["last_locked"];

/// How the names begin of the standard library's methods that change an option or a collection.
const STANDARD_CHANGES: &str =
    "take replace insert get_or_insert clear push pop remove retain extend entry clone_from";

#[test]
fn each_decision_has_one_place() {
    let rules = root().join("proto/src/core/rules");
    let sources = sources(&["rules", "judge"]);
    let mut found = Vec::new();
    for (patterns, places) in PLACES {
        for pattern in *patterns {
            let users: Vec<_> = sources
                .iter()
                .filter(|(_, code)| code.contains(pattern))
                .collect();
            assert!(
                !users.is_empty(),
                "{pattern} was renamed: update this table"
            );
            for (path, _) in users {
                if !places
                    .iter()
                    .any(|place| path.starts_with(rules.join(place)))
                {
                    found.push(format!("{}: {pattern} belongs in {places:?}", shown(path)));
                }
            }
        }
    }
    for (path, code) in &sources {
        // `judge/` calls the observation `o`, and gets responses only with a limit for their age.
        if code.contains("o.peers") {
            found.push(format!("{}: use `recent_statuses`", shown(path)));
        }
    }
    none(&found, "decided in a second place");
}

#[test]
fn each_part_of_memory_has_one_owner() {
    let code: String = sources(&["seen/memory"])
        .into_iter()
        .map(|(_, code)| code)
        .collect();
    let mut listed: Vec<_> = OWNERS
        .iter()
        .map(|(part, _)| part)
        .chain(OWN_THEMSELVES)
        .chain(OWNED_BY_MEMORY)
        .collect();
    let mut found = Vec::new();
    for field in fields(&code, "Memory").split(',') {
        let declaration = field.rsplit(']').next().unwrap_or(field);
        let Some((name, kind)) = declaration.split_once(':') else {
            continue;
        };
        let part = name.rsplit(|c| !is_word(c)).next().unwrap_or(name);
        let owners = listed.extract_if(.., |name| **name == part).count();
        if owners != 1 {
            found.push(format!("{part} has {owners} owners"));
        }
        if OWN_THEMSELVES.contains(&part) && uses(fields(&code, kind), "pub") {
            found.push(format!("{part} owns itself, but {kind} has a public field"));
        }
    }
    found.extend(listed.iter().map(|part| format!("{part} is no part")));
    none(&found, "update the owners of Memory");
}

#[test]
fn only_its_owner_changes_a_part_of_memory() {
    let rules = root().join("proto/src/core/rules");
    let transitions = transitions();
    let mut found = Vec::new();
    for (path, code) in sources(&["rules", "judge"]) {
        for (part, change) in changes(&code, &transitions) {
            let is_owner =
                |(name, owner): &(&str, &str)| *name == part && path.starts_with(rules.join(owner));
            let is_transition = change != Change::Assignment && OWN_THEMSELVES.contains(&part);
            if !is_transition && !OWNERS.iter().any(is_owner) {
                found.push(format!("{}: {change:?} of {part}", shown(&path)));
            }
        }
        // Under another name, the changes would not be found.
        let is_whole = |(at, text): (usize, &str)| !code[at + text.len()..].starts_with('.');
        if uses(&code, "mut Memory") || code.match_indices("&mut cx.memory").any(is_whole) {
            found.push(format!("{}: borrows all of Memory", shown(&path)));
        }
    }
    none(&found, "changed by another module than its owner");
}

#[test]
fn changes_of_memory_are_distinguished_from_reads() {
    let check = |code: &str, expected: Option<Change>| {
        let code = compact(code);
        let found = changes(&code, &["begin".to_owned()]);
        assert_eq!(found, expected.map(|it| ("a", it)).as_slice(), "{code}");
    };
    check("cx.memory.a = 1;", Some(Change::Assignment));
    check("else { m.a.b |= c }", Some(Change::Assignment));
    check("(cx.memory.a, b) = c;", Some(Change::Assignment));
    check("mem::take(&mut cx.memory.a)", Some(Change::Assignment));
    check("f(&mut self.memory.a.b)", Some(Change::Borrow));
    check("cx\n.memory\n.a.as_mut()?.b = 1", Some(Change::Call));
    check("(cx.memory.a).begin(now)", Some(Change::Call));
    check("cx.memory.a.take_if(f)", Some(Change::Call));
    check("cx.memory.a == b || cx.memory.a <= c", None);
    check("_ if cx.memory.a => cx.memory.a.is_some()", None);
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Change {
    Assignment,
    Borrow,
    Call,
}

/// The parts of `Memory` that this compact code changes.
fn changes<'a>(code: &'a str, transitions: &[String]) -> Vec<(&'a str, Change)> {
    let mut found = Vec::new();
    for (at, name) in code
        .match_indices("memory.")
        .chain(code.match_indices("m."))
    {
        let (before, rest) = (&code[..at], &code[at + name.len()..]);
        let part = rest.split(|c| !is_word(c)).next().unwrap_or(rest);
        if before.ends_with(is_word) || rest[part.len()..].starts_with('(') {
            continue;
        }
        let before = before.trim_end_matches(|c| is_word(c) || c == '.');
        let after = rest.trim_start_matches(|c| is_word(c) || ".)".contains(c));
        let method = rest[..rest.len() - after.len()]
            .rsplit('.')
            .next()
            .unwrap_or_default();
        let mutates = method.ends_with("_mut")
            || STANDARD_CHANGES.split(' ').any(|it| method.starts_with(it))
            || transitions.iter().any(|it| it == method);
        // This skips the rest of a tuple, and the operator of a compound assignment.
        let sign = after.trim_start_matches(|c| is_word(c) || ".,)+-*/|&^".contains(c));
        let assigns = sign.starts_with('=') && !sign[1..].starts_with(['=', '>']);
        let replaces = ["take(&mut ", "replace(&mut ", "swap(&mut "];
        if assigns || replaces.iter().any(|it| before.ends_with(it)) {
            found.push((part, Change::Assignment));
        } else if before.ends_with("&mut ") {
            found.push((part, Change::Borrow));
        } else if mutates && after.starts_with('(') {
            found.push((part, Change::Call));
        }
    }
    found
}

/// The names of the methods that may change a part of `Memory`.
fn transitions() -> Vec<String> {
    let mut names = Vec::new();
    for (_, code) in sources(&["seen/memory", "judge"]) {
        for (at, _) in code.match_indices("(&mut self") {
            names.extend(code[..at].rsplit(' ').next().map(str::to_owned));
        }
    }
    names
}

/// The text of the fields of a struct in compact code.
fn fields<'a>(code: &'a str, name: &str) -> &'a str {
    let between = |open, close| {
        let (_, rest) = code.split_once(&format!("struct {name}{open}"))?;
        rest.split(close).next()
    };
    between('{', '}')
        .or_else(|| between('(', ';'))
        .unwrap_or_else(|| panic!("{name} is no struct in seen/memory"))
}

/// The compact code in these folders of the core, without tests and invariants, which decide nothing.
fn sources(folders: &[&str]) -> Vec<(PathBuf, String)> {
    let core = root().join("proto/src/core");
    let skipped = ["tests.rs", "/tests/", "fixture.rs", "invariants.rs"];
    let mut sources = Vec::new();
    for path in files(&["rs"]) {
        if folders.iter().any(|it| path.starts_with(core.join(it)))
            && !skipped.iter().any(|it| shown(&path).contains(it))
        {
            let text = read(&path);
            // `#[cfg(test)] mod tests;` may precede the shipped code.
            let shipped = text.split("#[cfg(test)]\nmod tests {").next();
            sources.push((path, compact(shipped.unwrap_or_default())));
        }
    }
    sources
}

/// Code without comment lines, and with white space only between two words.
fn compact(text: &str) -> String {
    let lines = text.lines().filter(|line| !line.trim().starts_with("//"));
    let mut code = String::new();
    for piece in lines.flat_map(str::split_whitespace) {
        if code.ends_with(is_word) && piece.starts_with(is_word) {
            code.push(' ');
        }
        code.push_str(piece);
    }
    code
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}
