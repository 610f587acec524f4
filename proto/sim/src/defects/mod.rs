//! The known open defects of the agent. The checks detect them like any other failure. A failure that has exactly the
//! cause of an entry is counted instead of failing the test.
//!
//! Each entry has a schedule that must still show the defect, so a fix fails the tests until its entry is removed.

pub mod schedules;

use super::faults::Kind;
use super::run::Plan;
use super::world::World;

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
        name: "an outage of etcd stops the primary while a member is shut down",
        symptoms: &["maintenance:"],
        cause: named_by_the_check,
        fatal: false,
        schedule: schedules::outage_during_maintenance,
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
    Defect {
        name: "a restarted standby does not follow a primary without its agent",
        symptoms: &["L11:"],
        cause: |w| {
            let is_alone = |n: &usize| w.nodes[*n].pg.writable();
            let is_apart = |n: usize| w.is_fit(n) && w.nodes[n].pg.conn.is_none();
            w.config.synchronous_node_count > 1
                && w.checks.started_alone.iter().any(is_alone)
                && (0..w.nodes.len()).any(is_apart)
        },
        fatal: true,
        schedule: schedules::standby_restarts_without_leader,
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
