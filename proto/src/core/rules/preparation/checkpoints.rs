//! A shutdown writes all dirty buffers while clients wait. Each checkpoint before it has only to write what was
//! dirtied during the previous one.
//!
//! The worst case: each checkpoint takes just under four fifths of the previous one, so that all of them together take
//! five times as long as the first. If clients are faster than the disk, the second checkpoint is the last.

use crate::core::decision::{Action, LogLevel};
use crate::core::rules::context::Context;
use crate::core::seen::{Checkpoints, Task, TaskResult};
use crate::time::human;
use std::time::Duration;

/// Orders the next checkpoint, and returns whether no more are needed. While other members are `awaited`, only the
/// first one runs, because each checkpoint causes full-page writes that they would have to replay.
pub fn suffice(
    cx: &mut Context,
    rounds: &mut Checkpoints,
    awaited: bool,
    may_repeat: impl Fn(&Checkpoints) -> bool,
) -> bool {
    if cx.seen.in_flight.contains(&Task::Checkpoint) {
        return false;
    }
    if let Some(since) = rounds.running_since.take() {
        let outcome = cx.outcome(Task::Checkpoint);
        match outcome.filter(|outcome| outcome.result == TaskResult::Done) {
            Some(outcome) => note(cx, rounds, outcome.at.since(since)),
            // The shutdown works without a session.
            None => rounds.suffice = true,
        }
    }
    rounds.suffice |= rounds.count > 0 && !may_repeat(rounds);
    if awaited && rounds.count > 0 {
        (rounds.last, rounds.suffice) = (None, false);
    } else if !rounds.suffice && cx.may(Task::Checkpoint) {
        rounds.count = rounds.count.saturating_add(1);
        rounds.running_since = Some(cx.seen.now);
        cx.push(Action::CheckpointBeforeStop);
    }
    rounds.suffice
}

fn note(cx: &mut Context, rounds: &mut Checkpoints, took: Duration) {
    rounds.note(took);
    if took > Checkpoints::SHORT {
        let text = format!(
            "checkpoint {} before the stop took {}",
            rounds.count,
            human(took)
        );
        cx.log(LogLevel::Info, text);
    }
}
