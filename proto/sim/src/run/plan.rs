//! The plan that a seed generates: the kind of cluster, and its faults.

use super::super::clock::SEC;
use super::super::faults::{Fault, Kind};
use super::super::mutation::Mutation;
use serde_json::{Map, Value, json};

/// What kind of cluster a seed gets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Shape {
    pub nodes: usize,
    pub sync: &'static str,
    pub strict: bool,
    pub count: u32,
    pub native: bool,
    pub quorum_failover: bool,
    /// `garden.profile`. If it is empty, the timeouts follow from `patience`.
    pub profile: &'static str,
    pub failsafe: bool,
    pub start_timeout: u32,
    pub rewind: bool,
    /// Whether a member may throw diverged data away by itself.
    pub wipe: bool,
    /// `primary_race_backoff` in seconds.
    pub backoff: u32,
    /// The leader rewrites its lease record only when a member demands proof that it is alive, instead of continuously.
    pub quiet: bool,
}

impl Shape {
    pub fn random(rng: &mut fastrand::Rng) -> Self {
        let nodes = [3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 2, 2, 2, 2, 5, 1][rng.usize(0..20)];
        let sync = match nodes {
            1 => "off",
            _ => ["off", "on", "quorum", "quorum"][rng.usize(0..4)],
        };
        Self {
            nodes,
            sync,
            strict: sync != "off" && rng.u32(0..3) == 0,
            count: 1 + u32::from(nodes > 2 && rng.u32(0..4) == 0),
            native: rng.u32(0..5) > 0,
            quorum_failover: rng.u32(0..4) > 0,
            profile: ["", "", "", "tuned", "fast", "safe"][rng.usize(0..6)],
            failsafe: rng.u32(0..8) == 0,
            start_timeout: [300, 300, 0][rng.usize(0..3)],
            rewind: rng.u32(0..6) > 0,
            wipe: rng.u32(0..10) > 0,
            backoff: if rng.u32(0..20) == 0 { 6 } else { 0 },
            quiet: rng.u32(0..4) > 0,
        }
    }

    pub fn document(&self) -> Map<String, Value> {
        let mode = match self.sync {
            "on" => json!(true),
            "quorum" => json!("quorum"),
            _ => json!(false),
        };
        let doc = json!({
            "ttl": 20,
            "loop_wait": 5,
            "retry_timeout": 5,
            "synchronous_mode": mode,
            "synchronous_mode_strict": self.strict,
            "synchronous_node_count": self.count,
            "primary_start_timeout": self.start_timeout,
            // With `quiet_lease`, `failsafe_mode` is left unset instead of false.
            "failsafe_mode": if self.failsafe || !self.quiet { json!(self.failsafe) } else { Value::Null },
            "primary_race_backoff": self.backoff,
            "postgresql": {"use_slots": false},
            "garden": {
                "profile": Some(self.profile).filter(|name| !name.is_empty()),
                "record_lease": self.native,
                "quorum_failover": self.quorum_failover,
                "quiet_lease": self.quiet,
            },
        });
        doc.as_object().cloned().unwrap_or_default()
    }
}

impl std::fmt::Display for Shape {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} nodes, sync {}", self.nodes, self.sync)?;
        let traits = [
            (self.profile.is_empty(), "no profile"),
            (self.strict, "strict"),
            (!self.native, "by /leader"),
            (self.failsafe, "failsafe on"),
            (!self.failsafe && !self.quiet, "failsafe off"),
        ];
        let mut present = traits.iter().filter(|(is, _)| *is);
        present.try_for_each(|(_, name)| write!(f, ", {name}"))
    }
}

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
}

impl Plan {
    /// Swarm testing: each seed mixes a few kinds of faults, so that rare combinations occur.
    pub fn of_seed(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed ^ 0x5eed);
        let shape = Shape::random(&mut rng);
        let birth = rng.u32(0..40) == 0;
        let plan = match !birth && rng.u32(0..4) == 0 {
            true => Self::long(shape, seed, &mut rng),
            false => Self::among(Kind::ALL, shape, birth, seed, &mut rng),
        };
        Self {
            archive: seed.is_multiple_of(4),
            ..plan
        }
    }

    /// A plan that lasts minutes, so that keys expire. Each mix has some lost machines and links, something that
    /// operators do, and one other kind.
    fn long(shape: Shape, seed: u64, rng: &mut fastrand::Rng) -> Self {
        let mut kinds = mix(Kind::ALL, &shape, false, rng);
        kinds.truncate(1);
        kinds.extend(mix(OF_OPERATION, &shape, false, rng).into_iter().take(2));
        kinds.extend(mix(FREQUENT, &shape, false, rng));
        let kinds = compatible(&kinds);
        let mut faults = Vec::new();
        for _ in 0..rng.u32(2..7) {
            let kind = kinds[rng.usize(0..kinds.len())];
            let fault = Fault::random(rng, kind, shape.nodes, 35 * SEC).prolonged(rng, &faults);
            faults.extend(fault.here_or_everywhere(rng, shape.nodes));
        }
        Self {
            seed,
            shape,
            faults,
            birth: false,
            mutation: None,
            archive: false,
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
        }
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
];

/// Routine events in the operation of a cluster.
const OF_OPERATION: &[Kind] = &[
    Kind::Failover,
    Kind::Scheduled,
    Kind::Pause,
    Kind::FailoverTag,
    Kind::Ttl,
    Kind::Profile,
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
        EtcdLate => other == Profile,
        Cloned => matches!(other, FailsafeMode | Renamed),
        _ => false,
    }
}

/// Whether the guarantees of this kind of cluster cover the fault. Other faults are left out.
fn fits(kind: Kind, shape: &Shape) -> bool {
    match kind {
        // A lock on an etcd lease is not safe against revocation or deletion.
        Kind::LeaseRevoked | Kind::LeaderDeleted => shape.native,
        Kind::RecordDeleted | Kind::RecordGarbled => shape.native,
        Kind::Switchover | Kind::SwitchoverTo | Kind::Failover => shape.nodes > 1,
        Kind::CutAgents | Kind::CutPg | Kind::FlapPg | Kind::SlowPg => shape.nodes > 1,
        Kind::Scheduled | Kind::SyncMode | Kind::Patroni => shape.nodes > 1,
        // etcd must respond within 0.4 of the lease.
        Kind::EtcdLate => shape.profile != "tuned",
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
            | Kind::Profile
            | Kind::SyncMode
            | Kind::FailsafeMode
            | Kind::Renamed
            | Kind::Cloned
    )
}
