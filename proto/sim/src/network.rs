//! The simulated network. It has four planes (kinds of traffic), since faults rarely hit all of them: agents to etcd,
//! agents to agents, PostgreSQL to PostgreSQL, clients to PostgreSQL. Cuts have a direction, and are counted, so that
//! overlapping faults heal independently.

use super::clock::{MS, T};

pub const MAX: usize = 7;
/// The index of etcd and of the clients in the matrix.
pub const ETCD: usize = 5;
pub const CLIENT: usize = 6;

const LATE: T = 600 * MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plane {
    Etcd,
    Agent,
    Pg,
    Client,
}

/// Who responds at a REST address.
#[derive(Clone, Copy, Debug)]
pub enum Responder {
    Member(usize),
    /// The primary of another cluster, whose members have the same names.
    Stranger,
}

#[derive(Clone, Debug, Default)]
pub struct Net {
    cut: [[[u8; MAX]; MAX]; 4],
    /// For each machine, the firewalls that answer its cut connections with resets.
    pub rejecting: [u32; MAX],
    /// Longest extra delay per plane.
    pub slow: [T; 4],
    /// What is added to `LATE`.
    pub later: T,
    /// Faults that delay every message to and from etcd by `LATE`.
    pub late: u32,
    /// Chance in percent that a response of etcd is lost.
    pub lossy: u32,
}

impl Net {
    pub fn cut(&mut self, plane: Plane, from: usize, to: usize) {
        self.cut[plane as usize][from][to] += 1;
    }

    pub fn heal(&mut self, plane: Plane, from: usize, to: usize) {
        let cell = &mut self.cut[plane as usize][from][to];
        *cell = cell.saturating_sub(1);
    }

    pub fn ok(&self, plane: Plane, from: usize, to: usize) -> bool {
        self.cut[plane as usize][from][to] == 0
    }

    pub fn both(&self, plane: Plane, a: usize, b: usize) -> bool {
        self.ok(plane, a, b) && self.ok(plane, b, a)
    }

    /// Whether a connection between these members fails at once, instead of timing out.
    pub fn rejects(&self, a: usize, b: usize) -> bool {
        a != b && self.rejecting[a] + self.rejecting[b] > 0
    }

    pub fn latency(&self, plane: Plane, rng: &mut fastrand::Rng) -> T {
        let late = plane == Plane::Etcd && self.late > 0;
        let base = rng.u64(MS / 5..2 * MS) + if late { LATE + self.later } else { 0 };
        match self.slow[plane as usize] {
            0 => base,
            extra => base + rng.u64(0..extra),
        }
    }
}
