//! Carries out the [review](senders::review) of the WAL senders that use a member's name.

use super::peers::{self, Whom};
use crate::core::decision::{Action, LogLevel};
use crate::core::judge::senders::{self, Question, Review};
use crate::core::judge::sync;
use crate::core::judge::tenure::Lock;
use crate::core::rules::context::Context;
use crate::core::seen::NameUse;
use crate::ids::MemberName;
use crate::time::MonoTime;
use std::time::Duration;

/// How often a member is queried during a check that has lasted, such as for a standby without its agent.
const ROUTINE: Duration = Duration::from_secs(1);

/// Reviews the senders of our primary. The rules see the result in the next decision.
pub fn verify(cx: &mut Context) {
    if matches!(cx.lock, Lock::Other(_)) || cx.sample().is_some_and(|s| s.in_recovery) {
        return cx.memory.senders.clear();
    }
    let (Some(view), Some(sample)) = (cx.view(), cx.sample()) else {
        return;
    };
    let mut before = std::mem::take(&mut cx.memory.senders);
    // In strict mode commits also wait for a standby whose key has expired.
    let listed = sync::key_names(view).into_iter().map(MemberName::new);
    let mut names: Whom = view.members.keys().cloned().chain(listed).collect();
    names.extend(senders::barred(&before).into_keys());
    let (mut urgent, mut routine, mut pids) = (Whom::new(), Whom::new(), Vec::new());
    for name in names {
        let mut known = before.remove(&name).unwrap_or_default();
        let question = Question {
            now: cx.seen.now,
            me: &cx.settings.me,
            name: &name,
            view,
            config: &cx.settings.cluster,
            sample,
            sampled_at: cx.seen.postgres.sql_at,
            answer: peers::received_from(cx, &name, MonoTime::default()),
        };
        let was_barred = is_barred(&known);
        let review = senders::review(&question, &mut known);
        announce(cx, &name, &known, &review, was_barred);
        if review.needs_sample {
            cx.probe(Duration::from_millis(100));
        }
        match review.needs_report {
            true if is_urgent(cx, &known) => urgent.insert(name.clone()),
            true => routine.insert(name.clone()),
            false => false,
        };
        pids.extend(review.terminate);
        if known != NameUse::default() {
            cx.memory.senders.insert(name, known);
        }
    }
    for (whom, every) in [(urgent, peers::FIRST_RESULTS), (routine, ROUTINE)] {
        if !whom.is_empty() {
            peers::poll(cx, &whom, every);
        }
    }
    if !pids.is_empty() && !cx.paused() {
        cx.push(Action::EndSenders(pids));
    }
}

fn is_barred(known: &NameUse) -> bool {
    known.foreign.as_ref().is_some_and(|foreign| foreign.barred)
}

fn is_urgent(cx: &Context, known: &NameUse) -> bool {
    let patience = cx.settings.cluster.native.patience.duration();
    known.check.as_ref().is_some_and(|check| {
        let since = check.dispute.map_or(check.since, |(since, _)| since);
        cx.seen.now.since(since) < patience
    })
}

/// Logs what has changed, and has the rules act on it at once.
fn announce(
    cx: &mut Context,
    name: &MemberName,
    known: &NameUse,
    review: &Review,
    was_barred: bool,
) {
    if is_barred(known) != was_barred {
        cx.wake_in(Duration::from_millis(1));
    }
    match (&known.foreign, review.found) {
        (Some(foreign), Some(why)) if foreign.barred => {
            let text = format!(
                "a replication connection from {} uses the name of the member {name}: {why}. {name} cannot be a \
                 synchronous standby until that client is stopped or has another application_name",
                foreign.from
            );
            cx.log(LogLevel::Error, text);
        }
        (Some(foreign), Some(why)) => {
            let text = format!(
                "the WAL sender for {name} at {} is not in use by that member: {why}",
                foreign.from
            );
            cx.log(LogLevel::Warning, text);
        }
        (None, _) if was_barred => {
            let text = format!("no other replication connection uses the name {name} any more");
            cx.log(LogLevel::Info, text);
        }
        _ => {}
    }
}
