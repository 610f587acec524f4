//! The in-memory reports on diverged WAL that a rewind or reinitialization discards.

use garden_report::lost::Tail;
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::sync::OnceCell;
use tokio::sync::watch;

/// This member's reports on diverged WAL that it discards. Cloning is cheap, and reading never waits for a disk.
#[derive(Clone, Debug, Default)]
pub struct Lost(pub(crate) Arc<Records>);

#[derive(Debug, Default)]
pub(crate) struct Records {
    pub(crate) tails: watch::Sender<Vec<Tail>>,
    pub(crate) loaded: OnceCell<()>,
    /// Held while a report on discarded WAL is written to disk.
    pub(crate) writing: Mutex<()>,
}
