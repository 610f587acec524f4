//! The plan that a seed generates: the kind of cluster, and its faults.

use super::super::clock::{MS, SEC};
use super::super::faults::{Fault, Kind};
use super::super::mutation::Mutation;
use super::{Conditions, Nursery, Shape};

/// The input of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    pub shape: Shape,
    pub faults: Vec<Fault>,
    /// The faults occur during the bootstrap of the cluster.
    pub birth: bool,
    pub mutation: Option<Mutation>,
    /// All members have one WAL archive.
    pub archive: bool,
    pub conditions: Conditions,
}

impl Plan {
    /// Swarm testing: each seed mixes a few kinds of faults, so that rare combinations occur.
    pub fn of_seed(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed ^ 0x5eed);
        let shape = Shape::random(&mut rng);
        let birth = rng.u32(0..40) == 0 && !shape.is_standby_cluster();
        let conditions = match birth {
            true => Conditions::default(),
            false => Conditions::random(&mut rng, shape.nodes),
        };
        if !birth && seed % 41 == 7 {
            return Self::relapse(shape, seed, conditions, &mut rng);
        }
        let heavy = conditions.checkpoint > 0 || rng.u32(0..16) == 0;
        let kinds = if heavy && rng.u32(0..4) > 0 {
            UNDER_LOAD
        } else {
            Kind::ALL
        };
        let mut plan = match !birth && rng.u32(0..4) == 0 {
            true => Self::long(shape, seed, &mut rng),
            false => Self::among(kinds, shape, birth, seed, &mut rng),
        };
        if conditions.checkpoint > 0 && rng.u32(0..3) == 0 {
            // In a busy database some standby is often behind with its replay.
            let lag = Fault::random(&mut rng, Kind::ReplayLag, plan.shape.nodes, 0);
            plan.faults.push(Fault {
                primary: false,
                lasts: 15 * SEC,
                ..lag
            });
        }
        Self {
            archive: seed.is_multiple_of(4),
            conditions,
            ..plan
        }
    }

    /// A plan with these faults: the kind, the member, and the start and duration in milliseconds. Member 0 is the first
    /// leader, and the standbys follow in the order of their names.
    pub fn written(shape: Shape, faults: &[(Kind, usize, u64, u64)]) -> Self {
        let leader = Nursery::default().primary(&shape);
        let mut members: Vec<usize> = (0..shape.nodes).collect();
        members.sort_by_key(|n| *n != leader);
        let fault = |&(kind, member, at, lasts): &(Kind, usize, u64, u64)| Fault {
            kind,
            at: at * MS,
            lasts: lasts * MS,
            node: members[member],
            other: members[(member + 1) % members.len()],
            // Links are cut in both directions, and an isolated primary keeps its clients.
            dice: 3,
            primary: false,
        };
        Self {
            seed: 0,
            faults: faults.iter().map(fault).collect(),
            shape,
            birth: false,
            mutation: None,
            archive: false,
            conditions: Conditions::default(),
        }
    }

    /// In one of `one_in` plans with the default settings, members repair themselves. The faults stay the same.
    pub fn with_auto_reinit(mut self, one_in: u64) -> Self {
        use super::presets::{AUTO_REINIT, AUTO_REINIT_ONLY, DEFAULTS, USUAL};
        let rng = &mut fastrand::Rng::with_seed(self.seed ^ 0xa070);
        let is_plain = [Some(&DEFAULTS), Some(&USUAL)].contains(&self.shape.preset);
        if one_in > 0 && rng.u64(0..one_in) == 0 && is_plain {
            let preset = [&AUTO_REINIT, &AUTO_REINIT_ONLY][rng.usize(0..2)];
            (self.shape.preset, self.shape.rewind) = (Some(preset), preset.rewind);
        }
        self
    }

    /// A failover, and more faults just when the old primary returns, finds that it has diverged, and is rewound.
    fn relapse(
        shape: Shape,
        seed: u64,
        mut conditions: Conditions,
        rng: &mut fastrand::Rng,
    ) -> Self {
        conditions.checkpoint = rng.u64(0..2) * rng.u64(5..15) * SEC;
        let returns = rng.u64(8_000..15_000) * MS;
        let first = Fault::random(rng, Kind::Isolate, shape.nodes, 0);
        let mut faults = vec![Fault {
            lasts: returns,
            primary: true,
            ..first
        }];
        for kind in mix(FREQUENT, &shape, false, rng) {
            let mut fault =
                Fault::random(rng, kind, shape.nodes, 3 * SEC + 2 * conditions.checkpoint);
            fault.at += returns;
            faults.push(fault);
        }
        Self {
            seed,
            shape,
            faults,
            birth: false,
            mutation: None,
            archive: seed.is_multiple_of(4),
            conditions,
        }
    }

    /// A plan that lasts minutes, so that keys expire. Each mix has some lost machines and links, something that
    /// operators do, and one other kind.
    fn long(shape: Shape, seed: u64, rng: &mut fastrand::Rng) -> Self {
        let mut kinds = mix(Kind::ALL, &shape, false, rng);
        kinds.truncate(1);
        kinds.extend(mix(OF_OPERATION, &shape, false, rng).into_iter().take(2));
        kinds.extend(mix(FREQUENT, &shape, false, rng));
        let everyday = rng.u32(0..4) == 0;
        if everyday {
            // Nothing unusual, so that two or three everyday faults coincide.
            kinds = mix(FREQUENT, &shape, false, rng);
            kinds.truncate(2);
            kinds.push([Kind::EtcdDown, Kind::BulkLoad][rng.usize(0..2)]);
        }
        let kinds = compatible(&kinds);
        let mut faults = Vec::new();
        for _ in 0..rng.u32(2..7) {
            let kind = kinds[rng.usize(0..kinds.len())];
            let mut fault = Fault::random(rng, kind, shape.nodes, 35 * SEC).prolonged(rng, &faults);
            // An outage of etcd alone spares the primary, so the standbys get their share.
            fault.primary &= !(everyday && kinds.contains(&Kind::EtcdDown));
            faults.extend(fault.here_or_everywhere(rng, shape.nodes));
        }
        Self {
            seed,
            shape,
            faults,
            birth: false,
            mutation: None,
            archive: false,
            conditions: Default::default(),
        }
    }

    /// Faults of these kinds only.
    pub fn among(
        kinds: &[Kind],
        shape: Shape,
        birth: bool,
        seed: u64,
        rng: &mut fastrand::Rng,
    ) -> Self {
        let kinds = mix(kinds, &shape, birth, rng);
        let count = match rng.usize(0..18) {
            0 => 0,
            roll => [1, 1, 1, 1, 2, 2, 2, 3, 3, 4, 4, 6][roll % 12],
        };
        let window = match (birth, count) {
            (true, _) => 4 * SEC,
            (false, 0 | 1) => SEC,
            (false, _) => rng.u64(1..10) * SEC,
        };
        let faults = (0..count)
            .flat_map(|_| {
                let kind = kinds[rng.usize(0..kinds.len())];
                let fault = Fault::random(rng, kind, shape.nodes, window);
                fault.here_or_everywhere(rng, shape.nodes)
            })
            .collect();
        Self {
            seed,
            shape,
            faults,
            birth,
            mutation: None,
            archive: false,
            conditions: Default::default(),
        }
    }

    /// The same faults on a cluster with the default lease and timeouts.
    pub fn with_default_timing(mut self, nursery: &mut Nursery) -> Self {
        let before = nursery.primary(&self.shape);
        self.shape.patience = 4;
        self.shape.failsafe_off = false;
        let after = nursery.primary(&self.shape);
        // Another member may win the bootstrap now, and takes the former primary's part.
        let recast = |node: usize| match node {
            _ if self.birth => node,
            _ if node == before => after,
            _ if node == after => before,
            _ => node,
        };
        for fault in &mut self.faults {
            fault.node = recast(fault.node);
            fault.other = recast(fault.other);
        }
        self
    }

    /// The faults begin later and last longer by this factor.
    pub fn stretched(mut self, factor: u64) -> Self {
        for fault in &mut self.faults {
            fault.at *= factor;
            fault.lasts *= factor;
        }
        self
    }

    pub(super) fn has(&self, kind: Kind) -> bool {
        self.faults.iter().any(|fault| fault.kind == kind)
    }
}

