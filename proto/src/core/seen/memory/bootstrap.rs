//! The state of a bootstrap.

use crate::time::MonoTime;
use serde::{Deserialize, Serialize};

/// The progress of a bootstrap on this member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Bootstrap {
    /// We hold `/initialize` and are creating the cluster.
    #[serde(rename = "bootstrapping")]
    making: bool,
    /// The new cluster is running, but its keys are not in etcd yet.
    #[serde(rename = "bootstrapped")]
    made: bool,
    /// The cause and time of a failed bootstrap, after which the agent exits.
    #[serde(rename = "bootstrap_failed")]
    failed: Option<(String, MonoTime)>,
}

impl Bootstrap {
    /// Whether we have claimed `/initialize` and are creating the cluster.
    pub fn is_making(&self) -> bool {
        self.making
    }

    /// Whether the new cluster is running, and its keys are not in etcd yet.
    pub fn is_made(&self) -> bool {
        self.made
    }

    /// The cause and time of a failed bootstrap, after which the agent exits.
    pub fn failure(&self) -> Option<&(String, MonoTime)> {
        self.failed.as_ref()
    }

    /// We claim `/initialize`, or have found that we hold it.
    pub fn claimed(&mut self) {
        self.making = true;
    }

    /// The claim is lost or given back before a cluster was created.
    pub fn abandoned(&mut self) {
        self.making = false;
    }

    /// The job has created the cluster.
    pub fn created(&mut self) {
        (self.making, self.made) = (false, true);
    }

    /// The job has failed.
    pub fn job_failed(&mut self, why: String, now: MonoTime) {
        self.making = false;
        self.failed = Some((why, now));
    }

    /// A clone has ended. It has created a cluster only if we had the claim, and its source is a remote primary.
    pub fn cloned(&mut self, from_remote: bool) {
        self.made |= std::mem::take(&mut self.making) && from_remote;
    }

    /// The keys of the new cluster are in etcd, or its data directory was moved aside.
    pub fn ended(&mut self) {
        *self = Self::default();
    }
}
