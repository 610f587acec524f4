//! Draws a story from a seed.

use std::fmt;

/// One step of a story.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Act {
    Full,
    Incremental,
    /// The leader's machine is lost during a backup, and returns.
    LeaderLost,
    /// The leader's agent is killed during a backup, and is started again.
    AgentKilled,
    Switchover,
    Trial,
    /// `gardenctl restore` goes back by a second.
    Restore,
    BackupDamaged,
    BackupDeleted,
    WalTruncated,
    WalDeleted,
    /// A page of the leader is damaged, and then backed up.
    PageDamaged,
    RepositoryFull,
    RepositoryReadOnly,
    KeepLowered,
    /// All backups seem to be weeks older, as after a step of the clock.
    ClockStep,
    /// A copy with the same settings runs for a moment, and writes rows of its own.
    SecondCluster,
}

/// Each act with its name and its weight.
const ACTS: [(Act, &str, usize); 17] = [
    (Act::Full, "full", 4),
    (Act::Incremental, "incremental", 4),
    (Act::LeaderLost, "leader-lost-in-backup", 2),
    (Act::AgentKilled, "agent-killed-in-backup", 2),
    (Act::Switchover, "switchover", 3),
    (Act::Trial, "trial", 1),
    (Act::Restore, "restore", 2),
    (Act::BackupDamaged, "backup-damaged", 2),
    (Act::BackupDeleted, "backup-deleted", 2),
    (Act::WalTruncated, "wal-truncated", 2),
    (Act::WalDeleted, "wal-deleted", 2),
    (Act::PageDamaged, "page-damaged", 2),
    (Act::RepositoryFull, "repository-full", 2),
    (Act::RepositoryReadOnly, "repository-read-only", 2),
    (Act::KeepLowered, "keep-lowered", 2),
    (Act::ClockStep, "clock-step", 2),
    (Act::SecondCluster, "second-cluster", 1),
];

impl Act {
    /// Whether it interrupts writes, whatever the backups do.
    pub fn interrupts(self) -> bool {
        use Act::{AgentKilled, LeaderLost, Restore, Switchover};
        matches!(self, LeaderLost | AgentKilled | Switchover | Restore)
    }
}

impl fmt::Display for Act {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entry = ACTS.iter().find(|(act, ..)| act == self);
        f.write_str(entry.map_or("", |(_, name, _)| name))
    }
}

pub(super) struct Story {
    pub members: u16,
    pub acts: Vec<Act>,
}

impl Story {
    pub fn of_seed(seed: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let weighted = ACTS.iter().flat_map(|(act, _, weight)| vec![*act; *weight]);
        let mut acts = Vec::from_iter(weighted);
        random.shuffle(&mut acts);
        acts.truncate(random.usize(3..=5));
        // Each member costs time, so only a change of leader gets standbys.
        let changes = |act: &Act| matches!(act, Act::LeaderLost | Act::Switchover);
        let members = match acts.iter().any(changes) {
            true => 2 + u16::from(random.u8(..5) == 0),
            false => 1,
        };
        Self { members, acts }
    }
}

impl fmt::Display for Story {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let acts = Vec::from_iter(self.acts.iter().map(Act::to_string));
        write!(f, "{}: {}", self.members, acts.join(", "))
    }
}