const FREQUENT: &[Kind] = &[
    Kind::PowerLoss,
    Kind::Shutdown,
    Kind::PgCrash,
    Kind::Isolate,
    Kind::CutEtcd,
    Kind::CutAfterWrite,
    Kind::EtcdDown,
    Kind::DiskLost,
];

/// Faults whose effect depends on the size and the load of the database.
const UNDER_LOAD: &[Kind] = &[
    Kind::PowerLoss,
    Kind::PgCrash,
    Kind::BackendKilled,
    Kind::Shutdown,
    Kind::Restart,
    Kind::Switchover,
    Kind::ReplayLag,
    Kind::BulkLoad,
    Kind::Batch,
];

/// Routine events in the operation of a cluster.
const OF_OPERATION: &[Kind] = &[
    Kind::Failover,
    Kind::Scheduled,
    Kind::Pause,
    Kind::FailoverTag,
    Kind::Ttl,
    Kind::Patience,
    Kind::SyncMode,
    Kind::FailsafeMode,
    Kind::Renamed,
    Kind::Forget,
    Kind::Cloned,
    Kind::Patroni,
    Kind::EtcdRestored,
    Kind::EtcdFull,
    Kind::EtcdLate,
    Kind::AddressReused,
    Kind::DiskHangs,
    Kind::DiskFull,
    Kind::PostmasterStopped,
    Kind::Joins,
    Kind::BulkLoad,
    Kind::Batch,
    Kind::ClusterPromoted,
];

