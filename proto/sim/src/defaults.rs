//! The defaults of synchronous commits: how the simulated agents apply them, and what the checks expect of them.

use crate::mutation::Mutation;
use crate::world::World;
use proto::config::{ClusterConfig, CrossSite, MODE_KEY, SyncMode};
use proto::core::judge::defaults;
use serde_json::{Map, Value};

/// The configuration that the checks use. A missing mode counts as quorum, whatever the agents do. A missing
/// `synchronous_mode_strict` only excuses waiting commits, and is `strict` until the leader decides again.
pub fn expected(doc: &Map<String, Value>, strict: bool) -> ClusterConfig {
    let mut config = ClusterConfig::parse(doc);
    if config.unset.mode && config.standby_cluster.is_none() {
        config.synchronous_mode = SyncMode::Quorum;
    }
    config.synchronous_mode_strict |= config.unset.strict && strict;
    config
}

impl World {
    /// What the agent does before each decision.
    pub(crate) fn apply_defaults(&mut self, n: usize) {
        let is_present_version = !self.nodes[n].patroni;
        let fills_in = self.has(Mutation::LocalFillsIn);
        let agent = self.agent(n);
        let changed = defaults::changed(&agent.o, &agent.s);
        if let Some(cluster) = changed.filter(|_| is_present_version) {
            agent.s.cluster = cluster;
        }
        if !is_present_version {
            agent.s.cluster.synchronous_cross_site = CrossSite::Any;
        } else if fills_in {
            agent.s.cluster.synchronous_cross_site = CrossSite::PreferRemote;
        }
        let leader = agent
            .o
            .dcs
            .view
            .as_ref()
            .and_then(|view| view.leader_name());
        let (leads, strict) = (
            leader == Some(&agent.s.me),
            agent.s.cluster.synchronous_mode_strict,
        );
        if leads && self.config.unset.strict {
            self.config.synchronous_mode_strict = strict;
        }
    }

    /// The operator accepts the mode that a leader has added to the configuration.
    pub(crate) fn note_written_mode(&mut self, stored: &Map<String, Value>) {
        if self.config.unset.mode {
            let mut doc = self.doc.clone();
            doc.insert(MODE_KEY.into(), defaults::MODE.into());
            if doc == *stored {
                self.config_is(doc);
            }
        }
    }
}
