//! The records of discarded WAL, in memory.

use proto::lost::Tail;
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::sync::OnceCell;
use tokio::sync::watch;

/// This member's records of discarded WAL. Cloning is cheap, and reading never waits for a disk.
#[derive(Clone, Debug, Default)]
pub struct Lost(pub(crate) Arc<Records>);

#[derive(Debug, Default)]
pub(crate) struct Records {
    pub(crate) tails: watch::Sender<Vec<Tail>>,
    pub(crate) loaded: OnceCell<()>,
    /// Held while a record is written.
    pub(crate) writing: Mutex<()>,
}
