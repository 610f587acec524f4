//! The control file as it was last read.

use proto::core::seen::ControlData;
use proto::wal::Lsn;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Mutex;

/// Everything that we take from the control file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Control {
    /// The fields that the decision rules use.
    pub data: ControlData,
    /// `max_connections` and similar settings, as of the last replayed WAL.
    pub settings: BTreeMap<&'static str, i64>,
    /// The WAL page size in bytes.
    pub wal_page: u64,
    /// The WAL segment size in bytes.
    pub wal_segment: u64,
    /// Recovery has not reached the end of a base backup or rewind, so the data is not consistent.
    pub in_backup: bool,
}

/// The cached control file. When a primary has stopped, several callers need the file at the same
/// time, and any delay prolongs the write outage. The lock is held while `pg_controldata` runs, so
/// that all callers share one run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Known(pub(crate) Arc<Mutex<Option<Reading>>>);

#[derive(Debug)]
pub(crate) struct Reading {
    /// The raw content; `None` if the file could not be read, or changed while `pg_controldata` ran.
    pub(crate) bytes: Option<Vec<u8>>,
    pub(crate) control: Control,
    pub(crate) checkpoint_end: Option<Lsn>,
}
