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
    /// Since when the handover has waited for its candidate to stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_stream_since: Option<MonoTime>,
    /// The request has named no candidate, so this leader may choose another one, once.
    #[serde(default)]
    pub may_choose_again: bool,
    /// `None` if the stop needs no checkpoint, or has had it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<FailoverCheckpoint>,
}

/// The checkpoint before a failover stops a healthy primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailoverCheckpoint {
    /// It begins when the candidate has been accepted.
    Due,
    /// The failover waits for it.
    Running,
}

/// What is remembered of requests in `/failover`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaderRequest {
    /// The revision of the current request, and when we first saw it.
    #[serde(rename = "request_seen")]
    seen: Option<(Revision, MonoTime)>,
    /// The last request that we refused.
    refused: Option<Refusal>,
    /// When we last knew the current value of `/failover`.
    #[serde(rename = "request_read_at")]
    read_at: Option<MonoTime>,
    /// The revision of a request that this leader has found after a long time without etcd, and that time.
    #[serde(skip_serializing_if = "Option::is_none")]
    unseen: Option<(Revision, Duration)>,
    /// The revisions of etcd and of `/failover` as of `read_at`. The first is `None` if etcd was replaced since.
    #[serde(rename = "request_read", skip_serializing_if = "Option::is_none")]
    read: Option<(Option<Revision>, Option<Revision>)>,
    /// The revision of a request that a restore of etcd has brought back.
    #[serde(rename = "request_restored", skip_serializing_if = "Option::is_none")]
    restored: Option<Revision>,
    /// The revision of a request that this agent has found when it first read etcd.
    #[serde(rename = "request_inherited", skip_serializing_if = "Option::is_none")]
    inherited: Option<Revision>,
}

impl LeaderRequest {
    /// When we first saw the request of this revision.
    pub fn seen_since(&mut self, request: Revision, now: MonoTime) -> MonoTime {
        let before = self.seen.filter(|(revision, _)| *revision == request);
        let (_, since) = *self.seen.insert(before.unwrap_or((request, now)));
        since
    }

    /// `/failover` has no request.
    pub fn gone(&mut self) {
        self.seen = None;
    }

    /// The last request that we refused.
    pub fn refused(&self) -> Option<&Refusal> {
        self.refused.as_ref()
    }

    /// We refuse this request, and keep the reason for its caller.
    pub fn refuse(&mut self, request: Revision, why: String) {
        self.refused = Some(Refusal { request, why });
    }

    /// Whether this request came from a backup of etcd, and we have refused it.
    pub fn is_void(&self, request: Revision) -> bool {
        self.restored == Some(request) && self.refused().is_some_and(|it| it.request == request)
    }

    /// Notes whether we know the current value of `/failover`. Returns the time since we last knew it.
    pub fn note_contact(&mut self, is_current: bool, now: MonoTime) -> Duration {
        let before = *self.read_at.get_or_insert(now);
        if is_current {
            self.read_at = Some(now);
        }
        now.since(before)
    }

    /// We have no keys from etcd. The next ones may come from another etcd.
    pub fn keys_lost(&mut self) {
        if let Some((revision, _)) = &mut self.read {
            *revision = None;
        }
    }

    /// Notes a request that a new agent finds when it first reads etcd. Has no effect after [`Self::note_read`].
    pub fn found_at_start(&mut self, request: Option<Revision>) {
        if self.read.is_none() {
            self.inherited = request;
        }
    }

    /// Notes the revisions of etcd and of the request in it, and whether we have begun to serve that request.
    pub fn note_read(&mut self, etcd: Revision, request: Option<Revision>, is_served: bool) {
        if let Some((before, pending)) = self.read.replace((Some(etcd), request))
            && before.is_none_or(|before| etcd < before)
            && request != pending
        {
            self.restored = request;
        }
        self.restored.take_if(|known| Some(*known) != request);
        self.inherited
            .take_if(|known| Some(*known) != request || is_served);
    }

    /// Whether the request was already there when this agent first read etcd, so that its age is unknown, and we have
    /// not begun to serve it. The worst case: a request that is written while the leader's agent restarts is refused.
    pub fn is_inherited(&self) -> bool {
        self.inherited.is_some()
    }

    /// Whether the request came with a replaced or restored etcd, and is not the one that we were serving. The worst
    /// case: a request that reaches such an etcd before this member does is refused.
    pub fn is_restored(&self) -> bool {
        self.restored.is_some()
    }

    /// We have found this request after a long time without etcd.
    pub fn found_after_outage(&mut self, request: Revision, outage: Duration) {
        self.unseen = Some((request, outage));
    }

    /// The outage after which we found this request. It is forgotten once we have begun to serve the request.
    pub fn outage_before(&mut self, request: Revision, is_served: bool) -> Option<Duration> {
        self.unseen
            .take_if(|(revision, _)| *revision != request || is_served);
        self.unseen.map(|(_, outage)| outage)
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
