//! The one diagnosis behind `doctor`, the status page, the metrics and the messages.
//!
//! ```text
//!  checks ─▶ Diagnosis ─┬─▶ gardenctl doctor, notify    with the texts
//!                       └─▶ status page, metrics        without credentials: see `public`
//! ```

mod check;
pub mod public;

pub use check::Check;

use proto::core::reason::with_advice;
use proto::ids::MemberName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

/// How serious a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Level {
    /// The check has passed.
    Ok,
    /// The check does not exist for some members, such as those of Patroni, and has passed for the others.
    Inapplicable,
    /// The check was refused or not answered, at least for one member. It may hide a failure.
    Unchecked,
    /// A problem that is not urgent.
    Warn,
    /// A problem that needs immediate attention.
    Fail,
}

impl Level {
    /// The word that `doctor` prints.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "OK",
            Self::Inapplicable | Self::Unchecked => "SKIP",
            Self::Warn => "WARN",
            Self::Fail => "FAIL",
        }
    }
}

/// Where a finding comes from, as far as that changes how it is told.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Origin {
    /// It brings about other findings, as a full disk does, and so comes first.
    Cause,
    /// Nothing more is known.
    #[default]
    Fault,
    /// An operator's work that is not finished, such as a pause. Only one that lasts is worth a message.
    Work,
}

/// One result of a check. `Display` gives the member and the text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The check.
    pub check: Check,
    /// How serious it is.
    pub level: Level,
    /// The affected member; `None` if it concerns the cluster, or several members.
    pub member: Option<MemberName>,
    /// What was found, without a final full stop. It may quote messages from outside.
    pub fact: String,
    /// What to do, unless `fact` says it. It quotes nothing.
    pub action: Option<String>,
    /// Where it comes from.
    pub origin: Origin,
}

impl Finding {
    /// A finding about the cluster.
    pub fn new(check: Check, level: Level, fact: impl Into<String>) -> Self {
        Self {
            check,
            level,
            member: None,
            fact: fact.into(),
            action: None,
            origin: Origin::Fault,
        }
    }

    /// The same finding about one member.
    #[must_use]
    pub fn of(self, name: &MemberName) -> Self {
        Self {
            member: Some(name.clone()),
            ..self
        }
    }

    /// The same finding with another origin.
    #[must_use]
    pub fn from(self, origin: Origin) -> Self {
        Self { origin, ..self }
    }

    /// The fact and the action, without a final full stop.
    pub fn text(&self) -> String {
        with_advice(&self.fact, self.action.as_deref())
    }

    /// The first `gardenctl` command in the action. `None` if it contains shell metacharacters, for example in a
    /// member's name, because pasting it would be unsafe.
    ///
    /// The status page offers it for copying. It is not a field, because an action may be the advice in another
    /// member's report, which is only text.
    pub fn command(&self) -> Option<&str> {
        let mut quoted = self.action.as_deref()?.split('`').skip(1).step_by(2);
        let command = quoted.find(|text| text.starts_with("gardenctl "))?;
        let literal = |c: char| c.is_alphanumeric() || " _-.=:/".contains(c);
        command.chars().all(literal).then_some(command)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.member {
            Some(name) => write!(f, "{name}: {}", self.text()),
            None => f.write_str(&self.text()),
        }
    }
}

/// Puts the causes first, and then the most serious findings.
pub fn sort(findings: &mut [Finding]) {
    findings.sort_by_key(|one| (one.origin != Origin::Cause, std::cmp::Reverse(one.level)));
}

/// How much of the cluster a run of the checks has seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sight {
    /// All checks ran, with etcd's keys.
    Whole,
    /// An upgrade or a restore has stopped the members, so most checks were left out.
    Parked,
    /// etcd has not responded.
    #[default]
    WithoutEtcd,
    /// An expired certificate keeps the checks from etcd or from the members.
    LockedOut,
}

/// The result of one run of the checks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diagnosis {
    /// Every check that has run has at least one, or has nothing to report.
    pub findings: Vec<Finding>,
    /// How much the run has seen.
    pub sight: Sight,
    /// The members that have a key in etcd.
    pub members: BTreeSet<MemberName>,
    /// The members that are missing, or whose agents have not responded.
    pub silent: BTreeSet<MemberName>,
    /// The leader works, its commits do not wait, and the clients' path to it works.
    pub serves: bool,
    /// A switchover, a requested restart or shutdown, an upgrade or a restore is running.
    pub is_changing: bool,
}

impl Diagnosis {
    /// The result of a run on `member` that has ended with an error.
    pub fn failed(member: &MemberName, why: &str) -> Self {
        Self {
            findings: vec![failed_run(member, why)],
            ..Self::default()
        }
    }

    /// Whether a finding has this level.
    pub fn has(&self, level: Level) -> bool {
        self.findings.iter().any(|one| one.level == level)
    }

    /// Whether `doctor` exits with 1.
    pub fn fails(&self) -> bool {
        self.has(Level::Fail) || self.has(Level::Unchecked)
    }

    /// The checks that were refused or not answered.
    pub fn unchecked(&self) -> BTreeSet<Check> {
        let unchecked = self
            .findings
            .iter()
            .filter(|one| one.level == Level::Unchecked);
        unchecked.map(|one| one.check).collect()
    }
}

/// The agent of `member` could not run the checks.
pub fn failed_run(member: &MemberName, why: &str) -> Finding {
    let fact = format!(
        "the agent of {member} could not run the checks of doctor: {why}. Run `gardenctl doctor` on its host"
    );
    Finding::new(Check::Diagnosis, Level::Warn, fact).of(member)
}
