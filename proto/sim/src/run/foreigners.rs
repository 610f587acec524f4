//! Adds a replication client with a member's name to a plan. The rest of the plan stays the same.

use super::presets::USUAL;
use super::{Plan, Shape};
use crate::clock::SEC;
use crate::faults::{Fault, Kind};

impl Plan {
    /// Random machines are isolated. A primary keeps the client, as in a partition between two sites.
    pub fn isolated_with_foreigner(seed: u64) -> Self {
        let rng = &mut fastrand::Rng::with_seed(seed ^ 0x15f0);
        let shape = Shape::of(&USUAL, 3, ["quorum", "on"][rng.usize(0..2)]);
        Self::among(&[Kind::Isolate], shape, false, seed, rng).with_foreigner(1)
    }

    /// In one of `one_in` plans, such a client comes first and stays. The other faults come when the leader has had time
    /// to find it, because nothing protects the commits that it confirms until then
    /// (`docs/explanation/synchronous-replication.md`).
    pub fn with_foreigner(mut self, one_in: u64) -> Self {
        let rng = &mut fastrand::Rng::with_seed(self.seed ^ 0xf02e);
        let is_excluded = self.birth
            || self.shape.nodes < 2
            || self.shape.is_standby_cluster()
            // These plans need their first fault to come first.
            || self.has_older_disks()
            // Patroni does not verify its WAL senders.
            || self.has(Kind::Patroni);
        if one_in == 0 || rng.u64(0..one_in) > 0 || is_excluded {
            return self;
        }
        self.faults.iter_mut().for_each(|fault| fault.at += 8 * SEC);
        let end = self.faults.iter().map(|fault| fault.at + fault.lasts).max();
        self.faults.push(Fault {
            lasts: end.unwrap_or(8 * SEC),
            primary: false,
            ..Fault::random(rng, Kind::Foreigner, self.shape.nodes, 0)
        });
        self
    }
}
