//! The faults of a run, as a list with times, so that a failing run can be repeated with fewer of them.

mod changes;
mod effects;
mod gray;
mod older_disks;
mod unattended;

use super::clock::{MS, SEC, T};
use super::world::{Ev, World};
use crate::trace::Tag;
use serde_json::json;

macro_rules! kinds {
    ($($name:ident = $text:literal,)+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Kind { $($name,)+ }
        impl Kind {
            pub const ALL: &'static [Kind] = &[$(Kind::$name,)+];
            pub fn text(self) -> &'static str {
                match self { $(Kind::$name => $text,)+ }
            }
        }
    };
}

kinds! {
    AgentCrash = "agent killed",
    AgentFreeze = "agent stopped",
    LoopStall = "member loop hangs",
    NodeFreeze = "machine frozen",
    PowerLoss = "machine loses power",
    PgCrash = "postmaster killed",
    PgSilent = "PostgreSQL does not answer queries",
    CutEtcd = "cut from etcd",
    CutAgents = "agents cut from each other",
    CutPg = "replication cut",
    Isolate = "machine isolated",
    CutClient = "clients cut off",
    EtcdDown = "etcd without a quorum",
    EtcdLeaderChange = "etcd elects a leader",
    EtcdSlow = "etcd is slow",
    EtcdLossy = "etcd's answers are lost",
    LeaseRevoked = "a live lease is revoked",
    WatchLost = "a watch falls silent",
    EtcdWiped = "etcd is replaced by an empty one",
    RecordDeleted = "the record is deleted by hand",
    LeaderDeleted = "the leader key is deleted by hand",
    SlowReload = "reloads take effect late",
    SlowPostgres = "starts and stops take long",
    ReplayLag = "a standby does not replay",
    Switchover = "switchover asked for",
    SwitchoverTo = "switchover to a candidate asked for",
    Failover = "failover asked for",
    Pause = "pause",
    Shutdown = "agent told to end",
    Restart = "restart asked for",
    Reinitialize = "reinitialize asked for",
    NodeCount = "synchronous_node_count changes",
    JobFails = "the next jobs fail",
    GuardianKilled = "guardian killed",
    PromotedByHand = "promoted by hand",
    FlapPg = "replication flaps",
    SlowPg = "replication is slow",
    StaleLessor = "a deposed leader of etcd answers keepalives",
    StaleReads = "etcd answers reads with the past",
    DataHidden = "data directory cannot be read",
    OtherSystem = "another cluster's identifier is written by hand",
    RecordGarbled = "the record is overwritten with rubbish",
    WatchdogFails = "the watchdog cannot be used",
    PromotionRefused = "pre_promote refuses",
    RestoreHangs = "restore_command does not return",
    FilesBroken = "a mistake in a configuration file",
    LoginsRefused = "PostgreSQL refuses logins",
    EtcdFull = "etcd is full",
    EtcdRestored = "etcd is restored from a snapshot",
    EtcdLate = "every response of etcd takes 1.2 s",
    AddressReused = "machine loses power, and another one gets its address",
    CutAfterWrite = "machine isolated between a write to etcd and its response",
    Scheduled = "switchover scheduled",
    FailoverTag = "tag nofailover or failover_priority",
    NoSync = "tag nosync",
    Ttl = "ttl changes",
    Patience = "garden.patience changes",
    SyncMode = "synchronous_mode changes",
    FailsafeMode = "failsafe_mode changes",
    Renamed = "a member restarts under a new name",
    Forget = "gardenctl forget",
    Cloned = "a copy of the only member starts at another address",
    Patroni = "a member follows only Patroni's rules",
    DiskHangs = "the disk hangs",
    DiskFull = "the disk is full",
    PostmasterStopped = "the postmaster is stopped",
    BackendKilled = "a backend is killed",
    BulkLoad = "a bulk load outruns the standbys",
    Batch = "a transaction with many subtransactions",
    Joins = "a new member joins",
    DiskLost = "a machine returns with an empty disk",
    RemoteLost = "the remote primary is unreachable",
    ClusterPromoted = "a standby cluster is promoted",
    OlderDisk = "a machine boots from a snapshot of its disk",
    OlderData = "a data directory is reverted under its agent",
    StartedByHand = "a stopped primary is started by hand in pause",
    StartedAlone = "a stopped primary is started in pause, without its agent",
    WalUnreadable = "the agent cannot read pg_wal",
    ControlUnreadable = "the agent cannot read the control file",
    Unguarded = "the guardian refuses a running server",
    TriedBackup = "a backup is tried as a primary on a standby's machine",
    Foreigner = "a replication client uses a member's name",
}

impl Kind {
    fn is_of_a_machine(self) -> bool {
        matches!(
            self,
            Self::AgentCrash
                | Self::PowerLoss
                | Self::PgCrash
                | Self::GuardianKilled
                | Self::SlowPostgres
                | Self::ReplayLag
                | Self::Restart
                | Self::RestoreHangs
                | Self::FilesBroken
                | Self::LoginsRefused
        )
    }
}

