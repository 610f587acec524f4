//! The newest state seen in etcd.

use crate::ids::{Epoch, Revision};
use crate::time::MonoTime;
use serde::{Deserialize, Serialize};

/// What shows that etcd was restored from a backup (guarantee S23).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EtcdProgress {
    /// The newest epoch of the lease record, and in that epoch the newest revision of `/sync`.
    pub newest: (Epoch, Revision),
    /// The epoch and `seq` in `/record`, while etcd shows an older state than `newest`.
    pub outdated: Option<(Epoch, u64)>,
    /// The epoch and `seq` in the first `/record` that this agent has read from this etcd.
    pub first: Option<(Epoch, u64)>,
    /// No leader has confirmed these keys since, so they may come from a backup.
    pub unproved: bool,
    /// Since when `/record` has been missing or unreadable.
    pub missing_since: Option<MonoTime>,
    /// The revision of etcd up to which the disk is known to remember the cluster.
    pub stored: Option<Revision>,
    /// The epoch and `seq` in `/record` at the last decision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last: Option<(Epoch, u64)>,
    /// Since when `/record` may be from a backup that shows a shorter lease than its owner has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shortened_at: Option<MonoTime>,
    /// The takeover wait that the disk remembered then, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_before_ms: Option<u64>,
}
