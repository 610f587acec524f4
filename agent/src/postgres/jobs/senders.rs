//! Terminates WAL senders that block a shutdown.
//!
//! A stop waits until each client has confirmed all WAL: logical clients before the shutdown
//! checkpoint, physical ones after it. A client that answers keepalives and confirms nothing blocks
//! the shutdown forever. After the sender is terminated, the client's slot retains the WAL that the
//! client has not received.

use crate::postgres::pgdata::{children, controldata};
use crate::postgres::shared::{JobCx, ProcessSet};
use garden_guardian::proc;
use proto::core::seen::{ControlState, WalSender};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a replication client may take to confirm its WAL during a shutdown.
const GRACE: Duration = Duration::from_secs(5);

/// Terminates the WAL senders that block a shutdown: logical senders before the shutdown
/// checkpoint, and senders that make no progress after it. A cluster member may be the next leader,
/// so its sender is terminated only after being idle for all of [`GRACE`].
pub(crate) async fn end_those_that_block(job: &JobCx) -> ! {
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
                process.end(sender);
            }
            seen.insert(sender.pid, process);
            !blocks
        });
    }
    std::future::pending().await
}

/// A child of the postmaster.
struct Process {
    child: proc::Process,
    /// The number of voluntary context switches, which stops growing when the process is idle.
    wakeups: Option<i64>,
    /// The process title. For a physical sender it ends in `streaming` and the sent position.
    title: String,
}

impl Process {
    fn find(postmaster: i32, shown: i32) -> Option<Self> {
        children::find(postmaster, shown).map(|child| Self {
            child,
            wakeups: children::status(child.pid, "voluntary_ctxt_switches:"),
            title: children::title(child.pid),
        })
    }

    fn end(&self, sender: &WalSender) {
        if self.child.signal(Signal::TERM) {
            let address = sender.address();
            tracing::warn!(
                "disconnecting the replication client {:?} at {address}: it has not confirmed the last WAL, and keeps PostgreSQL from stopping",
                sender.application_name
            );
        }
    }
}
