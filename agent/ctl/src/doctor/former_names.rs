//! Names that checks had in version 0.1.0. Scripts search for them, so output that does not go to a terminal has these
//! findings under both names.

use super::{Finding, Level};

/// Pairs of the current and the former name of a check.
const RENAMED: [(&str, &str); 4] = [
    ("standbys", "servers"),
    ("synchronous commits", "synchronous mode"),
    ("pending restart", "pending"),
    ("schedule", "pending"),
];

/// Copies of the findings of renamed checks, under their former names.
pub fn of(findings: &[Finding]) -> Vec<Finding> {
    let copy = |finding: &Finding| {
        let (_, check) = RENAMED.into_iter().find(|(now, _)| *now == finding.check)?;
        Some(Finding {
            check,
            ..finding.clone()
        })
    };
    let mut copies: Vec<Finding> = findings.iter().filter_map(copy).collect();
    // Several current checks may share one former name. That name is reported as passed only if all of them have
    // passed.
    let problems = copies.iter().filter(|finding| finding.level > Level::Ok);
    let troubled: Vec<&str> = problems.map(|finding| finding.check).collect();
    copies.retain(|finding| finding.level > Level::Ok || !troubled.contains(&finding.check));
    copies
}
