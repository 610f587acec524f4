//! Becoming the primary.

use crate::ids::MemberName;
use crate::time::MonoTime;
use crate::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};

/// The progress of a promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    since: MonoTime,
    replayed: Lsn,
    moved_at: MonoTime,
}

impl Promotion {
    /// A promotion that begins `now`, with WAL replayed up to this position.
    pub fn new(now: MonoTime, replayed: Lsn) -> Self {
        Self {
            since: now,
            replayed,
            moved_at: now,
        }
    }

    /// Since when we have held the leader lock while PostgreSQL is still in recovery.
    pub fn since(&self) -> MonoTime {
        self.since
    }

    /// When the promotion last made progress.
    pub fn moved_at(&self) -> MonoTime {
        self.moved_at
    }

    /// Notes the replayed position. A running `pre_promote` script counts as progress, because it has its own timeout.
    pub fn observe(&mut self, now: MonoTime, replayed: Lsn, script_runs: bool) {
        if replayed > self.replayed || script_runs {
            (self.replayed, self.moved_at) = (replayed, now);
        }
    }
}

/// Failed promotions, which keep this member out of elections for a time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Candidacy {
    failed_promotions: u32,
    #[serde(rename = "not_leading_before")]
    not_before: Option<MonoTime>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unlisted: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    listed_at: Option<MonoTime>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    passed_over: Vec<MemberName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    clean_end: Option<(Timeline, Lsn)>,
}

impl Candidacy {
    /// Notes whether the leader may continue without our failsafe grant.
    pub fn note_listing(&mut self, unlisted: bool, now: MonoTime) {
        if std::mem::replace(&mut self.unlisted, unlisted) && !unlisted {
            self.listed_at = Some(now);
        }
    }

    /// When we saw the leader begin to need our failsafe grant. `None` if it has always needed it.
    pub fn listed_at(&self) -> Option<MonoTime> {
        self.listed_at
    }

    /// Failed promotions since the last success or release of the lock. Separate from [`super::Starts::failed`], which
    /// every successful start as a standby resets.
    pub fn failed_promotions(&self) -> u32 {
        self.failed_promotions
    }

    /// No promotion before this time: `pre_promote` failed, or other members should try first.
    pub fn not_before(&self) -> Option<MonoTime> {
        self.not_before
    }

    /// The members that had every commit when we took the lock, as long as we cannot have been promoted.
    pub fn passed_over(&self) -> &[MemberName] {
        &self.passed_over
    }

    /// Sets [`Self::passed_over`].
    pub fn pass_over(&mut self, names: Vec<MemberName>) {
        self.passed_over = names;
    }

    /// Where the previous leader's WAL ends, if it had shut down cleanly when we last claimed the lock.
    pub fn clean_end(&self) -> Option<(Timeline, Lsn)> {
        self.clean_end
    }

    /// Sets [`Self::clean_end`].
    pub fn note_clean_end(&mut self, end: Option<(Timeline, Lsn)>) {
        self.clean_end = end;
    }

    /// Counts a promotion that has ended.
    pub fn promotion_ended(&mut self, succeeded: bool) {
        self.passed_over.clear();
        self.failed_promotions = if succeeded {
            0
        } else {
            self.failed_promotions.saturating_add(1)
        };
    }

    /// Leaves the lock to other members until then.
    pub fn abstain(&mut self, until: MonoTime) {
        self.not_before = Some(until);
    }

    /// Ends the wait that [`Self::abstain`] has begun.
    pub fn stand_again(&mut self) {
        self.not_before = None;
    }

    /// We release the lock after failed promotions, and compete again from scratch at `until`.
    pub fn stepped_aside(&mut self, until: MonoTime) {
        *self = Self::default();
        self.abstain(until);
    }
}
