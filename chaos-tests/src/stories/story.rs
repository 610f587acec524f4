//! The layout and the steps of a story, and their text.

use super::habits::Habit;
use crate::wire::Wire;
use anyhow::{Context, Error, Result, bail, ensure};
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
    /// The standby has just made a restartpoint, so its control file is newer than those of the other standbys.
    StandbyRestartpoint,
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
    /// The standby has received no WAL for the last seconds.
    StandbyLags,
    /// The last standby has `recovery_min_apply_delay: 1h`, and no tags.
    Delayed,
}

/// A condition that begins before the first event, and lasts to the end of the story.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Lasting {
    /// Each call of the archive takes 3 s.
    ArchiveSlow,
    ArchiveHangs,
    /// Only `restore_command` hangs.
    RestoreHangs,
    /// Each call of the archive fails after 10 s.
    ArchiveTimesOut,
    ArchiveFails,
    /// The name server is silent. The archive's commands repeat their lookup until it succeeds.
    NoDns,
    /// The agent is killed, and is not even started when its machine boots.
    LeaderAgentStopped,
    StandbyAgentStopped,
    /// A client that is no member confirms WAL under the name of a standby.
    ForeignStandby,
    /// An application opens more sessions while its commits wait.
    ClientsPileUp,
}

impl Lasting {
    pub fn is_of_archive(self) -> bool {
        use Lasting::{ArchiveFails, ArchiveHangs, ArchiveSlow, ArchiveTimesOut};
        matches!(
            self,
            ArchiveSlow | ArchiveHangs | ArchiveTimesOut | ArchiveFails
        ) || self == Self::RestoreHangs
    }

    /// Whether one member cannot confirm commits.
    pub fn disables_a_member(self) -> bool {
        use Lasting::{ForeignStandby, LeaderAgentStopped, StandbyAgentStopped};
        matches!(
            self,
            LeaderAgentStopped | StandbyAgentStopped | ForeignStandby
        )
    }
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
    /// The machine reaches neither etcd nor the other members, but clients reach it.
    LeaderIsolated,
    StandbyIsolated,
    AllIsolated,
    LeaderLosesEtcd,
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
    /// The standby's data is replaced by an older backup, which is first tested as a primary.
    StandbyTried,
    /// The standby's data is replaced by a copy of the leader's, which is shut down for that.
    StandbyCopied,
    /// All machines lose power, and the leader's stays off.
    OnlyStandbysReturn,
    /// Only the conditions act.
    Nothing,
}

impl Event {
    /// Whether a [`Step`] can say how long it lasts.
    pub fn takes_time(self) -> bool {
        use Event::{Failover, LeaderAgentCrashes, PostmasterCrashes, Reinitialize, Restart};
        use Event::{RestartByHand, StandbyRestored, StopByHand, Switchover};
        let momentary = [
            LeaderAgentCrashes,
            PostmasterCrashes,
            StopByHand,
            RestartByHand,
            Switchover,
            Failover,
            Restart,
            Reinitialize,
            StandbyRestored,
        ];
        !momentary.contains(&self)
    }

    /// Whether a member loses its data, or gets older data.
    pub fn replaces_data(self) -> bool {
        use Event::{LeaderReverted, Reinitialize, StandbyRestored, StandbyReverted, StandbyTried};
        matches!(
            self,
            Reinitialize | LeaderReverted | StandbyReverted | StandbyRestored | StandbyTried
        ) || self == Self::StandbyCopied
    }

    /// Whether an agent starts, and has forgotten what was not on its disk.
    pub fn starts_an_agent(self) -> bool {
        use Event::{AllLosePower, AllReboot, LeaderLosesPower, LeaderReboots, StandbyReboots};
        use Event::{LeaderAgentCrashes, OnlyStandbysReturn, Reinitialize, StandbyLosesPower};
        matches!(
            self,
            LeaderLosesPower | StandbyLosesPower | AllLosePower | OnlyStandbysReturn
        ) || matches!(
            self,
            LeaderReboots | StandbyReboots | AllReboot | LeaderAgentCrashes
        ) || (self.replaces_data() && self != Reinitialize)
    }

    /// Whether the primary stops, whatever its agent does.
    pub fn stops_primary(self) -> bool {
        use Event::{AllLosePower, AllReboot, LeaderLosesPower, LeaderReboots, LeaderReverted};
        use Event::{Failover, PostmasterCrashes, Restart, RestartByHand, StopByHand, Switchover};
        matches!(
            self,
            LeaderLosesPower | AllLosePower | LeaderReboots | AllReboot | LeaderReverted
        ) || matches!(
            self,
            PostmasterCrashes | StopByHand | RestartByHand | Switchover | Failover | Restart
        ) || matches!(self, Self::OnlyStandbysReturn | Self::StandbyCopied)
    }
}

/// An event, and its time. As text: `leader-isolated for 10s`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    pub event: Event,
    /// How long the fault lasts, or how old the snapshot or the backup is. Each event has a default.
    pub lasts: Option<Duration>,
}

/// Events and their conditions. An act begins with a healthy cluster, and ends with the repair of all faults. Its events
/// follow each other without a recovery. As text: `paused leader-reboots then switchover`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Act {
    pub conditions: Vec<Condition>,
    pub steps: Vec<Step>,
}

impl Act {
    pub fn has(&self, event: Event) -> bool {
        self.steps.iter().any(|step| step.event == event)
    }
}

