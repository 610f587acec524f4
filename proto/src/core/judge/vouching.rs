//! Heartbeats, and vouching: the members confirm that they see the leader's record unchanged, which saves most checks
//! in etcd.
//!
//! ```text
//! leader ── heartbeat: "I lead, and this is what I see in etcd" ──▶ member: asks no question, writes no challenge
//!        ◀── "I see the same" (when the heartbeat has a question) ──┘
//! ```
//!
//! Before a takeover, a member must see a request for renewal (a challenge) remain unanswered in
//! `/record` for the takeover wait `W`. So a member that has seen no challenge by time `s` cannot
//! take over before `s + W`. A check in etcd sent at `s` proves the same, so a confirmation from
//! every member listed in `/record` extends the lease as a check does. Unlisted members are not
//! asked. Their wait is longer ([`LeaseRecord::challenged`](crate::dcs::LeaseRecord::challenged))
//! by the maximum interval between two checks.

use crate::config::ClusterConfig;
use crate::config::garden::DOUBT;
use crate::dcs::{ClusterView, Key, Watched};
use crate::ids::{MemberName, Revision};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest interval at which the leader checks `/record` in etcd, whatever `loop_wait` is.
const CHECK_EVERY_MAX: Duration = Duration::from_secs(10);

/// A fingerprint of a member's view of the cluster's keys. Every write and every deletion changes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sight {
    /// etcd's cluster id.
    pub cluster_id: u64,
    /// The revision of `/record`.
    pub record: Revision,
    /// The newest revision of any key.
    pub newest: Revision,
    /// The number of keys.
    pub keys: i64,
}

impl Sight {
    /// The fingerprint of the watched keys; `None` while the watch is interrupted or `/record` is
    /// absent. Decisions must read the same `watched`, so that they never act on newer keys than
    /// the fingerprint shows.
    pub fn of(watched: &Watched) -> Option<Self> {
        let snapshot = watched.is_live().then(|| watched.snapshot())?;
        let entries = &snapshot.entries;
        Some(Self {
            cluster_id: snapshot.cluster_id,
            record: entries.get(&Key::Record.to_string())?.modified,
            newest: entries.values().map(|entry| entry.modified).max()?,
            keys: i64::try_from(entries.len()).ok()?,
        })
    }
}

/// What the leader sends to each other member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The name of the leader.
    pub leader: MemberName,
    /// The prefix of its cluster's keys in etcd.
    pub cluster: String,
    /// The remaining time of the leader's lease, in milliseconds.
    pub lease_ms: u64,
    /// Milliseconds until the next heartbeat, at most.
    pub next_ms: u64,
    /// The fingerprint of the leader's view; `None` while it cannot reach etcd.
    pub sight: Option<Sight>,
    /// A request number, if the leader wants an [`Answer`].
    pub question: Option<u64>,
}

impl Heartbeat {
    /// Whether the receiver's fingerprint of the etcd keys, `own`, equals the leader's.
    pub fn agrees_with(&self, own: Option<Sight>) -> bool {
        own.is_some() && own == self.sight
    }
}

/// A member's response to a heartbeat that requests one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// The responding member. The address may belong to a different member than the leader expects.
    pub member: MemberName,
    /// The request number from the heartbeat.
    pub question: u64,
    /// See [`Heartbeat::agrees_with`].
    pub agrees: bool,
}

/// The members to which the leader has a connection, each with its last answer.
pub type Heard = BTreeMap<MemberName, Option<Answer>>;

/// Whether all `members` have confirmed, in response to request `question`, that they see the same etcd keys as the
/// leader. `None` while responses are pending. Never true without another member.
pub fn verdict(heard: &Heard, members: &[MemberName], question: u64) -> Option<bool> {
    let mut verdict = Some(!members.is_empty());
    for member in members {
        match heard.get(member) {
            None => return Some(false),
            Some(Some(answer)) if answer.question == question => {
                if !answer.agrees || answer.member != *member {
                    return Some(false);
                }
            }
            Some(_) => verdict = None,
        }
    }
    verdict
}

