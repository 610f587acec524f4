//! Shows the drivers the undeclared logical slots as if they were declared, so that standbys turn on
//! `hot_standby_feedback`, have the output plugin checked, and take missing copies with a requested restart. Also tells
//! them whether to synchronize failover slots.

use super::Member;
use proto::config::ClusterConfig;
use proto::core::judge::slots::{adopted, synchronizes};
use proto::core::seen::{Process, Sql};
use std::sync::Arc;

impl Member {
    /// Updates the drivers' slots if `/status` lists other ones. The next decision reloads PostgreSQL.
    pub(super) fn logical_slots_may_have_changed(&mut self) {
        self.failover_slots_may_have_changed();
        let cluster = &self.settings.cluster;
        let Some(view) = &self.observation.dcs.view else {
            return;
        };
        let adopted = adopted(view, cluster, (&self.settings.me, &self.settings.tags));
        let wanted = cluster.slots.iter().chain(&adopted);
        if self.cluster.borrow().slots.iter().eq(wanted) {
            return;
        }
        self.cluster
            .send_replace(Arc::new(self.with_logical_slots(cluster)));
        Arc::make_mut(&mut self.settings).conf_generation += 1;
        self.postgres.has_settings(self.settings.conf_generation);
    }

    fn failover_slots_may_have_changed(&mut self) {
        let (postgres, settings) = (&self.observation.postgres, &self.settings);
        let sample = match &postgres.sql {
            Sql::Sample(sample) if !sample.closed => Some(sample.as_ref()),
            _ if postgres.process == Process::Gone => None,
            // The server's slots and its `wal_level` are unknown.
            _ => return,
        };
        let Some(view) = &self.observation.dcs.view else {
            return;
        };
        let on = synchronizes(view, &settings.cluster, &settings.tags, sample);
        if self.postgres.synchronize_slots(on) {
            Arc::make_mut(&mut self.settings).conf_generation += 1;
            self.postgres.has_settings(self.settings.conf_generation);
        }
    }

    /// The dynamic configuration as the drivers see it.
    pub(super) fn with_logical_slots(&self, cluster: &ClusterConfig) -> ClusterConfig {
        let mut with = cluster.clone();
        if let Some(view) = &self.observation.dcs.view {
            with.slots.extend(adopted(
                view,
                cluster,
                (&self.settings.me, &self.settings.tags),
            ));
        }
        with
    }
}
