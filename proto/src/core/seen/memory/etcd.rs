//! The newest state seen in etcd.

use crate::ids::{Epoch, Revision};
use serde::{Deserialize, Serialize};

/// What shows that etcd was restored from a backup (guarantee S23).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EtcdProgress {
    /// The newest epoch of the lease record, and in that epoch the newest revision of `/sync`.
    pub newest: (Epoch, Revision),
    /// The epoch and `seq` in `/record`, while etcd shows an older state than `newest`.
    pub outdated: Option<(Epoch, u64)>,
}
