//! Turns the `archive_timeout` of `garden.backup` off while the archive fails. Each forced switch costs a whole segment,
//! so a few rows a minute would fill 23 GB a day. The operator's own setting is not touched.
//!
//! The worst case: the last commits of an outage reach the archive some seconds after the WAL that has waited. An
//! agent that restarts during an outage may allow one more switch.

use super::Member;
use crate::backup::repository::ARCHIVE_TIMEOUT;
use garden_config::AgentConfig;
use serde_json::Value;
use std::sync::Arc;

const PARAMETER: &str = "archive_timeout";

impl Member {
    /// The value that the parameter should have; `None` if it is not the agent's.
    fn archive_timeout(&self, config: &AgentConfig) -> Option<Value> {
        let seconds = match self.context.archiving.is_behind() {
            true => "0",
            false => ARCHIVE_TIMEOUT,
        };
        (config.backup.supplied.contains(&PARAMETER)).then(|| seconds.into())
    }

    /// Updates the configuration if the archive has failed or has caught up. The next decision reloads PostgreSQL.
    pub(super) fn archive_timeout_may_have_changed(&mut self) {
        let config = self.config.borrow().clone();
        let wanted = self.archive_timeout(&config);
        let present = config.postgresql.parameters.get(PARAMETER);
        let Some(wanted) = wanted.filter(|wanted| present != Some(wanted)) else {
            return;
        };
        match wanted == ARCHIVE_TIMEOUT {
            true => tracing::info!(
                "no WAL waits for the archive, so the agent's {PARAMETER} is on again"
            ),
            false => {
                tracing::info!("the agent's {PARAMETER} is off while WAL waits for the archive")
            }
        }
        self.config
            .send_modify(|config| set(Arc::make_mut(config), Some(wanted)));
        Arc::make_mut(&mut self.settings).conf_generation += 1;
        self.postgres.has_settings(self.settings.conf_generation);
    }

    /// Adjusts a configuration that was just read, so that a reload during an outage forces no switch.
    pub(super) fn adjust_archive_timeout(&self, config: &mut AgentConfig) {
        let wanted = self.archive_timeout(config);
        set(config, wanted);
    }
}

fn set(config: &mut AgentConfig, value: Option<Value>) {
    let entry = value.map(|value| (PARAMETER.to_owned(), value));
    config.postgresql.parameters.extend(entry);
}
