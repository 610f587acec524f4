//! The collector of the checks' findings. Only [`Notes::pass`] can add `OK`.

use super::evidence::Evidence;
use super::{Finding, Level};
use garden_report::diagnosis::{Check, Origin};
use proto::ids::MemberName;

/// The levels that a check may choose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Concern {
    /// The check was refused or not answered, which makes the exit status 1. A feature that is not in use is no concern.
    Unchecked,
    Warn,
    Fail,
}

/// Collects findings.
#[derive(Default)]
pub struct Notes(Vec<Finding>);

/// A finding that was just added.
pub struct Added<'n>(&'n mut Finding);

impl Added<'_> {
    /// It concerns this member.
    pub fn of(self, name: &MemberName) -> Self {
        self.0.member = Some(name.clone());
        self
    }

    /// It has this origin.
    pub fn from(self, origin: Origin) -> Self {
        self.0.origin = origin;
        self
    }
}

impl Notes {
    /// Adds a finding.
    pub fn add(&mut self, check: Check, concern: Concern, text: impl Into<String>) -> Added<'_> {
        let level = match concern {
            Concern::Unchecked => Level::Unchecked,
            Concern::Warn => Level::Warn,
            Concern::Fail => Level::Fail,
        };
        Added(self.0.push_mut(Finding::new(check, level, text)))
    }

    /// Adds a warning.
    pub fn warn(&mut self, check: Check, text: impl Into<String>) -> Added<'_> {
        self.add(check, Concern::Warn, text)
    }

    /// Adds a failure, which needs immediate attention.
    pub fn fail(&mut self, check: Check, text: impl Into<String>) -> Added<'_> {
        self.add(check, Concern::Fail, text)
    }

    /// Adds findings as they are.
    pub fn keep(&mut self, findings: impl IntoIterator<Item = Finding>) {
        self.0.extend(findings);
    }

    /// Adds problems that the status page has, too. The table has no column for the member, so the text names it.
    pub fn extend(&mut self, problems: impl IntoIterator<Item = Finding>) {
        self.keep(problems.into_iter().map(|problem| match &problem.member {
            Some(name) => Finding {
                fact: format!("{name}: {}", problem.fact),
                ..problem
            },
            None => problem,
        }));
    }

    /// Adds `OK` with this text, or `SKIP` if the evidence is incomplete.
    pub fn pass(&mut self, check: Check, evidence: Evidence, text: impl Into<String>) {
        let (level, text) = match evidence.shortfall() {
            Some(missing) if evidence.is_unanswered() => (Level::Unchecked, missing),
            Some(missing) => (Level::Inapplicable, missing),
            None => (Level::Ok, text.into()),
        };
        self.0.push(Finding::new(check, level, text));
    }

    /// As [`Self::pass`], unless this check has a finding already. A warning about one member does not hide that
    /// another member has not answered.
    pub fn else_pass(&mut self, check: Check, evidence: Evidence, text: impl Into<String>) {
        let mut found = self.0.iter().filter(|finding| finding.check == check);
        let only_warns = found.all(|finding| finding.level == Level::Warn);
        if !self.has(check) || (only_warns && evidence.is_unanswered()) {
            self.pass(check, evidence, text);
        }
    }

    /// Whether this check has a finding.
    pub fn has(&self, check: Check) -> bool {
        self.0.iter().any(|finding| finding.check == check)
    }

    /// The findings, in the order in which they were added.
    pub fn into_findings(self) -> Vec<Finding> {
        self.0
    }

    #[cfg(test)]
    pub fn levels(&self) -> Vec<Level> {
        self.0.iter().map(|finding| finding.level).collect()
    }
}
