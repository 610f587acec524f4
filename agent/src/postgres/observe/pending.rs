//! Keeps the list of settings that wait for a restart. Asking for it makes PostgreSQL parse all its configuration files, so
//! most samples repeat the last answer.

use super::monitor::{MonitorError, Pending, Session};
use crate::clock;
use proto::time::MonoTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// How old the list may be while PostgreSQL does not reload.
const AGE_MAX: Duration = Duration::from_secs(30);

/// How long after a reload it may stay as it is while the loop is in a hurry: a failover waits for the sample.
const PUT_OFF: Duration = Duration::from_secs(1);

/// The last answer.
#[derive(Debug, Default)]
pub(crate) struct PendingRestart {
    last: Pending,
    /// Until when it holds, and for which generation of the agent's settings.
    holds: Option<(MonoTime, u64)>,
}

impl PendingRestart {
    /// The next sample asks.
    pub fn forget(&mut self) {
        self.holds = None;
    }

    /// PostgreSQL has read its files again. New settings of the agent are never put off.
    pub fn reloaded(&mut self, hurried: bool) {
        let soon = clock::now() + PUT_OFF;
        let put_off = self.holds.filter(|_| hurried);
        self.holds = put_off.map(|(until, generation)| (until.min(soon), generation));
    }

    /// The value in force and that after a restart, for each such setting.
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
        Ok(self.last.settings.clone())
    }

    /// Somebody waits for a change that will never come.
    fn tell_without_effect(&self, found: &BTreeMap<String, String>) {
        for (name, value) in found {
            if self.last.without_effect.get(name) != Some(value) {
                tracing::warn!(
                    "ALTER SYSTEM SET {name} = '{value}' has no effect, since the agent starts PostgreSQL with a value of its \
                     own: use gardenctl edit-config, and ALTER SYSTEM RESET {name}"
                );
            }
        }
    }
}
