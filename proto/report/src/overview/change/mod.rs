//! The last change of leader, reconstructed from the decision logs (journals) of several members.
//!
//! Journal entries from other agent versions may have missing or extra fields, and unknown rule
//! names.

use super::evidence::Evidence;
use proto::core::reason::{Class, Rule};
use proto::dcs::ClusterView;
use proto::time::WallTime;
use proto::wal::Timeline;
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
    /// The name of the rule that made the decision, such as `race-not-best`.
    pub rule: String,
    /// The log message of the decision.
    pub reason: String,
    /// What the member knew at the time of the decision; `None` in entries from older versions.
    pub evidence: Option<Evidence>,
}

impl Entry {
    /// The rule that made the decision.
    pub fn kind(&self) -> Rule {
        Rule::of(&self.rule)
    }

    /// Whether that rule is of this class.
    pub fn is(&self, class: Class) -> bool {
        class.includes(&self.rule)
    }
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
    /// The name of the step.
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
    /// The old leader, if the members' decision logs name it.
    pub from: Option<String>,
    /// The new leader.
    pub to: String,
    /// The steps that the members' decision logs show, in chronological order.
    pub steps: Vec<(Step, Entry)>,
    /// All decisions of all members during the change of leader.
    pub entries: Vec<Entry>,
    /// The last evidence that the old primary worked, in milliseconds since 1970.
    pub worked_ms: Option<i64>,
    /// How long poolers held their clients for this change, in milliseconds.
    pub held_ms: Option<i64>,
}

impl Change {
    /// Adds the pause of the poolers in `/hold`, if it covers the promotion.
    #[must_use]
    pub fn with_hold(mut self, view: &ClusterView) -> Self {
        let promoted = self.steps.iter().find(|(step, _)| *step == Step::Promoted);
        self.held_ms = view
            .hold
            .as_ref()
            .zip(promoted)
            .and_then(|(hold, (_, promoted))| {
                let (began, held) = (
                    WallTime::parse(&hold.record.started_at)?,
                    i64::try_from(hold.record.held_ms).ok()?,
                );
                (hold.record.clients > 0
                    && (0..=held).contains(&began.millis_until(WallTime(promoted.wall_ms))))
                .then_some(held)
            });
        self
    }

    /// Milliseconds from the first step to the last.
    pub fn took_ms(&self) -> i64 {
        let at = |step: Option<&(Step, Entry)>| step.map_or(0, |(_, entry)| entry.wall_ms);
        at(self.steps.last()).saturating_sub(at(self.steps.first()))
    }

    /// About how many milliseconds clients could not write: from the last evidence that the old
    /// primary worked until the new primary passed its health check. `None` without such evidence,
    /// and until the promotion has finished.
    pub fn waited_ms(&self) -> Option<i64> {
        let (_, routed) = self.steps.iter().find(|(step, _)| *step == Step::Routed)?;
        Some(routed.wall_ms.saturating_sub(self.worked_ms?))
            .filter(|waited| *waited >= 0)
            .max(self.held_ms)
    }

    /// The write downtime ([`Self::waited_ms`]) as a sentence, rounded because it is an estimate.
    pub fn waited(&self) -> Option<String> {
        Some(format!(
            "Clients waited about {}.",
            seconds(self.waited_ms()?)
        ))
    }

    /// The new timeline, if the decision log names it.
    pub fn timeline(&self) -> Option<Timeline> {
        let (_, entry) = self
            .steps
            .iter()
            .find(|(step, _)| *step == Step::Promoted)?;
        entry.evidence.as_ref()?.promotes_to
    }

    /// How many milliseconds the new leader had to wait before it could take the free leader lock,
    /// and its first decision to wait. `None` if it did not have to wait.
    pub fn held_back(&self) -> Option<(i64, &Entry)> {
        let held = |entry: &Entry| entry.is(Class::HeldBack);
        let mut own = self.entries.iter().filter(|entry| entry.member == self.to);
        let first = own.find(|entry| held(entry))?;
        let next = own.find(|entry| !held(entry))?;
        Some((next.wall_ms.saturating_sub(first.wall_ms), first))
    }
}

/// An estimate in milliseconds, rounded: `3.3 s` or `42 s`.
pub fn seconds(ms: i64) -> String {
    let tenths = (ms.saturating_add(50) / 100).max(1);
    match tenths {
        ..100 => format!("{}.{} s", tenths / 10, tenths % 10),
        _ => format!("{} s", (tenths + 5) / 10),
    }
}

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

