//! Adds measurements that fail to a plan. The rest of the plan stays the same, so that a seed can be compared with and
//! without them.

use super::Plan;
use crate::clock::{MS, SEC};
use crate::faults::{Fault, Kind};

impl Plan {
    /// In one of `one_in` plans, a measurement fails on one member or on all: briefly, or during all other faults.
    pub fn with_failed_measurements(mut self, one_in: u64) -> Self {
        let rng = &mut fastrand::Rng::with_seed(self.seed ^ 0x3ea5);
        // A tried backup is recognized by these measurements.
        if one_in == 0 || rng.u64(0..one_in) > 0 || self.birth || self.has(Kind::TriedBackup) {
            return self;
        }
        let nodes = self.shape.nodes;
        if nodes > 1 && rng.bool() {
            // The control files of the standbys then show an earlier timeline.
            self.faults
                .iter_mut()
                .for_each(|fault| fault.at += 12 * SEC);
            self.faults
                .push(Fault::random(rng, Kind::Switchover, nodes, 0));
        }
        if nodes > 2 && rng.bool() {
            // A wrong winner costs nothing unless one standby is behind when the primary is lost.
            let lost = 12 * SEC + rng.u64(0..10_000) * MS;
            let at = lost - rng.u64(100..2_000) * MS;
            for (kind, at) in [(Kind::CutPg, at), (Kind::PowerLoss, lost)] {
                let fault = Fault::random(rng, kind, nodes, 0);
                self.faults.push(Fault {
                    at,
                    lasts: fault.lasts + 10 * SEC,
                    primary: true,
                    ..fault
                });
            }
        }
        let kinds = [
            Kind::WalUnreadable,
            Kind::WalUnreadable,
            Kind::ControlUnreadable,
            Kind::Unguarded,
        ];
        let kind = kinds[rng.usize(0..kinds.len())];
        let end = self
            .faults
            .iter()
            .map(|fault| fault.at + fault.lasts)
            .max()
            .unwrap_or(0);
        let mut fault = Fault::random(rng, kind, nodes, end);
        fault.primary &= rng.bool();
        if kind != Kind::Unguarded && rng.u32(0..3) > 0 {
            (fault.at, fault.lasts) = (0, end + rng.u64(0..60_000) * MS);
        }
        let on = |node| Fault {
            node,
            primary: false,
            ..fault.clone()
        };
        match rng.u32(0..4) {
            0 => self.faults.extend((0..nodes).map(on)),
            _ => self.faults.push(fault),
        }
        self
    }
}
