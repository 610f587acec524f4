//! The coverage that a full run must reach: every rule of the core, every kind of fault, and the situations that the
//! simulator marks. Unreachable rules are listed with a reason, and reaching one of them is reported as an error.

use super::faults::Kind;
use proto::core::Reason;
use std::collections::BTreeMap;

/// Rules that no schedule can reach.
const OUT_OF_THE_WORLD: &[(&str, &str)] = &[
    ("etcd-split", "the world has one etcd"),
    ("wait-v2", "the world has no v2 store"),
    ("lives-in-v2", "the world has no v2 store"),
];

/// Rules that need a rare coincidence: a promotion is abandoned after `ttl`, and the faults that block one end sooner.
const SELDOM: &[&str] = &["promotion-stuck"];

/// Situations that the simulator counts, in which a safety mechanism takes effect.
const MARKS: &[(&str, &str)] = &[
    ("fenced-claim-won", "a takeover by cut-offs was committed"),
    (
        "old-primary-cut-off",
        "a primary that was cut off still ran",
    ),
    ("own-record-adopted", "an agent found its own record"),
    (
        "renewal-found-in-record",
        "a renewal of unknown outcome had been committed",
    ),
    ("lease-checked", "a lease was extended without a write"),
    ("lease-vouched", "a lease was extended without etcd"),
    (
        "vouch-refused",
        "a member saw something else than the leader",
    ),
    ("challenge-answered", "a leader that was doubted answered"),
    (
        "read-after-crash",
        "clients read what a crash recovery made visible",
    ),
    ("same-number-refused", "two timelines of one number met"),
    ("receiver-hangs", "a WAL receiver waited for nobody"),
    ("receiver-ended", "such a one was ended"),
    (
        "replays-after-start",
        "a standby was asked while it replayed what it had",
    ),
    (
        "rewound-without-source",
        "a rewound standby could not finish its start",
    ),
    ("promotion-hangs", "a promotion waited for the archive"),
    (
        "restore-given-up",
        "an agent ended a call of restore_command",
    ),
    (
        "archiver-given-up",
        "an agent ended a shutdown that waited for the archive",
    ),
    ("lookup-fails", "a WAL receiver had no address"),
    ("room-made", "a waiting session was terminated for a rewind"),
    ("reload-refused", "a reload was not carried out"),
    ("disk-reverted", "a disk went back in time"),
    ("wipe", "data was thrown away"),
    (
        "wal-ended",
        "a primary had written its shutdown checkpoint, and its archiver still worked",
    ),
    (
        "operator-asks-for-nonsense",
        "a person asked for what cannot be",
    ),
    (
        "member-forgotten",
        "an operator removed an absent member from the list",
    ),
    ("member-renamed", "a member started under a new name"),
    (
        "patroni-joins-or-leaves",
        "a member's software was exchanged",
    ),
    (
        "restore-noticed",
        "etcd was restored under agents that had seen its last state",
    ),
    (
        "response-to-a-write-lost",
        "a member was isolated just after its write was committed",
    ),
    (
        "killed-processes-remain",
        "killed processes waited for a disk that hung",
    ),
    ("long-checkpoint", "a checkpoint of a large database began"),
    (
        "consistent-and-closed",
        "a consistent standby accepted no connections",
    ),
    ("wal-restored", "the archive was ahead of the stream"),
    (
        "disk-replaced",
        "a member returned without its data and state",
    ),
    (
        "operator-follows-advice",
        "a person restored writes as gardenctl explain advises",
    ),
    ("page-damaged", "a page was damaged"),
    ("damage-confirmed", "an agent confirmed a damaged page"),
    ("clone-meets-damage", "a base backup met a damaged page"),
    ("table-rewritten", "a damaged table was rewritten"),
    ("job-failed", "a job failed"),
    ("operator-copies-anew", "a person had a member copied anew"),
];

/// Situations that are too rare to be required in every run. The table still shows them.
const RARE: &[&str] = &[
    "lost-its-way",
    "read-of-the-past",
    "wal-fork",
    "operator-names-candidate",
    "operator-resumes-again",
    "operator-changes-again",
    "operator-empties-directory",
    "bootstrap-set-aside",
    "old-primary-restarts",
    "stranger-starts",
];

/// Everything that must be reached, with descriptions.
fn wanted() -> impl Iterator<Item = (&'static str, &'static str)> {
    let rules = Reason::RULES.iter().copied();
    let faults = Kind::ALL.iter().map(|kind| (kind.text(), "a fault"));
    rules.chain(faults).chain(MARKS.iter().copied())
}

/// One line for each item that is required but was not reached, or was reached but is listed as unreachable.
pub fn gaps(reached: &BTreeMap<&'static str, u64>) -> Vec<String> {
    let out = |id: &str| OUT_OF_THE_WORLD.iter().any(|(known, _)| *known == id);
    let excused = |id: &str| SELDOM.contains(&id) || out(id);
    let missed = wanted()
        .filter(|(id, _)| !excused(id) && !reached.contains_key(id))
        .map(|(id, text)| format!("never reached: {id} ({text})"));
    let surprises = OUT_OF_THE_WORLD
        .iter()
        .filter(|(id, _)| reached.contains_key(id))
        .map(|(id, why)| format!("reached, although {why}: {id}"));
    missed.chain(surprises).collect()
}

/// The coverage table: how often each fault, counted situation and rule was reached.
pub fn table(reached: &BTreeMap<&'static str, u64>) -> String {
    let line = |id: &str| format!("{:>12}  {id}\n", reached.get(id).unwrap_or(&0));
    let faults: String = Kind::ALL.iter().map(|kind| line(kind.text())).collect();
    let marks = MARKS.iter().map(|(id, _)| *id).chain(RARE.iter().copied());
    let marks = marks.chain(crate::run::STEPS.iter().copied());
    let marks: String = marks.map(line).collect();
    let rules: String = Reason::RULES.iter().map(|(id, _)| line(id)).collect();
    format!("faults\n{faults}moments\n{marks}rules of the core\n{rules}")
}
