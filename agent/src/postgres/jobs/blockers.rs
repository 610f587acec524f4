//! Finds the processes for which a shutdown is waiting, and whether it makes progress.
//!
//! The postmaster waits without a limit for sessions and background workers, then for the shutdown checkpoint, and then
//! for the archiver and the WAL senders. It accepts no connection meanwhile, so all evidence comes from `/proc` and the
//! data directory.

use crate::postgres::pgdata::{children, controldata};
use crate::postgres::shared::{JobCx, ProcessSet};
use garden_client::disk;
use garden_guardian::proc::{self, Process};
use proto::core::seen::ControlState;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, SystemTime};
use tokio::time::Instant;

/// The pause between two checks.
const EVERY: Duration = Duration::from_secs(1);

/// The processes are logged when a shutdown has made no progress for this long. The threshold then doubles.
const LOG_AFTER: Duration = Duration::from_secs(5);

/// The lower bound for `pg_ctl_timeout` as the limit of a stall, because that setting may be zero.
const STALL_MIN: Duration = Duration::from_secs(10);

/// The most processes that one log line names.
const NAMED_MAX: usize = 5;

/// The processes that keep running until all others have exited.
const LATE: [&str; 4] = ["checkpointer", "archiver", "walsender", "io worker"];

/// The processes that never delay a shutdown.
const IGNORED: [&str; 2] = ["logger", "stats collector"];

/// When a stalled shutdown becomes an immediate one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Escalation {
    /// In any phase. The server starts again, and then it or its agent archives the remaining WAL.
    Always,
    /// Only until the shutdown checkpoint is written. No client waits for the archiver, whose work may not be resumed.
    UntilWalEnds,
    /// The processes are only logged.
    Never,
}

/// Logs the processes that block the shutdown. Returns when it has stalled for `pg_ctl_timeout` and may be escalated.
pub(super) async fn stalled(job: &JobCx, escalation: Escalation) -> Duration {
    let limit = job.ctx().config().postgresql.pg_ctl_timeout.max(STALL_MIN);
    let (mut moved_at, mut log_after) = (Instant::now(), LOG_AFTER);
    let mut last: Option<Snapshot> = None;
    loop {
        tokio::time::sleep(EVERY).await;
        let ProcessSet::Alive(postmaster) = job.shared.process_set() else {
            continue;
        };
        let control = controldata::read_all(job.ctx()).await;
        let state = control.map_or(ControlState::Unknown, |control| control.data.state);
        let (dir, before) = (job.ctx().data_dir(), last.clone());
        let read = move || Snapshot::read(&dir, postmaster, state, before.as_ref());
        let now = disk::on_disk(read).await.flatten();
        let same = std::mem::replace(&mut last, now) == last;
        let Some(stuck) = last.as_ref().filter(|now| same && !now.waits_for_disk) else {
            moved_at = Instant::now();
            continue;
        };
        if moved_at.elapsed() >= log_after {
            log_after *= 2;
            tracing::warn!(
                "the shutdown of PostgreSQL is waiting for {}, and has made no progress for {} s",
                stuck.names(postmaster),
                moved_at.elapsed().as_secs()
            );
        }
        let allowed = match escalation {
            Escalation::Always => true,
            Escalation::UntilWalEnds => !has_ended(state),
            Escalation::Never => false,
        };
        if allowed && moved_at.elapsed() >= limit {
            return limit;
        }
    }
}

fn has_ended(state: ControlState) -> bool {
    matches!(
        state,
        ControlState::ShutDown | ControlState::ShutDownInRecovery
    )
}

/// The state of a shutdown. Any change is progress.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Snapshot {
    /// The postmaster's remaining children, without those that it starts to reject connections.
    remaining: Vec<i32>,
    /// The children that must exit next.
    awaited: Vec<i32>,
    /// Counters of useful work, by process.
    work: BTreeMap<i32, Vec<Option<i64>>>,
    /// When a file was last archived.
    archived: Option<SystemTime>,
    /// A long `fsync` changes no counter, and no signal would shorten it.
    waits_for_disk: bool,
}

impl Snapshot {
    /// Does blocking I/O.
    fn read(
        dir: &Path,
        postmaster: i32,
        state: ControlState,
        before: Option<&Self>,
    ) -> Option<Self> {
        let mut all = Vec::new();
        proc::all(&mut all).ok()?;
        let known = |pid: &i32| before.is_none_or(|before| before.remaining.contains(pid));
        let remaining: Vec<i32> = children_in(&all, postmaster)
            .filter(|pid| (known(pid) || is_one_of(*pid, &LATE)) && !is_one_of(*pid, &IGNORED))
            .collect();
        let (late, early): (Vec<i32>, Vec<i32>) =
            remaining.iter().partition(|pid| is_one_of(**pid, &LATE));
        let (awaited, work) =
            if early.is_empty() || state == ControlState::ShuttingDown || has_ended(state) {
                // An `archive_command` that retries is busy for ever, so only an archived file counts.
                let others = late.iter().filter(|pid| !is_one_of(**pid, &["archiver"]));
                let work = activity(&all, others.copied().collect());
                (if late.is_empty() { early } else { late }, work)
            } else {
                // Only writes count here: idle processes wake up on timers, and a blocked worker may spin.
                let writers = remaining
                    .iter()
                    .filter(|pid| is_one_of(**pid, &["checkpointer", "startup"]));
                (
                    early,
                    writers
                        .map(|pid| (*pid, vec![children::io(*pid, "wchar:")]))
                        .collect(),
                )
            };
        let watched = |p: &Process| remaining.contains(&p.pid) || work.contains_key(&p.pid);
        let status = std::fs::metadata(dir.join("pg_wal/archive_status"));
        Some(Self {
            waits_for_disk: all.iter().any(|p| p.state == b'D' && watched(p)),
            archived: status.and_then(|meta| meta.modified()).ok(),
            remaining,
            awaited,
            work,
        })
    }

    fn names(&self, postmaster: i32) -> String {
        if self.awaited.is_empty() || Process::read(postmaster).is_some_and(|p| p.state == b'T') {
            return format!("process {postmaster} (the postmaster)");
        }
        let name = |pid: &i32| format!("process {pid} ({})", children::title(*pid).trim());
        let names: Vec<String> = self.awaited.iter().take(NAMED_MAX).map(name).collect();
        match self.awaited.len() - names.len() {
            0 => names.join(", "),
            more => format!("{} and {more} more", names.join(", ")),
        }
    }
}

fn children_in(all: &[Process], parent: i32) -> impl Iterator<Item = i32> {
    all.iter()
        .filter(move |p| p.parent == parent && p.is_alive())
        .map(|p| p.pid)
}

fn is_one_of(pid: i32, kinds: &[&str]) -> bool {
    let title = children::title(pid);
    kinds
        .iter()
        .any(|kind| title.contains(&format!(": {kind} ")))
}

/// Counters that grow when one of these processes or their descendants runs.
fn activity(all: &[Process], mut open: Vec<i32>) -> BTreeMap<i32, Vec<Option<i64>>> {
    let mut found = BTreeMap::new();
    while let Some(pid) = open.pop() {
        let threads = std::fs::read_dir(format!("/proc/{pid}/task"))
            .into_iter()
            .flatten()
            .flatten();
        let threads = threads.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let switches = ["voluntary_ctxt_switches:", "nonvoluntary_ctxt_switches:"];
        let counters = threads.flat_map(|thread| switches.map(|key| children::status(thread, key)));
        if found
            .insert(pid, counters.chain([children::io(pid, "wchar:")]).collect())
            .is_none()
        {
            open.extend(children_in(all, pid));
        }
    }
    found
}
