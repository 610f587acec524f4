//! The story of a seed.

use super::habits::Habit;
use super::story::{Act, Commits, Condition, Etcd, Event, Step, Story};
use crate::wire::Wire;
use clap::ValueEnum;
use fastrand::Rng;
use std::time::Duration;

/// The events that every cluster meets are drawn more often than the others.
const COMMON: [Event; 7] = [
    Event::LeaderLosesPower,
    Event::LeaderLosesPower,
    Event::LeaderIsolated,
    Event::LeaderIsolated,
    Event::LeaderIsolated,
    Event::Switchover,
    Event::Switchover,
];

fn one_of<T: Copy>(rng: &mut Rng, all: &[T]) -> T {
    *rng.choice(all).expect("no list of choices is empty")
}

fn one_in(rng: &mut Rng, number: u8) -> bool {
    rng.u8(..number) == 0
}

impl Story {
    /// A story of three to six conditions and events. Of three seeds in a row, one has the recommended layout, and one
    /// has Patroni's defaults.
    pub fn of_seed(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let mut story = Self {
            members: one_of(rng, &[2, 2, 2, 3, 3, 3, 5]),
            commits: one_of(rng, Commits::value_variants()),
            etcd: one_of(rng, &[Etcd::Apart, Etcd::Apart, Etcd::OnMembers]),
            habits: Habit::value_variants().to_vec(),
            wire: Wire {
                delay: Duration::from_millis(one_of(rng, &[0, 0, 0, 1, 5, 15])),
                loss_percent: one_of(rng, &[0, 0, 0, 0, 1, 2]),
            },
            acts: Vec::new(),
        };
        story.habits.retain(|_| one_in(rng, 4));
        let of_layout = [Habit::NoRewind, Habit::RemovesData, Habit::Failsafe];
        match seed % 3 {
            0 => {
                story.members = 3;
                story.commits = Commits::Quorum;
                story.etcd = Etcd::OnMembers;
                story.habits.retain(|habit| !of_layout.contains(habit));
            }
            1 => {
                story.commits = Commits::Async;
                story.habits.retain(|habit| !of_layout.contains(habit));
                story.habits.push(Habit::NoRewind);
            }
            _ => {}
        }
        let mut left = rng.usize(3..=6);
        while left > 0 {
            let act = act(rng, left);
            left -= act.conditions.len() + act.steps.len();
            story.acts.push(act);
        }
        story
    }
}

/// An act of at most so many conditions and events.
fn act(rng: &mut Rng, most: usize) -> Act {
    let overlaps = most > 1 && one_in(rng, 3);
    let mut steps = vec![step(rng, |_| true, overlaps)];
    if overlaps {
        // Just after a change of leader, nobody knows which data may be destroyed.
        steps.push(step(rng, |event| !event.replaces_data(), false));
    }
    let mut conditions = Condition::value_variants().to_vec();
    rng.shuffle(&mut conditions);
    conditions.truncate(one_of(rng, &[0, 1, 1, 2, 2]).min(most - steps.len()));
    if conditions.len() + steps.len() < most && one_in(rng, 5) {
        conditions.push(Condition::StandbyLags);
    }
    // In the order of the declaration, no condition takes a login that a later one needs.
    conditions.sort_by_key(|condition| *condition as u8);
    conditions.dedup();
    Act { conditions, steps }
}

fn step(rng: &mut Rng, fits: fn(&Event) -> bool, is_followed: bool) -> Step {
    let mut events = [Event::value_variants(), &COMMON].concat();
    events.retain(fits);
    let event = one_of(rng, &events);
    // A machine that stays off until writes resume shows how long a failover takes.
    let stays_off = matches!(event, Event::LeaderLosesPower | Event::StandbyLosesPower)
        && !is_followed
        && rng.bool();
    // The two programs differ most between our lease and Patroni's.
    let longest = one_of(rng, &[10, 25, 25, 45]);
    let lasts = Duration::from_secs(rng.u64(longest / 4..=longest));
    Step {
        event,
        lasts: (event.takes_time() && !stays_off).then_some(lasts),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_story_has_three_to_six_parts_and_can_be_repeated_from_its_text() {
        for story in (0..300).map(Story::of_seed) {
            let parts = |act: &Act| act.conditions.len() + act.steps.len();
            let parts: usize = story.acts.iter().map(parts).sum();
            assert!((3..=6).contains(&parts), "{story}");
            assert_eq!(story.to_string().parse().ok(), Some(story));
        }
    }

    #[test]
    fn a_third_has_the_recommended_layout_and_a_third_patronis_defaults() {
        let count =
            |fits: fn(&Story) -> bool| (1000..1060).map(Story::of_seed).filter(fits).count();
        assert!(count(|story| story.to_string().starts_with("3 quorum on-members")) >= 20);
        assert!(count(|story| story.commits == Commits::Async && story.has(Habit::NoRewind)) >= 20);
    }
}
