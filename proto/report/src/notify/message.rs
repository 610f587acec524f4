//! A message, as text and as the request to a webhook.

use super::ledger::Subject;
use crate::diagnosis::{Check, Finding, Level, Origin};
use crate::text::printable;
use proto::ids::MemberName;
use serde_json::{Value, json};
use std::cmp::Reverse;

const TITLE_MAX: usize = 140;

/// The longest line, in characters. Even in four bytes each, one fits the shortest of the limits below.
const LINE_MAX: usize = 900;

/// The longest texts in bytes. Discord refuses more than 2,000 characters, and ntfy more than 4,096 bytes.
const DISCORD_MAX: usize = 2000;
const NTFY_MAX: usize = 4000;

/// The longest text for a command, which is also in a variable.
const TEXT_MAX: usize = 32_000;

/// The most entries in the list `findings` of the request. ntfy refuses a large request.
const LISTED_MAX: usize = 20;

/// What has happened to a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Failover,
    Began,
    Worse,
    Lasts,
    Better,
    Ended,
    /// It is not found any more, but its check is incomplete.
    Unseen,
    /// Its member has left the cluster.
    Gone,
    Test,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Item {
    pub subject: Subject,
    pub change: Change,
    /// The present findings of the subject, the most serious first.
    pub findings: Vec<Finding>,
    /// What was told last.
    pub before: String,
}

impl Change {
    fn name(self) -> &'static str {
        match self {
            Self::Failover => "failover",
            Self::Began => "began",
            Self::Worse => "worse",
            Self::Lasts => "lasts",
            Self::Better => "better",
            Self::Ended => "ended",
            Self::Unseen => "unseen",
            Self::Gone => "gone",
            Self::Test => "test",
        }
    }
}

impl Item {
    fn level(&self) -> Level {
        self.findings
            .iter()
            .map(|one| one.level)
            .max()
            .unwrap_or(Level::Ok)
    }

    fn check(&self) -> &str {
        self.findings
            .first()
            .map_or(&self.subject.check, |one| one.check.name())
    }

    /// Each line begins with a word of ours, so that a mail program takes none for a command.
    fn lines(&self) -> Vec<String> {
        let check = self.check();
        let line = |one: &Finding| {
            let (level, text) = (one.level.name(), one.text());
            match self.change {
                Change::Failover => format!("FAILOVER {text}"),
                Change::Test => format!("TEST {text}"),
                Change::Lasts => format!("{level} {check} (still): {text}"),
                Change::Better => format!("{level} {check} (better, but this remains): {text}"),
                Change::Began | Change::Worse | Change::Ended | Change::Unseen | Change::Gone => {
                    format!("{level} {check}: {text}")
                }
            }
        };
        let before = &self.before;
        let ended = match self.change {
            Change::Ended => Some(format!("ENDED {check}: this is no longer so: {before}")),
            Change::Unseen => Some(format!(
                "UNSEEN {check} (not found any more, but the check is incomplete): {before}"
            )),
            Change::Gone => Some(format!(
                "GONE {check} (the cluster no longer counts on that member): {before}"
            )),
            _ => None,
        };
        let lines = self.findings.iter().map(line).chain(ended);
        lines.map(|line| clip(&line, LINE_MAX)).collect()
    }
}

/// What is told at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub(super) items: Vec<Item>,
}

impl Message {
    /// The headers with which ntfy takes the title and the text from the request's JSON.
    pub const HEADERS: [(&str, &str); 4] = [
        ("content-type", "application/json"),
        ("x-template", "yes"),
        ("x-title", "{{.title}}"),
        ("x-message", "{{.message}}"),
    ];

    pub(super) fn new(mut items: Vec<Item>) -> Self {
        items.sort_by_key(|item| {
            let is_cause = item.findings.iter().any(|one| one.origin == Origin::Cause);
            (
                !is_cause,
                Reverse(item.level()),
                item.change != Change::Failover,
                item.findings.first().map(|one| one.check),
            )
        });
        Self { items }
    }

    /// The message of `gardenctl notify-test`.
    pub fn test() -> Self {
        let text = "messages arrive; nothing needs to be done";
        Self::single(
            Change::Test,
            Finding::new(Check::Notifications, Level::Ok, text),
        )
    }

