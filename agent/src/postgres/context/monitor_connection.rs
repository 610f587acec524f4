//! The open monitoring session with the local PostgreSQL. Other parts of the agent use it when
//! PostgreSQL rejects new logins.
//!
//! After `ALTER USER postgres PASSWORD` without a change of the agent's configuration, open
//! sessions work and new ones fail. A standby must still be promotable, and a promotion must know
//! that PostgreSQL has loaded `synchronous_standby_names` (S3). The monitoring session shows the
//! loaded value as reliably as a new session: the postmaster reloads and signals its children
//! before it accepts the connection that is then rejected, and a session handles that signal before
//! its next statement.

use crate::clock;
use crate::log::Pauses;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use tokio_postgres::Client;

/// The first interval between two warnings about rejected logins. It doubles each time.
const TELL: Duration = Duration::from_secs(60);

/// A handle to the monitoring session. Clones of this value share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct MonitorConnection(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// A weak reference: the monitoring code owns the session, and closes it when PostgreSQL shuts
    /// down, because a shutdown waits for open sessions.
    client: Weak<Client>,
    told: Pauses,
    confirmed: Option<Loaded>,
}

/// The configuration that a session has loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Loaded {
    /// `pg_conf_load_time()`. A new session inherits the postmaster's value.
    pub at: String,
    /// `synchronous_standby_names`.
    pub names: String,
}

impl MonitorConnection {
    /// Registers a new monitoring session.
    pub fn note(&self, client: &Arc<Client>) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.client = Arc::downgrade(client);
    }

    /// The session, if it is still open. Use it only for short queries.
    pub fn session(&self) -> Option<Arc<Client>> {
        let state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let client = state.client.upgrade();
        client.filter(|client| !client.is_closed())
    }

    /// Records that a new session has seen the same `synchronous_standby_names` as the monitoring
    /// session. The value is then known to be the postmaster's, until the monitoring session
    /// reloads again.
    pub fn confirm(&self, loaded: Loaded) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.confirmed = Some(loaded);
    }

    /// Whether `loaded` is the configuration that a new session last [confirmed](Self::confirm).
    pub fn is_confirmed(&self, loaded: &Loaded) -> bool {
        let state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.confirmed.as_ref() == Some(loaded)
    }

    /// The session, if it is still open, as a substitute after a rejected login. Logs a rate-limited warning.
    pub fn instead(&self, refusal: &str) -> Option<Arc<Client>> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let client = state
            .client
            .upgrade()
            .filter(|client| !client.is_closed())?;
        if state.told.problem(refusal, clock::now(), TELL) {
            tracing::warn!(
                "PostgreSQL refuses new logins of the agent ({refusal}). The agent still has an open session, which ends when \
                 the agent or PostgreSQL is restarted: correct postgresql.authentication.superuser before that"
            );
        }
        Some(client)
    }
}
