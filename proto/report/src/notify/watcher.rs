//! Decides from a series of diagnoses what is worth a message.

use super::Times;
use super::ledger::{Ledger, Subject, Told, Weight, between};
use super::message::{Change, Item, Message, clip, first_sentence};
use crate::diagnosis::{Check, Diagnosis, Finding, Level, Origin, Sight};
use crate::events::{Cause, Event, Kind, LeaderChange};
use crate::text::utc;
use proto::ids::MemberName;
use proto::time::{MonoTime, WallTime};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A finding that never lasts long enough is told when it has returned this often.
const RETURNS_MAX: u32 = 3;

/// How many characters of a finding's text the message about its end repeats.
const RECALLED: usize = 400;

/// The most members whose planned absence is remembered.
const LEAVES_MAX: usize = 256;

/// A difference between the diagnosis and the ledger.
#[derive(Clone, Copy, Debug)]
struct Pending {
    is_worse: bool,
    /// Since when every run has seen it; `None` if the last one has not.
    first: Option<MonoTime>,
    /// The same, but without the runs in which planned work explained it.
    unexplained: Option<MonoTime>,
    last: MonoTime,
    returns: u32,
}

/// A member whose agent was stopped on purpose.
#[derive(Clone, Copy, Debug)]
struct Leave {
    at: MonoTime,
    back: Option<MonoTime>,
    /// It explains one change of leader, and has done so.
    has_handed_over: bool,
}

/// One run's judgement of a difference.
enum Ripeness {
    /// It can be told, and was first seen this long ago.
    Ripe(Duration),
    /// The next runs will confirm it, or not.
    Soon,
    Later,
}

/// The time of one run.
#[derive(Clone, Copy)]
struct Moment {
    times: Times,
    now: MonoTime,
    /// Planned work explains what is new.
    is_planned: bool,
}

/// One member's knowledge of what was seen and what was told.
#[derive(Debug, Default)]
pub struct Watcher {
    /// What was told, by any member.
    pub ledger: Ledger,
    pending: BTreeMap<Subject, Pending>,
    leaves: BTreeMap<MemberName, Leave>,
    is_unsettled: bool,
}

impl Watcher {
    /// The watcher of an agent that starts now.
    pub fn new(now: WallTime) -> Self {
        Self {
            ledger: Ledger::new(now),
            ..Self::default()
        }
    }

    /// Notes that the agent of this member is being stopped on purpose, as in a reboot. A repetition does not prolong
    /// the silence.
    pub fn note_leave(&mut self, name: MemberName, times: Times, now: MonoTime) {
        self.leaves
            .retain(|_, leave| now.since(leave.at) < times.quiet() && leave.back.is_none());
        if self.leaves.len() < LEAVES_MAX {
            self.leaves.entry(name).or_insert(Leave {
                at: now,
                back: None,
                has_handed_over: false,
            });
        }
    }

    /// Another member speaks, so what this one has seen will be out of date.
    pub fn rest(&mut self) {
        self.pending.clear();
        self.is_unsettled = false;
    }

    /// Whether the next run should come after [`Times::recheck`].
    pub fn is_unsettled(&self) -> bool {
        self.is_unsettled
    }

    /// Takes the result of a run, and returns what is due. It stays due until [`Self::delivered`].
    pub fn observe(
        &mut self,
        diagnosis: &Diagnosis,
        events: &[&Event],
        times: Times,
        (now, wall): (MonoTime, WallTime),
    ) -> Option<Message> {
        let is_work = self.has_leave(diagnosis, times, now) || diagnosis.is_changing;
        // No maintenance explains clients that get no service, or a lost etcd.
        let is_planned = diagnosis.sight == Sight::Parked
            || (is_work && diagnosis.serves && diagnosis.sight == Sight::Whole);
        let moment = Moment {
            times,
            now,
            is_planned,
        };
        let mut judged = self.failovers(events, moment, wall);
        let mut seen = by_subject(diagnosis);
        for told in self
            .ledger
            .told
            .iter()
            .filter(|told| !told.weight.is_zero())
        {
            seen.entry(told.subject.clone()).or_default();
        }
        for (subject, findings) in seen {
            judged.extend(self.judge(subject, findings, diagnosis, moment, wall));
        }
        self.pending.retain(|_, pending| {
            if pending.last != now {
                (pending.first, pending.unexplained) = (None, None);
            }
            pending.last == now || (pending.is_worse && now.since(pending.last) < times.quiet())
        });

        self.is_unsettled = judged
            .iter()
            .any(|(_, ripeness)| matches!(ripeness, Ripeness::Soon));
        let (mut items, mut longest) = (Vec::new(), None);
        for (item, ripeness) in judged {
            if let Ripeness::Ripe(age) = ripeness {
                items.push(item);
                longest = longest.max(Some(age));
            }
        }
        (longest? >= times.gather() || !self.is_unsettled).then(|| Message::new(items))
    }