/// A layout, and what happens to it. As text: `3 quorum apart tls delay=5ms: standby-full leader-loses-power, switchover`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Story {
    pub(super) members: u16,
    pub(super) commits: Commits,
    pub(super) etcd: Etcd,
    pub(super) habits: Vec<Habit>,
    pub(super) lasting: Vec<Lasting>,
    /// The cable of each member. As text: `delay=5ms loss=1%`.
    pub(super) wire: Wire,
    pub(super) acts: Vec<Act>,
}

impl Story {
    pub(super) fn has(&self, habit: Habit) -> bool {
        self.habits.contains(&habit)
    }

    pub(super) fn suffers(&self, lasting: Lasting) -> bool {
        self.lasting.contains(&lasting)
    }

    /// How many members can both lead and confirm commits.
    pub(super) fn able_members(&self) -> usize {
        let is_tagged = self.has(Habit::Tags) && self.members > 2;
        let disabled = self.lasting.iter().filter(|one| one.disables_a_member());
        usize::from(self.members).saturating_sub(disabled.count() + usize::from(is_tagged))
    }

    /// The same layout with other acts.
    pub(super) fn with(&self, acts: &[Act]) -> Self {
        Self {
            acts: acts.to_vec(),
            ..self.clone()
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

/// The number in a word such as `delay=5ms`, if the word begins so.
fn number<T: FromStr>(word: &str, before: &str, unit: &str) -> Result<Option<T>> {
    let Some(text) = word.strip_prefix(before) else {
        return Ok(None);
    };
    let number = text.strip_suffix(unit).and_then(|text| text.parse().ok());
    number
        .map(Some)
        .with_context(|| format!("{word:?} does not have the form {before}10{unit}"))
}

impl fmt::Display for Act {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for condition in &self.conditions {
            write!(f, "{} ", name(condition))?;
        }
        let text = |step: &Step| match step.lasts {
            Some(lasts) => format!("{} for {}s", name(&step.event), lasts.as_secs()),
            None => name(&step.event),
        };
        f.write_str(
            &self
                .steps
                .iter()
                .map(text)
                .collect::<Vec<_>>()
                .join(" then "),
        )
    }
}

impl fmt::Display for Story {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {} {}",
            self.members,
            name(&self.commits),
            name(&self.etcd)
        )?;
        for habit in &self.habits {
            write!(f, " {}", name(habit))?;
        }
        for lasting in &self.lasting {
            write!(f, " {}", name(lasting))?;
        }
        if !self.wire.delay.is_zero() {
            write!(f, " delay={}ms", self.wire.delay.as_millis())?;
        }
        if self.wire.loss_percent > 0 {
            write!(f, " loss={}%", self.wire.loss_percent)?;
        }
        let acts: Vec<String> = self.acts.iter().map(Act::to_string).collect();
        write!(f, ": {}", acts.join(", "))
    }
}

impl FromStr for Act {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let (mut conditions, mut steps) = (Vec::new(), Vec::new());
        for text in text.split(" then ") {
            let (text, lasts) = match text.split_once(" for ") {
                Some((text, time)) => {
                    (text, number(time.trim(), "", "s")?.map(Duration::from_secs))
                }
                None => (text, None),
            };
            let mut words = text.split_whitespace();
            let event: Event = parse(words.next_back())?;
            ensure!(
                lasts.is_none() || event.takes_time(),
                "{} takes no time",
                name(&event)
            );
            for word in words {
                ensure!(steps.is_empty(), "conditions come before the first event");
                conditions.push(parse(Some(word))?);
            }
            steps.push(Step { event, lasts });
        }
        Ok(Self { conditions, steps })
    }
}

impl FromStr for Story {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let form =
            "a story has the form `3 quorum apart: standby-full leader-loses-power, switchover`";
        let (layout, acts) = text.split_once(':').context(form)?;
        let mut words = layout.split_whitespace();
        let mut story = Self {
            members: words.next().unwrap_or_default().parse().context(form)?,
            commits: parse(words.next())?,
            etcd: parse(words.next())?,
            habits: Vec::new(),
            lasting: Vec::new(),
            wire: Wire::default(),
            acts: acts.split(',').map(str::parse).collect::<Result<_>>()?,
        };
        for word in words {
            if let Some(millis) = number(word, "delay=", "ms")? {
                story.wire.delay = Duration::from_millis(millis);
            } else if let Some(percent) = number(word, "loss=", "%")? {
                story.wire.loss_percent = percent;
            } else {
                match (parse(Some(word)), parse(Some(word))) {
                    (Ok(habit), _) => story.habits.push(habit),
                    (_, Ok(lasting)) => story.lasting.push(lasting),
                    (Err(habit), Err(lasting)) => bail!("{habit}; and {lasting}"),
                }
            }
        }
        ensure!(
            story.has(Habit::Archive) || !story.lasting.iter().any(|one| one.is_of_archive()),
            "a fault of the archive needs the habit `archive`"
        );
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
    fn a_story_is_read_from_its_text_and_a_mistake_is_named() {
        let text = "2 async apart tls delay=5ms loss=1%: paused leader-isolated for 10s then restart, switchover";
        assert_eq!(text.parse::<Story>().unwrap().to_string(), text);
        for (text, cause) in [
            ("2 on apart delay=5: restart", "the form delay=10ms"),
            ("2 on apart archive-hangs: restart", "needs the habit"),
            ("2 on apart: restart for 3s", "restart takes no time"),
            (
                "2 on apart: restart then paused restart",
                "before the first",
            ),
        ] {
            let error = text.parse::<Story>().unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
