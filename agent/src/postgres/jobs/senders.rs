//! Terminates WAL senders that block a shutdown.
//!
//! A stop waits until each client has confirmed all WAL: logical clients before the shutdown
//! checkpoint, physical ones after it. A client that answers keepalives and confirms nothing blocks
//! the shutdown forever. After the sender is terminated, the client's slot retains the WAL that the
//! client has not received.

use crate::postgres::pgdata::controldata;
use crate::postgres::shared::{JobCx, ProcessSet};
use proto::core::seen::{ControlState, WalSender};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

/// How long a replication client may take to confirm its WAL during a shutdown.
const GRACE: Duration = Duration::from_secs(5);

/// Terminates the WAL senders that block a shutdown: logical senders before the shutdown
/// checkpoint, and senders that make no progress after it. A cluster member may be the next leader,
/// so its sender is terminated only after being idle for all of [`GRACE`].
pub(crate) async fn end_those_that_block(job: &JobCx) -> Infallible {
    let mut senders = job.shared.senders.borrow().clone();
    let (mut seen, mut before) = (BTreeMap::<i32, Process>::new(), None);
    while let (ProcessSet::Alive(postmaster), false) =
        (job.shared.process_set(), senders.is_empty())
    {
        tokio::time::sleep(GRACE).await;
        let state = controldata::read(job.ctx())
            .await
            .ok()
            .map(|control| control.state);
        let has_ended = state == Some(ControlState::ShutDown) && before == state;
        before = state;
        senders.retain(|(sender, is_member)| {
            let Some(process) = Process::find(postmaster, sender.pid) else {
                return false;
            };
            let stands = seen
                .get(&sender.pid)
                .filter(|was| has_ended && was.title == process.title);
            let blocks = match is_member {
                true => stands.is_some_and(|was| was.wakeups == process.wakeups),
                false => {
                    stands.is_some()
                        || (state == Some(ControlState::InProduction)
                            && !process.title.contains(" streaming "))
                }
            };
            if blocks {
                process.end(postmaster, sender);
            }
            seen.insert(sender.pid, process);
            !blocks
        });
    }
    std::future::pending().await
}

/// A child of the postmaster.
struct Process {
    pid: i32,
    /// The number of voluntary context switches, which stops growing when the process is idle.
    wakeups: u64,
    /// The process title. For a physical sender it ends in `streaming` and the sent position.
    title: String,
}

impl Process {
    /// Finds the postmaster's child with the pid `inner` as PostgreSQL shows it. With `garden.pid_namespace`, the agent
    /// sees a different pid.
    fn find(postmaster: i32, inner: i32) -> Option<Self> {
        let entries = std::fs::read_dir("/proc").ok()?.flatten();
        let mut pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        pids.find_map(|pid| Self::read(pid, postmaster, inner))
    }

    fn read(pid: i32, postmaster: i32, inner: i32) -> Option<Self> {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let last = |key: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(key))?;
            line.split_whitespace().next_back()?.parse::<i64>().ok()
        };
        let is_it = last("PPid:")? == i64::from(postmaster)
            && last("NSpid:").or(last("Pid:"))? == i64::from(inner);
        let wakeups = last("voluntary_ctxt_switches:").unwrap_or(0).unsigned_abs();
        let title = || std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        is_it.then(|| Self {
            pid,
            wakeups,
            title: title(),
        })
    }

    /// Terminates the process. Its identity is checked again after the pidfd is opened, in case the PID was reused.
    fn end(&self, postmaster: i32, sender: &WalSender) {
        let handle =
            Pid::from_raw(self.pid).and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
        if let Some(handle) =
            handle.filter(|_| Self::read(self.pid, postmaster, sender.pid).is_some())
        {
            let address = sender.client_addr.as_deref().unwrap_or("this machine");
            tracing::warn!(
                "disconnecting the replication client {:?} at {address}: it has not confirmed the last WAL, and keeps PostgreSQL from stopping",
                sender.application_name
            );
            let _ = pidfd_send_signal(&handle, Signal::TERM);
        }
    }
}