/// When the old primary is last known to have worked. `story` contains the members' decisions from
/// the start of the leader change until the promotion.
fn worked_ms(story: &[&Entry], old: Option<&str>, new: &str) -> Option<i64> {
    let known = (story.iter()).filter_map(|entry| Some((*entry, entry.evidence.as_ref()?)));
    let known = known.filter(|(_, evidence)| {
        evidence
            .leader
            .as_ref()
            .is_none_or(|name| name.as_str() != new)
    });
    let own = known
        .clone()
        .filter(|(entry, _)| Some(&*entry.member) == old);
    if let Some(since) = own.clone().find_map(|(_, evidence)| evidence.stalled_since) {
        return Some(since.0);
    }
    if let Some((entry, _)) = own.clone().rfind(|(_, evidence)| evidence.primary) {
        let Some((isolated, _)) = own.clone().find(|(e, _)| e.is(Class::Isolated)) else {
            return Some(entry.wall_ms);
        };
        // A partitioned primary runs until its lease expires, but counts as working only until its
        // last contact with another member.
        let others = known.filter(|(other, _)| other.member != entry.member);
        let heard = others
            .filter_map(|(_, evidence)| Some(evidence.leader_seen?.0))
            .max();
        return Some(heard.unwrap_or(isolated.wall_ms).min(entry.wall_ms));
    }
    // Contact with the old leader's agent counts only until a member detected the failure, because
    // the agent may outlive its PostgreSQL.
    let signs = known.filter_map(|(_, evidence)| evidence.leader_seen.map(|at| at.0));
    let noticed = story.iter().find(|entry| entry.is(Class::Detected));
    let sign = signs.max().or(own.map(|(entry, _)| entry.wall_ms).next())?;
    Some(noticed.map_or(sign, |entry| sign.min(entry.wall_ms)))
}

/// The steps of a change of leader. `story` contains the decisions before the promotion, and
/// `after` begins with the promotion.
fn steps_of(story: &[&Entry], after: &[Entry], from: Option<&str>, to: &str) -> Vec<(Step, Entry)> {
    let own = |entry: &Entry, class: Class| entry.member == to && entry.is(class);
    // Only the old and the new leader count for the step `Fenced`, because another standby may
    // notice the free leader lock only after the election.
    let involved = |entry: &Entry| entry.member == to || Some(entry.member.as_str()) == from;
    let before = || story.iter().copied();
    let found = [
        (
            Step::Detected,
            before().find(|entry| entry.is(Class::Detected)),
        ),
        (
            Step::Fenced,
            before().rfind(|entry| involved(entry) && entry.is(Class::Fenced)),
        ),
        (
            Step::Elected,
            before().find(|entry| own(entry, Class::Claims)),
        ),
        (Step::Promoted, after.first()),
        (
            Step::Routed,
            after.iter().find(|entry| own(entry, Class::Leads)),
        ),
    ];
    let found = found
        .into_iter()
        .filter_map(|(step, entry)| Some((step, entry?.clone())));
    let mut steps: Vec<(Step, Entry)> = found.collect();
    steps.sort_by_key(|(_, entry)| entry.wall_ms);
    steps
}

/// The last change of leader in these decision logs. The entries of each member must be in
/// chronological order.
pub fn last_change(mut entries: Vec<Entry>) -> Option<Change> {
    // A stable sort keeps the order of decisions within a millisecond.
    entries.sort_by_key(|entry| entry.wall_ms);
    let decided = entries
        .iter()
        .rposition(|entry| entry.kind() == Rule::Promote)?;
    let to = entries.get(decided)?.member.clone();
    let before = entries.get(..decided).unwrap_or_default();
    let after = entries.get(decided..).unwrap_or_default();

    // For each member the change begins after its last decision to keep its role.
    let mut begins: BTreeMap<&str, usize> = BTreeMap::new();
    let mut led: Option<&str> = None;
    for (at, entry) in before.iter().enumerate() {
        if entry.is(Class::Steady) {
            begins.insert(&entry.member, at + 1);
        }
        if entry.is(Class::Led) && entry.member != to {
            led = Some(&entry.member);
        }
        // This former leader has since become a standby, so it was not the last leader, whose
        // decision log is missing.
        if entry.is(Class::Follows) && led == Some(&*entry.member) {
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
    let worked_ms = worked_ms(&story, led, &to);
    let from = led.map(str::to_owned);
    entries.retain(|entry| (start..=end).contains(&entry.wall_ms));
    Some(Change {
        from,
        to,
        steps,
        entries,
        worked_ms,
        held_ms: None,
    })
}

#[cfg(test)]
mod tests;
