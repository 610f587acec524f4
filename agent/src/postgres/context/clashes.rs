//! What is known about other servers' timelines that have the number of a local one.
//!
//! A finding must outlast its evidence: the other server can become unreachable, or recycle the compared segment.

use proto::core::seen::Upstream;
use proto::wal::{Lsn, Timeline};
use std::sync::{Arc, Mutex, PoisonError};

/// The findings about the current data directory.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The last verdict on the remote primary: streaming its WAL would overwrite local WAL.
    pub harmful: bool,
    /// The remote primary that was last asked for this run of PostgreSQL, even if it did not respond.
    pub asked: Option<Upstream>,
    /// `primary_conninfo` was omitted from the last configuration that had an upstream.
    pub withheld: bool,
    /// The server, number and beginning of each timeline whose first record differs from the local one.
    pub marks: Vec<(Upstream, (Timeline, Lsn))>,
}

/// The shared [`Findings`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Clashes(Arc<Mutex<Findings>>);

impl Clashes {
    /// Reads or changes the findings.
    pub fn with<T>(&self, work: impl FnOnce(&mut Findings) -> T) -> T {
        let mut findings = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        work(&mut findings)
    }

    /// Forgets everything, because a rewind or clone has replaced the local WAL.
    pub fn forget(&self) {
        self.with(|found| *found = Findings::default());
    }
}
