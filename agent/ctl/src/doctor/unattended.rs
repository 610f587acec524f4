//! `doctor` as an agent runs it for its metrics.

use super::{Finding, Level};
use crate::access::session::{Session, Unattended};
use crate::args::Group;
use garden_config::LocalConfig;
use garden_report::metrics::doctor::Findings;
use std::error::Error;

/// Runs all checks on the cluster of an agent's configuration, and counts the findings.
///
/// # Errors
/// When the configuration is invalid, or neither etcd nor a member responds.
pub async fn findings(local: LocalConfig, options: Unattended) -> Result<Findings, Box<dyn Error>> {
    let session = Session::of_agent(local, options)?;
    let (_, findings) = super::diagnose(&session, None, Group { group: None }).await?;
    Ok(count(&findings))
}

fn count(findings: &[Finding]) -> Findings {
    let mut counted = Findings::new();
    for finding in findings {
        let counts = counted.entry(finding.check.to_owned()).or_default();
        match finding.level {
            Level::Ok | Level::Inapplicable => {}
            Level::Unchecked => counts.unchecked += 1,
            Level::Warn => counts.warn += 1,
            Level::Fail => counts.fail += 1,
        }
    }
    counted
}
