//! The etcd key `/backup`: what was requested, which member runs the trial restore, and the last outcomes.
//!
//! ```text
//!  ordered ── the leader assigns ─▶ assigned ── the member starts ─▶ started ── it ends ─▶ last_trial
//!     ▲                                │                                │
//!     └──── declined by the member, or withdrawn by the leader ◀────────┘
//! ```
//!
//! Every write is a compare-and-set, and a member runs a trial only while the key names it, so no two members run one.
//! The worst case is a member that has lost etcd: it continues until its view expires, beside its successor.

use super::catalog::Kind;
use super::state::{Attempt, Trial};
use proto::ids::MemberName;
use proto::time::WallTime;
use proto::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long a trial waits for a standby that is not ready, before it burdens the primary.
const STANDBY_PATIENCE: Duration = Duration::from_secs(90);

/// A member is not chosen again after this many interruptions, since the trial may be their cause.
const INTERRUPTIONS_MAX: usize = 3;

/// The value of `/backup`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// The database system and the repository to which the outcomes apply.
    pub about: String,
    /// The highest id that was given out.
    pub last_id: u64,
    /// A requested backup that has not ended.
    pub backup: Option<BackupOrder>,
    /// The last backup that has ended.
    pub last_backup_attempt: Option<Attempt>,
    /// A trial restore that has not ended.
    pub trial: Option<TrialOrder>,
    /// The last trial restore that has ended.
    pub last_trial: Option<Trial>,
    /// How many trial restores have failed in a row.
    pub trial_failures: u32,
    /// The last trial restore that has succeeded.
    pub proof: Option<Proof>,
}

/// A requested backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupOrder {
    /// See [`super::state::Accepted`].
    pub id: u64,
    /// What was requested.
    pub kind: Kind,
}

/// A successful trial restore. It counts only while its position is in the cluster's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proof {
    /// When it ended.
    pub at: WallTime,
    /// The timeline that it followed.
    pub timeline: Timeline,
    /// The position that it had to reach.
    pub position: Lsn,
}

/// A trial restore that is due or was requested.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrialOrder {
    /// See [`super::state::Accepted`].
    pub id: u64,
    /// The member that the operator has named.
    pub only: Option<MemberName>,
    /// The earlier assignments, and why each has ended without an outcome.
    pub declined: Vec<(MemberName, Decline)>,
    /// The current assignment.
    pub assigned: Option<Assignment>,
}

/// Tells one member to run the trial.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// That member.
    pub member: MemberName,
    /// It was chosen as the leader. A standby gives up its trial when it is promoted.
    pub on_leader: bool,
    /// The leader's timeline.
    pub timeline: Timeline,
    /// A position that the leader has archived; `None` if it does not archive.
    pub must_reach: Option<Lsn>,
    /// The newest backup; `None` without a repository.
    pub backup: Option<String>,
    /// When the member began.
    pub started: Option<WallTime>,
}

/// Why a member has not finished a trial. None of these says anything about the backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Decline {
    /// The copy does not fit on its disk.
    NoRoom(String),
    /// It cannot run a trial.
    Unable(String),
    /// It was stopped or promoted, or a procedure began.
    Interrupted,
}

/// A member other than the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standby {
    /// Its name.
    pub name: MemberName,
    /// It runs on the leader's timeline.
    pub is_ready: bool,
}

/// Where a trial runs next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Choice {
    /// On this member.
    Member(MemberName),
    /// A better member may soon be ready.
    Wait,
    /// No member is left.
    Nobody,
}

impl Record {
    /// The record for this subject. Outcomes about other data or another repository prove nothing, and are dropped.
    pub fn about(self, subject: &str) -> Self {
        if self.about == subject {
            return self;
        }
        Self {
            about: subject.to_owned(),
            last_id: self.last_id,
            ..Self::default()
        }
    }

    /// Stores the outcome of a backup, which also answers the requests from before its start.
    pub fn end_backup(&mut self, attempt: Attempt) {
        self.backup.take_if(|order| order.id <= attempt.id);
        self.last_id = self.last_id.max(attempt.id);
        self.last_backup_attempt = Some(attempt);
    }

    /// The id of the trial and its assignment, if it is assigned to `member`.
    pub fn assigned_to(&self, member: &MemberName) -> Option<(u64, &Assignment)> {
        let order = self.trial.as_ref()?;
        let assigned = order.assigned.as_ref()?;
        (assigned.member == *member).then_some((order.id, assigned))
    }

    /// Ends the current assignment without an outcome.
    pub fn decline(&mut self, why: Decline) {
        if let Some(order) = &mut self.trial
            && let Some(assigned) = order.assigned.take()
        {
            order.declined.push((assigned.member, why));
        }
    }

    /// Dates the last trial `now` if a wrong clock has put it into the future, from where no pause could be counted.
    pub fn redate(&mut self, now: WallTime) {
        let tried = self.last_trial.as_mut().map(|trial| &mut trial.at);
        let times = tried
            .into_iter()
            .chain(self.proof.as_mut().map(|proof| &mut proof.at));
        times
            .filter(|at| crate::clock::is_future(**at, now))
            .for_each(|at| *at = now);
    }

    /// Stores the outcome of the current trial.
    pub fn end_trial(&mut self, trial: Trial) {
        let assigned = self.trial.take().and_then(|order| order.assigned);
        match assigned.filter(|_| trial.error.is_none()) {
            Some(assigned) => {
                self.trial_failures = 0;
                self.proof = Some(Proof {
                    at: trial.at,
                    timeline: assigned.timeline,
                    position: assigned.must_reach.unwrap_or_default(),
                });
            }
            None => self.trial_failures = self.trial_failures.saturating_add(1),
        }
        self.last_trial = Some(trial);
    }
}

