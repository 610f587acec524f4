//! The last change of leader, put together from the journals of several members.
//!
//! Entries of other versions may have fewer fields or more, and rules that are not known here.

use super::evidence::{CLAIMS, Evidence};
use crate::wal::Timeline;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

/// One decision of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Milliseconds since 1970, on that member's clock.
    pub wall_ms: i64,
    /// The member that decided.
    pub member: String,
    /// The rule's id.
    pub rule: String,
    /// The log message of the decision.
    pub reason: String,
    /// What the member knew then; `None` from older versions.
    pub evidence: Option<Evidence>,
}

/// A step of a change of leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// A member has noticed that the leader is lost, or has received a switchover or failover request.
    Detected,
    /// The old leader cannot commit any more: it has released the lock, or the standbys have disconnected from it.
    Fenced,
    /// The new leader has asked for the lock.
    Elected,
    /// The new leader holds the lock, and its PostgreSQL is being promoted.
    Promoted,
    /// The new leader passes the health check for the primary.
    Routed,
}

impl Step {
    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Detected => "detected",
            Self::Fenced => "fenced",
            Self::Elected => "elected",
            Self::Promoted => "promoted",
            Self::Routed => "routed",
        }
    }
}

/// A change of leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The old leader, if the journals show it.
    pub from: Option<String>,
    /// The new leader.
    pub to: String,
    /// The steps that the journals show, in chronological order.
    pub steps: Vec<(Step, Entry)>,
    /// All decisions of all members in that time.
    pub entries: Vec<Entry>,
    /// The last evidence that the old primary worked, in milliseconds since 1970.
    pub worked_ms: Option<i64>,
}

impl Change {
    /// Milliseconds from the first step to the last.
    pub fn took_ms(&self) -> i64 {
        let at = |step: Option<&(Step, Entry)>| step.map_or(0, |(_, entry)| entry.wall_ms);
        at(self.steps.last()).saturating_sub(at(self.steps.first()))
    }

    /// About how many milliseconds clients could not write: from the last evidence that the old primary worked until the
    /// new one passed its health check. `None` without such evidence, and while the promotion lasts.
    pub fn waited_ms(&self) -> Option<i64> {
        let (_, routed) = self.steps.iter().find(|(step, _)| *step == Step::Routed)?;
        Some(routed.wall_ms.saturating_sub(self.worked_ms?)).filter(|waited| *waited >= 0)
    }

    /// [`Self::waited_ms`] as a sentence, rounded to what the evidence supports.
    pub fn waited(&self) -> Option<String> {
        let ms = self.waited_ms()?;
        let tenths = (ms.saturating_add(50) / 100).max(1);
        Some(match tenths {
            ..100 => format!("Clients waited about {}.{} s.", tenths / 10, tenths % 10),
            _ => format!("Clients waited about {} s.", (tenths + 5) / 10),
        })
    }

    /// The new timeline, if the journal names it.
    pub fn timeline(&self) -> Option<Timeline> {
        let (_, entry) = self
            .steps
            .iter()
            .find(|(step, _)| *step == Step::Promoted)?;
        entry.evidence.as_ref()?.promotes_to
    }

    /// If the new leader had to wait before taking the free lock: the wait in milliseconds, and its first such
    /// decision.
    pub fn held_back(&self) -> Option<(i64, &Entry)> {
        let held = |entry: &Entry| HELD_BACK.contains(&entry.rule.as_str());
        let mut own = self.entries.iter().filter(|entry| entry.member == self.to);
        let first = own.find(|entry| held(entry))?;
        let next = own.find(|entry| !held(entry))?;
        Some((next.wall_ms.saturating_sub(first.wall_ms), first))
    }
}

/// Rules by which a member keeps its role.
const STEADY: &[&str] = &[
    "leading",
    "standby-leading",
    "paused-leading",
    "following",
    "paused-following",
    "withdraw",
    "handover-back",
    "handover-refused",
];

/// Rules by which a member follows another.
const FOLLOWING: &[&str] = &["following", "paused-following"];

