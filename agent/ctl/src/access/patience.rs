//! A time limit for standbys that catch up. Replay grows with the database, so the limit measures lack of progress.

use proto::ids::MemberName;
use proto::wal::Lsn;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The end of a wait, which moves while a standby replays the WAL that it lacked when the wait began.
pub struct Patience {
    limit: Duration,
    since: Instant,
    /// The leader's position. Later WAL does not count, or a standby that follows the archive would be awaited forever.
    goal: Option<Lsn>,
    replayed: BTreeMap<MemberName, Lsn>,
}

impl Patience {
    pub fn new(limit: Duration, goal: Option<Lsn>, now: Instant) -> Self {
        Self {
            limit,
            since: now,
            goal,
            replayed: BTreeMap::new(),
        }
    }

    /// Notes how far a member has replayed.
    pub fn note(&mut self, name: &MemberName, replayed: Option<Lsn>, now: Instant) {
        let Some(replayed) = replayed.min(self.goal) else {
            return;
        };
        let furthest = self.replayed.entry(name.clone()).or_insert(replayed);
        if replayed > *furthest {
            (*furthest, self.since) = (replayed, now);
        }
    }

    pub fn is_over(&self, now: Instant) -> bool {
        now.duration_since(self.since) >= self.limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_replay_towards_the_goal_prolongs_the_wait() {
        let is_over_after = |positions: [u64; 3]| {
            let (mut now, step) = (Instant::now(), Duration::from_secs(4));
            let mut patience = Patience::new(2 * step, Some(Lsn(100)), now);
            for position in positions {
                now += step;
                patience.note(&"a".into(), Some(Lsn(position)), now);
            }
            patience.is_over(now)
        };
        assert!(!is_over_after([10, 20, 30]));
        assert!(is_over_after([10, 10, 10]));
        assert!(is_over_after([30, 10, 20]));
        assert!(is_over_after([100, 110, 120]));
    }
}
