//! The open session that looks at the local PostgreSQL. Other parts of the driver use it when PostgreSQL refuses new
//! logins.
//!
//! `ALTER USER postgres PASSWORD` without a change of the agent's configuration leaves sessions alone and refuses new
//! ones. A standby must be promoted all the same, and a promotion needs to know that PostgreSQL has loaded its
//! `synchronous_standby_names` (S3). What the kept session says of the configuration is as good as what a new one would
//! say: the postmaster reads its files and signals its children before it accepts the connection that it then refuses,
//! and a session takes note of that signal before its next statement.

use crate::clock;
use crate::log::Pauses;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use tokio_postgres::Client;

/// First pause between two lines about the refusal; it doubles.
const TELL: Duration = Duration::from_secs(60);

/// A clone shares it. The lock is held for a copy only.
#[derive(Clone, Debug, Default)]
pub(crate) struct MonitorConnection(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The probe owns the session, and closes it when PostgreSQL shuts down, because a shutdown waits for open
    /// sessions.
    client: Weak<Client>,
    told: Pauses,
    confirmed: Option<Loaded>,
}

/// What a session has of the configuration files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Loaded {
    /// When it last applied them, `pg_conf_load_time()`. A new session has the time of the postmaster.
    pub at: String,
    /// `synchronous_standby_names`.
    pub names: String,
}

impl MonitorConnection {
    /// Keeps a session that was opened.
    pub fn note(&self, client: &Arc<Client>) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.client = Arc::downgrade(client);
    }

    /// The session, if it still stands, for a short question.
    pub fn session(&self) -> Option<Arc<Client>> {
        let state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let client = state.client.upgrade();
        client.filter(|client| !client.is_closed())
    }

    /// Notes that a new session has seen these names, too. So they are the postmaster's, as long as the kept session has
    /// not read the files again.
    pub fn confirm(&self, loaded: Loaded) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.confirmed = Some(loaded);
    }

    /// Whether this is what was [confirmed](Self::confirm) last.
    pub fn is_confirmed(&self, loaded: &Loaded) -> bool {
        let state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.confirmed.as_ref() == Some(loaded)
    }

    /// The session, if it still stands, for somebody whose login was refused.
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
