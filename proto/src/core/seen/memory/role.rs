//! The role that this member publishes.

use crate::dcs::PgRole;
use serde::{Deserialize, Serialize};

/// The published role, which is unknown before the first check of PostgreSQL. Fencing relies on it while PostgreSQL
/// does not respond (guarantee S2), so rules change it only through these transitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Role(Option<PgRole>);

impl Role {
    /// The role, unless it is still unknown.
    pub fn known(self) -> Option<PgRole> {
        self.0
    }

    /// Whether no rule has determined the role since the agent started.
    pub fn is_unknown(self) -> bool {
        self.0.is_none()
    }

    /// Whether the member is known to have this role.
    pub fn is(self, role: PgRole) -> bool {
        self.0 == Some(role)
    }

    /// Whether the server is the primary, or is becoming the primary.
    pub fn is_primary_or_promoted(self) -> bool {
        matches!(self.0, Some(PgRole::Primary | PgRole::Promoted))
    }

    /// A new agent has found PostgreSQL stopped. Without a signal file the server may have been a primary; it is
    /// started in recovery first.
    pub fn found_stopped(&mut self, has_signal_file: bool) {
        self.0 = Some(match has_signal_file {
            true => PgRole::Replica,
            false => PgRole::Demoted,
        });
    }

    /// The server runs as the primary, or is to be started as the primary without a promotion.
    pub fn become_primary(&mut self) {
        self.0 = Some(PgRole::Primary);
    }

    /// The server is a standby, and another member leads.
    pub fn become_replica(&mut self) {
        self.0 = Some(PgRole::Replica);
    }

    /// This member leads a standby cluster.
    pub fn become_standby_leader(&mut self) {
        self.0 = Some(PgRole::StandbyLeader);
    }

    /// The server was stopped, or gives way. A standby keeps its role. Returns whether the role has changed.
    pub fn demote(&mut self) -> bool {
        let was_primary = self.is_primary_or_promoted();
        if was_primary {
            self.0 = Some(PgRole::Demoted);
        }
        was_primary
    }

    /// The data directory is empty, or was moved aside.
    pub fn data_removed(&mut self) {
        self.0 = Some(PgRole::Uninitialized);
    }
}

impl From<PgRole> for Role {
    fn from(role: PgRole) -> Self {
        Self(Some(role))
    }
}
