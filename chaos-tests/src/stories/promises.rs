//! Checks the outcomes against `docs/explanation/guarantees.md`, whatever Patroni has done.

use super::play::Outcome;
use super::story::{Act, Commits, Event, Story};

/// An exception of the guarantees, which allows lost commits. None allows a second writer.
struct Exception {
    /// Its heading on that page, or on the page of its setting.
    #[cfg_attr(not(test), expect(dead_code, reason = "a test looks for the heading"))]
    name: &'static str,
    applies: fn(&Story, &Act) -> bool,
}

const EXCEPTIONS: [Exception; 4] = [
    Exception {
        name: "What asynchronous commits give up",
        applies: |story, _| story.commits == Commits::Async,
    },
    Exception {
        name: "A reverted disk",
        // A standby's old data harms only in an election.
        applies: |_, act| {
            let is_older = act.has(Event::StandbyReverted) || act.has(Event::StandbyRestored);
            act.has(Event::LeaderReverted) || (is_older && act.steps.len() > 1)
        },
    },
    Exception {
        name: "A backup that was tried as a primary",
        applies: |_, act| act.has(Event::StandbyTried) && act.steps.len() > 1,
    },
    Exception {
        name: "A manual failover",
        // In a healthy cluster, the candidate is synchronous and all voters run.
        applies: |_, act| act.has(Event::Failover) && act.conditions.len() + act.steps.len() > 1,
    },
];

/// The guarantee that garden-agent has broken in this act, if any.
pub fn broken(story: &Story, act: &Act, outcome: &Outcome) -> Option<String> {
    let exception = EXCEPTIONS.iter().find(|one| (one.applies)(story, act));
    let repair = outcome.repair.clone().unwrap_or_default();
    let lost = outcome.lost + if repair.was_warned { 0 } else { repair.lost };
    if outcome.two_writers {
        return Some(String::from("S2x: two writers"));
    }
    if lost > 0 && exception.is_none() {
        return Some(format!("S3: {lost} synchronous commits are lost"));
    }
    repair.failure.map(|why| format!("L15: {why}"))
}

#[cfg(test)]
mod tests {
    use super::super::operator::Repair;
    use super::*;

    #[test]
    fn the_page_names_each_exception() {
        let pages = concat!(
            include_str!("../../../docs/explanation/guarantees.md"),
            include_str!("../../../docs/how-to/choose-commits.md")
        );
        for Exception { name, .. } in EXCEPTIONS {
            assert!(pages.contains(&format!("## {name}\n")), "{name}");
        }
    }

    #[test]
    fn only_a_named_exception_or_a_warning_excuses_a_loss() {
        let lost = Outcome {
            lost: 1,
            ..Outcome::default()
        };
        let two_writers = Outcome {
            two_writers: true,
            ..Outcome::default()
        };
        let repaired = |was_warned| Outcome {
            repair: Some(Repair {
                lost: 1,
                was_warned,
                ..Repair::default()
            }),
            ..Outcome::default()
        };
        let rows = [
            ("3 quorum apart: leader-loses-power", &lost, true),
            ("3 quorum apart: failover", &lost, true),
            ("3 quorum apart: standby-tried", &lost, true),
            ("3 quorum apart: leader-reverted", &lost, false),
            ("2 async apart: leader-isolated", &lost, false),
            ("2 async apart: leader-isolated", &two_writers, true),
            ("2 on apart: paused leader-isolated", &two_writers, true),
            ("2 on apart: all-reboot", &repaired(false), true),
            ("2 on apart: all-reboot", &repaired(true), false),
        ];
        for (text, outcome, is_broken) in rows {
            let story: Story = text.parse().expect("a story");
            let found = broken(&story, &story.acts[0], outcome);
            assert_eq!(found.is_some(), is_broken, "{text}: {outcome}");
        }
    }
}
