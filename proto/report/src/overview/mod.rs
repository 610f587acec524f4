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
pub use problems::Problem;
pub use tree::{Node, Role};
pub use work::{Work, WorkKind};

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
    /// The problems, most severe first. A healthy cluster has none.
    pub problems: Vec<Problem>,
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
        problems.sort_by_key(|problem| std::cmp::Reverse(problem.severity));
        let severities = problems.iter().map(|problem| problem.severity);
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

    /// The present state and the failover forecast, as one text.
    pub fn verdict(&self) -> String {
        format!("{} {}", self.headline, self.outlook)
    }
}

#[cfg(test)]
mod tests;
