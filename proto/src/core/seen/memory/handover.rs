//! The state of a requested switchover or failover.

use crate::ids::{MemberName, Revision};
use crate::time::MonoTime;
use crate::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A planned hand-over under way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    /// The request: revision of `/failover`.
    pub request: Revision,
    /// `true` for a switchover, `false` for a failover.
    pub switchover: bool,
    /// The member that is to take over, named by the request or chosen by this leader.
    pub candidate: Option<MemberName>,
    /// When the handover began.
    pub since: MonoTime,
    /// Our WAL position when the request arrived, or when its preparation ended.
    #[serde(default)]
    pub written: Lsn,
    /// The stop was ordered at this moment.
    pub stop_ordered: Option<MonoTime>,
    /// Where our WAL ended.
    pub shutdown: Option<(Timeline, Lsn)>,
    /// When the end of WAL became known.
    #[serde(default)]
    pub ended_at: Option<MonoTime>,
    /// PostgreSQL was stopped in the middle of its crash recovery.
    #[serde(default)]
    pub recovering: bool,
    /// No member takes over, so the remaining processes are terminated and PostgreSQL is started again.
    #[serde(default)]
    pub given_up: bool,
    /// PostgreSQL has not shut down cleanly, and the lock is released without the end of its WAL.
    #[serde(default)]
    pub killed: bool,
    /// The smallest lag of a lagging member in bytes, and when it was seen, while the handover waits for it.
    #[serde(default)]
    pub backlog: Option<(u64, MonoTime)>,
    /// The request has named no candidate, so this leader may choose another one, once.
    #[serde(default)]
    pub may_choose_again: bool,
}

/// What is remembered of requests in `/failover`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaderRequest {
    /// The revision of the current request, and when we first saw it.
    #[serde(rename = "request_seen")]
    pub seen: Option<(Revision, MonoTime)>,
    /// The last request that we refused.
    pub refused: Option<Refusal>,
    /// When we last knew the current value of `/failover`.
    #[serde(rename = "request_read_at")]
    pub read_at: Option<MonoTime>,
    /// The revision of a request that this leader has found after a long time without etcd, and that time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unseen: Option<(Revision, Duration)>,
    /// The revisions of etcd and of `/failover` as of `read_at`. The first is `None` if etcd was replaced since.
    #[serde(rename = "request_read", skip_serializing_if = "Option::is_none")]
    pub read: Option<(Option<Revision>, Option<Revision>)>,
    /// The revision of a request that a restore of etcd has brought back.
    #[serde(rename = "request_restored", skip_serializing_if = "Option::is_none")]
    pub restored: Option<Revision>,
    /// The revision of a request that this agent has found when it first read etcd.
    #[serde(rename = "request_inherited", skip_serializing_if = "Option::is_none")]
    pub inherited: Option<Revision>,
}

impl LeaderRequest {
    /// When we first saw the request of this revision.
    pub fn seen_since(&mut self, request: Revision, now: MonoTime) -> MonoTime {
        let before = self.seen.filter(|(revision, _)| *revision == request);
        let (_, since) = *self.seen.insert(before.unwrap_or((request, now)));
        since
    }
}

/// A switchover or failover request that this leader has refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// The revision of `/failover`.
    pub request: Revision,
    /// The reason, for the caller.
    pub why: String,
}
