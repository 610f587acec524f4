//! Remembers whether the checkpointer has loaded a nonempty `synchronous_standby_names` (S3).

use proto::core::seen::CommitWait;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A proof holds for one postmaster, until the setting is emptied. Clones of this value share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct CommitProof(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The postmaster whose commits are known to wait.
    proved: Option<i32>,
    /// How often an empty value was written or seen.
    emptied: u64,
    /// An empty value was written, and no other was loaded since.
    stays_empty: bool,
}

/// Identifies a period in which the setting was never empty. Evidence counts only within its period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Period {
    postmaster: i32,
    emptied: u64,
}

impl CommitProof {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What is known about the server with this postmaster.
    pub fn of(&self, postmaster: i32) -> CommitWait {
        let state = self.lock();
        match state.emptied {
            _ if state.proved == Some(postmaster) => CommitWait::Proved,
            0 => CommitWait::Unknown,
            _ => CommitWait::Pending,
        }
    }

    /// Notes that an empty value is about to be written. Any process may read it from then on.
    pub fn writes_empty(&self) {
        self.lock().stays_empty = true;
        self.saw_empty();
    }

    /// Notes that a session shows an empty value.
    pub fn saw_empty(&self) {
        let mut state = self.lock();
        (state.proved, state.emptied) = (None, state.emptied.saturating_add(1));
    }

    /// Notes that the postmaster has loaded a nonempty value, and has signalled its children.
    pub fn signalled(&self) {
        self.lock().stays_empty = false;
    }

    /// The current period; `None` while the files may have an empty value.
    pub fn period(&self, postmaster: i32) -> Option<Period> {
        let state = self.lock();
        let emptied = state.emptied;
        (!state.stays_empty).then_some(Period {
            postmaster,
            emptied,
        })
    }

    /// Accepts evidence that was collected in `period`, unless the setting was emptied since.
    pub fn prove(&self, period: Period) {
        let mut state = self.lock();
        if state.emptied == period.emptied {
            state.proved = Some(period.postmaster);
        }
    }

    /// Notes that the checkpointer has the nonempty value that was written last, as after a start.
    pub fn loaded_by_all(&self, postmaster: i32) {
        let mut state = self.lock();
        (state.proved, state.stays_empty) = (Some(postmaster), false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evidence_from_before_an_empty_value_or_of_another_server_proves_nothing() {
        let proof = CommitProof::default();
        assert_eq!(proof.of(7), CommitWait::Unknown);
        let early = proof.period(7).expect("a period");
        proof.writes_empty();
        assert_eq!(proof.period(7), None);
        proof.signalled();
        proof.prove(early);
        assert_eq!(proof.of(7), CommitWait::Pending);
        proof.prove(proof.period(7).expect("a period"));
        assert_eq!(proof.of(7), CommitWait::Proved);
        assert_ne!(proof.of(8), CommitWait::Proved);
    }
}
