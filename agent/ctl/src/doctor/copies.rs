//! Reports the copies of `restore --copy`, which take room on a member's disk.

use super::Finding;
use super::notes::Notes;
use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::copy::{REMOVE, existing};
use garden_backup::copy::Stage;
use garden_report::diagnosis::{Check, Origin};

/// A warning for each open copy. Other checks report the members that do not respond.
pub async fn findings(session: &Session, cluster: &Cluster) -> Vec<Finding> {
    let mut notes = Notes::default();
    for (member, status) in existing(session, cluster, false).await {
        let name = member.name;
        let (origin, text) = match status.stage {
            Stage::Open { until, .. } => (
                Origin::Work,
                format!(
                    "{name} keeps a restored copy of the data until {until}. If it is not needed, run `{REMOVE}`"
                ),
            ),
            Stage::Stuck(why) => (
                Origin::Fault,
                format!("{name} cannot remove a restored copy: {why}"),
            ),
            Stage::Working(_) | Stage::Removed(_) => continue,
        };
        notes.warn(Check::Copies, text).from(origin);
    }
    notes.into_findings()
}
