//! Adds neighbours that stay broken to a plan. Its other faults stay the same, and commits are due all the while.

use super::Plan;
use crate::clock::{MS, SEC, T};
use crate::faults::{Fault, Kind};
use std::fmt;

/// How long a lasting fault outlasts the others. It then ends only when commits succeed.
const TAIL: T = 15 * SEC;

/// How long the cluster runs without DNS before the first fault.
const LEAD: T = 6 * SEC;

/// How the archive responds to each call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Archive {
    pub takes: T,
    pub fails: bool,
}

impl Archive {
    pub const WORKS: Self = Self {
        takes: 0,
        fails: false,
    };
    pub const HANGS: Self = Self {
        takes: T::MAX,
        fails: true,
    };

    /// How long an agent waits for one `archive_command`: in a shutdown, and again before a rewind.
    pub const STORE_LIMIT: T = 60 * SEC;

    /// How long a primary's archiver runs after the shutdown checkpoint, if it ends. It tries a file three times.
    pub fn delays_shutdown(self) -> Option<T> {
        match self {
            Self::HANGS => None,
            Self { takes, fails: true } => Some(3 * takes + 2 * SEC),
            Self { takes, .. } => Some(takes),
        }
    }

    /// How much later a former primary may rejoin.
    pub(super) fn delays_rejoining(self) -> T {
        self.delays_shutdown().unwrap_or(Self::STORE_LIMIT) + self.takes.min(Self::STORE_LIMIT)
    }

    fn broken(rng: &mut fastrand::Rng) -> Self {
        let (millis, fails) = match rng.u32(0..6) {
            0 => (rng.u64(200..4_000), false),
            1 => (rng.u64(4_000..20_000), false),
            2 => (rng.u64(0..2) * rng.u64(100..4_000), true),
            3 => (10_000, true),
            _ => return Self::HANGS,
        };
        let takes = millis * MS;
        Self { takes, fails }
    }
}

/// Clients that open another connection for each commit that waits, until the server is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crowd {
    Users,
    /// They take the reserved connections too.
    Superusers,
}

/// What is never repaired, not even after the faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lasting {
    pub archive: Archive,
    /// DNS is down, and each lookup fails after this time.
    pub lookup: Option<T>,
    pub crowd: Option<Crowd>,
}

impl Lasting {
    pub const NONE: Self = Self {
        archive: Archive::WORKS,
        lookup: None,
        crowd: None,
    };
}

impl fmt::Display for Lasting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.archive.fails {
            "fails"
        } else {
            "responds"
        };
        match self.archive {
            Archive::WORKS => {}
            Archive::HANGS => f.write_str(", the archive hangs")?,
            slow => write!(f, ", the archive {verb} after {} ms", slow.takes / MS)?,
        }
        if let Some(takes) = self.lookup {
            write!(f, ", lookups fail after {} ms", takes / MS)?;
        }
        self.crowd
            .map_or(Ok(()), |crowd| write!(f, ", {crowd:?} pile up"))
    }
}

impl Plan {
    /// In one of `one_in` plans, clients pile up while commits wait, and some neighbours are broken throughout.
    pub fn with_lasting_conditions(mut self, one_in: u64) -> Self {
        let rng = &mut fastrand::Rng::with_seed(self.seed ^ 0x1a57_1a57_0000);
        // Other programs neither limit `restore_command` nor pin an address.
        if one_in == 0 || rng.u64(0..one_in) > 0 || self.birth || self.has(Kind::Patroni) {
            return self;
        }
        let lookup = [200 * MS, 5 * SEC, 10 * SEC][rng.usize(0..3)];
        // The address of a remote primary is not pinned.
        let lacks_dns = rng.u32(0..3) == 0 && !self.shape.is_standby_cluster();
        self.conditions.lasting = Lasting {
            archive: match rng.bool() {
                true => Archive::broken(rng),
                false => Archive::WORKS,
            },
            lookup: lacks_dns.then_some(lookup),
            crowd: Some([Crowd::Users, Crowd::Superusers][rng.usize(0..2)]),
        };
        self.archive |= self.conditions.lasting.archive != Archive::WORKS;
        if rng.u32(0..6) == 0 {
            self.conditions.promotion = rng.u64(10..70) * SEC;
        }
        if rng.u32(0..6) == 0 && !self.has(Kind::Foreigner) {
            self = self.with_foreigner(1);
        }
        let ends = self.faults.iter().map(|fault| fault.at + fault.lasts);
        let end = ends.max().unwrap_or(0) + TAIL;
        let lasts = |fault: &&mut Fault| matches!(fault.kind, Kind::Foreigner | Kind::StartedAlone);
        for fault in self.faults.iter_mut().filter(lasts) {
            fault.lasts = end - fault.at;
        }
        if rng.u32(0..4) == 0 {
            self.stop_an_agent(rng, end);
        }
        if lacks_dns {
            self.faults.iter_mut().for_each(|fault| fault.at += LEAD);
        }
        self
    }

    /// An agent is killed, frozen or shut down before the other faults, and stays so until `end`.
    fn stop_an_agent(&mut self, rng: &mut fastrand::Rng, end: T) {
        // In these plans an operator needs the agents, or an agent must see the first fault.
        if self.has_older_disks() || self.has(Kind::StartedAlone) {
            return;
        }
        let kinds = [Kind::AgentCrash, Kind::AgentFreeze, Kind::Shutdown];
        let kind = kinds[rng.usize(0..kinds.len())];
        let at = u64::from(self.has(Kind::Foreigner)) * 8 * SEC;
        self.faults.push(Fault {
            at,
            lasts: end - at,
            primary: false,
            ..Fault::random(rng, kind, self.shape.nodes, 0)
        });
    }

    /// What the broken neighbours may add to a failover. `patience` is the limit for one call of `restore_command`.
    pub(super) fn waits_for_neighbours(&self, patience: T) -> T {
        let lasting = self.conditions.lasting;
        let archive = match lasting.archive.takes {
            // No call is given up, and the leader and a standby each start, look for their source, and are promoted.
            takes if takes < patience && !self.has(Kind::RestoreHangs) => 12 * takes,
            takes if takes < patience => 12 * takes + 2 * patience,
            // The new leader waits once, and so does a standby before it streams.
            _ => 2 * patience,
        };
        archive + lasting.lookup.unwrap_or(0)
    }
}
