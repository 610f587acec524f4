//! The counters that make PostgreSQL refuse writes when they run out (PostgreSQL manual, "Preventing Transaction ID
//! Wraparound Failures"). A failover does not help, because the standbys have the same counters.

use serde::{Deserialize, Serialize};
use std::fmt;

/// With fewer values left, autovacuum has long been unable to do its work. Its default is to begin at 200 million used.
const LOW: i64 = 1_000_000_000;

/// A busy server uses this many within hours.
const URGENT: i64 = 100_000_000;

/// PostgreSQL 14 to 18 stop three million before half of the 32-bit range.
const IDS: i64 = (1 << 31) - 3_000_000;

/// What is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Counter {
    /// `age(datfrozenxid)`.
    Transactions,
    /// `mxid_age(datminmxid)`.
    Multixacts,
    /// The entries in `pg_multixact/members`.
    MultixactMembers,
}

/// A counter that is running out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shortage {
    /// Which one.
    pub counter: Counter,
    /// The values in use.
    pub used: i64,
}

impl Shortage {
    /// The worst of these counters. Each has the values in use, and the number at which autovacuum is set to begin.
    pub fn worst(counters: [(Counter, i64, i64); 3]) -> Option<Self> {
        let short = counters.into_iter().filter_map(|(counter, used, usual)| {
            let found = Self { counter, used };
            let is_unusual = found.left() < LOW && used > usual + URGENT;
            (is_unusual || found.is_urgent()).then_some(found)
        });
        short.min_by_key(Self::left)
    }

    /// The values that can still be assigned.
    pub fn left(&self) -> i64 {
        let limit = match self.counter {
            Counter::Transactions | Counter::Multixacts => IDS,
            Counter::MultixactMembers => 1 << 32,
        };
        limit.saturating_sub(self.used).max(0)
    }

    /// Whether writes are refused, or will be soon.
    pub fn is_urgent(&self) -> bool {
        self.left() < URGENT
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, writes) = match self.counter {
            Counter::Transactions => ("transaction IDs", "all writes"),
            Counter::Multixacts => ("multixact IDs", "shared row locks"),
            Counter::MultixactMembers => ("multixact members", "shared row locks"),
        };
        match self.left() {
            0 => write!(
                f,
                "PostgreSQL refuses {writes}, because its {what} have run out"
            ),
            left => write!(
                f,
                "PostgreSQL will refuse {writes} after {left} more {what}"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Counter::{MultixactMembers, Multixacts, Transactions};
    use super::*;

    #[test]
    fn a_counter_is_reported_long_before_its_limit_unless_autovacuum_is_set_to_wait() {
        const M: i64 = 1_000_000;
        for (xids, usual, multixacts, members, expected) in [
            (900, 200, 500, 2500, None),
            (1200, 200, 0, 0, Some((Transactions, false))),
            (1550, 1500, 0, 0, None),
            (2050, 2000, 0, 0, Some((Transactions, true))),
            (1200, 200, 2147, 0, Some((Multixacts, true))),
            (0, 200, 0, 3400, Some((MultixactMembers, false))),
        ] {
            let found = Shortage::worst([
                (Transactions, xids * M, usual * M),
                (Multixacts, multixacts * M, 400 * M),
                (MultixactMembers, members * M, 0),
            ]);
            assert_eq!(
                found.map(|one| (one.counter, one.is_urgent())),
                expected,
                "{xids}"
            );
        }
    }
}
