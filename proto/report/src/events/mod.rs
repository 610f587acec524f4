//! The cluster's events, for `gardenctl events` and the status page.
//!
//! ```text
//!  each member   its jobs, crashes, changes of /config ─▶ witness ─┐
//!  the leader    members, /backup, /procedure ──────────▶ survey  ─┼─▶ Log ─▶ /events/* in etcd
//!                /history, the journals ────────────────▶ leaders ─┘
//! ```
//!
//! Events are derived from what the agents observe anyway, so no command records any. No rule reads them.

mod leaders;
mod log;
mod slots;
mod survey;
#[cfg(test)]
mod tests;
mod witness;

pub use leaders::{Cause, LeaderChange, Loss};
pub use log::{Group, Log};
pub use survey::Survey;
pub use witness::{Witness, of_settings};

use crate::overview::Severity;
use proto::time::WallTime;
use serde::{Deserialize, Serialize};

/// The longest text of an event, in bytes of JSON.
const TEXT_MAX: usize = 240;

/// The longest name of a member, in bytes of JSON.
const NAME_MAX: usize = 64;

/// What has happened. The names are an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A change of leader that was not planned, or was forced by an operator.
    Failover,
    /// A planned change of leader.
    Switchover,
    /// A change of leader of which the journals do not show the kind, or a second promotion of the same member.
    Leader,
    /// `gardenctl restore` has replaced the data, or was undone.
    Restore,
    /// The same for an upgrade of PostgreSQL.
    Upgrade,
    /// Automatic failover was switched off.
    Pause,
    /// Automatic failover was switched on again.
    Resume,
    /// The dynamic configuration has changed.
    Settings,
    /// A member has joined, has a new address, or was forgotten.
    Members,
    /// A member has lost its key in etcd.
    Left,
    /// A member has its key again.
    Returned,
    /// A member has run `pg_rewind`.
    Rewind,
    /// An empty data directory was filled.
    Clone,
    /// A data directory was replaced with a clone.
    Reinit,
    /// PostgreSQL runs again after a crash.
    Crash,
    /// PostgreSQL was restarted on request.
    Restart,
    /// A backup has ended.
    Backup,
    /// A trial restore has ended.
    Trial,
    /// A logical slot is lost, or its consumer may have changes that a failover has lost.
    Slot,
    /// A kind of a later version.
    #[serde(other)]
    Other,
}

impl Kind {
    /// The name, as in JSON.
    pub fn name(self) -> String {
        let name = serde_json::json!(self);
        name.as_str().unwrap_or_default().to_owned()
    }

    fn group(self) -> Group {
        match self {
            Self::Failover | Self::Leader => Group::Failovers,
            Self::Switchover | Self::Restore | Self::Upgrade | Self::Members => Group::Operations,
            Self::Pause | Self::Resume | Self::Settings | Self::Other => Group::Settings,
            Self::Left | Self::Returned | Self::Restart => Group::Presence,
            Self::Rewind | Self::Clone | Self::Reinit | Self::Crash | Self::Slot => Group::Repairs,
            Self::Backup | Self::Trial => Group::Backups,
        }
    }
}

/// One event. Its texts are limited in length, and may contain anything: escape them for the output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// With `member`, this identifies the event, so that it is stored once, whoever reports it and how often.
    id: String,
    /// When it happened, by the clock of the member that has reported it.
    pub at: WallTime,
    /// What has happened.
    pub kind: Kind,
    /// The member that it concerns, if there is exactly one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    text: String,
    /// The repair, backup or trial restore has failed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failed: bool,
    /// If it has happened again soon afterwards: how often in all, and when last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    repeated: Option<(u32, WallTime)>,
    /// The facts of a change of leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<LeaderChange>,
}

impl Event {
    /// An event that only one member reports, so that its time identifies it.
    fn new(kind: Kind, at: WallTime, member: Option<&str>, text: &str) -> Self {
        Self {
            id: format!("{}-{}", kind.name(), at.0),
            at,
            kind,
            member: member.map(|name| clip(name, NAME_MAX)),
            text: clip(text, TEXT_MAX),
            failed: false,
            repeated: None,
            change: None,
        }
    }

    fn failing(self, failed: bool) -> Self {
        Self { failed, ..self }
    }

    /// What identifies a change of leader, however often its facts are completed.
    pub(crate) fn id(&self) -> &str {
        &self.id
    }

    /// How often it has happened.
    pub fn count(&self) -> u32 {
        self.repeated.map_or(1, |(count, _)| count)
    }

    /// When it happened last.
    pub fn last(&self) -> WallTime {
        self.repeated.map_or(self.at, |(_, last)| last)
    }

    /// What has happened, in one line. `time` formats the time of the last repetition.
    pub fn text(&self, time: impl Fn(WallTime) -> String) -> String {
        match (&self.change, self.repeated) {
            (Some(change), _) => change.text(),
            (None, Some((count, last))) => {
                format!("{} ({count} times, last at {})", self.text, time(last))
            }
            (None, None) => self.text.clone(),
        }
    }

    /// How much attention it deserves.
    pub fn severity(&self) -> Severity {
        let lost = self.change.as_ref().map(|change| change.loss.commits);
        match (self.kind, lost) {
            (_, Some(Some(1..))) => Severity::Critical,
            (Kind::Failover | Kind::Crash | Kind::Left, _) | (_, Some(None)) => Severity::Warning,
            _ if self.failed => Severity::Warning,
            _ => Severity::Ok,
        }
    }
}

/// Shortens a text to about `max` bytes of JSON, in which a control character takes up to six.
fn clip(text: &str, max: usize) -> String {
    let (mut kept, mut bytes) = (String::new(), 0);
    for c in text.chars() {
        bytes += match c {
            '"' | '\\' => 2,
            ..' ' => 6,
            _ => c.len_utf8(),
        };
        if bytes > max {
            return kept + "...";
        }
        kept.push(c);
    }
    kept
}