/// One fault.
#[derive(Clone, Debug)]
pub struct Fault {
    pub kind: Kind,
    /// Start time, relative to the start of the fault phase, and duration.
    pub at: T,
    pub lasts: T,
    pub node: usize,
    pub other: usize,
    /// A random number that selects the direction and other variants of the fault.
    pub dice: u32,
    /// Whether the fault hits the member that is the primary when it begins.
    pub primary: bool,
}

impl Fault {
    pub fn random(rng: &mut fastrand::Rng, kind: Kind, n: usize, window: T) -> Self {
        let lasts = match rng.u32(0..4) {
            0 => rng.u64(50..1_500) * MS,
            1 => rng.u64(1_500..5_000) * MS,
            _ => rng.u64(3_000..12_000) * MS,
        };
        // These two kinds of faults last no longer than an election in etcd.
        let lasts = match kind {
            Kind::EtcdLeaderChange | Kind::StaleReads => rng.u64(200..1_700) * MS,
            _ => lasts,
        };
        Self {
            kind,
            at: rng.u64(0..window.max(1)),
            lasts,
            node: rng.usize(0..n),
            other: rng.usize(0..n),
            dice: rng.u32(..),
            primary: rng.u32(0..3) > 0,
        }
    }

    /// A fault of a long schedule. It may outlast `ttl` several times, and it often begins just when an earlier one begins
    /// or ends, while the cluster is reacting to that.
    pub fn prolonged(mut self, rng: &mut fastrand::Rng, earlier: &[Self]) -> Self {
        let brief = matches!(
            self.kind,
            Kind::EtcdLeaderChange | Kind::StaleReads | Kind::BulkLoad
        );
        if !brief && rng.u32(0..3) > 0 {
            self.lasts = rng.u64(22_000..70_000) * MS;
        }
        if let Some(other) = rng.choice(earlier).filter(|_| rng.bool()) {
            let edge = other.at + if rng.bool() { other.lasts } else { 0 };
            let near = (edge + rng.u64(0..4_000) * MS).saturating_sub(2_000 * MS);
            self.at = near.min(60 * SEC);
        }
        self
    }

    /// Sometimes repeats a fault on all machines at almost the same time, with different end times. That models a site
    /// that loses power, an update that restarts every server, or a bad file that is deployed everywhere.
    pub fn here_or_everywhere(self, rng: &mut fastrand::Rng, nodes: usize) -> Vec<Self> {
        if !self.kind.is_of_a_machine() || rng.u32(0..8) > 0 {
            return vec![self];
        }
        let one = |node| Self {
            at: self.at + rng.u64(0..100) * MS,
            lasts: rng.u64(self.lasts / 4..=self.lasts),
            node,
            primary: false,
            ..self.clone()
        };
        (0..nodes).map(one).collect()
    }
}

impl World {
    /// Schedules the faults from now on.
    pub fn plan_faults(&mut self, faults: &[Fault]) {
        self.faults = std::rc::Rc::new(faults.to_vec());
        for (index, fault) in faults.iter().enumerate() {
            self.after(
                fault.at,
                Ev::Fault {
                    index,
                    begins: true,
                },
            );
            self.after(
                fault.at + fault.lasts,
                Ev::Fault {
                    index,
                    begins: false,
                },
            );
        }
    }

    /// The writable node, which faults on the primary hit.
    pub fn primary(&self) -> Option<usize> {
        (0..self.nodes.len()).find(|n| self.nodes[*n].pg.writable() && !self.nodes[*n].is_copy)
    }

    pub fn fault(&mut self, index: usize, begins: bool) {
        let Some(fault) = self.faults.get(index).cloned() else {
            return;
        };
        let (node, other) = if begins {
            let node = match self.primary().or_else(|| self.standby_leader()) {
                Some(primary) if fault.primary => primary,
                _ => fault.node,
            };
            // Chosen once, because a member may join before the fault ends.
            let other = match fault.other == node {
                true => (node + 1) % self.nodes.len(),
                false => fault.other,
            };
            self.hits.insert(index, (node, other));
            self.note_fault(&fault, node);
            self.trace.reach(fault.kind.text());
            (node, other)
        } else {
            match self.hits.remove(&index) {
                Some(hit) => hit,
                None => return,
            }
        };
        let verb = if begins { "begins" } else { "ends" };
        self.tell(node, Tag::Fault, || {
            format!(
                "{} {verb} (other n{other}, dice {})",
                fault.kind.text(),
                fault.dice % 8
            )
        });
        self.checks.writes_due_from = self.now;
        self.checks.changed_at = self.now;
        self.watch_full_etcd(&fault, node, begins);
        self.apply(&fault, node, other, begins);
        self.relink();
    }

    /// Ends all faults.
    pub fn heal(&mut self) {
        for index in 0..self.faults.len() {
            if self.hits.contains_key(&index) {
                self.fault(index, false);
            }
        }
        if self.config.pause {
            self.set_config("pause", json!(false));
        }
        for n in 0..self.nodes.len() {
            let node = &mut self.nodes[n];
            node.fail_jobs = 0;
            node.refuse_promotions = 0;
            node.slow_until = 0;
            node.pg.silent_until = 0;
            node.slow_reload_until = 0;
            if node.agent.is_none() && node.powered {
                self.after(SEC, Ev::AgentStart { n });
            }
        }
    }
}
