//! The assessment of a cluster's health, which the status page, `gardenctl list`, `explain`,
//! `doctor` and the metrics share.
//!
//! All texts are plain text, and may contain names and messages from outside. Commands in a sentence are in backticks.

pub mod change;
pub mod damage;
pub mod differences;
pub mod evidence;
mod facts;
pub mod forecast;
pub mod local;
mod planned;
pub mod problems;
pub mod proxies;
pub mod receipt;
pub mod shortage;
pub mod silence;
pub mod slots;
pub mod tree;
pub mod verdict;
pub mod way_out;
pub mod work;

pub use facts::{EtcdState, Facts, NoReport, Reports};
pub use forecast::{Blocker, Forecast, Loss};
pub use tree::{Node, Role};
pub use work::{Work, WorkKind};

use crate::diagnosis::{self, Check, Diagnosis, Finding, Level, Origin, Sight};
use proto::core::reason::Class;

/// How urgently an operator is needed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Nothing needs attention.
    #[default]
    Ok,
    /// The cluster serves clients and could fail over, but something needs attention. A paused
    /// cluster also has this severity.
    Warning,
    /// The cluster does not serve clients, or could not replace its leader.
    Critical,
}

impl Severity {
    /// `ok`, `warning` or `critical`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

impl Level {
    /// How the status page shows it.
    pub fn severity(self) -> Severity {
        match self {
            Self::Ok | Self::Inapplicable => Severity::Ok,
            Self::Unchecked | Self::Warn => Severity::Warning,
            Self::Fail => Severity::Critical,
        }
    }
}

/// The state of a cluster, and what would happen if its leader were lost.
#[derive(Clone, Debug, PartialEq)]
pub struct Overview {
    /// The present state, as one short sentence: "node1 leads."
    pub headline: String,
    /// The failover forecast: "If it is lost, node3 takes over in about 5 s and nothing is lost."
    pub outlook: String,
    /// The highest severity among the cluster's state, the failover forecast and the problems.
    pub severity: Severity,
    /// Whether a member would take over.
    pub forecast: Forecast,
    /// The problems: causes first, and then the most severe. A healthy cluster has none.
    pub problems: Vec<Finding>,
    /// Every member, depth first: the leader, and each standby after the member from which it replicates.
    pub tree: Vec<Node>,
    /// What is running or scheduled.
    pub work: Vec<Work>,
}

impl Overview {
    /// Evaluates the state of the cluster.
    pub fn of(facts: &Facts) -> Self {
        let forecast = Forecast::of(facts);
        let planned = planned::change(facts, forecast.is_ready() != Some(false));
        let mut problems = problems::all(facts, planned.is_some() || planned::is_settling(facts));
        diagnosis::sort(&mut problems);
        let severities = problems.iter().map(|problem| problem.level.severity());
        let (headline, outlook, severity) = match planned {
            Some(headline) => (
                headline,
                String::from("Writes pause briefly; nothing needs to be done."),
                Severity::Warning,
            ),
            None => (
                verdict::headline(facts),
                verdict::outlook(facts, &forecast),
                verdict::severity(facts, &forecast),
            ),
        };
        Self {
            headline,
            outlook,
            severity: severities.fold(severity, Severity::max),
            tree: tree::of(facts, &problems),
            work: work::all(facts),
            forecast,
            problems,
        }
    }

    /// Adds what the checks of `doctor` have found beyond these problems, as far as anybody may see it. `None` stands
    /// for a diagnosis that is not ready.
    #[must_use]
    pub fn with(mut self, diagnosis: Option<&Diagnosis>) -> Self {
        if diagnosis.is_some_and(|found| found.sight == Sight::LockedOut) {
            self.forget_others();
        }
        let mut added = diagnosis::public::findings(diagnosis, &self.problems);
        for finding in &mut added {
            // A planned change makes these checks fail for a moment, and the facts of the page are the newer ones.
            let is_live = [
                Check::Leader,
                Check::Failover,
                Check::Commits,
                Check::ClientPath,
            ]
            .contains(&finding.check);
            if is_live && diagnosis.is_some_and(|found| found.is_changing) {
                finding.level = finding.level.min(Level::Warn);
            }
            if (finding.check, finding.level) == (Check::ClientPath, Level::Fail) {
                self.headline = String::from("Clients cannot reach the leader.");
            }
            let severity = finding.level.severity();
            self.severity = self.severity.max(severity);
            let own = self
                .tree
                .iter_mut()
                .filter(|node| finding.member.as_ref() == Some(&node.name));
            own.for_each(|node| node.severity = node.severity.max(severity));
        }
        self.problems.extend(added);
        diagnosis::sort(&mut self.problems);
        self
    }

    /// With an expired certificate, members seem down that are not, and no other advice can help.
    fn forget_others(&mut self) {
        self.headline = String::from("A certificate has expired.");
        self.outlook =
            String::from("Until it is renewed, it is not known whether a standby can take over.");
        self.forecast = Forecast::Unknown;
        self.problems
            .retain(|problem| problem.origin == Origin::Cause);
        for node in self.tree.iter_mut().filter(|node| node.rule.is_none()) {
            node.state = String::from("unknown");
            node.place = String::from("cannot be asked");
        }
    }

    /// The present state and the failover forecast, as one text.
    pub fn verdict(&self) -> String {
        format!("{} {}", self.headline, self.outlook)
    }
}

/// Whether planned work is stopping members, or a change of leader has just ended.
pub fn is_changing(facts: &Facts) -> bool {
    let stops = |report: &crate::rest::MemberReport| {
        report.job.as_deref() == Some("restart") || report.has_class(Class::Shutdown)
    };
    !facts.parked.is_empty()
        || planned::change(facts, true).is_some()
        || planned::is_settling(facts)
        || facts.reports.values().flatten().any(stops)
}

#[cfg(test)]
mod tests;
