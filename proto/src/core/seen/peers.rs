//! The responses of the other members to status requests.

use crate::ids::Epoch;
use crate::time::MonoTime;
use crate::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::time::Duration;

/// How long a status request stays open, the same as in Patroni.
pub const RESPONSE_LIMIT: Duration = Duration::from_secs(2);

/// What a peer answered to `GET <api_url>`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PeerAnswer {
    /// When the request was sent.
    pub asked_at: MonoTime,
    /// The response; `None` after a failure or timeout, or if another member has responded. Unknown: no vote.
    pub status: Option<PeerStatus>,
    /// The result of the connection attempt, if there was no response.
    #[serde(default)]
    pub host: Host,
    /// There is no response yet, and the request is still open. Its result is reported later.
    #[serde(default)]
    pub open: bool,
    /// The request just before this one has timed out, so the member is probably lost rather than distant.
    #[serde(default)]
    pub retry: bool,
    /// When this result was stored.
    #[serde(default)]
    pub received_at: MonoTime,
    /// The response arrived after the request had been reported as open: the member is distant or busy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub late: bool,
    /// While this request is open, the late response to the one before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<Box<PeerAnswer>>,
}

/// What a connection to the REST port shows of a member that does not answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Host {
    /// No response: the machine or the network may be down or stalled. Unknown, like any other failure, including a
    /// refusal at an address that DNS has not confirmed.
    #[default]
    Silent,
    /// The machine runs and refuses the connection, so the agent is dead.
    Refuses,
    /// The kernel accepts the connection, so the agent exists and is slow or frozen.
    Accepts,
}

/// The part of a peer's answer that an election reads. No `xlog` in the answer
/// means no [`PeerStatus`]: the peer counts as unreachable.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PeerStatus {
    /// The peer runs as a primary.
    pub is_primary: bool,
    /// The peer's WAL position.
    pub position: Lsn,
    /// The bytes before `position` that the peer has not replayed.
    #[serde(default)]
    pub backlog: u64,
    /// The peer has more WAL than `position` (see `SqlSample::lower_bound`). Patroni does not report this.
    #[serde(default)]
    pub lower_bound: bool,
    /// The peer's timeline.
    pub timeline: Option<Timeline>,
    /// The peer's tags.
    pub tags: Map<String, Value>,
    /// The peer's watchdog is required and unusable.
    pub watchdog_failed: bool,
    /// The peer's PostgreSQL rejects the login of its agent, so it cannot be promoted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub locked_out: bool,
    /// The peer has run as a primary on older data, so its position says nothing about the cluster's WAL.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forked: bool,
    /// The peer receives WAL from its primary right now.
    pub streaming: bool,
    /// The peer could still confirm a commit of a primary, so its position is not final. Patroni does not report this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub attached: bool,
    /// The remaining time of the peer's lease. Only a garden-agent leader reports it.
    #[serde(default)]
    pub lease_left: Option<Duration>,
    /// The agent answered, but its PostgreSQL did not, or the response cannot be parsed. Unknown: the member is alive,
    /// but cannot vote.
    pub agent_only: bool,
    /// The age of the position when it was reported. Zero for Patroni, which queries PostgreSQL for each request.
    #[serde(default)]
    pub age: Duration,
    /// The highest epoch that the peer knows. Zero for Patroni.
    #[serde(default)]
    pub epoch: Epoch,
    /// The peer remembers a later state of the cluster than etcd shows.
    #[serde(default)]
    pub etcd_outdated: bool,
    /// The peer reports that it reaches etcd. Patroni does not report this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reaches_etcd: bool,
    /// The peer reports that a promotion by hand has created its timeline.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub by_hand: bool,
    /// The peer's PostgreSQL is starting.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub starting: bool,
}

impl PeerAnswer {
    /// When the request has ended or will time out. A stall of this agent does not make a response look newer.
    pub fn ends_at(&self) -> MonoTime {
        let timeout = self.asked_at + RESPONSE_LIMIT;
        match self.open {
            true => timeout,
            false => self.received_at.clamp(self.asked_at, timeout),
        }
    }

    /// Whether the request is open, or has ended less than `max_age` ago.
    pub fn is_recent(&self, now: MonoTime, max_age: Duration) -> bool {
        now < self.ends_at() + max_age
    }

    /// The response to this request or, while that is open, the late response to the one before.
    pub fn last_status(&self) -> Option<&PeerStatus> {
        self.previous.as_deref().unwrap_or(self).status.as_ref()
    }

    /// The result to keep. The newer request counts, but a late response replaces a request that is still open.
    pub(super) fn merged(mut self, stored: Option<Self>, now: MonoTime) -> Self {
        self.received_at = now;
        let Some(stored) = stored else { return self };
        if self.asked_at < stored.asked_at && !(stored.open && self.status.is_some()) {
            return stored;
        }
        let timed_out = stored.status.is_none() && stored.host != Host::Refuses && !stored.open;
        self.retry = self.open
            && (timed_out || stored.retry)
            && self.asked_at < stored.ends_at() + RESPONSE_LIMIT;
        self.late = stored.open && (self.status.is_some() || self.host == Host::Refuses);
        self.previous = (self.open && stored.late).then(|| Box::new(stored));
        self
    }

    /// Whether the position was sampled after `since`: a position from before the lock was free may
    /// lack what the old primary acknowledged last (guarantee S3).
    pub fn tells_since(&self, since: MonoTime) -> bool {
        let age = self.status.as_ref().map_or(Duration::ZERO, |s| s.age);
        self.asked_at >= since + age
    }
}