/// The heartbeat interval. It divides `every`, the interval of lease extensions, so that the leader
/// wakes once for both. It is less than half the failure detection time, which leaves room for a
/// member to query the leader directly, and then to request a renewal through etcd.
pub fn heartbeat_every(every: Duration) -> Duration {
    let most = DOUBT.as_millis() * 5 / 12;
    let parts = u32::try_from(every.as_millis().div_ceil(most)).unwrap_or(u32::MAX);
    every / parts.max(1)
}

/// For how long after a check in etcd the members' confirmations alone may extend the leader's
/// lease: `loop_wait`, Patroni's polling interval. Zero with `failsafe_mode: false`, which forbids
/// a primary without etcd. Also zero if the lock is about to become `/leader`, because members take
/// an expired `/leader` without any extra wait.
pub fn vouched_for(config: &ClusterConfig, view: &ClusterView) -> Duration {
    let on = config.failsafe_mode != Some(false) && config.native.record_lease;
    // The value also bars unlisted members, which is needless while the leader would stop without etcd.
    let may_continue =
        config.failsafe_mode == Some(true) || super::failsafe::listed(view).nth(1).is_some();
    match on && may_continue && view.members.len() > 1 {
        true => config.timing.loop_wait().min(CHECK_EVERY_MAX),
        false => Duration::ZERO,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dcs::{Entry, Snapshot};
    use crate::ids::LeaseId;

    fn watched(keys: &[(&str, i64)]) -> Watched {
        let mut watched = Watched::default();
        watched.list(Snapshot::default(), true);
        for (key, at) in keys {
            let entry = Entry {
                value: String::new(),
                lease: LeaseId(0),
                created: Revision(1),
                modified: Revision(*at),
            };
            watched.put(key, &entry);
        }
        watched
    }

    #[test]
    fn a_member_vouches_only_while_its_watch_runs_and_matches_the_leaders_view() {
        let keys = [("record", 5), ("leader", 5), ("status", 7)];
        let mut heartbeat = Heartbeat {
            leader: "a".into(),
            cluster: "/service/demo/".into(),
            lease_ms: 5_000,
            next_ms: 400,
            sight: Sight::of(&watched(&keys)),
            question: Some(1),
        };
        let mut same = watched(&keys);
        assert!(heartbeat.agrees_with(Sight::of(&same)));
        for other in [
            &[("record", 6), ("leader", 5), ("status", 7)][..],
            &[("record", 5), ("leader", 5), ("status", 8)],
            &[("record", 5), ("status", 7)],
            &[("leader", 5), ("status", 7)],
        ] {
            let sight = Sight::of(&watched(other));
            assert!(!heartbeat.agrees_with(sight), "{other:?}");
        }
        same.gap();
        assert!(!heartbeat.agrees_with(Sight::of(&same)));
        heartbeat.sight = None;
        assert!(!heartbeat.agrees_with(None), "neither sees anything");
    }

    #[test]
    fn vouching_needs_every_members_own_response_to_the_current_request() {
        let said = |member: &str, question, agrees| {
            Some(Answer {
                member: member.into(),
                question,
                agrees,
            })
        };
        let members = ["b".into(), "c".into()];
        for (of_c, expected) in [
            (Some(said("c", 7, true)), Some(true)),
            (Some(said("c", 7, false)), Some(false)),
            (Some(said("b", 7, true)), Some(false)),
            (Some(said("c", 6, true)), None),
            (Some(None), None),
            (None, Some(false)),
        ] {
            let mut open = BTreeMap::from([("b".into(), said("b", 7, true))]);
            open.extend(of_c.clone().map(|answer| ("c".into(), answer)));
            assert_eq!(verdict(&open, &members, 7), expected, "{of_c:?}");
        }
        assert_eq!(verdict(&BTreeMap::new(), &[], 7), Some(false));
    }

    #[test]
    fn heartbeats_divide_the_time_between_two_extensions() {
        for (every, expected) in [(1_250, 625), (2_000, 500)] {
            let found = heartbeat_every(Duration::from_millis(every));
            assert_eq!(found.as_millis(), expected);
        }
    }
}
