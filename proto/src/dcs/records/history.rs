//! `/history` and `/timeline`: the past timelines, and the timeline numbers reserved for
//! promotions.

use super::problem;
use crate::ids::{MemberName, Revision};
use crate::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// One line of `/history`. Timeline, LSN and reason are required; time and new leader are optional.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HistoryLine {
    /// The timeline that ended.
    pub timeline: Timeline,
    /// The LSN at which the timeline ended.
    pub lsn: Lsn,
    /// The text of PostgreSQL's history file.
    pub reason: String,
    /// The time of the timeline switch, in ISO 8601.
    pub timestamp: Option<String>,
    /// The member whose promotion created the next timeline.
    pub new_leader: Option<String>,
}

/// `/timeline`: a member reserves a timeline number before its promotion, so that no number is used twice (S4).
/// `/history` shows whether the promotion succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimelineClaim {
    /// The reserved timeline number. All lower numbers count as used.
    pub timeline: Timeline,
    /// The member that reserved the number.
    pub member: MemberName,
    /// The member's WAL position before the promotion.
    pub lsn: Lsn,
    /// The time of the reservation, in ISO 8601.
    pub time: String,
    /// The system identifier of the cluster that reserved the timeline. A new cluster with the same
    /// name starts at timeline 1 again.
    pub system: Option<String>,
    /// The key's revision, for compare-and-set.
    #[serde(default)]
    pub modified: Revision,
}

impl TimelineClaim {
    /// Reads a value.
    pub fn parse(value: &str, modified: Revision) -> Result<Self, String> {
        let parsed: Self = serde_json::from_str(value)
            .map_err(|err| problem("expected the number of a timeline and who took it", err))?;
        Ok(Self { modified, ..parsed })
    }

    /// The value to write.
    pub fn to_value(&self) -> String {
        json!({
            "timeline": self.timeline, "member": self.member, "lsn": self.lsn, "time": self.time, "system": self.system,
        })
        .to_string()
    }
}

/// The first version of garden-agent reserved a timeline number by writing a `/history` line with
/// this reason. Such a line is not a failover.
pub const CLAIMED: &str = "claimed for a promotion";

/// `/history`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HistoryRecord {
    /// Whether the key exists.
    pub present: bool,
    /// Oldest first.
    pub lines: Vec<HistoryLine>,
    /// For compare-and-set; `None` when the key does not exist.
    #[serde(default)]
    pub modified: Option<Revision>,
}

impl HistoryRecord {
    /// Parses the value of `/history`. The caller must set the revision.
    pub fn parse(value: &str) -> Result<Self, String> {
        let rows: Vec<Vec<Value>> = serde_json::from_str(value)
            .map_err(|err| problem("expected a JSON array of arrays", err))?;
        let line = |row: &Vec<Value>| -> Option<HistoryLine> {
            let at = |i: usize| row.get(i).and_then(Value::as_str).map(str::to_owned);
            Some(HistoryLine {
                timeline: Timeline(u32::try_from(row.first()?.as_u64()?).ok()?),
                lsn: Lsn(row.get(1)?.as_u64()?),
                reason: at(2).unwrap_or_default(),
                timestamp: at(3),
                new_leader: at(4),
            })
        };
        let lines = rows
            .iter()
            .map(|row| {
                line(row).ok_or_else(|| problem("not a history line", Value::from(row.clone())))
            })
            .collect::<Result<_, _>>()?;
        Ok(Self {
            present: true,
            lines,
            modified: None,
        })
    }

    /// The value to write.
    pub fn to_value(&self) -> String {
        let rows: Vec<Value> = self
            .lines
            .iter()
            .map(|l| {
                let mut row = vec![json!(l.timeline.0), json!(l.lsn.0), json!(l.reason)];
                // The fields are positional, so a leader must be preceded by a timestamp, even a null one.
                if l.timestamp.is_some() || l.new_leader.is_some() {
                    row.push(json!(l.timestamp));
                    row.extend(l.new_leader.as_ref().map(|n| json!(n)));
                }
                Value::Array(row)
            })
            .collect();
        Value::Array(rows).to_string()
    }

    /// The cluster's timeline according to `/history`: that of the last line plus one, or 1 for an
    /// empty list. `None` without the key. Lines that only reserve a timeline number for a
    /// promotion are ignored.
    pub fn cluster_timeline(&self) -> Option<Timeline> {
        let mut led = self.lines.iter().filter(|line| line.reason != CLAIMED);
        match led.next_back() {
            Some(last) => Some(last.timeline.next()),
            None => self.present.then_some(Timeline::FIRST),
        }
    }
}
