//! Checks the outcomes against `docs/explanation/guarantees.md`, whatever Patroni has done.

use super::play::Outcome;
use super::story::{Act, Commits, Condition, Event, Story};

/// An exception of the guarantees.
struct Exception {
    /// Its heading on the page.
    name: &'static str,
    /// Whether it allows a second writer, apart from lost commits.
    allows_two_writers: bool,
    applies: fn(&Story, &Act) -> bool,
}

const EXCEPTIONS: [Exception; 5] = [
    Exception {
        name: "Asynchronous commits",
        allows_two_writers: false,
        applies: |story, _| story.commits == Commits::Async,
    },
    Exception {
        name: "A reverted disk",
        allows_two_writers: false,
        // A standby's old data harms only in an election.
        applies: |_, act| {
            let is_older = act.has(Event::StandbyReverted) || act.has(Event::StandbyRestored);
            act.has(Event::LeaderReverted) || (is_older && act.steps.len() > 1)
        },
    },
    Exception {
        name: "A backup that was tried as a primary",
        allows_two_writers: false,
        applies: |_, act| act.has(Event::StandbyTried) && act.steps.len() > 1,
    },
    Exception {
        name: "A manual failover",
        allows_two_writers: false,
        // In a healthy cluster, the candidate is synchronous and all voters run.
        applies: |_, act| act.has(Event::Failover) && act.conditions.len() + act.steps.len() > 1,
    },
    Exception {
        name: "Ending a pause without `gardenctl`",
        allows_two_writers: true,
        applies: |_, act| {
            let lacks_etcd = act.has(Event::LeaderIsolated) || act.has(Event::LeaderLosesEtcd);
            act.conditions.contains(&Condition::Paused) && lacks_etcd
        },
    },
];

/// The guarantee that garden-agent has broken in this act, if any.
pub fn broken(story: &Story, act: &Act, outcome: &Outcome) -> Option<String> {
    let applies = |exception: &&Exception| (exception.applies)(story, act);
    let exceptions: Vec<_> = EXCEPTIONS.iter().filter(applies).collect();
    let repair = outcome.repair.clone().unwrap_or_default();
    let lost = outcome.lost + if repair.was_warned { 0 } else { repair.lost };
    if outcome.two_writers && !exceptions.iter().any(|one| one.allows_two_writers) {
        let names: Vec<_> = exceptions.iter().map(|one| one.name).collect();
        return Some(format!("S2x: two writers, which none of {names:?} allows"));
    }
    if lost > 0 && exceptions.is_empty() {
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
        let page = include_str!("../../../docs/explanation/guarantees.md");
        for Exception { name, .. } in EXCEPTIONS {
            assert!(page.contains(&format!("\n#### {name}\n")), "{name}");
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
            ("2 on apart: paused leader-isolated", &two_writers, false),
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
