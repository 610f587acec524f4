//! Sending and receiving the leader's [heartbeats](crate::core::judge::vouching).
//!
//! Heartbeats are only an optimization. A member that receives no heartbeat queries the leader, and
//! a leader that receives no response queries etcd.

use super::record::{Renewal, Terms};
use super::watch::Watch;
use super::{millis, progressing};
use crate::core::judge::vouching::{Answer, Heartbeat, Sight};
use crate::core::seen::HeartbeatSeen;
use crate::ids::MemberName;
use crate::time::MonoTime;
use std::time::Duration;

/// Heartbeats are delayed by this much. The leader's request to confirm its lease also counts as a
/// heartbeat, so if both are due together, only that request is sent.
const QUESTION_FIRST: Duration = Duration::from_millis(3);

/// A member closes the connection after this many consecutive missed heartbeats.
const MISSED_MAX: u32 = 3;

/// The longest wait for a heartbeat, whatever interval the leader announces. It also applies before the first one.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// What the leader reports, and to which members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The receivers.
    pub others: Vec<MemberName>,
    /// The time from one heartbeat or confirmation request to the next heartbeat.
    pub every: Duration,
    leader: MemberName,
    length: Duration,
    deadline: MonoTime,
    /// etcd has responded to the leader's last lease check or renewal, so the members may compare
    /// their cached etcd keys with the leader's.
    has_etcd: bool,
}

impl Plan {
    /// Builds the heartbeat plan; `None` if heartbeats are disabled.
    pub(super) fn of(terms: &Terms, renewal: &Renewal, has_etcd: bool) -> Option<Self> {
        (!terms.heartbeat.is_zero()).then(|| Self {
            others: renewal.others().cloned().collect(),
            every: terms.heartbeat + QUESTION_FIRST,
            leader: renewal.owner().clone(),
            length: terms.length,
            deadline: renewal.deadline(),
            has_etcd,
        })
    }

    /// The heartbeat to send now; `cluster` is the key prefix in etcd. `None` if the lease has expired or the HA loop
    /// has hung since `progress`. `question` requests a response: it has a request number and the fingerprint to
    /// confirm.
    pub fn heartbeat(
        &self,
        cluster: &str,
        (now, progress): (MonoTime, MonoTime),
        watch: &mut Watch,
        question: Option<(u64, Sight)>,
    ) -> Option<Heartbeat> {
        if now >= self.deadline || !progressing(progress, now, self.length) {
            return None;
        }
        let sight = question.map(|(_, sight)| sight).or_else(|| watch.sight());
        let sight = sight.filter(|_| self.has_etcd);
        watch.heartbeat(sight.is_some(), now);
        Some(Heartbeat {
            leader: self.leader.clone(),
            cluster: cluster.to_owned(),
            lease_ms: millis(now.until(self.deadline)),
            next_ms: millis(self.every),
            sight,
            question: question.map(|(number, _)| number),
        })
    }
}

/// What a heartbeat means to its receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Received {
    /// The response to send to the leader.
    pub answer: Option<Answer>,
    /// The leader sees the same etcd keys, so this member's cached copy of them is up to date.
    pub confirms: bool,
    /// The heartbeat as the next decision sees it.
    pub seen: HeartbeatSeen,
}

/// The receiving side of one heartbeat connection.
#[derive(Clone, Debug)]
pub struct Listener {
    leader: Option<MemberName>,
    last: MonoTime,
    limit: Duration,
}

impl Listener {
    /// Creates the listener for a connection that was opened at `now`.
    pub fn new(now: MonoTime) -> Self {
        Self {
            leader: None,
            last: now,
            limit: SILENCE_MAX,
        }
    }

    /// How long to wait for the next heartbeat before the connection is closed.
    pub fn limit(&self) -> Duration {
        self.limit
    }

    /// The sender, once one of its heartbeats was accepted.
    pub fn leader(&self) -> Option<&MemberName> {
        self.leader.as_ref()
    }

    /// Processes a heartbeat that member `me` has received. `cluster` is our key prefix in etcd.
    /// Returns `None` if the connection must be closed.
    pub fn receive(
        &mut self,
        heartbeat: &Heartbeat,
        (me, cluster): (&MemberName, &str),
        watch: &mut Watch,
        at: MonoTime,
    ) -> Option<Received> {
        let own = watch.sight();
        let foreign = heartbeat.cluster != cluster
            || (own.zip(heartbeat.sight)).is_some_and(|(a, b)| a.cluster_id != b.cluster_id);
        // Reject a late heartbeat: it may have been queued while this process was suspended, so it
        // does not show that the sender still leads.
        let late = at.since(self.last) > self.limit;
        if foreign || late || self.leader().is_some_and(|l| *l != heartbeat.leader) {
            return None;
        }
        let next = Duration::from_millis(heartbeat.next_ms).min(SILENCE_MAX);
        self.leader = Some(heartbeat.leader.clone());
        (self.last, self.limit) = (at, (next * MISSED_MAX).min(SILENCE_MAX));
        let agrees = heartbeat.agrees_with(own);
        watch.heartbeat(heartbeat.sight.is_some(), at);
        let confirms = match own.filter(|_| agrees) {
            Some(sight) => watch.agreed(sight, at, at),
            None => watch.heard(None, at),
        };
        let answer = heartbeat.question.map(|question| Answer {
            member: me.clone(),
            question,
            agrees,
        });
        let lease_left = Duration::from_millis(heartbeat.lease_ms);
        Some(Received {
            answer,
            confirms,
            seen: HeartbeatSeen {
                at,
                next,
                lease_left,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{second, watch};
    use super::*;

    #[test]
    fn heartbeats_of_another_cluster_and_late_ones_do_not_count() {
        let ours = Heartbeat {
            leader: "a".into(),
            cluster: "/service/demo/".into(),
            lease_ms: 5_000,
            next_ms: 600,
            sight: watch().sight(),
            question: Some(1),
        };
        let counts = |change: fn(&mut Heartbeat), at| {
            let mut heartbeat = ours.clone();
            change(&mut heartbeat);
            let me = (&"b".into(), "/service/demo/");
            let received =
                Listener::new(second(0)).receive(&heartbeat, me, &mut watch(), second(at));
            received.is_some()
        };
        assert!(counts(|_| (), 1));
        assert!(!counts(|_| (), 11));
        assert!(!counts(|h| h.cluster = "/service/other/".into(), 1));
        assert!(!counts(
            |h| h.sight.iter_mut().for_each(|s| s.cluster_id = 8),
            1
        ));
    }
}
