//! The control file as it was last read.

use proto::core::seen::ControlData;
use proto::wal::Lsn;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Mutex;

/// Everything that we take from the control file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Control {
    /// What rules read.
    pub data: ControlData,
    /// `max_connections` and its like, as of the newest WAL that was replayed.
    pub settings: BTreeMap<&'static str, i64>,
    /// Bytes of a page of WAL.
    pub wal_page: u64,
    /// Bytes of a segment of WAL.
    pub wal_segment: u64,
}

/// The last reading of the control file. When a primary has stopped, several parts of the driver ask at once, and writes
/// wait for the answer. The lock is held while `pg_controldata` runs, so that they all share one run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Known(pub(crate) Arc<Mutex<Option<Reading>>>);

#[derive(Debug)]
pub(crate) struct Reading {
    /// The file; `None` if we could not read it, or it changed meanwhile.
    pub(crate) bytes: Option<Vec<u8>>,
    pub(crate) control: Control,
    pub(crate) checkpoint_end: Option<Lsn>,
}
