//! The results of the `chaos` program. They are stored as JSON, so that several executions can be combined in one
//! table.

use super::forecast::Forecast;
use serde::{Deserialize, Serialize};

/// One fault, or several at a time, and the results.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Run {
    /// Name of the fault; several names are joined by ` + `.
    pub row: String,
    /// A description of the fault.
    pub what: String,
    /// Number of faults.
    pub faults: usize,
    /// Whether the run was part of a random schedule.
    pub random: bool,
    /// When the fault began, in seconds since the beginning of the session.
    pub at: f64,
    /// When the fault ended.
    pub healed: f64,
    /// When the cluster had recovered.
    pub settled: f64,
    /// Longest time without an acknowledgement through HAProxy, in ms.
    pub gap_ms: f64,
    /// The write gap for sessions that connect directly to every member, without HAProxy.
    pub direct_gap_ms: Option<f64>,
    /// Number of rows that were acknowledged from this fault to the next one.
    pub acked: usize,
    /// Number of acknowledged rows that are missing.
    pub lost: usize,
    /// Number of rows that exist more than once.
    pub doubled: usize,
    /// For how long two primaries acknowledged rows at the same time, in ms.
    pub overlap_ms: f64,
    /// How many milliseconds after its lease expired the old primary's last process ended.
    pub fencing_ms: Option<f64>,
    /// How long a restarted agent took to its first response, in ms.
    pub back_ms: Option<f64>,
    /// Number of promotions.
    pub promotions: u64,
    /// Number of members that needed a new clone after the fault.
    #[serde(default)]
    pub reinits: usize,
    /// The median of the write gap should not be longer than this, in ms.
    pub limit_ms: Option<u32>,
    /// Whether the agents predicted a successful failover. Set only for a single fault that removes the leader.
    pub forecast: Option<Forecast>,
    /// Violated guarantees; empty if there are none.
    pub wrong: Vec<String>,
    /// Why this run proves nothing, if that is so.
    pub inconclusive: Option<String>,
}

/// The results of one period of continuous load, during which several faults were injected.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Chapter {
    /// When the load began, in seconds since the beginning of the session.
    pub at: f64,
    /// How long the load lasted, in seconds.
    pub seconds: f64,
    /// Rows acknowledged through HAProxy in each half second.
    pub rates: Vec<u32>,
    /// Number of acknowledged rows, through HAProxy and directly.
    pub acked: usize,
    /// Number of rows with an unknown outcome, including cancelled ones.
    pub unknown: usize,
    /// Number of committed list transactions that were checked.
    pub transactions: usize,
    /// Number of completed operations on registers (single-value rows) that were checked for linearizability.
    pub calls: usize,
    /// Number of registers (single-value rows) whose linearizability check reached its search limit.
    pub given_up: usize,
    /// Number of stale reads that an old primary served before its deadline, after the new one had begun.
    pub stale: usize,
    /// Violated guarantees that do not belong to a single run.
    pub wrong: Vec<String>,
}

/// The results of one execution of the `chaos` program.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Session {
    /// `garden-agent` or `patroni`.
    pub agent: String,
    /// Version of PostgreSQL.
    pub postgres: String,
    /// Version of etcd.
    pub etcd: String,
    /// `quorum`, `on` or `async`.
    pub mode: String,
    /// The number of members. Older files do not have it.
    pub nodes: Option<u16>,
    /// Whether the faults outlasted `ttl`.
    #[serde(default)]
    pub long_faults: bool,
    /// Seed of the schedule.
    pub seed: u64,
    /// How long the session lasted, in seconds.
    pub seconds: f64,
    /// All runs in their order.
    pub runs: Vec<Run>,
    /// The results of each period of continuous load, oldest first.
    pub chapters: Vec<Chapter>,
    /// Descriptions of the final checks of the cluster and its files.
    pub post_mortem: Vec<String>,
    /// The problems that the final checks found.
    pub post_mortem_wrong: Vec<String>,
}

impl Session {
    /// Describes the replication mode and any unusual options. Only results with the same description are comparable.
    pub fn setup(&self) -> String {
        let nodes = if self.nodes == Some(2) {
            ", two nodes"
        } else {
            ""
        };
        let long = if self.long_faults {
            ", long faults"
        } else {
            ""
        };
        format!("{}{nodes}{long}", self.mode)
    }

    /// Whether no guarantee was violated.
    pub fn clean(&self) -> bool {
        let runs = self.runs.iter().all(|run| run.wrong.is_empty());
        runs && self.chapters.iter().all(|c| c.wrong.is_empty())
            && self.post_mortem_wrong.is_empty()
    }
}
