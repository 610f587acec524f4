//! Queries the other members. Rules get responses only from here, and must say how old they may be.

use crate::core::decision::Action;
use crate::core::rules::context::Context;
use crate::core::seen::{PeerAnswer, PeerStatus, RESPONSE_LIMIT, Task};
use crate::ids::{Epoch, MemberName};
use crate::time::MonoTime;
use crate::wal::Timeline;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// After this time a rule gets the responses that have arrived, so that a lost member does not delay it. If they do
/// not suffice, the rule waits for the others ([`Round::awaited`]).
pub const FIRST_RESULTS: Duration = Duration::from_millis(300);

/// How long a response describes the current state of a member.
pub const FRESH: Duration = Duration::from_millis(1500);

/// The members to query.
pub type Whom = BTreeSet<MemberName>;

/// The results of the requests that are new enough for one rule.
pub struct Round {
    answers: BTreeMap<MemberName, PeerAnswer>,
    since: MonoTime,
}

impl Round {
    pub fn answers(&self) -> &BTreeMap<MemberName, PeerAnswer> {
        &self.answers
    }

    pub fn status(&self, name: &MemberName) -> Option<&PeerStatus> {
        self.answers.get(name)?.status.as_ref()
    }

    /// The members that have not responded yet, and may merely be distant or busy.
    pub fn awaited(&self) -> impl Iterator<Item = &MemberName> {
        let open = self.answers.iter().filter(|(_, a)| a.open && !a.retry);
        open.map(|(name, _)| name)
    }

    pub fn is_complete(&self) -> bool {
        self.awaited().next().is_none()
    }

    /// Marks each WAL position that was sampled before the round began as a lower bound.
    pub fn mark_old_positions(&mut self) {
        let old = self
            .answers
            .values_mut()
            .filter(|a| !a.tells_since(self.since));
        for status in old.filter_map(|answer| answer.status.as_mut()) {
            status.lower_bound = true;
        }
    }

    /// Removes the responses whose WAL position was sampled before the round began, and returns their senders.
    pub fn drop_old_positions(&mut self) -> Whom {
        let old = self
            .answers
            .iter()
            .filter(|(_, a)| !a.tells_since(self.since));
        let old: Whom = old.map(|(name, _)| name.clone()).collect();
        self.answers.retain(|name, _| !old.contains(name));
        old
    }
}

/// The other members that have a key in etcd.
pub fn present(cx: &Context) -> Whom {
    let names = cx.view().into_iter().flat_map(|view| view.members.keys());
    names
        .filter(|name| **name != cx.settings.me)
        .cloned()
        .collect()
}

/// All other members with a known address: from their keys, from `/failsafe`, from the last leadership, and from our disk.
pub fn known(cx: &Context) -> Whom {
    let mut names = present(cx);
    names.extend(lists(cx).flat_map(BTreeMap::keys).cloned());
    names.retain(|name| address(cx, name).is_some());
    names
}

pub fn only(name: &MemberName) -> Whom {
    [name.clone()].into()
}

fn lists<'c>(cx: &'c Context) -> impl Iterator<Item = &'c BTreeMap<MemberName, String>> {
    let listed = cx.view().and_then(|view| view.failsafe.as_ref());
    let last = cx.memory.last_locked.iter().map(|last| &last.members);
    let on_disk = cx
        .remembered()
        .into_iter()
        .flat_map(|known| [&known.joining, &known.listed]);
    listed
        .map(|list| &list.members)
        .into_iter()
        .chain(last)
        .chain(on_disk)
}

fn address<'c>(cx: &'c Context, name: &MemberName) -> Option<&'c String> {
    let published = cx.member(name).and_then(|member| member.api_url.as_ref());
    let found = published.or_else(|| lists(cx).find_map(|list| list.get(name)));
    found.filter(|_| *name != cx.settings.me)
}

/// Queries those of `whom` whose last result is not `usable`. Returns whether there were none.
fn ask(
    cx: &mut Context,
    whom: &Whom,
    limit: Duration,
    usable: impl Fn(&PeerAnswer) -> bool,
) -> bool {
    let missing = whom
        .iter()
        .filter(|name| !cx.seen.peers.get(*name).is_some_and(&usable));
    let peers: BTreeMap<_, _> = missing
        .filter_map(|name| Some((name.clone(), address(cx, name)?.clone())))
        .collect();
    let none = peers.is_empty();
    if !none && cx.may(Task::Peers) {
        cx.push(Action::AskPeers { peers, limit });
    }
    none
}

/// The results of requests that were sent at or after `since`. Sends no request. A late response counts until the next
/// request has ended, so that a distant member does not seem to come and go.
pub fn received(cx: &Context, since: MonoTime) -> Round {
    let result = |last| first_that(last, |a| a.asked_at >= since).cloned();
    let answers = cx.seen.peers.iter();
    let answers = answers.filter_map(|(name, last)| Some((name.clone(), result(last)?)));
    Round {
        answers: answers.collect(),
        since,
    }
}

/// The late response before an open request if it `counts`, or else the last result if that does.
fn first_that(last: &PeerAnswer, counts: impl Fn(&&PeerAnswer) -> bool) -> Option<&PeerAnswer> {
    let previous = last.previous.as_deref();
    previous.into_iter().chain([last]).find(counts)
}

/// The last request to one member, even an open one, if it was sent at or after `since`.
pub fn received_from<'a>(
    cx: &Context<'a>,
    name: &MemberName,
    since: MonoTime,
) -> Option<&'a PeerAnswer> {
    cx.seen.peers.get(name).filter(|a| a.asked_at >= since)
}

/// Whether one of `whom` may still respond to a request that was sent at or after `since`.
pub fn is_response_due(cx: &Context, whom: &Whom, since: MonoTime) -> bool {
    let mut last = whom
        .iter()
        .filter_map(|name| received_from(cx, name, since));
    last.any(|a| a.open && !a.retry)
}