    /// The message of a member that has been parked for long. It runs no checks.
    pub fn parked(member: &MemberName) -> Self {
        let text = format!(
            "{member} is stopped for an upgrade or a restore. If that command is no longer running, `gardenctl list` says \
             how to continue"
        );
        Self::single(
            Change::Lasts,
            Finding::new(Check::Procedure, Level::Fail, text).of(member),
        )
    }

    fn single(change: Change, finding: Finding) -> Self {
        let (subject, before) = (Subject::of(&finding), String::new());
        Self::new(vec![Item {
            subject,
            change,
            findings: vec![finding],
            before,
        }])
    }

    /// The most serious level: `FAIL`, `WARN`, or `OK` if findings have only ended.
    pub fn level(&self) -> &'static str {
        self.items
            .iter()
            .map(Item::level)
            .max()
            .unwrap_or(Level::Ok)
            .name()
    }

    fn lines(&self) -> Vec<String> {
        self.items.iter().flat_map(Item::lines).collect()
    }

    /// One printable line with the cluster and the first fact.
    pub fn title(&self, scope: &str) -> String {
        let lines = self.lines();
        let more = match lines.len() {
            0 | 1 => String::new(),
            count => format!(" (and {} more)", count - 1),
        };
        let first = lines.first().map_or("", String::as_str);
        let fact = first_sentence(first);
        clip(&format!("[{scope}] {fact}"), TITLE_MAX) + &more
    }

    /// The whole message, one line for each finding.
    pub fn text(&self, scope: &str, sender: &MemberName) -> String {
        self.within(TEXT_MAX, scope, sender)
    }

    /// The text in at most `bytes`. The lines that do not fit are counted.
    fn within(&self, bytes: usize, scope: &str, sender: &MemberName) -> String {
        const LAST_LINE: usize = 80;
        let (scope, sender) = (clip(scope, 64), clip(sender.as_str(), 64));
        let mut text = format!("Cluster {scope}, as {sender} sees it:\n");
        let (mut room, lines) = (bytes.saturating_sub(text.len() + LAST_LINE), self.lines());
        let mut left = lines.len();
        for line in &lines {
            // The first line is cut if it must be.
            if line.len() >= room && left < lines.len() {
                break;
            }
            let kept = line
                .get(..line.floor_char_boundary(room.saturating_sub(1)))
                .unwrap_or_default();
            text.extend([kept, "\n"]);
            (room, left) = (room.saturating_sub(kept.len() + 1), left - 1);
        }
        if left > 0 {
            text.push_str(&format!("And {left} more. "));
        }
        text + "`gardenctl doctor` shows all that is open now."
    }

    /// The body of the request to a webhook. Slack reads `text`, Discord `content`, and ntfy what [`Self::HEADERS`] name.
    pub fn json(&self, scope: &str, sender: &MemberName) -> Value {
        let text = self.within(NTFY_MAX, scope, sender);
        let entry = |item: &Item| json!({"check": item.check(), "member": item.subject.member, "level": item.level().name(), "change": item.change.name()});
        json!({
            "cluster": scope,
            "sender": sender,
            "level": self.level(),
            "title": self.title(scope),
            "message": text,
            "findings": Vec::from_iter(self.items.iter().take(LISTED_MAX).map(entry)),
            // A name must neither call a channel nor become a link.
            "text": text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"),
            "mrkdwn": false,
            "unfurl_links": false,
            "content": self.within(DISCORD_MAX, scope, sender),
            "allowed_mentions": {"parse": []},
        })
    }
}

/// The fact of a text, without the advice.
pub(super) fn first_sentence(text: &str) -> &str {
    text.split_once(". ").map_or(text, |(fact, _)| fact)
}

/// The text on one line, with at most `max` characters.
pub(super) fn clip(text: &str, max: usize) -> String {
    let text = printable(text);
    match text.chars().count() > max {
        true => text
            .chars()
            .take(max.saturating_sub(3))
            .chain("...".chars())
            .collect(),
        false => text,
    }
}
