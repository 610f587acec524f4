//! Guarantee S3: takes [barred](crate::core::judge::senders) names out of `synchronous_standby_names` without delay.
//!
//! The other steps keep the name of a standby that is away, so that commits wait for it. Under a barred name they would
//! not wait.

use super::{InForce, Names, SyncInput, SyncStep, key_names, render, size, write_key};
use crate::core::judge::standby_names::placeholder;
use crate::core::seen::SyncMemory;

impl SyncMemory {
    /// The next step, if the barred names need one of their own. `/sync` must already name this primary as the leader.
    pub(crate) fn drop_barred(
        &mut self,
        input: &SyncInput<'_>,
        in_force: &InForce,
    ) -> Option<SyncStep> {
        let key = key_names(input.view);
        let (names, voters) = (&in_force.names - input.barred, &key - input.barred);
        let is_named = names != in_force.names;
        let set = |count| SyncStep::SetNames(render(&names, count, in_force.form));
        if is_named && size(&names) >= in_force.count.max(1) {
            // The same count of fewer names is only stricter.
            return Some(set(in_force.count));
        }
        // The other steps replace a name if there is a standby to take its place.
        if (!is_named && voters == key) || !self.able(input).is_empty() {
            return None;
        }
        let voters = match is_named && names.is_empty() {
            true => Names::new(),
            false => voters,
        };
        if voters != key {
            // Each removed voter may have had a commit, so the quorum must not fall with it.
            let quorum = input.view.sync.quorum.min(size(&voters));
            return Some(write_key(voters, quorum));
        }
        if names.is_empty() && input.config.synchronous_mode_strict {
            return Some(SyncStep::SetNames(placeholder()));
        }
        Some(set(size(&names)))
    }
}
