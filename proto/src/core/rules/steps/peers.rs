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

/// The results of requests that were sent at or after `since`. Sends no request.
pub fn received(cx: &Context, since: MonoTime) -> Round {
    let answers = cx.seen.peers.iter().filter(|(_, a)| a.asked_at >= since);
    let answers = answers.map(|(name, a)| (name.clone(), a.clone())).collect();
    Round { answers, since }
}

/// As [`received`], for one member.
pub fn received_from<'a>(
    cx: &Context<'a>,
    name: &MemberName,
    since: MonoTime,
) -> Option<&'a PeerAnswer> {
    cx.seen.peers.get(name).filter(|a| a.asked_at >= since)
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
pub fn recent(cx: &mut Context, whom: &Whom, since: MonoTime, max_age: Duration) -> Option<Round> {
    let now = cx.seen.now;
    let usable = |a: &PeerAnswer| a.asked_at >= since && now < a.ends_at() + max_age;
    let is_due = |name: &MemberName| {
        address(cx, name).is_some() && !cx.seen.peers.get(name).is_some_and(usable)
    };
    // Requests to distant members begin together. Otherwise one could always be open, and no round would be complete.
    let renews = whom.iter().any(is_due);
    let was_slow = |a: &PeerAnswer| a.status.is_some() && a.ends_at() > a.asked_at + FIRST_RESULTS;
    if !ask(cx, whom, FIRST_RESULTS, |a| {
        usable(a) && !(renews && was_slow(a))
    }) {
        return None;
    }
    let mut round = received(cx, since);
    round.answers.retain(|_, answer| usable(answer));
    Some(round)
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
    let all = cx.seen.peers.values().filter_map(|a| a.status.as_ref());
    all.map(|status| (status.epoch, status.timeline))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::rules::fixture::{NOW, leader};

    #[test]
    fn a_distant_member_is_queried_again_together_with_the_others() {
        let asked = |c_took_ms: u64| {
            let mut scene = leader(serde_json::json!({}));
            scene.seen.dcs.view = Some(scene.view());
            for (name, ago_ms, took_ms) in [("b", 800, 600), ("c", 100, c_took_ms)] {
                let received_at = NOW - Duration::from_millis(ago_ms);
                let answer = PeerAnswer {
                    asked_at: received_at - Duration::from_millis(took_ms),
                    received_at,
                    status: Some(PeerStatus::default()),
                    ..PeerAnswer::default()
                };
                scene.seen.peers.insert(name.into(), answer);
            }
            let mut cx = Context::new(&scene.seen, &scene.memory, &scene.settings);
            let (whom, max_age) = (present(&cx), Duration::from_millis(700));
            assert!(recent(&mut cx, &whom, MonoTime::default(), max_age).is_none());
            match &cx.actions[..] {
                [Action::AskPeers { peers, .. }] => peers.len(),
                other => panic!("{other:?}"),
            }
        };
        assert_eq!([asked(2), asked(600)], [1, 2]);
    }
}
