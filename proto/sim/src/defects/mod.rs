//! The known open defects of the agent. The checks detect them like any other failure. A failure that has exactly the
//! cause of an entry is counted instead of failing the test.
//!
//! Each entry has a schedule that must still show the defect, so a fix fails the tests until its entry is removed.

pub mod schedules;

use super::faults::Kind;
use super::network::{ETCD, Plane};
use super::postgres::Run;
use super::run::Plan;
use super::world::{Node, World};
use proto::core::judge::lag;
use proto::core::seen::Upstream;
use proto::dcs::ClusterView;
use proto::ids::Epoch;
use proto::wal::Lsn;

pub struct Defect {
    pub name: &'static str,
    /// The beginnings of the failures that it causes.
    symptoms: &'static [&'static str],
    /// Whether its cause is present at the moment of the failure.
    cause: fn(&World) -> bool,
    /// Whether the schedule ends there. Otherwise the cluster must recover, and all checks stay in force.
    pub fatal: bool,
    /// A schedule that shows the defect with some seed.
    pub schedule: fn() -> Plan,
}

pub const OPEN: &[Defect] = &[
    Defect {
        name: "a member that knows that it has diverged is elected",
        symptoms: &["diverged leader:"],
        cause: named_by_the_check,
        fatal: false,
        schedule: schedules::diverged_candidate,
    },
    Defect {
        name: "a cut-off in etcd outlives the disk that made it",
        symptoms: &["L2:", "S3:"],
        cause: cut_off_without_its_disk,
        fatal: true,
        schedule: schedules::disk_lost_after_a_cut_off,
    },
    Defect {
        name: "an early takeover overlaps the old leader's lease",
        symptoms: &["overlap:"],
        cause: named_by_the_check,
        fatal: false,
        schedule: schedules::isolated_with_a_grown_lease,
    },
    Defect {
        name: "the archive makes a standby diverge from a new leader",
        symptoms: &["archive:"],
        cause: |w| {
            w.lock_holder()
                .is_some_and(|n| w.nodes[n].disk.promised.is_some() || w.cannot_write(n))
        },
        fatal: false,
        schedule: schedules::archive_ahead,
    },
    Defect {
        name: "a leader that has rebooted is replaced while it recovers",
        symptoms: &["hasty failover:"],
        cause: named_by_the_check,
        fatal: false,
        schedule: schedules::leader_returns_and_recovers,
    },
    Defect {
        name: "a crashed leader hands over although it cannot rejoin",
        symptoms: &["member lost:"],
        cause: named_by_the_check,
        fatal: false,
        schedule: schedules::crash_without_rewind,
    },
    Defect {
        name: "a short outage of etcd stops a primary that has just lost a standby",
        symptoms: &["short outage:"],
        cause: |w| w.nodes.iter().any(|n| n.inc > 1),
        fatal: false,
        schedule: schedules::standby_lost_before_an_outage,
    },
    Defect {
        name: "an outage of etcd stops the primary while a member is shut down",
        symptoms: &["maintenance:"],
        cause: named_by_the_check,
        fatal: false,
        schedule: schedules::outage_during_maintenance,
    },
    Defect {
        name: "standbys give grants to a leader whose WAL no longer reaches them",
        symptoms: &["L11:"],
        cause: granted_without_replication,
        fatal: true,
        schedule: schedules::leader_reaches_only_the_agents,
    },
    Defect {
        name: "a standby that restarts without etcd gets no upstream",
        symptoms: &["blocked:"],
        cause: |w| {
            w.nodes
                .iter()
                .any(|n| n.pg.in_recovery && n.pg.upstream == Upstream::None)
        },
        fatal: false,
        schedule: schedules::standby_crashes_in_an_outage,
    },
    Defect {
        name: "uncommitted WAL bars standbys that have every commit",
        symptoms: &["L1:", "L11:", "start timeout:"],
        cause: synchronous_standby_is_barred,
        fatal: true,
        schedule: schedules::leader_lost_in_a_bulk_load,
    },
    Defect {
        name: "a killed backend means crash recovery beside a synchronous standby",
        symptoms: &["recovery in place:"],
        cause: |w| leader(w).is_some_and(|n| n.pg.resets > 0),
        fatal: false,
        schedule: schedules::killed_backend,
    },
    Defect {
        name: "a restart fails the health check during its checkpoint",
        symptoms: &["early refusal:"],
        cause: named_by_the_check,
        fatal: false,
        schedule: schedules::restart_of_a_large_primary,
    },
    Defect {
        name: "the choice of a successor ignores replay",
        symptoms: &["backlog:"],
        cause: named_by_the_check,
        fatal: false,
        schedule: schedules::switchover_with_a_backlog,
    },
    Defect {
        name: "an empty member bootstraps a second cluster in an emptied etcd",
        symptoms: &["S22:"],
        cause: |w| {
            w.checks.wiped
                && w.faults
                    .iter()
                    .any(|f| matches!(f.kind, Kind::Joins | Kind::DiskLost))
        },
        fatal: true,
        schedule: schedules::member_joins_an_emptied_etcd,
    },
];

/// The open defect that has caused this failure.
pub fn recognise(world: &World, failure: &str) -> Option<&'static Defect> {
    OPEN.iter().find(|defect| {
        defect.symptoms.iter().any(|s| failure.starts_with(s)) && (defect.cause)(world)
    })
}

/// For a check that tests for this one cause.
fn named_by_the_check(_: &World) -> bool {
    true
}

fn leader(world: &World) -> Option<&Node> {
    world.lock_holder().map(|n| &world.nodes[n])
}

/// The last leader reaches every agent, but neither etcd nor any synchronous standby's server.
fn granted_without_replication(world: &World) -> bool {
    let (net, sync) = (&world.net, world.sync_key());
    let mut names = world.names.iter();
    let Some(n) = names.position(|name| sync.leader.as_ref() == Some(name)) else {
        return false;
    };
    let grants = |m: usize| {
        let confirms = sync.lists(&world.names[m]) && net.both(Plane::Pg, n, m);
        m == n || (net.both(Plane::Agent, n, m) && !confirms)
    };
    let was_granted = world.trace.reached.iter().any(|(id, _)| *id == "failsafe");
    was_granted && !net.both(Plane::Etcd, n, ETCD) && (0..world.nodes.len()).all(grants)
}

fn cut_off_without_its_disk(world: &World) -> bool {
    let fences = ClusterView::read(&world.store.snap).fences;
    world.nodes.iter().zip(&world.names).any(|(node, name)| {
        let published = fences.get(name).map(|fence| fence.promise.epoch);
        published > Some(Epoch(0)) && published <= node.lost_cut_off
    })
}

fn synchronous_standby_is_barred(world: &World) -> bool {
    let view = ClusterView::read(&world.store.snap);
    let barred = |(node, name): (&Node, _)| {
        view.sync.lists(name)
            && node.pg.run == Run::Running
            && lag::excessive(&view, &world.config, Lsn(node.disk.flush)).is_some()
    };
    world.primary().is_none() && world.nodes.iter().zip(&world.names).any(barred)
}
