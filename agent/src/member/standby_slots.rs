//! Keeps `synchronized_standby_slots` up to date. The list is treated like a parameter that the operator has changed, so it
//! is written, loaded and kept over restarts in the same way.

use super::Member;
use garden_config::AgentConfig;
use proto::config::ClusterConfig;
use proto::core::judge::slots::synchronized_standby_slots;
use proto::core::seen::Sql;
use serde_json::Value;
use std::sync::Arc;

const PARAMETER: &str = "synchronized_standby_slots";

impl Member {
    /// Updates `synchronized_standby_slots` in the configuration if it has changed. The next decision reloads
    /// PostgreSQL.
    pub(super) fn standby_slots_may_have_changed(&mut self) {
        let Some(list) = self.standby_slots(&self.settings.cluster) else {
            return;
        };
        if self.config.borrow().postgresql.parameters.get(PARAMETER) == Some(&list) {
            return;
        }
        tracing::info!("{PARAMETER} is now {list}");
        self.config.send_modify(|config| {
            let parameters = &mut Arc::make_mut(config).postgresql.parameters;
            parameters.insert(PARAMETER.to_owned(), list);
        });
        Arc::make_mut(&mut self.settings).conf_generation += 1;
        self.postgres.has_settings(self.settings.conf_generation);
    }

    /// Adds `synchronized_standby_slots` to a configuration that was just read, so that a reload never drops the
    /// parameter.
    pub(super) fn add_standby_slots(&self, config: &mut AgentConfig, cluster: &ClusterConfig) {
        let list = self
            .standby_slots(cluster)
            .map(|list| (PARAMETER.to_owned(), list));
        config.postgresql.parameters.extend(list);
    }

    /// The value that `synchronized_standby_slots` should have; `None` if the agent does not manage it.
    fn standby_slots(&self, cluster: &ClusterConfig) -> Option<Value> {
        let postgres = &self.observation.postgres;
        let managed = cluster.native.manage_synchronized_standby_slots && cluster.use_slots;
        if !managed || postgres.major_version < 17 {
            return None;
        }
        let sample = match &postgres.sql {
            Sql::Sample(sample) if !sample.closed => Some(sample.as_ref()),
            _ => None,
        };
        let view = self.observation.dcs.view.as_ref()?;
        let present = self
            .config
            .borrow()
            .postgresql
            .parameters
            .get(PARAMETER)
            .cloned();
        // Keep the current list while there is no leader: a change would make the promotion wait for a reload, and etcd
        // may have lost the member keys.
        if present.is_some() && view.leader.is_none() {
            return present;
        }
        let slots = synchronized_standby_slots(view, &self.settings.me, sample);
        Some(slots.join(",").into())
    }
}
