//! The result of one etcd read (a *reading*), with which a member verifies that its watch is current.
//!
//! When the leader checks its lease in etcd, it also reads the newest revision and the number of the cluster's keys.
//! A watch that has reached them is up to date, and needs no query of its own ([`super::watch`]).

use super::ATTEMPT_LIMIT;
use crate::ids::Revision;
use crate::time::MonoTime;
use std::time::Duration;

/// The leader's etcd reads that are this close in time count as one, so that they wake the HA loop only once.
const SAME_WITHIN: Duration = Duration::from_millis(300);

/// The state that an etcd watch should have reached, according to a linearizable read: the newest
/// revision of all keys below the prefix, and how many keys there are. A view with the same two
/// numbers is complete, because a write changes the first number and a deletion the second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Milestone {
    /// The newest `mod_revision`; zero without keys.
    pub newest: Revision,
    /// The number of keys.
    pub keys: i64,
}

/// What a committed transaction or a linearizable read has seen of the cluster's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    /// etcd's cluster id.
    pub cluster_id: u64,
    /// The revision of all of etcd.
    pub revision: Revision,
    /// The cluster's keys at that revision.
    pub milestone: Milestone,
    /// The transaction was sent no earlier than this, by our own clock.
    pub sent_at: MonoTime,
}

impl Reading {
    /// Whether this etcd read is no older than the timeout of a direct read.
    pub(super) fn is_fresh(&self, now: MonoTime) -> bool {
        now.since(self.sent_at) <= ATTEMPT_LIMIT
    }

    /// Whether this etcd read comes from a later transaction than `other`.
    pub(super) fn is_after(&self, other: &Self) -> bool {
        self.sent_at > other.sent_at + SAME_WITHIN
    }
}
