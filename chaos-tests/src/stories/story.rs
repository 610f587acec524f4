//! The layout and the steps of a story, and their text.

use anyhow::{Context, Error, Result, ensure};
use clap::ValueEnum;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// How commits are replicated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Commits {
    Async,
    On,
    Strict,
    Quorum,
}

/// Where etcd runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Etcd {
    /// One server on a machine of its own.
    Apart,
    /// Three servers, on the machines of the first members.
    OnMembers,
}

/// A step whose effect lasts through the next event. "The standby" is a synchronous one, if there is any.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Condition {
    Paused,
    /// The last standby is shut down.
    Maintenance,
    /// Sessions of the superuser take all connections.
    StandbyFull,
    LeaderFull,
    /// The checkpointer is suspended: on the standby throughout, on the leader for a few seconds.
    StandbyCheckpoint,
    LeaderCheckpoint,
    /// The standby's `pre_promote` fails.
    PromotionRefused,
    CallbacksFail,
    /// A slow `pg_basebackup` of the leader runs.
    Backup,
    /// A parameter has a value that PostgreSQL rejects.
    WrongParameter,
    /// `pg_hba` rejects the agents.
    WrongAccess,
}

/// A fault, or a command of an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Event {
    LeaderLosesPower,
    StandbyLosesPower,
    AllLosePower,
    LeaderReboots,
    StandbyReboots,
    /// All machines shut down at once, and the leader's boots last.
    AllReboot,
    LeaderAgentCrashes,
    PostmasterCrashes,
    LeaderIsolated,
    EtcdStalls,
    /// `pg_ctl stop` on the leader.
    StopByHand,
    /// `pg_ctl restart` on the leader.
    RestartByHand,
    Switchover,
    Failover,
    Restart,
    Reinitialize,
    /// The machine is reset to a snapshot.
    LeaderReverted,
    StandbyReverted,
    /// The standby's data is replaced by a base backup without WAL.
    StandbyRestored,
}

/// An event and its conditions. It begins with a healthy cluster, and ends with the repair of all faults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Act {
    pub conditions: Vec<Condition>,
    pub event: Event,
    /// How long an isolation lasts, if not as long as other faults. As text: `leader-isolated for 10s`.
    pub lasts: Option<Duration>,
}

/// A layout, and what happens to it. As text: `3 quorum apart: standby-full leader-loses-power, switchover`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Story {
    pub(super) members: u16,
    pub(super) commits: Commits,
    pub(super) etcd: Etcd,
    /// The hosts are not set up as the manual does it: they admit no local replication login, and each data directory
    /// was moved behind a symbolic link. As text: `3 quorum apart foreign: …`.
    pub(super) foreign: bool,
    pub(super) acts: Vec<Act>,
}

fn draw<T: Copy>(rng: &mut fastrand::Rng, all: &[T]) -> T {
    *rng.choice(all).expect("no list of choices is empty")
}

impl Story {
    /// A story of three to six steps, which are conditions and events.
    pub fn of_seed(seed: u64) -> Self {
        let rng = &mut fastrand::Rng::with_seed(seed);
        let mut story = Self {
            members: draw(rng, &[2, 2, 2, 3, 3, 3, 5]),
            commits: draw(rng, Commits::value_variants()),
            etcd: draw(rng, &[Etcd::Apart, Etcd::Apart, Etcd::OnMembers]),
            foreign: false,
            acts: Vec::new(),
        };
        let mut steps_left = rng.usize(3..=6);
        while steps_left > 0 {
            let mut conditions = Condition::value_variants().to_vec();
            rng.shuffle(&mut conditions);
            conditions.truncate(draw(rng, &[0, 1, 1, 2, 2]).min(steps_left - 1));
            // In the order of the declaration, no condition takes a login that a later one needs.
            conditions.sort_by_key(|condition| *condition as u8);
            steps_left -= conditions.len() + 1;
            let event = draw(rng, Event::value_variants());
            story.acts.push(Act {
                conditions,
                event,
                lasts: None,
            });
        }
        story
    }

    /// The same layout with other acts.
    pub(super) fn with(&self, acts: &[Act]) -> Self {
        Self {
            acts: acts.to_vec(),
            ..*self
        }
    }
}

fn name(value: &impl ValueEnum) -> String {
    let value = value.to_possible_value();
    value.map_or_else(String::new, |value| value.get_name().to_owned())
}

fn parse<T: ValueEnum>(word: Option<&str>) -> Result<T> {
    let word = word.unwrap_or_default();
    T::from_str(word, false).ok().with_context(|| {
        let known: Vec<String> = T::value_variants().iter().map(name).collect();
        format!("{word:?} is none of: {}", known.join(", "))
    })
}

impl fmt::Display for Act {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for condition in &self.conditions {
            write!(f, "{} ", name(condition))?;
        }
        f.write_str(&name(&self.event))?;
        self.lasts
            .map_or(Ok(()), |lasts| write!(f, " for {}s", lasts.as_secs()))
    }
}

impl fmt::Display for Story {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let acts: Vec<String> = self.acts.iter().map(Act::to_string).collect();
        let (commits, etcd) = (name(&self.commits), name(&self.etcd));
        let hosts = if self.foreign { " foreign" } else { "" };
        write!(
            f,
            "{} {commits} {etcd}{hosts}: {}",
            self.members,
            acts.join(", ")
        )
    }
}

impl FromStr for Act {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let (text, lasts) = match text.split_once(" for ") {
            Some((text, time)) => {
                let seconds = time
                    .trim()
                    .trim_end_matches('s')
                    .parse()
                    .context("a time has the form `for 10s`")?;
                (text, Some(Duration::from_secs(seconds)))
            }
            None => (text, None),
        };
        let mut words = text.split_whitespace();
        let event = parse(words.next_back())?;
        ensure!(
            lasts.is_none() || event == Event::LeaderIsolated,
            "only leader-isolated takes a time"
        );
        let conditions = words.map(Some).map(parse).collect::<Result<_>>()?;
        Ok(Self {
            conditions,
            event,
            lasts,
        })
    }
}

impl FromStr for Story {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let form =
            "a story has the form `3 quorum apart: standby-full leader-loses-power, switchover`";
        let (layout, acts) = text.split_once(':').context(form)?;
        let mut words = layout.split_whitespace().peekable();
        let story = Self {
            members: words.next().unwrap_or_default().parse().context(form)?,
            commits: parse(words.next())?,
            etcd: parse(words.next())?,
            foreign: words.next_if_eq(&"foreign").is_some(),
            acts: acts.split(',').map(str::parse).collect::<Result<_>>()?,
        };
        ensure!(words.next().is_none(), form);
        ensure!(
            (2..=5).contains(&story.members),
            "a story has 2 to 5 members"
        );
        Ok(story)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_story_has_three_to_six_steps_and_can_be_repeated_from_its_text() {
        for story in (0..200).map(Story::of_seed) {
            let steps: usize = story.acts.iter().map(|act| act.conditions.len() + 1).sum();
            assert!((3..=6).contains(&steps), "{story}");
            assert_eq!(story.to_string().parse().ok(), Some(story));
        }
        let text = "2 async apart foreign: paused leader-isolated for 10s, switchover";
        assert_eq!(text.parse::<Story>().unwrap().to_string(), text);
    }
}
