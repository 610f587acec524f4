//! Caches the list of settings that are pending a restart, because querying it makes PostgreSQL parse all configuration
//! files.

use super::monitor::{MonitorError, Pending, Session};
use crate::clock;
use garden_config::hidden::parameter;
use proto::time::MonoTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// How old the list may be while PostgreSQL does not reload.
const AGE_MAX: Duration = Duration::from_secs(30);

/// How long the refresh after a reload may be postponed during fast sampling, when a failover may be waiting for the
/// sample.
const PUT_OFF: Duration = Duration::from_secs(1);

/// The cached list of settings that are pending a restart.
#[derive(Debug, Default)]
pub(crate) struct PendingRestart {
    last: Pending,
    /// Until when the list is valid, and for which generation of the agent's settings.
    holds: Option<(MonoTime, u64)>,
}

impl PendingRestart {
    /// Invalidates the list, so that the next sample queries it.
    pub fn forget(&mut self) {
        self.holds = None;
    }

    /// Invalidates the pending-restart list after a reload. During fast sampling (`hurried`) that is postponed, unless
    /// the agent's settings have changed.
    pub fn reloaded(&mut self, hurried: bool) {
        let soon = clock::now() + PUT_OFF;
        let put_off = self.holds.filter(|_| hurried);
        self.holds = put_off.map(|(until, generation)| (until.min(soon), generation));
    }

    /// For each pending setting, the current value and the value after a restart.
    pub async fn settings(
        &mut self,
        session: &Session,
        generation: u64,
    ) -> Result<BTreeMap<String, (String, String)>, MonitorError> {
        let now = clock::now();
        let holds = |(until, of)| now < until && of == generation;
        if !self.holds.is_some_and(holds) {
            let found = session.pending_restart().await?;
            self.tell_without_effect(&found.without_effect);
            (self.last, self.holds) = (found, Some((now + AGE_MAX, generation)));
        }
        // The open routes of the REST API show these values.
        let hidden = |(name, (old, new)): (String, (String, String))| {
            let values = (parameter(&name, old), parameter(&name, new));
            (name, values)
        };
        Ok(self.last.settings.clone().into_iter().map(hidden).collect())
    }

    /// Warns once about each `ALTER SYSTEM` value that the command line overrides.
    fn tell_without_effect(&self, found: &BTreeMap<String, String>) {
        for (name, value) in found {
            if self.last.without_effect.get(name) != Some(value) {
                tracing::warn!(
                    "ALTER SYSTEM SET {name} = '{value}' has no effect, since the agent sets this parameter on PostgreSQL's \
                     command line: use gardenctl edit-config instead, and run ALTER SYSTEM RESET {name}"
                );
            }
        }
    }
}
