//! The result of the last check of WAL archiving.

use std::sync::Arc;
use std::sync::Mutex;
use std::sync::PoisonError;

/// What is wrong with the archiving, for people. A clone shares it; the lock is held for a copy only.
#[derive(Clone, Debug, Default)]
pub struct Archiving(Arc<Mutex<Option<String>>>);

impl Archiving {
    /// A sentence; nothing while WAL is archived, or need not be.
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
