//! Injects the faults, and repairs the cluster afterwards.

mod disk;
mod etcd;
mod older_disk;
mod operator;
mod packets;
mod processes;
mod stranded;

pub use disk::DiskFault;
pub use etcd::EtcdFault;
pub use older_disk::{OlderDisk, While};
pub(super) use operator::HANG;
pub use operator::OperatorFault;
pub use packets::PacketFault;
pub use processes::ProcessFault;
pub use stranded::Stranded;

use crate::cluster::{Cluster, Settled};
use crate::etcd_api;
use crate::member::Member;
use crate::netns::{Cut, Network};
use crate::process;
use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::path::PathBuf;

/// The node that a fault hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Who {
    /// The leader's node.
    Primary,
    /// The node of a synchronous standby, or of any standby if none is synchronous.
    Standby,
}

/// A fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// Signals to processes.
    Process(ProcessFault),
    /// Packets that do not arrive.
    Packets(PacketFault),
    /// A fault of etcd's servers or keys.
    Etcd(EtcdFault),
    /// The disk of a data directory.
    Disk(DiskFault),
    /// Disks that go back in time.
    OlderDisk(OlderDisk),
    /// Something that an operator does.
    Operator(OperatorFault),
    /// A member that needs a new clone.
    Stranded(Stranded),
}

/// Where a fault is injected.
pub struct Fixture<'a> {
    /// The cluster.
    pub cluster: &'a Cluster,
    /// The network, if the cluster has one of its own.
    pub network: Option<&'a Network>,
    /// The current leader and its standbys.
    pub now: &'a Settled,
    /// What must be undone when the fault ends.
    pub held: &'a mut Held,
}

/// What must be undone when a fault ends.
#[derive(Default)]
pub struct Held {
    sessions: Vec<tokio_postgres::Client>,
    files: Vec<PathBuf>,
    frozen: Vec<PathBuf>,
    entries: Vec<etcd_api::Entry>,
    paused: bool,
    /// Members that were given the tag `nofailover`.
    tagged: Vec<usize>,
    mode_changed: bool,
    record_garbled: bool,
    etcd_wiped: bool,
    /// Members whose disks have a snapshot.
    snapshots: Vec<usize>,
    all_reverted: bool,
}

impl Trouble {
    /// Whether the nodes need a network of their own.
    pub fn needs_network(self) -> bool {
        matches!(self, Self::Packets(_))
    }

    /// Whether the nodes need disks of their own.
    pub fn needs_disks(self) -> bool {
        matches!(self, Self::Disk(_) | Self::OlderDisk(_))
    }

    /// Whether the fault destroys data in etcd that an operator may have to replace.
    pub fn needs_operator(self) -> bool {
        use EtcdFault as E;
        matches!(
            self,
            Self::Etcd(E::RecordGarbage | E::KeysGarbage | E::Wiped)
        )
    }

    /// Whether a member needs a new clone afterwards.
    pub fn needs_reinit(self) -> bool {
        matches!(self, Self::Stranded(_))
    }

    /// Whether the fault needs two standbys. With one it is impossible, or the same as another fault.
    pub fn needs_two_standbys(self) -> bool {
        matches!(
            self,
            Self::Packets(PacketFault::StandbysApart)
                | Self::Operator(OperatorFault::SwitchoverTwice)
                | Self::Disk(DiskFault::StandbysStalled)
                | Self::Process(ProcessFault::StandbysLost | ProcessFault::TwoLost)
        )
    }

    /// Whether the fault persists until it is repaired. The other faults are single events, which have no length.
    pub fn lasts(self) -> bool {
        use EtcdFault as E;
        use ProcessFault as P;
        match self {
            Self::Process(fault) => !matches!(
                fault,
                P::AgentRestarted(_)
                    | P::AgentCrashLoop
                    | P::GuardianKilled
                    | P::NodeStarved
                    | P::PostmasterGone(_)
                    | P::BackendKilled
                    | P::CheckpointerKilled
                    | P::WalsenderKilled
            ),
            Self::Packets(fault) => fault != PacketFault::Flapping,
            Self::Etcd(fault) => matches!(
                fault,
                E::LeaderGone | E::LeaderStopped | E::AllStopped | E::QuorumGone | E::AllGone
            ),
            Self::Disk(_) => true,
            Self::OlderDisk(_) | Self::Operator(_) | Self::Stranded(_) => false,
        }
    }

