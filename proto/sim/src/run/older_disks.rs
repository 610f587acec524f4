//! Adds disks that go back in time to a plan. The rest of the plan stays the same, so that a seed can be compared with
//! and without them.

use super::Plan;
use crate::clock::{MS, SEC};
use crate::faults::{Fault, Kind};

/// After these faults, the members' disks are the only evidence of who has led, or other programs elect the leader
/// (`docs/explanation/guarantees.md`).
const NEED_CURRENT_DISKS: [Kind; 9] = [
    Kind::OtherSystem,
    Kind::EtcdWiped,
    Kind::EtcdRestored,
    Kind::RecordDeleted,
    Kind::RecordGarbled,
    Kind::PromotedByHand,
    Kind::Cloned,
    Kind::Renamed,
    Kind::Patroni,
];

impl Plan {
    pub fn has_older_disks(&self) -> bool {
        self.has(Kind::OlderDisk) || self.has(Kind::OlderData) || self.has(Kind::TriedBackup)
    }

    /// In one of `one_in` plans, a member first returns with a backup that an operator has tried. The other faults come
    /// when it has met the leader, because nothing else shows what its data is (`docs/explanation/guarantees.md`).
    pub fn with_tried_backup(mut self, one_in: u64) -> Self {
        let rng = &mut fastrand::Rng::with_seed(self.seed ^ 0x7e57);
        let is_excluded = self.birth
            || self.has_older_disks()
            || self.shape.is_standby_cluster()
            || NEED_CURRENT_DISKS.iter().any(|kind| self.has(*kind));
        if one_in == 0 || rng.u64(0..one_in) > 0 || is_excluded {
            return self;
        }
        let age = rng.u64(100..20_000) * MS;
        self.faults
            .iter_mut()
            .for_each(|fault| fault.at += age + 5 * SEC);
        self.faults.push(Fault {
            lasts: age,
            primary: false,
            ..Fault::random(rng, Kind::TriedBackup, self.shape.nodes, 0)
        });
        self
    }

    /// Reverts the disk of one member, or of all, in one of `one_in` plans.
    pub fn with_older_disks(mut self, one_in: u64) -> Self {
        let rng = &mut fastrand::Rng::with_seed(self.seed ^ 0xd15c);
        let is_excluded = self.birth || NEED_CURRENT_DISKS.iter().any(|kind| self.has(*kind));
        if one_in == 0 || rng.u64(0..one_in) > 0 || is_excluded {
            return self;
        }
        let nodes = self.shape.nodes;
        let age = rng.u64(3_000..30_000) * MS;
        if rng.bool() {
            // The other faults meet the revert. Otherwise the snapshot predates their failovers.
            let delay = age - rng.u64(0..3_000) * MS;
            self.faults.iter_mut().for_each(|fault| fault.at += delay);
        }
        let kind = [Kind::OlderDisk, Kind::OlderDisk, Kind::OlderData][rng.usize(0..3)];
        let revert = Fault {
            lasts: age,
            primary: false,
            ..Fault::random(rng, kind, nodes, 0)
        };
        let members = match rng.u32(0..5) {
            0 => 0..nodes,
            _ => revert.node..revert.node + 1,
        };
        // Its agent must see a start by hand, and no reverted standby may stream from that server.
        let is_noticed =
            self.faults.is_empty() && self.conditions.checkpoint == 0 && members.len() == 1;
        let start = if is_noticed {
            Kind::StartedByHand
        } else {
            Kind::Restart
        };
        let on = |node, kind, at, lasts| Fault {
            kind,
            node,
            at,
            lasts,
            ..revert.clone()
        };
        self.faults
            .extend(members.clone().map(|n| on(n, kind, 0, age)));
        match rng.u32(0..4) {
            0 => {
                self.faults.push(on(0, Kind::Pause, SEC, age + 8 * SEC));
                self.faults
                    .extend(members.map(|n| on(n, start, age + 3 * SEC, MS)));
            }
            1 => self
                .faults
                .extend(members.map(|n| on(n, Kind::Shutdown, age - 2 * SEC, 4 * SEC))),
            _ => {}
        }
        if rng.bool() {
            let at = age - SEC + rng.u64(0..2_000) * MS;
            let lost = on(0, Kind::PowerLoss, at, rng.u64(5..30) * SEC);
            self.faults.push(Fault {
                primary: true,
                ..lost
            });
        }
        self
    }
}
