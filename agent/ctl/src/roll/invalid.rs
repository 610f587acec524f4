//! Checks for parameters with an invalid name or value. A restart would reset such a parameter to its default, unless the
//! agent knows an earlier value.

use crate::access::cluster::Cluster;
use crate::error::{CtlResult, says};
use crate::output::console;
use garden_config::invalid_controlled;
use std::collections::BTreeSet;

/// Warns of each invalid parameter.
///
/// # Errors
/// When a restart is pending for an invalid parameter: a typing error would replace a good value
/// with the default.
pub fn check(cluster: &Cluster) -> CtlResult<()> {
    let document = cluster.view.config.document();
    let controlled = document.map(invalid_controlled).unwrap_or_default();
    let reports = cluster.words.values().flatten();
    let left_out = reports.flat_map(|report| [&report.left_out, &report.invalid_values]);
    let left_out = left_out.flatten().flatten().map(String::as_str);
    let names: BTreeSet<&str> = left_out.chain(controlled.keys().copied()).collect();
    for name in names {
        let reasons = cluster.members().map(|(_, m)| &m.pending_restart_reason);
        if reasons.flatten().any(|reason| reason.get(name).is_some()) {
            return says(
                format!("the value of {name} is not valid, and a restart would apply the default"),
                format!(
                    "correct it with `gardenctl edit-config -p {name}=VALUE`, or in the members' files"
                ),
            );
        }
        console::note(&format!(
            "the name or value of the parameter {name} is not valid, so the setting has no effect"
        ));
    }
    Ok(())
}
