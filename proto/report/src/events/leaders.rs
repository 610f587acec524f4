//! Changes of leader as events, from the reports behind `gardenctl timeline` and `gardenctl lost`.
//!
//! The journals and the records of discarded WAL disappear with their hosts. So a stored event is completed when more
//! becomes known, and never forgets anything.

use super::{Event, Kind, Log, NAME_MAX, clip};
use crate::overview::change::{self, Change, Entry, Step};
use crate::overview::receipt::{self, Basis, Receipt, Sources, State};
use proto::core::reason::{Class, Rule};
use proto::dcs::records::REQUESTER_MAX;
use proto::time::WallTime;
use proto::wal::Timeline;
use serde::{Deserialize, Serialize};

/// How many of the last lines of `/history` are examined.
const LINES_MAX: usize = 16;

/// The facts of a change of leader. `None` is unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaderChange {
    /// The old leader.
    pub from: Option<String>,
    /// The new leader.
    pub to: Option<String>,
    /// Who has requested it, in the requester's own words.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// Why it happened without a request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<Cause>,
    /// About how long clients could not write.
    pub pause_ms: Option<i64>,
    /// What it has lost.
    pub loss: Loss,
}

/// Why a leader was replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// Its agent was shut down.
    Stopped,
    /// Its PostgreSQL crashed, or did not start.
    Crashed,
    /// Its PostgreSQL could not write, or accepted no sessions.
    Stalled,
    /// Its data directory was lost.
    NoData,
    /// It could not renew its lease.
    LeaseExpired,
    /// The standbys no longer heard from it. Its own journal may show a better cause later.
    #[serde(other)]
    Silent,
}

/// What a change of leader has lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Loss {
    /// See [`Receipt::lost`].
    pub commits: Option<u64>,
    /// See [`Receipt::is_exact`].
    pub exact: bool,
    /// The discarded commits and prepared transactions, acknowledged or not.
    discarded: u64,
    /// The only evidence is that commits were synchronous.
    synchronous: bool,
}

impl Loss {
    fn of(receipt: &Receipt) -> Self {
        Self {
            commits: receipt.lost(),
            exact: receipt.is_exact(),
            discarded: receipt.discarded().saturating_add(receipt.prepared()),
            synchronous: receipt.basis == Basis::Synchronous,
        }
    }

    /// This loss, or that of the receipt if the receipt knows more.
    fn completed(self, receipt: &Receipt) -> Self {
        let mut receipt = receipt.clone();
        // Only the journal of the promoted member shows this, and that member may be lost by now.
        if self.synchronous && receipt.state() != State::NothingLost {
            receipt.basis = Basis::Synchronous;
        }
        let new = Self::of(&receipt);
        let rank = |it: Self| (it.discarded, it.exact, !it.synchronous);
        if rank(new) > rank(self) { new } else { self }
    }

    /// The loss in a few words.
    pub fn text(self) -> String {
        let bound = if self.exact { "" } else { "at least " };
        match (self.commits, self.synchronous, self.discarded) {
            (None, ..) => "loss unknown".into(),
            (Some(0), false, _) => "nothing lost".into(),
            (Some(0), true, 0) => "no synchronous commit lost".into(),
            (Some(0), true, n) => format!("no synchronous commit lost, {n} unconfirmed discarded"),
            (Some(1), ..) => format!("{bound}1 commit lost"),
            (Some(n), ..) => format!("{bound}{n} commits lost"),
        }
    }
}

impl LeaderChange {
    pub(super) fn text(&self) -> String {
        let [from, to] = [&self.from, &self.to].map(|name| name.as_deref().unwrap_or("unknown"));
        let who = match self.from.is_some() && from == to {
            true => format!("{to} was promoted again"),
            false => format!("{from} -> {to}"),
        };
        let why = match (&self.by, self.cause) {
            (Some(by), _) => format!(", by {by}"),
            (None, Some(cause)) => format!(" ({})", cause.text()),
            (None, None) => String::new(),
        };
        let pause = self.pause_ms.map(change::seconds);
        let pause = pause.as_deref().unwrap_or("unknown");
        format!("{who}{why}, pause {pause}, {}", self.loss.text())
    }

    pub(super) fn is_open(&self) -> bool {
        !self.loss.exact || self.loss.synchronous || self.pause_ms.is_none()
    }
}

impl Cause {
    fn text(self) -> &'static str {
        match self {
            Self::Stopped => "the leader's agent was stopped",
            Self::Crashed => "PostgreSQL crashed or did not start",
            Self::Stalled => "the primary could not work",
            Self::NoData => "the leader lost its data directory",
            Self::LeaseExpired => "the leader could not renew its lease",
            Self::Silent => "the leader did not respond",
        }
    }

    fn of(change: &Change) -> Option<Self> {
        let rules = |own: bool| {
            let entries = change.entries.iter();
            let entries = entries.filter(move |e| (Some(&e.member) == change.from.as_ref()) == own);
            entries.map(Entry::kind)
        };
        let own = rules(true).find_map(|rule| match rule {
            Rule::ShutdownStop | Rule::ShutdownRelease => Some(Self::Stopped),
            Rule::CrashAsk | Rule::CrashFailover | Rule::StartTooSlow | Rule::ReleasedForStart => {
                Some(Self::Crashed)
            }
            Rule::StepAside => Some(Self::Stalled),
            Rule::ReleasedForData => Some(Self::NoData),
            Rule::LeaseSpent => Some(Self::LeaseExpired),
            _ => None,
        });
        own.or(rules(false)
            .any(|r| r == Rule::Suspect)
            .then_some(Self::Silent))
    }
}