    /// Records that a receiver has accepted the message.
    pub fn delivered(&mut self, message: &Message, times: Times, wall: WallTime) {
        let mut news = Ledger::default();
        for item in &message.items {
            self.pending.remove(&item.subject);
            if item.change == Change::Failover {
                news.failovers.insert(item.subject.check.clone(), wall);
                continue;
            }
            let before = self.ledger.get(&item.subject);
            let has_improved = matches!(
                item.change,
                Change::Better | Change::Ended | Change::Unseen | Change::Gone
            );
            let flaps = before.map_or(0, |told| match between(told.at, wall) < times.flapping() {
                _ if has_improved || !told.has_improved => told.flaps,
                true => told.flaps.saturating_add(1),
                false => 0,
            });
            let facts = Vec::from_iter(item.findings.iter().map(|one| first_sentence(&one.fact)));
            news.told.push(Told {
                subject: item.subject.clone(),
                weight: Weight::of(&item.findings),
                serial: before.map_or(0, |told| told.serial.saturating_add(1)),
                at: wall,
                has_improved,
                flaps,
                text: clip(&facts.join("; "), RECALLED),
            });
        }
        self.ledger.merge(&news);
    }

    /// Whether a member is away as planned, or has just returned.
    fn has_leave(&mut self, diagnosis: &Diagnosis, times: Times, now: MonoTime) -> bool {
        self.leaves.retain(|name, leave| {
            match is_silent(diagnosis, name) || diagnosis.is_changing {
                true => leave.back = None,
                false => leave.back = leave.back.or(Some(now)),
            }
            // Catching up takes its time.
            now.since(leave.at) < times.quiet()
                && leave.back.is_none_or(|at| now.since(at) < times.0 * 3 / 2)
        });
        !self.leaves.is_empty()
    }

    fn failovers(
        &mut self,
        events: &[&Event],
        moment: Moment,
        wall: WallTime,
    ) -> Vec<(Item, Ripeness)> {
        let times = moment.times;
        let mut found = Vec::new();
        for event in events {
            let is_history = between(event.at, wall) > times.day()
                || (self.ledger.since).is_some_and(|since| {
                    event.at < since && between(event.at, since) > times.quiet()
                });
            let is_plain = |it: &LeaderChange| {
                it.cause == Some(Cause::Stopped) || (it.from.is_some() && it.from == it.to)
            };
            if ![Kind::Failover, Kind::Leader].contains(&event.kind)
                || is_history
                || event.change.as_ref().is_some_and(is_plain)
                || self.ledger.failovers.contains_key(event.id())
            {
                continue;
            }
            // The event lacks its cause while the journal of the stopped member cannot be read.
            let from = event.change.as_ref().and_then(|it| it.from.as_deref());
            let leave = from.and_then(|name| self.leaves.get_mut(&MemberName::from(name)));
            let is_recent = |leave: &&mut Leave| {
                between(event.at, wall) <= moment.now.since(leave.at) + times.confirm()
            };
            if leave
                .filter(is_recent)
                .is_some_and(|leave| !std::mem::replace(&mut leave.has_handed_over, true))
            {
                self.ledger.failovers.insert(event.id().into(), wall);
                continue;
            }
            let subject = Subject {
                check: event.id().into(),
                member: None,
            };
            let fact = format!(
                "at {}: {}. `gardenctl timeline` shows each step",
                utc(event.at),
                event.text(utc)
            );
            // The journals may yet show that a change of an unknown kind was planned.
            let is_explained = moment.is_planned && event.kind == Kind::Leader;
            let ripeness = self.ripeness(&subject, true, is_explained, times.confirm(), moment);
            let findings = vec![Finding::new(Check::Leader, Level::Warn, fact)];
            found.push((
                Item {
                    subject,
                    change: Change::Failover,
                    findings,
                    before: String::new(),
                },
                ripeness,
            ));
        }
        found
    }

    fn judge(
        &mut self,
        subject: Subject,
        findings: Vec<Finding>,
        diagnosis: &Diagnosis,
        moment: Moment,
        wall: WallTime,
    ) -> Option<(Item, Ripeness)> {
        let (times, told) = (moment.times, self.ledger.get(&subject).cloned());
        let (weight, known) = (
            Weight::of(&findings),
            told.as_ref().map(|told| told.weight).unwrap_or_default(),
        );
        let (change, ripeness) = if weight > known {
            let is_explained =
                moment.is_planned || findings.iter().all(|one| one.origin == Origin::Work);
            let change = if known.is_zero() {
                Change::Began
            } else {
                Change::Worse
            };
            (
                change,
                self.ripeness(&subject, true, is_explained, times.confirm(), moment),
            )
        } else if let Some(end) = end_of(&subject, diagnosis).filter(|_| weight < known) {
            // A return is told at once. So it is the end that waits, and longer each time.
            let flaps = told
                .as_ref()?
                .flaps
                .saturating_add(u32::from(end == Change::Unseen));
            let wait = (times.confirm() * 4_u32.pow(flaps.min(4))).min(times.flapping());
            let change = if weight.is_zero() {
                end
            } else {
                Change::Better
            };
            let is_explained = moment.is_planned && end == Change::Unseen;
            (
                change,
                self.ripeness(&subject, false, is_explained, wait, moment),
            )
        } else if weight.failures > 0 && between(told.as_ref()?.at, wall) >= times.day() {
            (Change::Lasts, Ripeness::Ripe(Duration::ZERO))
        } else {
            return None;
        };
        let before = told.map(|told| told.text).unwrap_or_default();
        Some((
            Item {
                subject,
                change,
                findings,
                before,
            },
            ripeness,
        ))
    }

