//! The leader shares the result of one etcd read (a *reading*), with which every member verifies that its watch is
//! current.
//!
//! When the leader checks its lease in etcd, it also reads the newest revision and the number of
//! the cluster's keys. Standbys receive these numbers when they ask the leader whether it still
//! leads. A watch that has reached them is up to date, so its member need not query etcd. Without a
//! reading, each member queries etcd itself ([`super::watch`]).

use super::ATTEMPT_LIMIT;
use crate::ids::Revision;
use crate::time::MonoTime;
use std::time::Duration;

/// The leader's etcd reads that are this close in time count as the same read. A standby receives
/// each result several times, and computes a slightly different time for each copy.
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
    /// Five numbers for an HTTP header: etcd's cluster id and revision, the newest revision and the number of the
    /// cluster's keys, and the age at `now` in milliseconds.
    pub fn to_header(&self, now: MonoTime) -> String {
        let Milestone { newest, keys } = self.milestone;
        let (id, age) = (self.cluster_id, now.since(self.sent_at).as_millis() + 1);
        format!("{id} {} {} {keys} {age}", self.revision.0, newest.0)
    }

    /// Reads [`Self::to_header`] from the response to a request that was sent at `asked_at`. `None`
    /// for any other text.
    pub fn from_header(text: &str, asked_at: MonoTime) -> Option<Self> {
        let mut words = text.split(' ');
        Some(Self {
            cluster_id: words.next()?.parse().ok()?,
            revision: Revision(words.next()?.parse().ok()?),
            milestone: Milestone {
                newest: Revision(words.next()?.parse().ok()?),
                keys: words.next()?.parse().ok()?,
            },
            sent_at: asked_at - Duration::from_millis(words.next()?.parse::<u32>().ok()?.into()),
        })
    }

    /// Whether this etcd read, shared by the leader, is no older than the timeout of a direct read.
    pub(super) fn is_fresh(&self, now: MonoTime) -> bool {
        now.since(self.sent_at) <= ATTEMPT_LIMIT
    }

    /// Whether this etcd read comes from a later transaction than `other`.
    pub(super) fn is_after(&self, other: &Self) -> bool {
        self.sent_at > other.sent_at + SAME_WITHIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reading_does_not_become_younger_on_another_clock() {
        let at = |millis| MonoTime(0) + Duration::from_millis(millis);
        let leaders = Reading::from_header("7 90 80 9 0", at(5_000)).unwrap();
        let header = leaders.to_header(at(5_400));
        assert_eq!(header, "7 90 80 9 401");
        let ours = Reading::from_header(&header, at(70_000)).unwrap();
        assert!(ours.is_fresh(at(70_500)));
        assert!(!ours.is_fresh(at(70_600)));
    }

    #[test]
    fn a_malformed_header_is_rejected() {
        for text in [
            "",
            "7 90 80 9",
            "7 90 80 9 -1",
            "7 90 x 9 1",
            "7 90 80 9 99999999999",
        ] {
            assert_eq!(Reading::from_header(text, MonoTime(0)), None, "{text}");
        }
        assert!(Reading::from_header("7 90 80 9 4000000000 later", MonoTime(0)).is_some());
    }
}
