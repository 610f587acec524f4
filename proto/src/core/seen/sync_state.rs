//! Whether commits wait for a standby, as PostgreSQL shows it.

use std::cmp::Ordering;

crate::words::open_words! {
    /// `sync_state` in `pg_stat_replication`. A greater state is preferred as a synchronous standby.
    SyncState {
        /// `synchronous_standby_names` does not name the standby.
        Async = "async",
        /// The standby becomes synchronous if one that is named before it fails.
        Potential = "potential",
        /// The standby counts for the quorum of each commit.
        Quorum = "quorum",
        /// Each commit waits for the standby.
        Sync = "sync",
    }
}

impl SyncState {
    /// Whether the standby's confirmations release commits.
    pub fn confirms(&self) -> bool {
        matches!(self, Self::Sync | Self::Quorum)
    }

    /// Whether the standby is known to play no part in commits. An unknown state proves nothing.
    pub fn is_async(&self) -> bool {
        *self == Self::Async
    }

    fn rank(&self) -> Option<u8> {
        match self {
            Self::Async => Some(0),
            Self::Potential => Some(1),
            Self::Quorum => Some(2),
            Self::Sync => Some(3),
            Self::Unknown(_) => None,
        }
    }
}

/// An unknown state has no rank, and is placed by its spelling. The order is total because the ranks agree with that.
impl Ord for SyncState {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self.rank(), other.rank()) {
            (Some(own), Some(its)) => own.cmp(&its),
            _ => self.as_str().cmp(other.as_str()),
        }
    }
}

impl PartialOrd for SyncState {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::SyncState;

    #[test]
    fn the_order_is_total_with_unknown_states() {
        let states = ["", "async", "new", "potential", "quorum", "sync", "waiting"];
        let states = states.map(SyncState::from);
        for (i, one) in states.iter().enumerate() {
            for (j, other) in states.iter().enumerate() {
                assert_eq!(one.cmp(other), i.cmp(&j), "{one:?}, {other:?}");
            }
        }
    }
}
