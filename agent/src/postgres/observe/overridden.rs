//! Notices that PostgreSQL has another `synchronous_standby_names` than the agent has loaded, after `ALTER SYSTEM` or an
//! edit of `postgresql.conf`. The HA rules then request the configuration again, which undoes both.

use crate::postgres::shared::Shared;
use proto::core::judge::names::for_server;
use proto::core::seen::{LocalPostgres, Sql};
use proto::time::MonoTime;
use std::time::Duration;

/// The values also differ for a moment during each reload by the agent.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// The longest pause between two reloads that do not help, as with a value on the command line of an adopted server.
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// Since when the values have differed, and when the next reload is due.
#[derive(Debug, Default)]
pub(super) struct Overridden(Option<(MonoTime, MonoTime)>);

impl Overridden {
    /// Compares the values in a monitoring sample.
    pub fn note(&mut self, shared: &Shared, local: &LocalPostgres) {
        let (cluster, now) = (shared.ctx.cluster(), local.sql_at);
        let differs = match (&local.sql, &local.conf) {
            (Sql::Sample(sample), Some(conf))
                if cluster.is_synchronous() && !cluster.pause && !sample.closed =>
            {
                sample.synchronous_standby_names
                    != for_server(&conf.sync_names, local.major_version)
            }
            _ => false,
        };
        if !differs {
            self.0 = None;
            return;
        }
        let (since, due) = self.0.get_or_insert((now, now + PAUSE_MIN));
        if now >= *due {
            *due = now + now.since(*since).min(PAUSE_MAX);
            shared.unread();
        }
    }
}
