//! Simple faults.

use crate::cluster::Cluster;
use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fmt;
use std::time::Duration;

/// Time limit for a killed agent to end.
const KILL_LIMIT: Duration = Duration::from_secs(5);

/// A fault, or its end. Members are counted from zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL of the postmaster. Its agent keeps running.
    KillPostmaster(usize),
    /// SIGKILL of the agent, the guardian and all processes of PostgreSQL, as in the loss of a machine.
    LoseNode(usize),
    /// Start of the agent with the old data, as when a machine comes back.
    ReturnNode(usize),
    /// SIGKILL of the agent alone.
    KillAgent(usize),
    /// SIGSTOP of the agent alone.
    StopAgent(usize),
    /// SIGCONT of the agent.
    ContinueAgent(usize),
    /// SIGSTOP of all etcd servers. They do not respond, but the connections stay open.
    FreezeEtcd,
    /// SIGCONT of all etcd servers.
    ThawEtcd,
}

impl Fault {
    /// Injects the fault.
    ///
    /// # Errors
    /// When there is no such process, or the kernel refuses.
    pub fn inject(self, cluster: &Cluster) -> Result<()> {
        self.apply(cluster).with_context(|| format!("{self}"))
    }

    fn apply(self, cluster: &Cluster) -> Result<()> {
        match self {
            Self::KillPostmaster(index) => {
                let pid = cluster
                    .member(index)?
                    .postmaster()
                    .context("no postmaster runs")?;
                kill(Pid::from_raw(pid), Signal::SIGKILL).context("send SIGKILL")
            }
            Self::LoseNode(index) => cluster.member(index)?.lose(),
            Self::ReturnNode(index) => cluster.member(index)?.start(),
            Self::KillAgent(index) => {
                let member = cluster.member(index)?;
                member.signal_agent(Signal::SIGKILL)?;
                anyhow::ensure!(
                    member.wait_agent(KILL_LIMIT),
                    "the agent still runs after SIGKILL"
                );
                Ok(())
            }
            Self::StopAgent(index) => cluster.member(index)?.signal_agent(Signal::SIGSTOP),
            Self::ContinueAgent(index) => cluster.member(index)?.signal_agent(Signal::SIGCONT),
            Self::FreezeEtcd => cluster
                .etcds()
                .iter()
                .try_for_each(|e| e.signal(Signal::SIGSTOP)),
            Self::ThawEtcd => cluster
                .etcds()
                .iter()
                .try_for_each(|e| e.signal(Signal::SIGCONT)),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::KillPostmaster(index) => write!(f, "SIGKILL of node{}'s postmaster", index + 1),
            Self::LoseNode(index) => {
                write!(
                    f,
                    "SIGKILL of node{}'s agent and PostgreSQL together",
                    index + 1
                )
            }
            Self::ReturnNode(index) => write!(f, "return of node{}", index + 1),
            Self::KillAgent(index) => write!(f, "SIGKILL of node{}'s agent", index + 1),
            Self::StopAgent(index) => write!(f, "SIGSTOP of node{}'s agent", index + 1),
            Self::ContinueAgent(index) => write!(f, "SIGCONT of node{}'s agent", index + 1),
            Self::FreezeEtcd => f.write_str("SIGSTOP of all etcd"),
            Self::ThawEtcd => f.write_str("SIGCONT of all etcd"),
        }
    }
}
