//! Adds a primary without its agent to a plan.

use super::Plan;
use crate::checks::is_clear_cut;
use crate::clock::{MS, SEC};
use crate::faults::{Fault, Kind};

impl Plan {
    /// In one of `one_in` plans, an operator first restarts the primary by hand in pause, and its agent stays down. The
    /// other agents may be restarted before or after the pause ends. The plan's own faults come around that end.
    pub fn with_unattended_primary(mut self, one_in: u64) -> Self {
        let rng = &mut fastrand::Rng::with_seed(self.seed ^ 0xa10e);
        let fits = |fault: &Fault| {
            is_clear_cut(fault.kind)
                && !matches!(
                    fault.kind,
                    Kind::Patroni | Kind::OlderDisk | Kind::OlderData
                )
        };
        let is_excluded = self.birth || !self.shape.native || self.shape.is_standby_cluster();
        if one_in == 0 || rng.u64(0..one_in) > 0 || is_excluded || !self.faults.iter().all(fits) {
            return self;
        }
        let (nodes, resumed) = (self.shape.nodes, rng.u64(12_000..20_000) * MS);
        let delay = resumed - 4 * SEC + rng.u64(0..10_000) * MS;
        self.faults.iter_mut().for_each(|fault| fault.at += delay);
        let (lasts, restarted) = (
            rng.u64(20..60) * SEC,
            resumed - 5 * SEC + rng.u64(0..8_000) * MS,
        );
        let seed = self.seed;
        let mut add = |kind, node, at, lasts| {
            let drawn = Fault::random(rng, kind, nodes, 0);
            self.faults.push(Fault {
                node,
                at,
                lasts,
                primary: kind == Kind::PgCrash,
                ..drawn
            });
        };
        add(Kind::Pause, 0, 0, resumed);
        add(Kind::PgCrash, 0, SEC, MS);
        for node in 0..nodes {
            // Only the member that has released the lock is affected.
            add(Kind::StartedAlone, node, 4 * SEC, lasts);
            if !(seed >> node).is_multiple_of(4) {
                add(Kind::AgentCrash, node, restarted, 100 * MS);
            }
        }
        self
    }
}
