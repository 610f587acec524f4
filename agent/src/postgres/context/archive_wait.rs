//! Shares [`proto::archive_wait`] between the HA loop and the callers of `restore_command`.

use proto::archive_wait::State;
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;

/// The state, and the socket on which the agent serves the wrapper.
#[derive(Clone, Debug, Default)]
pub(crate) struct ArchiveWait {
    /// Not set in a context that belongs to no member.
    pub socket: Arc<OnceLock<String>>,
    pub state: watch::Sender<State>,
}
