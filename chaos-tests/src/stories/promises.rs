//! Checks the outcomes against `docs/explanation/guarantees.md`, whatever Patroni has done.

use super::habits::Habit;
use super::play::Outcome;
use super::story::{Act, Commits, Condition, Event, Lasting, Step, Story};

/// An exception of the guarantees, which allows lost commits. None allows a second writer.
struct Exception {
    /// Its heading on that page, or on the page of its setting.
    #[cfg_attr(not(test), expect(dead_code, reason = "a test looks for the heading"))]
    name: &'static str,
    applies: fn(&Story, &Act) -> bool,
}

const EXCEPTIONS: [Exception; 5] = [
    Exception {
        name: "What asynchronous commits give up",
        applies: |story, _| story.commits == Commits::Async,
    },
    Exception {
        name: "A reverted disk",
        // A standby's old data harms only in an election.
        applies: |_, act| {
            let is_older = act.has(Event::StandbyReverted)
                || act.has(Event::StandbyRestored)
                || act.has(Event::StandbyCopied);
            act.has(Event::LeaderReverted) || (is_older && act.steps.len() > 1)
        },
    },
    Exception {
        name: "A backup that was tried as a primary",
        applies: |_, act| act.has(Event::StandbyTried) && act.steps.len() > 1,
    },
    Exception {
        name: "Another client with a member's name",
        // A leader that has just started has not found the client yet.
        applies: |story, act| story.suffers(Lasting::ForeignStandby) && act.steps.len() > 1,
    },
    Exception {
        name: "A manual failover",
        // In a healthy cluster, the candidate is synchronous and all voters run.
        applies: |_, act| act.has(Event::Failover) && act.conditions.len() + act.steps.len() > 1,
    },
];

/// Whether writes must return without an operator once the act's faults are repaired, while the lasting conditions stay.
pub fn writes_are_due(story: &Story, act: &Act) -> bool {
    use Event::{LeaderReverted, StandbyRestored, StandbyReverted, StandbyTried};
    let older = [
        LeaderReverted,
        StandbyReverted,
        StandbyRestored,
        StandbyTried,
    ];
    // The only standby that is left may need a `reinit`, or be the disabled one.
    // On a cable that loses packets, its rewind or clone may take minutes.
    let needed = if story.wire.loss_percent > 0 { 3 } else { 2 };
    let lacks_standby = story.able_members() < needed || story.has(Habit::NoRewind);
    // An agent that starts without DNS knows no address.
    let starts = act.steps.iter().any(|step| step.event.starts_an_agent())
        || act.conditions.contains(&Condition::Maintenance);
    let lacks_names = starts && story.suffers(Lasting::NoDns) && story.has(Habit::HostNames);
    let is_excused = older.iter().any(|event| act.has(*event))
        || (story.commits == Commits::Strict && lacks_standby)
        || lacks_names;
    !is_excused
}

/// Whether the act leaves one machine off, and the other members must take writes without it.
pub fn writes_are_due_meanwhile(story: &Story, act: &Act) -> bool {
    let stays_off = |step: &Step| match step.event {
        Event::LeaderLosesPower | Event::StandbyLosesPower => step.lasts.is_none(),
        event => event == Event::OnlyStandbysReturn,
    };
    let is_plain = act.conditions.iter().all(|one| *one == Condition::Delayed);
    let is_alone = is_plain && matches!(&act.steps[..], [one] if stays_off(one));
    is_alone && story.able_members() >= 3 && writes_are_due(story, act)
}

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
    if outcome.is_overdue {
        return Some(String::from("L11: writes were due, and have not returned"));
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
    fn writes_are_due_unless_a_documented_limit_applies() {
        for (text, due) in [
            (
                "3 on apart archive archive-hangs: leader-loses-power",
                (true, true),
            ),
            ("3 on apart: paused leader-loses-power", (true, false)),
            (
                "3 on apart standby-agent-stopped: leader-loses-power",
                (true, false),
            ),
            (
                "2 strict apart standby-agent-stopped: restart",
                (false, false),
            ),
            ("3 on apart host-names no-dns: switchover", (true, false)),
            ("3 on apart host-names no-dns: all-reboot", (false, false)),
        ] {
            let story: Story = text.parse().expect("a story");
            let act = &story.acts[0];
            let found = (
                writes_are_due(&story, act),
                writes_are_due_meanwhile(&story, act),
            );
            assert_eq!(found, due, "{text}");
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