/// Rules by which a member leads.
const LEADING: &[&str] = &["leading", "standby-leading", "paused-leading"];

/// Rules that only a leader or a former leader has.
const LED: &[&str] = &[
    "leading",
    "standby-leading",
    "paused-leading",
    "leading-blind",
    "failsafe",
    "recover-primary",
    "crash-ask",
    "crash-failover",
    "step-aside",
    "handover-prepare",
    "handover-stop",
    "handover-kill",
    "handover-wait",
    "releasing",
    "release-no-data",
    "release-start",
    "release-pre-promote",
    "release-watchdog",
    "release-pause",
    "lease-spent",
    "lost-lock",
    "no-lock",
];

const DETECTED: &[&str] = &[
    "suspect",
    "recover-primary",
    "crash-ask",
    "crash-failover",
    "start-too-slow",
    "step-aside",
    "handover-prepare",
    "handover-stop",
    "releasing",
    "release-no-data",
    "release-start",
    "release-pre-promote",
    "release-watchdog",
    "release-pause",
    "lease-spent",
    "lost-lock",
    "no-lock",
    "leading-blind",
    "shutdown-stop",
    "shutdown-release",
    "race-not-allowed",
    "race-backoff",
    "race-ask",
    "race-claim",
    "race-candidate",
    "fenced-claim",
];

const FENCED: &[&str] = &[
    "handover-kill",
    "handover-wait",
    "crash-failover",
    "releasing",
    "release-no-data",
    "release-start",
    "release-pre-promote",
    "release-watchdog",
    "release-pause",
    "lease-spent",
    "lost-lock",
    "no-lock",
    "shutdown-release",
    "wait-promises",
    "race-ask",
];

/// Rules by which a member must not take a free lock, whatever the other members do.
const HELD_BACK: &[&str] = &["race-not-allowed", "race-backoff"];

/// Rules of a primary that may be partitioned from the other members and from its clients.
const ISOLATED: &[&str] = &["leading-blind", "lease-spent", "lost-lock", "no-lock"];
const ELECTED: &[&str] = CLAIMS;

const PROMOTED: &[&str] = &["promote"];

/// Reads JSON lines. Lines without the necessary fields are left out.
pub fn parse(text: &str, asked: &str) -> Vec<Entry> {
    text.lines()
        .filter_map(|line| parse_line(line, asked))
        .collect()
}

fn parse_line(line: &str, asked: &str) -> Option<Entry> {
    let value: Value = serde_json::from_str(line).ok()?;
    let text = |key: &str| value.get(key).and_then(Value::as_str);
    Some(Entry {
        wall_ms: value.get("wall_ms")?.as_i64()?,
        member: text("member").unwrap_or(asked).to_owned(),
        rule: text("rule")?.to_owned(),
        reason: text("reason")
            .or(text("detail"))
            .unwrap_or_default()
            .to_owned(),
        evidence: (value
            .get("evidence")
            .filter(|evidence| evidence.is_object()))
        .and_then(|evidence| Evidence::deserialize(evidence).ok()),
    })
}

/// When the old primary is last known to have worked. `story` has the decisions of the change before the promotion.
fn worked_ms(story: &[&Entry], old: Option<&str>) -> Option<i64> {
    let known = (story.iter()).filter_map(|entry| Some((*entry, entry.evidence.as_ref()?)));
    let own = known
        .clone()
        .filter(|(entry, _)| Some(&*entry.member) == old);
    if let Some(since) = own.clone().find_map(|(_, evidence)| evidence.stalled_since) {
        return Some(since.0);
    }
    if let Some((entry, _)) = own.clone().rfind(|(_, evidence)| evidence.primary) {
        let Some((isolated, _)) = own
            .clone()
            .find(|(e, _)| ISOLATED.contains(&e.rule.as_str()))
        else {
            return Some(entry.wall_ms);
        };
        // A partitioned primary runs until its lease ends, but it served only while the other members heard from it.
        let others = known.filter(|(other, _)| other.member != entry.member);
        let heard = others
            .filter_map(|(_, evidence)| Some(evidence.leader_seen?.0))
            .max();
        return Some(heard.unwrap_or(isolated.wall_ms).min(entry.wall_ms));
    }
    // The agent of the old leader may outlive its PostgreSQL, so its signs of life count only until a member reacted.
    let signs = known.filter_map(|(_, evidence)| evidence.leader_seen.map(|at| at.0));
    let noticed = story
        .iter()
        .find(|entry| DETECTED.contains(&entry.rule.as_str()));
    let sign = signs.max().or(own.map(|(entry, _)| entry.wall_ms).next())?;
    Some(noticed.map_or(sign, |entry| sign.min(entry.wall_ms)))
}