/// Chooses a few of these kinds of faults that are compatible with the cluster and with each other.
fn mix(kinds: &[Kind], shape: &Shape, birth: bool, rng: &mut fastrand::Rng) -> Vec<Kind> {
    let mut kinds: Vec<Kind> = kinds.to_vec();
    kinds.retain(|kind| fits(*kind, shape) && (!birth || may_meet_a_birth(*kind)));
    rng.shuffle(&mut kinds);
    kinds.truncate(rng.usize(1..6));
    compatible(&kinds)
}

fn compatible(kinds: &[Kind]) -> Vec<Kind> {
    let stays = |kind: &Kind| !kinds.iter().any(|other| rules_out(*other, *kind));
    kinds.iter().copied().filter(stays).collect()
}

fn rules_out(one: Kind, other: Kind) -> bool {
    use Kind::*;
    match one {
        // With a Patroni member `/leader` is the lock, see `fits`.
        Patroni => matches!(
            other,
            LeaseRevoked | LeaderDeleted | RecordDeleted | RecordGarbled | Forget
        ),
        // `/sync` knows a member only by its name.
        Renamed => other == SyncMode,
        // The restore would undo the operator's repair of these faults.
        EtcdRestored => matches!(other, OtherSystem | RecordGarbled),
        EtcdLate => other == Patience,
        Cloned => matches!(other, FailsafeMode | Renamed | Joins | DiskLost),
        _ => false,
    }
}

/// Whether the guarantees of this kind of cluster cover the fault. Other faults are left out.
fn fits(kind: Kind, shape: &Shape) -> bool {
    match kind {
        // These are added to a finished plan: see `with_older_disks`.
        Kind::OlderDisk | Kind::OlderData | Kind::StartedByHand | Kind::TriedBackup => false,
        // See `with_unattended_primary`.
        Kind::StartedAlone => false,
        // See `with_failed_measurements`.
        Kind::WalUnreadable | Kind::ControlUnreadable | Kind::Unguarded => false,
        // See `with_foreigner`.
        Kind::Foreigner => false,
        Kind::RemoteLost | Kind::ClusterPromoted => shape.is_standby_cluster(),
        // The simulated operator repairs these faults only in a cluster that has a primary.
        Kind::EtcdWiped | Kind::EtcdRestored | Kind::PromotedByHand | Kind::SyncMode
            if shape.is_standby_cluster() =>
        {
            false
        }
        // A lock on an etcd lease is not safe against revocation or deletion.
        Kind::LeaseRevoked | Kind::LeaderDeleted => shape.native,
        Kind::RecordDeleted | Kind::RecordGarbled => shape.native,
        Kind::Switchover | Kind::SwitchoverTo | Kind::Failover => shape.nodes > 1,
        Kind::CutAgents | Kind::CutPg | Kind::FlapPg | Kind::SlowPg => shape.nodes > 1,
        Kind::Scheduled | Kind::SyncMode | Kind::Patroni => shape.nodes > 1,
        // etcd must respond within 0.4 of the lease.
        Kind::EtcdLate => shape.patience > 1,
        Kind::Renamed => shape.sync == "off",
        // With `failsafe_mode: true` a leader that is alone continues, as in Patroni.
        Kind::Cloned => shape.nodes == 1 && shape.native && !shape.failsafe,
        Kind::NodeCount => shape.nodes > 2 && shape.sync != "off",
        _ => true,
    }
}

/// Whether the fault may occur during the bootstrap. Operator and etcd faults that need a running cluster may not.
fn may_meet_a_birth(kind: Kind) -> bool {
    !matches!(
        kind,
        Kind::EtcdWiped
            | Kind::RecordDeleted
            | Kind::LeaderDeleted
            | Kind::RecordGarbled
            | Kind::OtherSystem
            | Kind::PromotedByHand
            | Kind::Reinitialize
            | Kind::Pause
            | Kind::NodeCount
            | Kind::DataHidden
            | Kind::EtcdRestored
            | Kind::Ttl
            | Kind::Patience
            | Kind::SyncMode
            | Kind::FailsafeMode
            | Kind::Renamed
            | Kind::Cloned
            | Kind::DiskLost
    )
}