impl TrialOrder {
    /// How often `member` was interrupted; `None` if it is out of the question.
    fn interruptions(&self, member: &MemberName) -> Option<usize> {
        let mut count = 0;
        for (_, why) in self.declined.iter().filter(|(name, _)| name == member) {
            count += (*why == Decline::Interrupted).then_some(1)?;
        }
        let is_allowed = self.only.as_ref().is_none_or(|only| only == member);
        (is_allowed && count < INTERRUPTIONS_MAX).then_some(count)
    }

    /// Prefers a standby. `waited` is how long the order has been without an assignment.
    pub fn choose(&self, leader: &MemberName, standbys: &[Standby], waited: Duration) -> Choice {
        let possible: Vec<_> = standbys
            .iter()
            .filter_map(|standby| Some((self.interruptions(&standby.name)?, standby)))
            .collect();
        let ready = possible.iter().filter(|(_, standby)| standby.is_ready);
        if let Some((_, standby)) = ready.min_by_key(|(interruptions, _)| *interruptions) {
            return Choice::Member(standby.name.clone());
        }
        // After an interruption, the standby may return, or the leader may just have been promoted.
        let is_unsettled = self
            .declined
            .iter()
            .any(|(_, why)| *why == Decline::Interrupted);
        match self.interruptions(leader) {
            _ if (is_unsettled || !possible.is_empty()) && waited < STANDBY_PATIENCE => {
                Choice::Wait
            }
            Some(_) => Choice::Member(leader.clone()),
            None => Choice::Nobody,
        }
    }

    /// The outcome of a trial for which no member is left.
    pub fn failure(&self, leader: &MemberName, at: WallTime) -> Trial {
        let mut causes: Vec<_> = self
            .declined
            .iter()
            .map(|(member, why)| match why {
                Decline::NoRoom(text) | Decline::Unable(text) => format!("{member}: {text}"),
                Decline::Interrupted => format!("{member}: it was interrupted"),
            })
            .collect();
        causes.dedup();
        let last = self.declined.last().map(|(member, _)| member);
        let member = last.or(self.only.as_ref()).unwrap_or(leader).clone();
        if causes.is_empty() {
            causes.push(format!("{member} does not follow the leader"));
        }
        let lacks_room = |(_, why): &(_, Decline)| matches!(why, Decline::NoRoom(_));
        Trial {
            id: self.id,
            member,
            at,
            backup: None,
            reached: None,
            seconds: 0,
            error: Some(causes.join("; ")),
            no_room: self.declined.iter().any(lacks_room),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a` leads. A standby in capitals is not ready.
    fn choice(order: &TrialOrder, standbys: &str, seconds: u64) -> String {
        let standby = |name: char| Standby {
            name: MemberName::new(name.to_ascii_lowercase()),
            is_ready: name.is_lowercase(),
        };
        let standbys: Vec<_> = standbys.chars().map(standby).collect();
        match order.choose(&"a".into(), &standbys, Duration::from_secs(seconds)) {
            Choice::Member(name) => name.to_string(),
            other => format!("{other:?}"),
        }
    }

    fn after(full: &str, interrupted: &str) -> TrialOrder {
        let full = full.chars().map(|c| (c, Decline::NoRoom("full".into())));
        let all = full.chain(interrupted.chars().map(|c| (c, Decline::Interrupted)));
        TrialOrder {
            declined: all.map(|(c, why)| (MemberName::new(c), why)).collect(),
            ..TrialOrder::default()
        }
    }

    #[test]
    fn the_leader_is_the_last_choice() {
        for (full, interrupted, standbys, seconds, chosen) in [
            ("", "", "", 0, "a"),
            ("", "", "Bc", 0, "c"),
            ("", "", "B", 0, "Wait"),
            ("", "", "B", 90, "a"),
            ("b", "", "bc", 0, "c"),
            ("bc", "", "bc", 0, "a"),
            ("bca", "", "bc", 0, "Nobody"),
            ("", "b", "bc", 0, "c"),
            ("", "b", "b", 0, "b"),
            ("", "bbb", "b", 90, "a"),
            ("", "a", "", 0, "Wait"),
            ("", "aaa", "", 90, "Nobody"),
        ] {
            let found = choice(&after(full, interrupted), standbys, seconds);
            assert_eq!(found, chosen, "{full:?} {interrupted:?} {standbys:?}");
        }
    }

    #[test]
    fn a_named_member_has_no_substitute() {
        let only = |name: &str, full| TrialOrder {
            only: Some(name.into()),
            ..after(full, "")
        };
        assert_eq!(choice(&only("a", ""), "bC", 0), "a");
        assert_eq!(choice(&only("c", ""), "bC", 90), "Nobody");
        assert_eq!(choice(&only("c", "c"), "bc", 0), "Nobody");
        let failure = only("c", "c").failure(&"a".into(), WallTime(1));
        assert_eq!(failure.error.as_deref(), Some("c: full"));
        assert!(failure.no_room);
    }

    #[test]
    fn a_backup_does_not_answer_a_request_from_after_its_start() {
        let mut record = Record {
            backup: Some(BackupOrder {
                id: 5,
                kind: Kind::Full,
            }),
            ..Record::default()
        };
        for (id, is_pending) in [(4, true), (5, false)] {
            record.end_backup(Attempt {
                id,
                at: WallTime(0),
                backup: None,
                error: None,
            });
            assert_eq!(record.backup.is_some(), is_pending);
        }
        let moved = record.about("another repository");
        assert_eq!((moved.last_id, moved.last_backup_attempt), (5, None));
    }
}