impl Log {
    /// Adds the changes of leader that are new, and completes the stored ones. It does nothing before [`Self::survey`].
    pub fn review(&mut self, sources: &Sources<'_>) {
        let Some((system, known)) = self.seen.as_ref().map(|it| (it.system, it.timeline)) else {
            return;
        };
        for event in super::slots::suspected(sources) {
            self.add(event);
        }
        let receipts = receipt::all(sources);
        let recent = receipts
            .iter()
            .skip(receipts.len().saturating_sub(LINES_MAX));
        for (receipt, timeline) in recent.filter_map(|it| Some((it, it.timeline?))) {
            let id = format!("{system}-{}", timeline.0);
            let change = change_of(sources, receipt);
            if let Some(stored) = self.find(|event| event.id == id) {
                complete(stored, receipt, change.as_ref());
            } else if let Some(at) = time_of(receipt, change.as_ref()).filter(|_| timeline > known)
            {
                let mut event = Event {
                    id,
                    ..Event::new(Kind::Leader, at, None, "")
                };
                complete(&mut event, receipt, change.as_ref());
                self.add(event);
            }
            if let Some(seen) = &mut self.seen {
                seen.timeline = seen.timeline.max(timeline);
            }
        }
    }

    /// Whether this timeline began with a change of leader that [`Self::review`] has not seen.
    pub fn lacks(&self, timeline: Option<Timeline>) -> bool {
        (self.seen.as_ref()).is_some_and(|seen| timeline > Some(seen.timeline))
    }
}

/// The steps of the change of leader that the receipt is about.
fn change_of(sources: &Sources<'_>, receipt: &Receipt) -> Option<Change> {
    let is_later = |entry: &&Entry| {
        (entry.evidence.as_ref()).is_some_and(|it| it.promotes_to > receipt.timeline)
    };
    let entries = || sources.entries.iter();
    let began = entries().filter(|entry| {
        (entry.evidence.as_ref()).is_some_and(|it| it.promotes_to == receipt.timeline)
    });
    let began = began.map(|entry| entry.wall_ms).max()?;
    // A journal may still have the higher timelines of the data before an upgrade.
    let later = entries().filter(is_later).map(|entry| entry.wall_ms);
    let end = later.filter(|at| *at > began).min().unwrap_or(i64::MAX);
    let before = entries().filter(|entry| entry.wall_ms < end);
    let change = change::last_change(before.cloned().collect())?;
    (receipt.is_of(&change)).then(|| change.with_hold(sources.view))
}

fn time_of(receipt: &Receipt, change: Option<&Change>) -> Option<WallTime> {
    let mut steps = change.iter().flat_map(|change| &change.steps);
    let promoted = steps.find(|(step, _)| *step == Step::Promoted);
    (promoted.map(|(_, entry)| WallTime(entry.wall_ms))).or(receipt.at)
}

fn complete(event: &mut Event, receipt: &Receipt, change: Option<&Change>) {
    let facts = event.change.get_or_insert_default();
    let name = |name: &Option<String>| name.as_deref().map(|name| clip(name, NAME_MAX));
    facts.from = facts.from.take().or(name(&receipt.from));
    facts.to = facts.to.take().or(name(&receipt.to));
    facts.loss = facts.loss.completed(receipt);
    let Some(change) = change else { return };
    facts.pause_ms = facts.pause_ms.or(change.waited_ms());
    if matches!(facts.cause, None | Some(Cause::Silent)) {
        facts.cause = Cause::of(change).or(facts.cause);
    }
    let mut evidence = change.entries.iter().filter_map(|e| e.evidence.as_ref());
    let request = evidence.find_map(|evidence| evidence.request.as_ref());
    let by = request.and_then(|request| request.by.as_deref());
    facts.by = facts.by.take().or(by.map(|by| clip(by, REQUESTER_MAX)));
    // A primary that cannot work requests its own switchover, and only its own journal shows that.
    let has_old_journal = change.from.is_some() && change.from == receipt.from;
    let kind = match request {
        _ if facts.from == facts.to => Kind::Leader,
        Some(request) if !request.switchover => Kind::Failover,
        Some(_) if facts.by.is_some() => Kind::Switchover,
        Some(_) if facts.cause == Some(Cause::Stalled) => Kind::Failover,
        Some(_) if has_old_journal => Kind::Switchover,
        Some(_) => Kind::Leader,
        // Older agents do not record the request.
        None if change.entries.iter().any(is_requested) && facts.cause.is_none() => Kind::Leader,
        None => Kind::Failover,
    };
    if event.kind == Kind::Leader {
        event.kind = kind;
    }
}

fn is_requested(entry: &Entry) -> bool {
    entry.is(Class::Requested)
}
