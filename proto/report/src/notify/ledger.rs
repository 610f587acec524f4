//! What the owner has been told. The members copy it from each other, so that a new speaker repeats nothing, and can
//! tell the end of a finding that another one has told.

use super::Times;
use crate::diagnosis::{Finding, Level, Origin};
use proto::ids::MemberName;
use proto::time::WallTime;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// Identifies a finding over time. Its text cannot, because that names the latest error or WAL file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Subject {
    /// A name, because another member may have checks that this version lacks.
    pub check: String,
    pub member: Option<MemberName>,
}

impl Subject {
    pub fn of(finding: &Finding) -> Self {
        Self {
            check: finding.check.name().into(),
            member: finding.member.clone(),
        }
    }
}

/// The findings of one subject. A greater value is worse.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Weight {
    /// The failures that bring about others, such as a certificate that has expired by now.
    pub causes: usize,
    pub failures: usize,
    pub warnings: usize,
}

impl Weight {
    pub fn of(findings: &[Finding]) -> Self {
        let failures = findings
            .iter()
            .filter(|one| one.level == Level::Fail)
            .count();
        Self {
            causes: findings
                .iter()
                .filter(|one| one.origin == Origin::Cause)
                .count(),
            failures,
            warnings: findings.len() - failures,
        }
    }

    pub fn is_zero(self) -> bool {
        self == Self::default()
    }
}

/// The last that was said about a subject.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Told {
    pub subject: Subject,
    pub weight: Weight,
    /// Counts the messages about the subject. The clocks cannot order them, because one may be wrong.
    pub serial: u64,
    pub at: WallTime,
    /// It was told as ended or better.
    pub has_improved: bool,
    /// How often in a row it has returned soon after that.
    pub flaps: u32,
    /// The first sentence of each finding, by which the owner recognises it when it ends.
    pub text: String,
}

/// What the owner has been told.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ledger {
    /// When the first of its keepers has started. Much earlier failovers are history.
    pub(super) since: Option<WallTime>,
    pub(super) told: Vec<Told>,
    /// The identifiers of the failovers' events, each with the time of its message.
    pub(super) failovers: BTreeMap<String, WallTime>,
}

/// The time between two readings of clocks that may differ, or have been set.
pub(super) fn between(one: WallTime, other: WallTime) -> Duration {
    Duration::from_millis(one.millis_until(other).unsigned_abs())
}

impl Ledger {
    /// The ledger of an agent that starts now.
    pub fn new(now: WallTime) -> Self {
        Self {
            since: Some(now),
            ..Self::default()
        }
    }

    /// Adds what another member knows. The later entry of a subject wins.
    pub fn merge(&mut self, other: &Self) {
        self.since = self.since.into_iter().chain(other.since).min();
        self.failovers.extend(other.failovers.clone());
        for told in &other.told {
            match self.told.iter_mut().find(|own| own.subject == told.subject) {
                Some(own) if (own.serial, own.at) < (told.serial, told.at) => own.clone_from(told),
                Some(_) => {}
                None => self.told.push(told.clone()),
            }
        }
    }

    /// Forgets what has ended long ago.
    pub fn prune(&mut self, times: Times, now: WallTime) {
        let is_recent = |at: WallTime| between(at, now) < times.day() * 2;
        self.told
            .retain(|told| !told.weight.is_zero() || is_recent(told.at));
        self.failovers.retain(|_, at| is_recent(*at));
    }

    pub(super) fn get(&self, subject: &Subject) -> Option<&Told> {
        self.told.iter().find(|told| told.subject == *subject)
    }
}
