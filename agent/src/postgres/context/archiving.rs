//! What is known about the WAL archive.

use garden_backup::outage::Queue;
use proto::archive::Report;
use proto::wal::Timeline;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Clones of this value share the state.
#[derive(Clone, Debug, Default)]
pub struct Archiving(Arc<Mutex<State>>);

#[derive(Debug, Default)]
pub(crate) struct State {
    trouble: Option<String>,
    /// The files that wait for the local archiver.
    pub queue: Queue,
    /// The disk has become full, and the agent has not finished archiving and removing its WAL.
    pub is_making_room: bool,
    /// The files of former primaries that the archive lacks, as a message for operators.
    pub gap: Option<String>,
    /// The number of those files.
    pub owed: u64,
    /// The running members have all those files.
    pub are_held: bool,
    /// The last timeline on which the archive was found to have all files of earlier timelines.
    pub complete_before: Option<Timeline>,
    /// The operator has accepted that gap, and the ledger does not say so yet.
    pub accepted: bool,
    /// The last segment that another leader is known to have archived.
    pub leaders_last: Option<String>,
    /// The `restore_command` of `garden.backup` is not in force, because PostgreSQL's own files configure an archive.
    pub has_own_restore: bool,
    /// The `restore_command` in those files, when the configuration was last written.
    pub included_restore: Option<String>,
    /// What this member reports to the others.
    pub report: Report,
}

impl Archiving {
    /// The problem of PostgreSQL's archiver, as a message; `None` while archiving works or is turned off.
    pub fn trouble(&self) -> Option<String> {
        self.state().trouble.clone()
    }

    /// See [`Queue::is_behind`].
    pub fn is_behind(&self) -> bool {
        self.state().queue.is_behind()
    }

    /// See [`Queue::is_stuck`].
    pub fn is_stuck(&self) -> bool {
        self.state().queue.is_stuck(crate::clock::now())
    }

    pub(crate) fn gap(&self) -> Option<String> {
        self.state().gap.clone()
    }

    pub(crate) fn note(&self, trouble: Option<String>) {
        self.state().trouble = trouble;
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
