//! `doctor` as an agent runs it.

use crate::access::session::{Session, Unattended};
use crate::args::Group;
use garden_config::LocalConfig;
use garden_report::diagnosis::Diagnosis;
use std::error::Error;

/// Runs all checks on the cluster of an agent's configuration.
///
/// # Errors
/// When the configuration is invalid, or etcd refuses the login.
pub async fn diagnosis(
    local: LocalConfig,
    options: Unattended,
) -> Result<Diagnosis, Box<dyn Error>> {
    let session = Session::of_agent(local, options)?;
    Ok(super::diagnose(&session, None, Group { group: None })
        .await?
        .1)
}