/// Queries `whom` once after `since`. Returns `None` until the first results are there.
pub fn once(cx: &mut Context, whom: &Whom, since: MonoTime) -> Option<Round> {
    ask(cx, whom, FIRST_RESULTS, |a| a.asked_at >= since).then(|| received(cx, since))
}

/// Queries `whom` again after `since`, and keeps their previous responses until these requests have ended. Returns
/// whether they have.
pub fn refresh(cx: &mut Context, whom: &Whom, since: MonoTime) -> bool {
    ask(cx, whom, RESPONSE_LIMIT, |a| a.asked_at >= since)
}

/// As [`once`], but a result expires after `max_age`, which must be well above [`FIRST_RESULTS`].
///
/// A late response also counts while the next request can be open. Otherwise one of several distant members could be
/// awaited at all times. The worst case: such a member has failed, and still counts for [`RESPONSE_LIMIT`].
pub fn recent(cx: &mut Context, whom: &Whom, since: MonoTime, max_age: Duration) -> Option<Round> {
    let (now, stored) = (cx.seen.now, &cx.seen.peers);
    let is_newer = |a: &PeerAnswer, age| a.asked_at >= since && a.is_recent(now, age);
    ask(cx, whom, FIRST_RESULTS, |a| is_newer(a, max_age));
    let counts =
        |a: &&PeerAnswer| is_newer(a, max_age) || (a.late && is_newer(a, max_age + RESPONSE_LIMIT));
    let result = |name: &MemberName| first_that(stored.get(name)?, counts);
    let is_missing = |name: &MemberName| address(cx, name).is_some() && result(name).is_none();
    if whom.iter().any(is_missing) {
        return None;
    }
    let answers = stored
        .keys()
        .filter_map(|name| Some((name.clone(), result(name)?.clone())));
    Some(Round {
        answers: answers.collect(),
        since,
    })
}

/// Queries `whom` repeatedly, at the interval `every`. An open request is not repeated.
pub fn poll(cx: &mut Context, whom: &Whom, every: Duration) {
    let now = cx.seen.now;
    let due = |a: &PeerAnswer| if a.open { a.ends_at() } else { a.asked_at } + every;
    if !ask(cx, whom, FIRST_RESULTS, |a| now < due(a)) {
        cx.wake_in(every);
    }
    let next = whom
        .iter()
        .filter_map(|name| cx.seen.peers.get(name))
        .map(due);
    if let Some(at) = next.filter(|at| *at > now).min() {
        cx.wake(at);
    }
}

/// The epoch and the timeline that each member has reported last. Age does not matter here: a number that has been
/// used stays used.
pub fn numbers_in_use<'a>(
    cx: &Context<'a>,
) -> impl Iterator<Item = (Epoch, Option<Timeline>)> + use<'a> {
    let all = cx.seen.peers.values().filter_map(PeerAnswer::last_status);
    all.map(|status| (status.epoch, status.timeline))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::rules::fixture::{NOW, leader};

    /// The share of a minute, in percent, during which a rule has a complete round from members with these response
    /// times in milliseconds. The first request to the first member was sent `head_start` earlier than the others.
    fn time_with_a_complete_round(times: [u64; 3], head_start: u64) -> u64 {
        let at = |ms| NOW + Duration::from_millis(ms);
        let names = ["b", "c", "d"].map(MemberName::from);
        let mut scene = leader(serde_json::json!({}));
        let mut view = scene.view();
        let member = view.members[&names[0]].clone();
        view.members.insert(names[2].clone(), member);
        scene.seen.dcs.view = Some(view);
        let mut results: Vec<(u64, MemberName, PeerAnswer)> = Vec::new();
        let (mut busy_until, mut complete) = (0, 0);
        for ms in (0..60_000).step_by(50) {
            scene.seen.now = at(ms);
            for (_, name, answer) in results.extract_if(.., |(due, ..)| *due <= ms) {
                scene.seen.note_answers([(name, answer)].into(), at(ms));
            }
            let mut cx = Context::new(&scene.seen, &scene.memory, &scene.settings);
            let whom = names.iter().take(if ms < head_start { 1 } else { 3 });
            let whom = whom.cloned().collect();
            let round = recent(&mut cx, &whom, NOW, Duration::from_millis(700));
            complete += u64::from(round.is_some_and(|r| r.is_complete() && r.answers.len() == 3));
            let ([Action::AskPeers { peers, .. }], true) = (&cx.actions[..], ms >= busy_until)
            else {
                continue;
            };
            let asked = || names.iter().zip(times).filter(|a| peers.contains_key(a.0));
            busy_until = ms + asked().map(|(_, took)| took.min(300)).max().unwrap_or(0);
            for (name, took) in asked() {
                let result = |open: bool| PeerAnswer {
                    asked_at: at(ms),
                    status: (!open).then(PeerStatus::default),
                    open,
                    ..PeerAnswer::default()
                };
                results.push((busy_until, name.clone(), result(took > 300)));
                results.extend((took > 300).then(|| (ms + took, name.clone(), result(false))));
            }
        }
        complete / 12
    }

    #[test]
    fn members_that_respond_in_time_complete_a_round_however_slow_they_are() {
        let times = [50, 350, 600, 1100, 1400, 1800];
        for (a, b) in times.into_iter().flat_map(|a| times.map(|b| (a, b))) {
            for (c, head_start) in [(50, 0), (600, 400), (1100, 0), (1800, 900)] {
                let share = time_with_a_complete_round([a, b, c], head_start);
                assert!(share >= 30, "{a} {b} {c} {head_start}: {share} %");
            }
        }
    }
}