    /// Whether the fault separates the leader from etcd, from the other members, or from both.
    pub fn partitions_leader(self) -> bool {
        match self {
            Self::Packets(PacketFault::Cut(Who::Primary, cut)) => {
                !matches!(cut, Cut::Clients | Cut::Loss(_))
            }
            Self::Packets(PacketFault::Minority { who, .. }) => who == Who::Primary,
            _ => false,
        }
    }

    /// Whether the fault concerns something that Patroni does not have.
    pub fn only_ours(self) -> bool {
        use EtcdFault as E;
        use ProcessFault as P;
        match self {
            Self::Process(fault) => matches!(
                fault,
                P::GuardianGone | P::GuardianStopped | P::GuardianKilled | P::GuardianPaused
            ),
            Self::Etcd(fault) => matches!(fault, E::RecordDeleted | E::RecordGarbage),
            _ => false,
        }
    }

    /// Injects the fault, and checks that it has an effect.
    ///
    /// # Errors
    /// When the fault has no effect.
    pub async fn inject(self, scene: &mut Fixture<'_>) -> Result<()> {
        match self {
            Self::Process(fault) => fault.inject(scene).await,
            Self::Packets(fault) => fault.inject(scene).await,
            Self::Etcd(fault) => fault.inject(scene).await,
            Self::Disk(fault) => fault.inject(scene).await,
            Self::OlderDisk(fault) => fault.inject(scene).await,
            Self::Operator(fault) => fault.inject(scene).await,
            Self::Stranded(fault) => fault.inject(scene).await,
        }
    }
}

impl Fixture<'_> {
    pub(super) fn member(&self, who: Who) -> Result<&Member> {
        self.cluster.member(self.index(who)?)
    }

    pub(super) fn index(&self, who: Who) -> Result<usize> {
        match who {
            Who::Primary => Ok(self.now.leader),
            Who::Standby => self.standby(),
        }
    }

    pub(super) fn standby(&self) -> Result<usize> {
        let found = self.now.synchronous.first().or(self.now.replicas.first());
        found.copied().context("there is no standby")
    }

    pub(super) fn etcd_ports(&self) -> Vec<u16> {
        etcd_ports(self.cluster)
    }
}

fn etcd_ports(cluster: &Cluster) -> Vec<u16> {
    cluster.etcds().iter().map(|e| e.client_port).collect()
}

/// Starts everything again and repairs the network.
///
/// # Errors
/// When something cannot be started.
pub async fn heal(cluster: &Cluster, network: Option<&Network>, held: &mut Held) -> Result<()> {
    disk::heal(held)?;
    held.sessions.clear();
    if let Some(network) = network {
        network.heal()?;
    }
    for etcd in cluster.etcds() {
        etcd.signal(Signal::SIGCONT)?;
        if !etcd.running() {
            etcd.start()?;
        }
    }
    for member in cluster.members() {
        let stopped = process::below(&member.dir).into_iter();
        for pid in stopped.filter(|pid| is_stopped(*pid)) {
            // The process may have ended meanwhile.
            let _ = kill(Pid::from_raw(pid), Signal::SIGCONT);
        }
        if member.agent().is_none() {
            member.start()?;
        }
    }
    for entry in std::mem::take(&mut held.entries) {
        etcd_api::put(&etcd_ports(cluster), &entry.key, &entry.value).await?;
    }
    etcd::heal(cluster, held).await?;
    operator::heal(cluster, held).await?;
    older_disk::accept_loss(cluster, held).await?;
    operator::name_the_best(cluster, held).await
}

pub(super) fn is_stopped(pid: i32) -> bool {
    process::stat(pid).is_some_and(|(state, _)| state == 'T')
}

pub(super) fn send(pids: &[i32], signal: Signal) -> Result<()> {
    for pid in pids {
        kill(Pid::from_raw(*pid), signal).with_context(|| format!("send {signal} to {pid}"))?;
    }
    Ok(())
}

/// Suspends processes with SIGSTOP, and checks that the signal has taken effect.
pub(super) fn stop(pids: &[i32]) -> Result<()> {
    ensure!(!pids.is_empty(), "there is nothing to stop");
    send(pids, Signal::SIGSTOP)?;
    pids.iter().try_for_each(|pid| process::wait_stopped(*pid))
}
