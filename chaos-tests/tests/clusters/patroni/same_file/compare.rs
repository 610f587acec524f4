//! Compares both clusters, and lists the intended differences with their reasons.

use super::course::Seen;
use super::look::Look;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// An intended difference: the item, both values (`*` for any), and the reason.
type Meant = (&'static str, &'static str, &'static str, &'static str);

const EXPLAINED: &[Meant] = &[
    (
        "config.garden.auto_reinit",
        "-",
        "true",
        "members of a new cluster repair themselves",
    ),
    ("wal_retrieve_retry_interval", "5000", "250", SOONER),
    (
        "primary_conninfo",
        "*",
        "",
        "a primary has no source here; Patroni leaves the last one in its file",
    ),
    (
        "primary_slot_name",
        "*",
        "",
        "a primary has no source here; Patroni leaves the last one in its file",
    ),
    (
        "restore_command",
        "",
        "*",
        "it stands in the file of a primary, too, which does not use it",
    ),
    (
        "hot_standby_feedback",
        "off",
        "on",
        "permanent logical slots need it on standbys; Patroni sets it later",
    ),
    (
        "synchronous_standby_names",
        "*",
        "__patroni_strict_sync_replica_placeholder__",
        "a standby has names in force, so that a promotion by hand acknowledges nothing alone",
    ),
];
const SOONER: &str = "a standby connects again at once after a restart of the primary, unless the owner says otherwise";

fn why(item: &str, theirs: &str, ours: &str) -> Option<&'static str> {
    let fits = |(what, a, b, _): &&Meant| {
        *what == item && (*a == "*" || *a == theirs) && (*b == "*" || *b == ours)
    };
    let wrapped = format!("file=%f command='{}'; ", theirs.replace('\'', r"'\''"));
    if item == "restore_command" && ours.starts_with(&wrapped) {
        return Some("a standby runs the same command with a time limit");
    }
    EXPLAINED.iter().find(fits).map(|(.., why)| *why)
}

/// Why only our cluster has the key `/failsafe`. That is intended only if the file says nothing about `failsafe_mode`.
fn failsafe_by_default(item: &str, theirs: &str, ours: &Seen) -> Option<&'static str> {
    let mut items = ours.looks.iter().flat_map(|(_, look)| look.keys());
    let meant = item.starts_with("failsafe.")
        && theirs == "-"
        && !items.any(|(_, item)| item == "config.failsafe_mode");
    meant.then_some("failsafe mode is on unless the owner says otherwise")
}

/// The explanation if the control tools' outputs differ only in wording. Their exit codes are compared, too.
fn in_other_words(place: &str, theirs: &str, ours: &str) -> Option<&'static str> {
    if !place.starts_with("control tool") {
        return None;
    }
    let advice = ["; Note: ", "; Hint: "].map(|begins| ours.find(begins));
    let plain = advice.iter().flatten().min().map(|at| ours.split_at(*at).0);
    if plain == Some(theirs) {
        return Some("gardenctl adds notes and hints");
    }
    let refused = theirs.contains("Retrying (Retry(") && ours.contains("connection error");
    refused.then_some("both cannot connect, and tell it as their libraries do")
}

/// Equivalent script arguments that Patroni and garden-agent spell differently, each with the reason.
const SAME_WORDS: [(&str, &str, &str); 2] = [
    (
        "host=/var/run/postgresql ",
        "",
        "a psql of another build has another default for it",
    ),
    (
        "on_stop demoted",
        "on_stop primary",
        "after a switchover, Patroni tells one or the other",
    ),
];

/// Why a script was called with other arguments, or more often.
fn called_otherwise(
    place: &str,
    call: &str,
    ours: &str,
    last: &[Option<&Look>; 2],
) -> Option<&'static str> {
    if !place.ends_with(" calls") {
        return None;
    }
    if call.contains("garden.history") && ours == "called" {
        return Some("the agent looks whether the archive has a timeline that no leader had");
    }
    if call.contains("RECOVERYHISTORY") && ours == "-" {
        return Some("a promotion does not wait for history files that are known");
    }
    let same = SAME_WORDS.iter().find(|(one, other, _)| {
        let plain = |call: &str| call.replace(one, other);
        let called = |look: &Option<&Look>| {
            let mut calls = look.iter().flat_map(|look| look.keys());
            calls.any(|(at, other)| at == place && plain(other) == plain(call))
        };
        last.iter().all(called)
    });
    same.map(|(.., why)| *why)
}

/// A connection string means the same in any order, and with or without the default that Patroni adds from PostgreSQL
/// 17 on.
fn in_one_order(value: &str) -> String {
    let mut words: Vec<&str> = value.split(' ').collect();
    words.retain(|word| *word != "sslnegotiation=postgres");
    words.sort_unstable();
    words.join(" ")
}

/// Prints the differences, and returns the number of unexplained ones.
pub fn print(file: &Path, theirs: &Seen, ours: &Seen) -> usize {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let mut compared = 0;
    let mut rows: BTreeMap<(&str, &str, &str, &str), Vec<&str>> = BTreeMap::new();
    let steps = |seen: &Seen| seen.looks.iter().map(|(step, _)| *step).collect::<Vec<_>>();
    let reached = (steps(theirs).join(", "), steps(ours).join(", "));
    if reached.0 != reached.1 {
        rows.insert(("course", "steps", &reached.0, &reached.1), Vec::new());
    }
    for (step, theirs) in &theirs.looks {
        let Some((_, ours)) = ours.looks.iter().find(|(other, _)| other == step) else {
            continue;
        };
        let items: BTreeSet<_> = theirs.keys().chain(ours.keys()).collect();
        for key in items {
            compared += 1;
            let value = |look: &'_ super::look::Look| look.get(key).cloned();
            let order = key.1 == "primary_conninfo";
            let same = match (value(theirs), value(ours)) {
                (Some(theirs), Some(ours)) if order => in_one_order(&theirs) == in_one_order(&ours),
                (theirs, ours) => theirs == ours,
            };
            if !same {
                let theirs = theirs.get(key).map_or("-", String::as_str);
                let ours = ours.get(key).map_or("-", String::as_str);
                rows.entry((&key.0, &key.1, theirs, ours))
                    .or_default()
                    .push(step);
            }
        }
    }
    println!(
        "\n## {name}\n{} steps of Patroni, {} of ours, {compared} values",
        theirs.looks.len(),
        ours.looks.len()
    );
    let last = [theirs, ours].map(|seen| seen.looks.last().map(|(_, look)| look));
    let our_cluster = ours;
    let mut open = 0;
    for ((place, item, theirs, ours), steps) in &rows {
        let why = why(item, theirs, ours)
            .or_else(|| failsafe_by_default(item, theirs, our_cluster))
            .or_else(|| in_other_words(place, theirs, ours))
            .or_else(|| called_otherwise(place, item, ours, &last));
        open += usize::from(why.is_none());
        println!(
            "* {place}, {item}: Patroni `{theirs}`, ours `{ours}` [{}] {}",
            steps.join(", "),
            why.unwrap_or("OPEN")
        );
    }
    for (program, seen) in [("Patroni", theirs), ("ours", ours)] {
        println!("complaints of {program}:");
        seen.complaints
            .iter()
            .for_each(|line| println!("    {line}"));
    }
    println!(
        "RESULT {name}: {compared} values, {} differences, {open} open{}",
        rows.len(),
        if ours.streamed {
            ""
        } else {
            "; no standby has joined"
        }
    );
    open
}
