//! The etcd key `/hold`: the connection poolers that are paused for a planned change of the primary
//! and, afterwards, how the pause affected clients.

use super::problem;
use crate::config::Pooler;
use crate::ids::{MemberName, Revision};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A planned change of the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PlannedChange {
    /// A switchover, scheduled or not.
    Switchover,
    /// A restart of the leader's PostgreSQL.
    Restart,
    /// The leader's agent stops.
    Stop,
}

/// The value of the etcd key `/hold`, which lists the paused poolers. It is written before the
/// first `PAUSE` is sent to PgBouncer, so that any member can resume the poolers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldRecord {
    /// The member that pauses the poolers.
    pub by: MemberName,
    /// The planned change for which the poolers are paused.
    pub change: PlannedChange,
    /// When the pause began, in ISO 8601. The text identifies the pause, and is never compared with a clock.
    pub started_at: String,
    /// The databases that may be paused at the moment.
    pub paused: Vec<Pooler>,
    /// How long the poolers were paused: milliseconds from the write of `/hold` to the last
    /// `RESUME`, as measured by the resuming member.
    #[serde(default)]
    pub held_ms: u64,
    /// How many clients were waiting at the `RESUME`.
    #[serde(default)]
    pub clients: u64,
    /// One sentence for each pooler, database or transaction whose clients were not protected by
    /// the pause.
    #[serde(default)]
    pub not_covered: Vec<String>,
}

impl HoldRecord {
    /// Whether every pooler has been resumed.
    pub fn is_over(&self) -> bool {
        self.paused.is_empty()
    }

    /// The value to write.
    pub fn to_value(&self) -> String {
        serde_json::json!(self).to_string()
    }
}

impl fmt::Display for HoldRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = std::time::Duration::from_millis(self.held_ms).as_secs_f64();
        match self.clients {
            0 => f.write_str("no client of a pooler had to wait")?,
            1 => write!(f, "1 client was held for {seconds:.2} s")?,
            clients => write!(f, "{clients} clients were held for {seconds:.2} s")?,
        }
        for pooler in &self.paused {
            write!(f, "; {} is not resumed yet", pooler.console)?;
        }
        for sentence in &self.not_covered {
            write!(f, "; not covered: {sentence}")?;
        }
        Ok(())
    }
}

/// The etcd key `/hold`, which lists the paused poolers, with its revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldEntry {
    /// The parsed value of the key.
    pub record: HoldRecord,
    /// The key's revision, for compare-and-set.
    pub modified: Revision,
}

impl HoldEntry {
    /// Reads a value.
    pub fn parse(value: &str, modified: Revision) -> Result<Self, String> {
        let record =
            serde_json::from_str(value).map_err(|err| problem("expected a client hold", err))?;
        Ok(Self { record, modified })
    }
}
