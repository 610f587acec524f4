//! The result of the last check of WAL archiving.

use std::sync::Arc;
use std::sync::Mutex;
use std::sync::PoisonError;

/// The current problem with WAL archiving, as a message for operators. Clones of this value share the state.
#[derive(Clone, Debug, Default)]
pub struct Archiving(Arc<Mutex<Option<String>>>);

impl Archiving {
    /// The message; `None` while archiving works or is turned off.
    pub fn trouble(&self) -> Option<String> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub(crate) fn note(&self, trouble: Option<String>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = trouble;
    }
}
