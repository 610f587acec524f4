//! Why a member cannot lead, whatever its position is. The member itself, the election, and every command that chooses
//! or recommends a leader use this list.

use crate::config::Tags;
use crate::core::seen::PeerStatus;

/// A reason for which a member refuses the leader lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// Its tags forbid a promotion.
    Tagged,
    /// Its PostgreSQL rejects the agent's login, and a promotion needs a session.
    LockedOut,
    /// It has run as a primary on older data. A failover that names it overrides this.
    Forked,
    /// Its guardian, or a watchdog that it requires, does not work. Nothing is fenced in pause, so it can lead then.
    CannotFence,
}

/// All obstacles that a member reports.
pub fn obstacles(status: &PeerStatus) -> impl Iterator<Item = Obstacle> + use<> {
    let all = [
        (Obstacle::Tagged, Tags(status.tags.clone()).nofailover()),
        (Obstacle::LockedOut, status.locked_out),
        (Obstacle::Forked, status.forked),
        (Obstacle::CannotFence, status.watchdog_failed),
    ];
    all.into_iter()
        .filter_map(|(obstacle, applies)| applies.then_some(obstacle))
}

/// Whether the member could be promoted. One that could not still votes, unless it has forked.
pub fn is_candidate(status: &PeerStatus) -> bool {
    obstacles(status).next().is_none()
}

/// Whether the member's PostgreSQL responds, and the member would take the lock for a failover that names it.
pub fn accepts_failover(status: &PeerStatus) -> bool {
    !status.agent_only && obstacles(status).all(|obstacle| obstacle == Obstacle::Forked)
}