    /// Notes that this run sees the difference, which must last for `wait`.
    fn ripeness(
        &mut self,
        subject: &Subject,
        is_worse: bool,
        is_explained: bool,
        wait: Duration,
        moment: Moment,
    ) -> Ripeness {
        let Moment { times, now, .. } = moment;
        let new = Pending {
            is_worse,
            first: Some(now),
            unexplained: None,
            last: now,
            returns: 0,
        };
        let pending = self.pending.entry(subject.clone()).or_insert(new);
        if pending.is_worse != is_worse {
            *pending = new;
        }
        pending.returns += u32::from(pending.first.is_none());
        pending.last = now;
        let age = now.since(*pending.first.get_or_insert(now));
        if is_explained && age < times.quiet() {
            (pending.unexplained, pending.returns) = (None, 0);
            return Ripeness::Later;
        }
        let lasted = now.since(*pending.unexplained.get_or_insert(now));
        if pending.returns >= RETURNS_MAX {
            Ripeness::Ripe(times.gather())
        } else if lasted >= wait {
            Ripeness::Ripe(lasted)
        } else if wait - lasted <= times.confirm() {
            Ripeness::Soon
        } else {
            Ripeness::Later
        }
    }
}

/// What it means that the run has no finding of this subject; `None` if it could not have seen one.
fn end_of(subject: &Subject, diagnosis: &Diagnosis) -> Option<Change> {
    let member = subject.member.as_ref();
    if diagnosis.sight != Sight::Whole || member.is_some_and(|name| is_silent(diagnosis, name)) {
        return None;
    }
    if *subject == unanswered() {
        return (!diagnosis.has(Level::Unchecked)).then_some(Change::Ended);
    }
    if member.is_some_and(|name| !is_among(&diagnosis.members, name)) {
        return Some(Change::Gone);
    }
    let own = Vec::from_iter(
        diagnosis
            .findings
            .iter()
            .filter(|one| one.check.name() == subject.check),
    );
    let mut gaps = own.iter().filter(|one| one.level == Level::Unchecked);
    let is_certain = match (diagnosis.silent.is_empty(), member) {
        (true, _) => gaps.next().is_none(),
        // Other members leave the check incomplete, but this one has answered.
        (false, Some(name)) => gaps.all(|one| one.member.as_ref() != Some(name)),
        (false, None) => !own.is_empty() && gaps.next().is_none(),
    };
    let fails = |one: &Finding| one.check == Check::Leader && one.level == Level::Fail;
    // A check can stay incomplete for weeks. The finding must not stay open so long, or its return would not be told.
    match is_certain {
        true => Some(Change::Ended),
        false => (!diagnosis.findings.iter().any(fails)).then_some(Change::Unseen),
    }
}

fn is_silent(diagnosis: &Diagnosis, name: &MemberName) -> bool {
    is_among(&diagnosis.silent, name)
}

/// Of a member whose key has expired, only the name of its slot may be known.
fn is_among(names: &BTreeSet<MemberName>, name: &MemberName) -> bool {
    names
        .iter()
        .any(|other| other.slot_name() == name.slot_name())
}

/// The subject of all checks that were refused or not answered.
fn unanswered() -> Subject {
    Subject {
        check: Check::Diagnosis.name().into(),
        member: None,
    }
}

/// Whether unanswered checks are news. A lost member or a failure leaves many of them.
fn lacks_other_cause(diagnosis: &Diagnosis) -> bool {
    diagnosis.silent.is_empty() && !diagnosis.has(Level::Fail)
}

fn by_subject(diagnosis: &Diagnosis) -> BTreeMap<Subject, Vec<Finding>> {
    let mut problems = Vec::from_iter(
        diagnosis
            .findings
            .iter()
            .filter(|one| one.level >= Level::Warn)
            .cloned(),
    );
    let unchecked: BTreeSet<Check> = diagnosis.unchecked();
    let first = diagnosis
        .findings
        .iter()
        .find(|one| one.level == Level::Unchecked);
    if let Some(first) = first.filter(|_| lacks_other_cause(diagnosis)) {
        let names = Vec::from_iter(unchecked.into_iter().map(Check::name)).join(", ");
        let fact = format!(
            "checks that were refused or not answered may hide a problem: {names}. The first says: {}",
            first.text()
        );
        problems.push(Finding::new(Check::Diagnosis, Level::Warn, fact));
    }
    crate::diagnosis::sort(&mut problems);
    let mut found = BTreeMap::<_, Vec<_>>::new();
    for finding in problems {
        found
            .entry(Subject::of(&finding))
            .or_default()
            .push(finding);
    }
    found
}
