//! Waits until the address that PgBouncer connects to (its route, such as HAProxy) leads to the new primary.

use crate::postgres::{self, ConnectError};
use garden_config::Credentials;
use garden_guardian::note::chain;
use proto::config::{Pooler, host_and_port};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tokio_postgres::SimpleQueryMessage;

/// The fixed wait if it is impossible to test which server PgBouncer's connections reach.
const UNPROBED: Duration = Duration::from_secs(1);

/// The timeout of a test connection, which may hang if the server has just become unavailable.
const PROBE_LIMIT: Duration = Duration::from_secs(2);

const PROBE_EVERY: Duration = Duration::from_millis(20);

/// The login with which a route is tested.
#[derive(Clone, Copy, Debug)]
pub struct Route<'a> {
    /// A database of the cluster.
    pub database: &'a str,
    /// A user that may connect to that database.
    pub user: &'a Credentials,
}

impl Route<'_> {
    /// Waits until connections to PgBouncer's upstream address reach only a primary, at most for `limit`.
    pub async fn wait(self, pooler: &Pooler, limit: Duration) {
        if limit.is_zero() {
            return;
        }
        let can_log_in = self.user.mistake().is_none();
        let Some(address) = pooler.probe.as_ref().filter(|_| can_log_in) else {
            return sleep(UNPROBED.min(limit)).await;
        };
        let routed = async {
            loop {
                // Probe three times, because HAProxy may briefly alternate between the old and the new primary.
                let one = || self.probe(address);
                match tokio::join!(one(), one(), one()) {
                    (Ok(true), Ok(true), Ok(true)) => return,
                    (Err(ConnectError::Denied(..)), ..) => return sleep(UNPROBED).await,
                    _ => sleep(PROBE_EVERY).await,
                }
            }
        };
        if timeout(limit, routed).await.is_err() {
            let console = &pooler.console;
            tracing::warn!(
                "resuming the pooler {console} although {address} does not route to the primary yet"
            );
        }
    }

    /// Whether a new connection to this address reaches a primary.
    pub async fn probe(self, address: &str) -> Result<bool, ConnectError> {
        self.holds(address, "NOT pg_catalog.pg_is_in_recovery()", PROBE_LIMIT)
            .await
    }

    /// Whether this condition is true in a new connection to this address.
    pub async fn holds(
        self,
        address: &str,
        condition: &str,
        limit: Duration,
    ) -> Result<bool, ConnectError> {
        let address =
            host_and_port(address).ok_or_else(|| ConnectError::NoAddress(address.into()))?;
        let query = async {
            let client = postgres::plain(address, self.database, self.user).await?;
            // PgBouncer may not support prepared statements.
            let rows = client.simple_query(&format!("SELECT {condition}")).await;
            let rows = rows.map_err(|err| ConnectError::Other(chain(&err)))?;
            Ok(rows
                .iter()
                .any(|row| matches!(row, SimpleQueryMessage::Row(row) if row.get(0) == Some("t"))))
        };
        let silent = || ConnectError::Silent(format!("no response within {} s", limit.as_secs()));
        timeout(limit, query).await.map_err(|_| silent())?
    }
}
