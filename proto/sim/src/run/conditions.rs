//! What holds during a whole schedule, and is never repaired: the size of the database and the distance of a member.

use super::super::clock::{MS, SEC, T};
use super::{Lasting, Operator};
use crate::damage::Damage;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    /// There are unlogged tables, so a cleanly stopped leader tries to continue its timeline. Nothing tells its agent of
    /// a reverted disk.
    pub unlogged: bool,
    /// How long a checkpoint takes when all buffers are dirty. Recovery, replay and copies grow with it. Zero for a
    /// small database.
    pub checkpoint: T,
    /// A member in another region, and its round trip to the other members and to etcd.
    pub distant: Option<(usize, T)>,
    /// No fault ends while commits are overdue, so that its repair cannot hide an endless wait.
    pub unattended: bool,
    /// The last faults are never repaired, and an operator must restore writes.
    pub stranded: bool,
    pub operator: Operator,
    /// How long the hosts may need to kill PostgreSQL, if they are slow. Otherwise zero.
    pub fencing: T,
    /// Clients dirty buffers as fast as a checkpoint writes them.
    pub saturated: bool,
    /// How much longer than usual each message to or from etcd takes during the fault `EtcdLate`.
    pub etcd_later: T,
    /// The callers of planned stops do not say that they wait.
    pub impatient: bool,
    /// Machines are isolated by a firewall that rejects packets, instead of one that drops them.
    pub rejecting: bool,
    pub lasting: Lasting,
    /// How much longer every promotion takes, without any progress that the agent could see.
    pub promotion: T,
    pub damage: [Option<Damage>; 3],
}

impl Conditions {
    pub fn random(rng: &mut fastrand::Rng, nodes: usize) -> Self {
        let seconds = match rng.u32(0..50) {
            0 => rng.u64(60..180),
            1..5 => rng.u64(5..30),
            _ => 0,
        };
        let distant = (rng.usize(0..nodes), [40, 170, 300][rng.usize(0..3)] * MS);
        Self {
            unlogged: false,
            checkpoint: seconds * SEC,
            distant: (nodes > 1 && rng.u32(0..12) == 0).then_some(distant),
            unattended: true,
            saturated: seconds % 5 == 1,
            etcd_later: 0,
            lasting: Lasting::NONE,
            promotion: 0,
            damage: [None; 3],
            impatient: rng.clone().fork().fork().bool(),
            rejecting: rng.clone().fork().fork().fork().u32(0..4) == 0,
            stranded: rng.clone().u32(0..8) == 0,
            operator: Operator::random(&mut rng.clone().fork().fork().fork().fork()),
            fencing: match rng.clone().fork().u64(0..60) {
                seconds @ 1..=5 => seconds * SEC,
                _ => 0,
            },
        }
    }
}

impl std::fmt::Display for Conditions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.checkpoint > 0 {
            write!(f, ", checkpoints of {} s", self.checkpoint / SEC)?;
        }
        if self.promotion > 0 {
            write!(f, ", promotions of {} s", self.promotion / SEC)?;
        }
        write!(f, "{}", self.lasting)?;
        for damage in self.damage.iter().flatten() {
            write!(f, ", n{} has a damaged page", damage.node)?;
        }
        if self.rejecting {
            f.write_str(", firewalls reject")?;
        }
        if self.fencing > 0 {
            write!(f, ", fencing takes up to {} s", self.fencing / SEC)?;
        }
        self.distant.map_or(Ok(()), |(n, time)| {
            write!(f, ", n{n} {} ms away", time / MS)
        })
    }
}
