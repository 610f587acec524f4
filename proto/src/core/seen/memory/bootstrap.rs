//! The state of a bootstrap.

use crate::time::MonoTime;
use serde::{Deserialize, Serialize};

/// The progress of a bootstrap on this member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Bootstrap {
    /// We hold `/initialize` and are creating the cluster.
    #[serde(rename = "bootstrapping")]
    pub making: bool,
    /// The new cluster is running, but its keys are not in etcd yet.
    #[serde(rename = "bootstrapped")]
    pub made: bool,
    /// The cause and time of a failed bootstrap, after which the agent exits.
    #[serde(rename = "bootstrap_failed")]
    pub failed: Option<(String, MonoTime)>,
}
