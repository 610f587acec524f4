//! The options of the `chaos` program, and the faults that are possible with them.

use super::faults::{Mode, Row, all};
use crate::Binaries;
use crate::steps::SETTLE_LIMIT;
use std::path::PathBuf;
use std::time::Duration;

/// The number of etcd servers, whatever the number of members is.
pub const ETCDS: u16 = 3;
/// The lease of garden-agent with the default of `garden.patience`. Patroni's lease is `ttl`.
const LEASE: Duration = Duration::from_secs(6);
/// The default of `ttl`.
const TTL: Duration = Duration::from_secs(30);
/// The shortest `ttl` that the agents accept, so that a session has as many long faults as possible.
const TTL_MIN: Duration = Duration::from_secs(20);

/// `garden.auto_reinit_after` in a soak.
pub const REINIT_AFTER: Duration = Duration::from_secs(2);
/// After an automatic `reinit`, a member waits so many times `garden.auto_reinit_after` for the next one.
const REINIT_SPACING: u32 = 144;

/// The options of the `chaos` program.
#[derive(Clone, Debug)]
pub struct Options {
    /// The programs.
    pub binaries: Binaries,
    /// How commits are replicated.
    pub mode: Mode,
    /// The number of members, 2 or 3.
    pub nodes: u16,
    /// Whether faults outlast `ttl`, so that keys and failsafe grants expire during a fault.
    pub long_faults: bool,
    /// Whether to wait before each fault until the leader's lease, which grows after a failover or a stall, has its
    /// usual length.
    pub rested: bool,
    /// First port.
    pub ports: u16,
    /// Whether each data directory has a disk of its own.
    pub disks: bool,
    /// Whether the database is busy, and its disks are slow.
    pub busy: bool,
    /// Whether the members must repair themselves, with `garden.auto_reinit`.
    pub soak: bool,
    /// The directory for the agents' logs of runs that went wrong.
    pub logs: Option<PathBuf>,
}

impl Options {
    /// The cluster's `ttl`.
    pub fn ttl(&self) -> Duration {
        if self.long_faults { TTL_MIN } else { TTL }
    }

    /// The length of the agents' lease.
    pub fn lease(&self) -> Duration {
        if self.binaries.is_patroni() {
            self.ttl()
        } else {
            LEASE
        }
    }

    /// The longest lease that a leader may have: a leader that has stalled requests more than [`Self::lease`].
    pub fn longest_lease(&self) -> Duration {
        self.lease().max(self.ttl() * 2 / 3)
    }

    /// In a soak, how long the cluster may need to recover without an operator.
    pub fn unaided_limit(&self) -> Option<Duration> {
        self.soak
            .then_some(SETTLE_LIMIT + REINIT_AFTER * REINIT_SPACING)
    }

    /// The faults that are possible with these options.
    pub fn rows(&self, network: bool) -> Vec<Row> {
        let all = all(self.lease()).into_iter();
        let possible = all.filter(|row| self.obstacle(row, network).is_none());
        possible.map(|row| self.adapted(row)).collect()
    }

    /// Why a fault is impossible with these options, if it is.
    pub fn obstacle(&self, row: &Row, network: bool) -> Option<&'static str> {
        let trouble = row.trouble;
        let obstacles = [
            (
                self.nodes < 3 && trouble.needs_two_standbys(),
                "needs three nodes",
            ),
            (
                !network && trouble.needs_network(),
                "needs network namespaces",
            ),
            (
                (self.busy || self.soak) && trouble.needs_operator(),
                "needs an operator",
            ),
            (!self.soak && trouble.needs_reinit(), "needs --soak"),
            (!self.disks && trouble.needs_disks(), "needs --disks"),
            (
                self.binaries.is_patroni() && trouble.only_ours(),
                "does not apply to Patroni",
            ),
        ];
        obstacles
            .into_iter()
            .find_map(|(applies, why)| applies.then_some(why))
    }

    fn adapted(&self, mut row: Row) -> Row {
        if !self.binaries.is_patroni() {
            row = row.in_failsafe_mode(self.lease());
        }
        if self.long_faults {
            row = row.prolonged();
        }
        if self.long_faults || self.nodes < 3 {
            row = row.without_limits();
        }
        row
    }
}