/// The steps of a change. `after` begins with the promotion.
fn steps_of(story: &[&Entry], after: &[Entry], from: Option<&str>, to: &str) -> Vec<(Step, Entry)> {
    let is = |entry: &Entry, rules: &[&str]| rules.contains(&entry.rule.as_str());
    let own = |entry: &Entry, rules: &[&str]| entry.member == to && is(entry, rules);
    // Another standby may notice the free lock only after the election.
    let involved = |entry: &Entry| entry.member == to || Some(entry.member.as_str()) == from;
    let before = || story.iter().copied();
    let found = [
        (Step::Detected, before().find(|entry| is(entry, DETECTED))),
        (
            Step::Fenced,
            before().rfind(|entry| involved(entry) && is(entry, FENCED)),
        ),
        (Step::Elected, before().find(|entry| own(entry, ELECTED))),
        (Step::Promoted, after.first()),
        (Step::Routed, after.iter().find(|entry| own(entry, LEADING))),
    ];
    let found = found
        .into_iter()
        .filter_map(|(step, entry)| Some((step, entry?.clone())));
    let mut steps: Vec<(Step, Entry)> = found.collect();
    steps.sort_by_key(|(_, entry)| entry.wall_ms);
    steps
}

/// The last change of leader in these journals. The entries of each member must be in their order.
pub fn last_change(mut entries: Vec<Entry>) -> Option<Change> {
    // A stable sort keeps the order of decisions within a millisecond.
    entries.sort_by_key(|entry| entry.wall_ms);
    let is = |entry: &Entry, rules: &[&str]| rules.contains(&entry.rule.as_str());
    let decided = entries.iter().rposition(|entry| is(entry, PROMOTED))?;
    let to = entries.get(decided)?.member.clone();
    let before = entries.get(..decided).unwrap_or_default();
    let after = entries.get(decided..).unwrap_or_default();

    // For each member the change begins after its last decision to keep its role.
    let mut begins: BTreeMap<&str, usize> = BTreeMap::new();
    let mut led: Option<&str> = None;
    for (at, entry) in before.iter().enumerate() {
        if is(entry, STEADY) {
            begins.insert(&entry.member, at + 1);
        }
        if is(entry, LED) && entry.member != to {
            led = Some(&entry.member);
        }
        // This member was an earlier leader. The journal of the last leader is missing.
        if is(entry, FOLLOWING) && led == Some(&*entry.member) {
            led = None;
        }
    }
    let part = |at: usize, entry: &Entry| at >= begins.get(&*entry.member).copied().unwrap_or(0);
    let story: Vec<&Entry> = before
        .iter()
        .enumerate()
        .filter(|(at, entry)| part(*at, entry))
        .map(|(_, entry)| entry)
        .collect();

    let steps = steps_of(&story, after, led, &to);
    let start = steps.first().map_or(i64::MIN, |(_, entry)| entry.wall_ms);
    let end = steps.last().map_or(i64::MAX, |(_, entry)| entry.wall_ms);
    let worked_ms = worked_ms(&story, led);
    let from = led.map(str::to_owned);
    entries.retain(|entry| (start..=end).contains(&entry.wall_ms));
    Some(Change {
        from,
        to,
        steps,
        entries,
        worked_ms,
    })
}

#[cfg(test)]
mod tests;
