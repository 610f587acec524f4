//! The story of a seed.

use super::habits::Habit;
use super::story::{Act, Commits, Condition, Etcd, Event, Lasting, Step, Story};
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

/// The events that only the named cases have, or only the stories with a lasting condition.
const SPECIAL_EVENTS: [Event; 3] = [
    Event::StandbyCopied,
    Event::OnlyStandbysReturn,
    Event::Nothing,
];

fn one_of<T: Copy>(rng: &mut Rng, all: &[T]) -> T {
    *rng.choice(all).expect("no list of choices is empty")
}

fn one_in(rng: &mut Rng, number: u8) -> bool {
    rng.u8(..number) == 0
}

impl Story {
    /// A story of three to six conditions and events. Of three seeds in a row, one has the recommended layout, and one
    /// has Patroni's defaults. An even seed has a lasting condition.
    pub fn of_seed(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let mut story = Self {
            members: one_of(rng, &[2, 2, 2, 3, 3, 3, 5]),
            commits: one_of(rng, Commits::value_variants()),
            etcd: one_of(rng, &[Etcd::Apart, Etcd::Apart, Etcd::OnMembers]),
            habits: Habit::value_variants().to_vec(),
            lasting: Vec::new(),
            wire: Wire {
                delay: Duration::from_millis(one_of(rng, &[0, 0, 0, 1, 5, 15])),
                loss_percent: one_of(rng, &[0, 0, 0, 0, 1, 2]),
            },
            acts: Vec::new(),
        };
        story
            .habits
            .retain(|habit| *habit != Habit::LinkedLog && one_in(rng, 4));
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
        if seed.is_multiple_of(2) {
            story.draw_lasting(rng);
        }
        story
    }

    /// Adds a lasting condition, and what it needs to have an effect.
    fn draw_lasting(&mut self, rng: &mut Rng) {
        let mut all = Lasting::value_variants().to_vec();
        // Most events need a leader and a standby.
        all.retain(|one| !one.disables_a_member() || self.able_members() >= 3);
        let lasting = one_of(rng, &all);
        self.lasting.push(lasting);
        if (lasting.is_of_archive() || lasting == Lasting::NoDns) && !self.has(Habit::Archive) {
            self.habits.push(Habit::Archive);
        }
        if lasting == Lasting::NoDns && !self.has(Habit::HostNames) && rng.bool() {
            self.habits.push(Habit::HostNames);
        }
        if lasting == Lasting::ClientsPileUp {
            let steps = self.acts.iter_mut().flat_map(|act| &mut act.steps);
            for step in steps.filter(|step| step.event.replaces_data()) {
                step.event = Event::StandbyCopied;
            }
        }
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
    conditions.retain(|condition| *condition != Condition::Delayed);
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
    events.retain(|event| fits(event) && !SPECIAL_EVENTS.contains(event));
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
    fn every_lasting_condition_is_drawn() {
        let stories: Vec<Story> = (0..300).map(Story::of_seed).collect();
        for lasting in Lasting::value_variants() {
            assert!(
                stories.iter().any(|story| story.suffers(*lasting)),
                "{lasting:?}"
            );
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
